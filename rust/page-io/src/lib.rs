//! Reads and writes remote pages, and compresses them: what both pagers and the mounts need from the network.
//!
//! [`page_source`] has the traits, which `weft_transport` implements. A [`Reactor`] drives the channels of one thread, and a
//! [`BlockingReader`] does so for a thread that waits. Nothing here knows about faults or address spaces.

#![forbid(unsafe_code)]

mod bit_packing;
mod blocking_reader;
pub mod codec;
mod cpu_follower;
mod dialers;
pub mod duplex;
mod fetch_error;
mod options;
pub mod page_source;
mod reactor;
mod refusing_lenders;
mod threads;

pub use blocking_reader::BlockingReader;
pub use cpu_follower::CpuFollower;
pub use dialers::Dialers;
pub use fetch_error::FetchError;
pub use options::IoOptions;
pub use reactor::{Dialing, Reactor, Watch};
pub use refusing_lenders::RefusingLenders;
pub use threads::spawn;
