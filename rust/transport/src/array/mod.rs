//! Reads and writes elements of a region that many processes write at once, without mapping it.
//!
//! A `selection` lists the bytes that an index names, and the `channel` turns them into requests for the region's client.
//! `docs/internals/decisions/0025-fencing-for-array-writers.md` has the protocol.

pub(crate) mod channel;
pub(crate) mod error;
pub(crate) mod selection;
