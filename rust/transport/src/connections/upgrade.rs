//! A faster transport beside a TCP connection: a queue pair, or memory that both processes map.

use std::io;
use std::os::fd::AsFd;
use std::time::Instant;

use weft_sys::memory::Span;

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

    /// One end for a connection of a shared range to `peer`; `None` if that stays on TCP for now.
    fn staging(&self, _peer: &str) -> Option<Box<dyn Staging>> {
        None
    }
}

/// A ring of [`STAGING_BYTES`](crate::STAGING_BYTES) that the peer reads, and the means to read the peer's. No method blocks.
/// Its descriptor is readable when a read has ended. After an error, it cannot be used any more.
pub trait Staging: AsFd + Send {
    /// What the peer needs to connect.
    fn address(&self) -> Vec<u8>;

    /// Connects to the peer's end.
    ///
    /// # Errors
    /// The address is invalid, or the device cannot reach it.
    fn connect(&mut self, address: &[u8]) -> io::Result<()>;

    /// Copies bytes into its own ring.
    fn stage(&mut self, offset: usize, bytes: &[u8]);

    /// Starts to read at most [`STAGED_BYTES_MAX`](crate::STAGED_BYTES_MAX) of the peer's ring.
    ///
    /// # Errors
    /// It is not connected, another read is in progress, or the device has failed.
    fn start_read(&mut self, offset: usize, length: usize) -> io::Result<()>;

    /// The bytes of a read that has just ended. They stay until the next one starts.
    ///
    /// # Errors
    /// The read has failed, or has missed its deadline.
    fn finish_read(&mut self) -> io::Result<Option<Span>>;

    /// The deadline of the read in progress.
    fn deadline(&self) -> Option<Instant>;
}
