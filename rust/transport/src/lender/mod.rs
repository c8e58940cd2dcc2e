//! The lender's side: the memory that it lends, and the server that answers requests for it.
//!
//! `serving` reads requests and asks the `store`, which holds extents. Before an `extent` is overwritten by pages that are
//! not flushed yet, the `undo_log` keeps what was there. `spilling` moves extents to the disk when the
//! machine's programs need the memory.

pub(crate) mod attachment_generation;
pub(crate) mod backlog;
pub(crate) mod backlog_queue;
mod detached_readers;
pub(crate) mod disk_watch;
pub(crate) mod extent;
pub(crate) mod partial_pages;
pub(crate) mod revocation;
pub(crate) mod serving;
pub(crate) mod spilling;
pub(crate) mod store;
pub(crate) mod undo_log;
pub(crate) mod undo_log_file;
mod watched;
mod writers;
