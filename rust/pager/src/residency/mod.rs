//! Bookkeeping for the pages in local memory: the budget, checksums, and staging memory for evicted pages.

pub(crate) mod budget;
pub(crate) mod lender_checksums;
pub(crate) mod pages_in_transit;
pub(crate) mod pinned_page_checksums;
pub(crate) mod protected_pages;
pub(crate) mod share_of_free_memory;
pub(crate) mod write_forecast;
