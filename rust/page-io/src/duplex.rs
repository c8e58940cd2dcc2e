//! The traits through which the pagers of a shared range reach each other. `weft_transport` implements them.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Instant;

use weft_paging::sharing::Peer;
use weft_sys::readiness::Waker;

/// An authenticated stream of bytes in both directions. No method blocks: it fails with `WouldBlock` instead.
pub trait Duplex: AsFd + Send {
    /// Accepts some of these bytes, and returns how many. Without any, it only sends what it has accepted before.
    ///
    /// # Errors
    /// The connection has ended.
    fn send(&mut self, bytes: &[u8]) -> io::Result<usize>;

    /// Receives at least one byte, and returns how many.
    ///
    /// # Errors
    /// The connection has ended.
    fn receive(&mut self, into: &mut [u8]) -> io::Result<usize>;

    /// Starts to use an RDMA device that has become available. Call it before sending, and every few seconds.
    ///
    /// # Errors
    /// The connection has ended, because its device is no longer in use.
    fn review(&mut self) -> io::Result<()>;

    /// Whether accepted bytes still wait for space in the socket.
    fn is_unflushed(&self) -> bool;

    /// Whether the socket announces all that follows a receive that did not fill its memory.
    fn is_drained(&self) -> bool;

    /// A second descriptor that announces bytes to receive. Once there is one, it stays.
    fn device(&self) -> Option<BorrowedFd<'_>>;

    /// When `receive` must be called even if no descriptor is ready.
    fn deadline(&self) -> Option<Instant>;
}

/// Why a member could not be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DialError {
    /// Its process has exited.
    Dead,
    /// It may be alive. This is the cause.
    Unreachable(String),
}

/// One pager's access to the others.
pub trait Network: Send + Sync {
    /// Connects the member `own` to another. This blocks, within a deadline.
    ///
    /// # Errors
    /// It has died, or cannot be reached.
    fn dial(&self, own: &Peer, peer: &Peer) -> Result<Box<dyn Duplex>, DialError>;

    /// Accepts connections from now on, and wakes `waker` for each.
    fn listen(&self, waker: Arc<Waker>);

    /// Takes the connections that were accepted.
    fn accepted(&self) -> Vec<Box<dyn Duplex>>;

    /// Tells where a member serves its pages, for those whose owner the program sets.
    fn note_member(&self, peer: &Peer);
}
