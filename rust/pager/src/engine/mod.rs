//! The fault engine: the event loop around [`weft_paging::faults::FaultTable`].

pub(crate) mod cpu_follower;
pub(crate) mod fault_loop;
