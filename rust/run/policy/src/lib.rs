//! The state and the decisions of a job's pager, without I/O, threads or a clock.
//!
//! A [`Job`] owns the budget, one [`AddressSpace`] for each process, and the [slots](weft_paging::slots) that hold evicted content. Each
//! page of an address space is in one of these states:
//!
//! ```text
//!            fault              eviction             fault
//!  empty ──────────► resident ──────────► evicted ─────────► loading ──► resident, with its slot as a clean copy
//!    ▲                   │                   │
//!    └───────────────────┴───────────────────┘  madvise, munmap, exit; or eviction of a page of zeros
//! ```
//!
//! A slot is immutable and reference-counted. So a fork copies only references, and an exit only drops them.
//! `weft-run-server` performs the I/O, and `tests/simulation` does the same against a model of the kernel.

#![forbid(unsafe_code)]

mod address_space;
mod budget;
mod density;
mod groups;
mod history;
mod hot_set;
mod job;
mod pages;
mod readahead;
mod removal;
mod shadow;
mod sharing;
mod victims;

pub use address_space::{AddressSpace, Block, SpaceId};
pub use budget::{Budget, Phase};
pub use job::{Job, Load};
pub use pages::Pages;
pub use readahead::{Plan, ZEROED_PAGES_MAX};
pub use removal::{Event, Removal, batch_of};
