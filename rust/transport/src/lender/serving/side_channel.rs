//! Lets payload travel beside a connection, while the connection still decides about access.
//!
//! A side channel uses the handles that its connection has opened, and ends with that connection. So it needs no
//! sessions or leases of its own, and a dead peer is detected where it always is.

use std::sync::Arc;

use weft_sys::memory::{Span, Spans};
use weft_wire::{Range, Refusal};

use super::Ticket;
use crate::Extent;

/// Checks a read, or a write if the flag is set, of ranges behind a handle of the connection.
pub type Admit<'a> = &'a dyn Fn(bool, u64, &[Range]) -> Result<Admitted, Refusal>;

/// Handles one connection's messages of [`weft_wire::PLUGIN_TOPIC`], on the thread that serves it. It must never block.
pub trait SideChannel: Send {
    /// Returns the answer, or `None` if it will pass one to [`super::Server::answer`] later.
    ///
    /// # Errors
    /// The refusal to send.
    fn take(&mut self, message: &[u8], ticket: Ticket, admit: Admit<'_>) -> Result<Option<Vec<u8>>, Refusal>;
}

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
