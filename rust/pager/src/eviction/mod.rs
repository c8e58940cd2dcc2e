//! Sends pages home so that local memory stays within its budget.

pub(crate) mod evictor;
pub(crate) mod free_room;
mod overflow;
pub(crate) mod pages_in_transit;
pub(crate) mod share_of_free_memory;
mod tier_shrinking;
pub(crate) mod window_eviction;
pub(crate) mod write_forecast;
