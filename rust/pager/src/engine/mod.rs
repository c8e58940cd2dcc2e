//! The fault engine: the event loop around [`weft_paging::faults::FaultTable`].

pub(crate) mod fault_loop;
