//! Serves the memory of a virtual machine from a region.
//!
//! A virtual machine monitor (VMM) such as Firecracker or QEMU hands over a userfaultfd for its guest's memory, and the
//! memfd behind it. A [`Guest`] then answers the faults of that process. It keeps a limited number of pages here; the
//! others are in the [`Home`], a window of the region, whose pager keeps them at lenders.
//!
//! ```text
//! guest's memory (VMM) ◄── fault: copied in ── Guest ◄── read ── window of the region ◄──► lenders
//!                       ── evicted: copied out ─►     ── write ─►
//! ```
//!
//! Where to start reading: `guest_faults` connects it to the pager's fault loop, `eviction` sends pages home, `page_states` knows where
//! each page is.

#![forbid(unsafe_code)]

mod counts;
mod eviction;
mod guest;
mod guest_faults;
mod guest_memory;
mod home;
mod kernel_support;
mod lender_deadline;
mod page_installation;
mod page_states;

/// The shared library that makes QEMU hand over its guest's memory as Firecracker does; see `shim/hand_over.c`.
pub const QEMU_LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/hand_over.so"));

pub use counts::Counts;
pub use guest::{Guest, LOCAL_BYTES_MIN};
pub use guest_memory::{Content, Part};
pub use home::Home;
pub use kernel_support::kernel_obstacle;
