//! Moves received bytes from a bounce buffer to their destination.
//!
//! A network card that puts payload directly into memory uses *its own* pages, so the payload arrives in pieces of any
//! size and alignment, which must be gathered. Reading order: a [`Fragment`] describes one piece in 16 bytes. A
//! [`Block`] is up to 2,048 of them, checked once so that later steps need not check again. [`unpack()`] moves them with
//! the CPU.
//!
//! Nothing here does I/O or reads a clock. The layout of a fragment is that of NCCL's `loadMeta`, so that metadata of
//! its plugins can be used unchanged.

#![forbid(unsafe_code)]

mod cpu;
mod fragment_list;

pub use cpu::unpack;
pub use fragment_list::{
    BLOCK_HEADER_BYTES, BOUNCE_ALIGNMENT, BOUNCE_BYTES_MAX, Block, BlockError, Ends, FRAGMENTS_MAX, SLICE_BYTES_MAX,
};
pub use fragment_list::{FRAGMENT_BYTES, Fragment};
