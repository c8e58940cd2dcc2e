//! Takes pages out of a program's memory without losing a write, for both pagers.
//!
//! [`EvictionMethod`] tells which [`Remover`] is safe on this kernel: the [`Mover`] or the [`Copier`]. The library of `weft run`
//! links this crate, so it must not start a thread.

#![deny(unsafe_code)]

mod copying_out;
mod eviction_method;
mod kept_pages;
mod moving_out;
mod own_events;
mod removal;
mod ring_buffers;

pub use copying_out::Copier;
pub use eviction_method::EvictionMethod;
pub use moving_out::Mover;
pub use own_events::OwnEvents;
pub use removal::{Pages, Remover, Source, Taken, span_at};
