//! The pager: fetches the missing pages of a window from the nodes that hold them.
//!
//! A [`Pager`] serves one window, a range of this process's memory. When a thread touches a missing page, one of the
//! pager's own threads fetches it; these threads never take a lock of the program, least of all Python's.
//! [`Pager::region`] maps the window of a region; [`Pager::claim`] serves memory that the caller has already mapped,
//! with a page directory, and [`Pager::share`] does so as a member of a shared range.
//!
//! Where to start reading: [`weft_page_io::page_source`] has the traits through which the pager reaches other nodes. `fault_loop` has
//! the event loop that resolves faults, and `window` keeps the result correct while the program moves, drops and unmaps its
//! memory. The files at the top level import no folder, and `tests/house/imports.toml` gives the order of the folders.
//!
//! The pager lives in the process it serves, so it cannot die without that process, and no spare descriptor is needed.
//! (A pager for another process would leave a duplicate of the userfaultfd in that process, so that faults wait instead
//! of reading zeros if the pager dies.) A forked child does not get the window. If a fault thread panics, the process
//! aborts.

#![deny(unsafe_code)]

mod announcer;
mod calls;
mod compressed;
mod counters;
mod error_messages;
mod event_collector;
mod eviction;
mod fault_loop;
mod faults;
mod flushing;
mod lost_pages;
mod mapped_lender_memory;
mod not_inherited;
mod options;
mod page_hash;
mod page_operations;
mod private_pages;
mod refusals;
mod residency;
mod setup;
mod sharing;
mod split_reads;
mod window;

pub use calls::pager::{Compressed, Pager, Sharing};
pub use counters::{Counter, Counters};
pub use error_messages::{PageUnavailable, PagerError};
pub use fault_loop::{FaultLoop, LoopOptions, Resolver, Served};
pub use flushing::writes_past_memory::TemporaryRegionSink;
pub use mapped_lender_memory::{SHARED_PARTS_MAX, SharedPart};
pub use not_inherited::NotInherited;
pub use options::{LOCAL_BYTES_MIN, LocalBudget, Options, Readahead, RegionMode};
pub use page_hash::checksum;
pub use page_operations::{Installer, SameProcess};
pub use private_pages::capacity::PrivatePages;
pub use private_pages::fetching::PrivateSource;
pub use private_pages::storing::PrivateSink;
pub use residency::share_of_free_memory::fitting_limit;
pub use sharing::registry::{Listing, Registry};
pub use sharing::shared_range::SharedRange;
pub use sharing::terms::prepare_memory;
