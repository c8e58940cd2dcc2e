//! A window as a member of a shared range. [`weft_paging::sharing`] has the protocol; this folder connects it to the memory, the
//! network and the program.
//!
//! The protocol runs in the window's first fault loop, so a fault needs no other thread, and least of all one of Python's.

mod connections;
mod extraction;
mod huge_fetches;
mod memory;
pub(crate) mod range_loop;
pub(crate) mod registry;
pub(crate) mod shared_range;
pub(crate) mod terms;
