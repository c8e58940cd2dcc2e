//! The kernel interfaces for paging without userfaultfd: missing pages have no permissions, and a touch raises SIGSEGV.

mod backing;
mod chaining;
mod fault_queue;

pub use backing::Backing;
pub use chaining::redirect_libraries;
pub use fault_queue::{FaultQueue, Verdict, Waiter};
