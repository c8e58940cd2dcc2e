//! A lane whose driver never blocks on it.
//!
//! [`crate::Lane`] is for a thread that waits for each answer; [`Driven`] is for a thread that serves many connections.
//! A request is submitted with everything its answer needs, and `advance` moves whatever can move now. Blocking
//! transfers drive the same interface in a loop, so outstanding requests are recorded in one place in either case.
//!
//! What if a request is cancelled? [`Driven::forget`] says whether its memory may be reused at once, or only after the
//! connection is closed. What if the lane breaks? Everything outstanding on it is lost, and its driver knows which
//! requests those were.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

use weft_sys::memory::{Span, Spans};
use weft_sys::readiness::{self, Interest};
use weft_wire::{Header, Kind, Range, Refusal};

use crate::{PeerIdentity, TransportError};

/// The bytes sent with a request.
#[derive(Clone, Debug)]
pub enum Payload {
    /// No bytes.
    Empty,
    /// Bytes owned by the request.
    Owned(Vec<u8>),
    /// Borrowed memory, which must not change until the request is finished or forgotten.
    Spans(Spans),
}

impl Payload {
    /// The number of bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::Owned(bytes) => bytes.len(),
            Self::Spans(spans) => spans.iter().map(|span| span.len()).sum(),
        }
    }

    /// Whether there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A request, with everything needed to carry it out.
#[derive(Clone, Debug)]
pub struct Submission {
    /// The driver's id for it, unique among the requests outstanding on the lane.
    pub id: u64,
    /// Kind, handle, offset, length, tag and flags. The lane sets the request number and the range count.
    pub header: Header,
    /// The ranges of a vectored request; empty for one contiguous range.
    pub ranges: Arc<[Range]>,
    /// The bytes sent with it.
    pub payload: Payload,
    /// Where the answer's bytes go. A longer answer is collected in memory of its own, up to the message limit.
    pub into: Spans,
}

impl Submission {
    /// A request that owns its payload, and names no memory for its answer: a message, or an `open`.
    pub fn owning(id: u64, header: Header, payload: Vec<u8>) -> Self {
        Self { id, header, ranges: Arc::default(), payload: Payload::Owned(payload), into: Spans::new() }
    }
}

/// How a request ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Succeeded. Holds the head of the answer, and its bytes if the request gave no memory for them.
    Done(Header, Vec<u8>),
    /// Refused by the peer; the lane stays usable.
    Refused(Refusal),
}

/// A request that ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finished {
    /// The driver's id for it.
    pub id: u64,
    /// How it ended.
    pub outcome: Outcome,
}

/// What cancelling a request achieved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forgotten {
    /// The lane does not know the request: it finished, or was never submitted.
    Unknown,
    /// The request was not sent and never will be.
    Unsent,
    /// The request was sent. Its answer will be received and dropped; its memory is free.
    Sent,
    /// Part of the request was sent and the rest cannot be: its memory is free only once the lane is closed.
    Torn,
}

/// One connection (or queue pair, or mapped memory of another process) to one peer, driven without blocking.
pub trait Driven: Send {
    /// Accepts a request; `advance` sends it when there is space. The caller bounds how many are outstanding.
    fn submit(&mut self, submission: Submission);

    /// Moves a bounded amount of data without blocking, and appends ended requests to `finished`. Returns whether
    /// anything moved.
    ///
    /// # Errors
    /// The lane broke. No outstanding request will finish, and their memory is no longer touched.
    fn advance(&mut self, finished: &mut Vec<Finished>) -> Result<bool, TransportError>;

    /// Like `advance`, for a driver that has nothing else to do: sleeps until something can move, for `slice` at most.
    ///
    /// # Errors
    /// As `advance`.
    fn advance_sleeping(&mut self, finished: &mut Vec<Finished>, slice: Duration) -> Result<bool, TransportError> {
        if let Some((descriptor, interest)) = self.readiness() {
            // If the wait fails, the next operation reports why.
            let _ = readiness::wait_for(descriptor, interest, slice);
        }
        self.advance(finished)
    }

    /// Sends, for a driver that has much to send and nothing else to do. It blocks in the send itself, for one slice at
    /// most, because polling for space would keep the kernel from making any.
    ///
    /// # Errors
    /// As `advance`.
    fn send_sleeping(&mut self) -> Result<(), TransportError> {
        Ok(())
    }

    /// Moves one range immediately, if nothing is outstanding here and the lane needs no answer for it. Returns `false`
    /// otherwise, or on any obstacle; the caller then submits an ordinary request, which reports the reason.
    fn try_move_now(&mut self, _kind: Kind, _handle: u64, _offset: u64, _span: Span) -> bool {
        false
    }

    /// Sends a read of one range immediately, if nothing is outstanding here; the lane records it while it travels. It
    /// ends like any other request. Returns `false`, and leaves the lane unchanged, on any obstacle.
    fn try_read_now(&mut self, _id: u64, _handle: u64, _offset: u64, _into: Span) -> bool {
        false
    }

    /// Cancels one request.
    fn forget(&mut self, id: u64) -> Forgotten;

    /// Requests submitted whose answers have neither been delivered nor dropped.
    fn outstanding(&self) -> usize;

    /// The descriptor and readiness to wait for; `None` if progress needs no descriptor.
    fn readiness(&self) -> Option<(BorrowedFd<'_>, Interest)>;

    /// Whether [`readiness`](Self::readiness) announces all that the last `advance` has left, although that moved something.
    fn is_drained(&self) -> bool {
        false
    }

    /// Whether an answer has partly arrived, so that its next bytes are on their way.
    fn is_mid_transfer(&self) -> bool {
        false
    }

    /// Whether another thread is moving its payload. Spinning would take that thread's CPU, and a further lane would
    /// only share the thread.
    fn is_offloaded(&self) -> bool {
        false
    }

    /// Whether the peer's last bytes were processed on the CPU that this thread runs on; also `true` if that is
    /// unknown. The driver then sleeps instead of spinning.
    fn shares_cpu(&self) -> bool {
        true
    }

    /// Whether the lane can access extents of regions, and not only advertised buffers.
    fn reaches_extents(&self) -> bool {
        true
    }

    /// Whether a new lane would be faster, so that this one should be replaced when it is idle.
    fn is_outdated(&self) -> bool {
        false
    }

    /// Whether requests for this open advert may use GPU memory of this process directly.
    fn takes_gpu_memory(&self, _handle: u64) -> bool {
        false
    }

    /// The transport's name, as shown to people.
    fn transport(&self) -> &'static str;

    /// Whether a finished read or write went over the TCP connection that a lane of another transport keeps beside it.
    /// Call this once for each request, because the call clears the record.
    fn used_tcp(&mut self, _id: u64) -> bool {
        false
    }

    /// The peer at the other end.
    fn peer(&self) -> &PeerIdentity;

    /// Closes the connection and cancels what was outstanding. Closing twice does nothing more.
    fn close(&mut self);
}
