//! Windows whose changes stay their own.
//!
//! A private window shows a sealed region. Changed pages that are evicted get slots in temporary regions, which belong to this
//! window alone ([`weft_page_store`]). Pages without a slot come from the sealed region.
//!
//! The awkward questions:
//! * What if a page is evicted while its old content is being fetched? Such content is never installed (see
//!   [`weft_paging::inflight`]). So that no other fetch brings old content, a request looks slots up when it is posted,
//!   and not before.
//! * What if the program drops a changed page (`MADV_DONTNEED`)? It loses its slot, and its next touch shows the region's
//!   content, as in a private mapping of a file. One that is dropped while it is being written gets no slot.
//! * What if a write fails, and arrives later? Its sectors are used again, but through the same sink, and lenders refuse the
//!   bytes of a sink's older connections.
//! * What if the temporary regions are full? The evictor asks for the next one long before, and the program waits if it is late.
//!   If there is none to be had, pages are compressed from then on, also those that are stored already. After that, changed pages
//!   stay in local memory, which may exceed its budget.

pub(crate) mod capacity;
pub(crate) mod fetching;
mod page_table;
mod repacking;
pub(crate) mod sink;
pub(crate) mod storing;
