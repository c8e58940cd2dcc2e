//! Reads and writes elements of a region that many processes write at once, without mapping it.
//!
//! A `selection` lists the bytes that an index names. The `channel` finds their lenders, and its `pipeline` sends the
//! requests to all of them before it waits. `docs/decisions/0025-array-writers-are-fenced-not-awaited.md` has the protocol.

pub(crate) mod channel;
pub(crate) mod error;
mod pipeline;
pub(crate) mod selection;
