//! Bookkeeping for the pages in local memory: the budget, checksums, and staging memory for evicted pages.

pub(crate) mod copying_out;
pub(crate) mod free_room;
pub(crate) mod lender_checksums;
mod moving_out;
pub(crate) mod pages_in_transit;
pub(crate) mod pinned_page_checksums;
pub(crate) mod protected_pages;
pub mod removal;
mod ring_buffers;
pub(crate) mod share_of_free_memory;
pub(crate) mod write_forecast;
