//! The fault engine: the event loop around [`weft_paging::faults::FaultTable`].

pub(crate) mod cpu_follower;
