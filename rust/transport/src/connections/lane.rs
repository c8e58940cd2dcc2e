//! One connection, for a thread that waits for its answers.
//!
//! A lane has one driver at a time and answers in the order of posting; independent requests use several lanes instead
//! of reordering within one. What if an answer is late? The driver's deadline passes and the lane is broken, because
//! the late answer could be mistaken for the next one. What if an answer is lost? Then the connection is lost too, and
//! the lane's owner reconnects and repeats the request.

use std::time::Instant;

use weft_sys::memory::Span;
use weft_wire::{Flags, Header, Kind, Range};

use crate::{PeerIdentity, TransportError};

/// A request to post. The lane numbers it.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// Kind, handle, offset, length, tag and flags.
    pub header: Header,
    /// The ranges of a vectored request; empty for one contiguous range.
    pub ranges: &'a [Range],
    /// The bytes sent with it; they must not change until the request completes.
    pub payload: &'a [Span],
}

/// The head of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply {
    /// As the peer sent it; its kind is always `Reply`.
    pub header: Header,
    /// Payload bytes already received into the spans given to `begin`.
    pub filled: usize,
}

impl Reply {
    /// Payload bytes of the whole answer.
    pub fn bytes(&self) -> usize {
        usize::try_from(self.header.payload_bytes()).expect("a payload is at most 64 MiB")
    }
}

/// The header of a message that expects an answer.
pub fn question(topic: u64, length: usize) -> Header {
    Header { flags: Flags::ANSWER, tag: topic, length: length as u64, ..Header::new(Kind::Message, 0) }
}

/// Sends a message and returns its answer of at most `answer_bytes_max` bytes. Nothing may be outstanding on the lane.
///
/// # Errors
/// The receiver's refusal, or the connection's error.
pub fn ask(
    lane: &mut dyn Lane,
    topic: u64,
    payload: Span,
    answer_bytes_max: usize,
    deadline: Instant,
) -> Result<Vec<u8>, TransportError> {
    lane.post(Request { header: question(topic, payload.len()), ranges: &[], payload: &[payload] }, deadline)?;
    let mut answer = vec![0u8; answer_bytes_max];
    let into = [Span::of(&mut answer)];
    let reply = lane.begin(&into, deadline)?;
    let bytes = lane.fill(&into, reply.filled, reply.bytes(), deadline)?;
    answer.truncate(bytes);
    Ok(answer)
}

/// One connection (or queue pair, or shared segment) to one peer.
pub trait Lane: Send {
    /// Sends a request. Returns once all its bytes have been handed to the transport.
    ///
    /// # Errors
    /// The lane broke; a broken lane returns `Closed` from then on.
    fn post(&mut self, request: Request<'_>, deadline: Instant) -> Result<(), TransportError>;

    /// Receives the head of the oldest outstanding answer into `into`, with as much of its payload as has arrived.
    ///
    /// # Errors
    /// `Refused` completes that request and leaves the lane usable; any other error breaks it. After an error, the
    /// content of `into` is undefined.
    fn begin(&mut self, into: &[Span], deadline: Instant) -> Result<Reply, TransportError>;

    /// Receives until `into` holds at least `at_least` payload bytes of the answer that was begun. `into` starts where
    /// the payload starts and already holds `filled` bytes. Returns the new count. The request completes with its last
    /// byte.
    fn fill(
        &mut self,
        into: &[Span],
        filled: usize,
        at_least: usize,
        deadline: Instant,
    ) -> Result<usize, TransportError>;

    /// Requests posted and not completed.
    fn outstanding(&self) -> usize;

    /// The peer at the other end.
    fn peer(&self) -> &PeerIdentity;

    /// Closes the connection and cancels what was outstanding.
    fn close(&mut self);
}
