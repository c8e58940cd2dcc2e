//! The decisions of a pager, as pure code: no I/O, no threads, no clock except the `now` that is passed in.
//!
//! The crate `weft-pager` reads faults, fetches pages and installs them. This crate decides: what happens to
//! each fault ([`faults`]), where a page is stored
//! ([`stripes_and_bands`]), where a window's bytes are mapped ([`mapped_addresses`]), what to fetch ahead
//! ([`readahead`]), which fetched pages are stale ([`inflight`]), which pages are here ([`residency`]) and which are evicted
//! first ([`eviction`]), what was written and not yet sent home ([`written_ranges`]), which node owns a page
//! ([`directory`]) and how pagers agree on that ([`sharing`]), how long it all took ([`statistics`]), in which order pages were touched ([`touch_order`]), how much
//! of local memory holds compressed pages ([`tier_size`]) and which pages are worth it ([`tier_admission`]),
//! where evicted content is ([`slots`], [`sectors`]), and where in a window arrays are ([`array_space`]).

#![forbid(unsafe_code)]

pub mod array_space;
pub mod directory;
pub mod eviction;
pub mod faults;
pub mod holes;
pub mod inflight;
pub mod mapped_addresses;
pub mod page_bits;
pub mod readahead;
mod recent_blocks;
pub mod residency;
pub mod sectors;
pub mod sharing;
pub mod slots;
pub mod statistics;
pub mod stripes_and_bands;
pub mod tier_admission;
pub mod tier_size;
pub mod touch_order;
pub mod written_ranges;

/// The unit of paging, in bytes.
pub const PAGE_BYTES: u64 = 4096;
