//! A faster transport beside a TCP connection: a queue pair, or memory that both processes map.

use std::time::Instant;

use crate::{Driven, TcpLane, TransportError};

/// A faster transport that two peers may agree on over a new connection.
pub trait Upgrade: Send + Sync {
    /// Tries to upgrade `lane`, on which nothing is outstanding. The result stays on TCP if no faster transport is
    /// available. Its writes land in the order of submission. Other requests may overtake them.
    ///
    /// # Errors
    /// Only errors that broke the connection itself.
    fn drive(&self, lane: TcpLane, deadline: Instant) -> Result<Box<dyn Driven>, TransportError>;

    /// Whether a lane that `drive` has left on TCP might get the faster transport if it connected again.
    fn is_due(&self) -> bool {
        false
    }

    /// A lane of `drive` got no reply over the faster transport, so the next ones should stay on TCP for a while.
    fn note_stall(&self, _error: &TransportError) {}
}
