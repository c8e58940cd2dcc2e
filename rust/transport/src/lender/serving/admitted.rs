//! Access to advertised memory for payload that travels beside its connection.

use std::sync::Arc;

use weft_sys::memory::{Span, Spans};
use weft_wire::{Range, Refusal};

use crate::Extent;

/// Checks a read, or a write if the flag is set, of ranges behind a handle of the connection.
pub type Admit<'a> = &'a dyn Fn(bool, u64, &[Range]) -> Result<Admitted, Refusal>;

/// Ranges of an advertised buffer that a peer may read or write, until that right is revoked.
pub struct Admitted {
    pub(super) extent: Arc<Extent>,
    pub(super) generation: u64,
    /// For a write: the writer, and the number of its connection.
    pub(super) writer: Option<(u64, u64)>,
    pub(super) spans: Spans,
}

impl Admitted {
    /// Calls `copy` with the memory. A withdrawal waits for that call, so it must be brief.
    ///
    /// # Errors
    /// The advert was withdrawn, or the writer has fenced this connection.
    pub fn access<T>(&self, copy: impl FnOnce(&[Span]) -> T) -> Result<T, Refusal> {
        let _inside = self.extent.gate.enter(self.generation)?;
        if let Some((writer, epoch)) = self.writer {
            self.extent.check_writer(writer, epoch)?;
        }
        Ok(copy(&self.spans))
    }
}
