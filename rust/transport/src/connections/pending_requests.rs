//! The outstanding requests of one connection, oldest first: what is still to be sent, which answer comes next, and
//! where its bytes go. Blocking and non-blocking lanes both use this table.

use std::collections::VecDeque;

use smallvec::SmallVec;
use weft_sys::memory::{self, Span, Spans};
use weft_sys::socket;
use weft_wire::{Code, Flags, HEADER_BYTES, Header, Kind, MESSAGE_BYTES_MAX, RANGE_BYTES, Range, Refusal, WireError};

use crate::TransportError;
use crate::connections::nonblocking_lane::{Finished, Forgotten, Outcome, Payload, Submission};
use crate::connections::spans::{spans_bytes, zero};

/// Most spans gathered into one send over several small requests.
const GATHER_SPANS_MAX: usize = 64;
/// Most bytes kept of a refusal's explanation.
const DETAIL_BYTES_MAX: usize = 4096;

/// Most requests outstanding on one lane; bounds the server's work and this side's table.
const OUTSTANDING_MAX: usize = 256;

/// Checks that a lane with so many outstanding requests can take another.
pub(crate) fn check_outstanding(outstanding: usize) -> Result<(), TransportError> {
    if outstanding < OUTSTANDING_MAX {
        return Ok(());
    }
    Err(TransportError::BadArgument(format!(
        "{OUTSTANDING_MAX} requests are outstanding on this lane; complete some before posting more"
    )))
}

/// How an answer is received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recipient {
    /// By the driver: the answer arrives whole, with exactly the requested length.
    Driver,
    /// By the driver, for a sparse read: zero pages are left out of the answer, and their memory is not written.
    SparseDriver,
    /// By a waiting thread: it says where the bytes go when its turn comes, and they may be fewer.
    Waiter,
    /// Like `Waiter`, for the handshake, whose answers are not only replies.
    Handshake,
}

struct Outgoing {
    id: u64,
    head: SmallVec<u8, HEADER_BYTES>,
    spans: Spans,
    sent: usize,
    length: usize,
}

/// A request that has not been answered.
pub struct Waiting {
    id: u64,
    request: u64,
    /// Where its answer goes.
    pub into: Spans,
    /// The expected length of the answer in bytes.
    pub expected: usize,
    /// Cancelled: the answer will be dropped.
    pub orphan: bool,
    recipient: Recipient,
}

impl Waiting {
    /// Whether a waiting thread receives its answer in parts.
    pub fn is_waited_on(&self) -> bool {
        matches!(self.recipient, Recipient::Waiter | Recipient::Handshake)
    }

    /// Sets where the answer goes, once it is the oldest.
    pub fn receive_into(&mut self, into: &[Span]) {
        self.into.clear();
        self.into.extend_from_slice_copy(into);
        self.expected = spans_bytes(into);
    }
}

/// Where the bytes of the current answer go.
pub enum Sink {
    /// To the memory the request named.
    Spans,
    /// Into a buffer.
    Collect(Vec<u8>),
    /// They are dropped.
    Drop,
}

/// The answer being received.
pub struct Body {
    pub header: Header,
    pub sink: Sink,
    pub total: usize,
    pub done: usize,
}

impl Body {
    /// Whether it is a refusal.
    pub fn is_refusal(&self) -> bool {
        self.header.kind == Kind::Refusal
    }

    /// Whether all of it has arrived.
    pub fn is_complete(&self) -> bool {
        self.done == self.total
    }
}

/// Requests in the order in which they were made.
pub struct PendingRequests {
    request_next: u64,
    outgoing: VecDeque<Outgoing>,
    waiting: VecDeque<Waiting>,
    /// The latest read sent by `ask`, with the head of a successful answer to it.
    predicted: (u64, [u8; HEADER_BYTES]),
}

impl Default for PendingRequests {
    fn default() -> Self {
        Self { request_next: 1, outgoing: VecDeque::new(), waiting: VecDeque::new(), predicted: (0, [0; HEADER_BYTES]) }
    }
}

impl PendingRequests {
    /// Adds a request of the driver's.
    pub fn submit(&mut self, submission: Submission) {
        let Submission { id, header, ranges, payload, into } = submission;
        let recipient = if header.flags.has(Flags::SPARSE) { Recipient::SparseDriver } else { Recipient::Driver };
        self.enter(id, header, &ranges, payload, into, recipient);
    }

    /// Adds a request; sets its number and range count.
    pub fn enter(
        &mut self,
        id: u64,
        mut header: Header,
        ranges: &[Range],
        payload: Payload,
        into: Spans,
        recipient: Recipient,
    ) {
        header.request = self.request_next;
        header.count = u32::try_from(ranges.len()).expect("the driver bounds the ranges");
        self.request_next += 1;
        let mut head = SmallVec::from(header.encode());
        head.reserve(ranges.len() * RANGE_BYTES);
        ranges.iter().for_each(|range| head.extend_from_slice_copy(&range.encode()));
        let mut spans = Spans::new();
        match payload {
            Payload::Empty => {}
            Payload::Owned(bytes) => head.extend_from_slice_copy(&bytes),
            Payload::Spans(given) => spans = given,
        }
        let length = head.len() + spans_bytes(&spans);
        let expected = spans_bytes(&into);
        self.outgoing.push_back(Outgoing { id, head, spans, sent: 0, length });
        self.waiting.push_back(Waiting { id, request: header.request, into, expected, orphan: false, recipient });
    }

    /// Sends a read of one range, and records it while it travels. The rest of a partial send is queued like any other
    /// request; so is everything after an error, which then shows again.
    pub fn ask<E>(&mut self, id: u64, mut header: Header, into: Span, send: impl FnOnce(&[Span]) -> Result<usize, E>) {
        header.request = self.request_next;
        self.request_next += 1;
        let head = header.encode();
        let sent = send(&[Span::of_const(&head)]).unwrap_or(0);
        memory::prefetch(&[into]);
        if sent < HEADER_BYTES {
            let head = SmallVec::from(head);
            self.outgoing.push_back(Outgoing { id, head, spans: Spans::new(), sent, length: HEADER_BYTES });
        }
        let (request, expected) = (header.request, into.len());
        let into = Spans::from([into]);
        self.waiting.push_back(Waiting { id, request, into, expected, orphan: false, recipient: Recipient::Driver });
        self.predicted = (request, whole_answer(request, expected).encode());
    }

    /// Whether this is exactly the predicted head, and its request is the next to be answered. The head then need not
    /// be parsed.
    pub fn is_predicted(&self, head: &[u8; HEADER_BYTES]) -> bool {
        let (request, predicted) = &self.predicted;
        head == predicted && self.waiting.front().is_some_and(|front| front.request == *request)
    }

    /// Ends the oldest request, whose predicted answer has arrived whole.
    pub fn end_predicted(&mut self) -> Finished {
        let front = self.waiting.pop_front().expect("an answer was foreseen for it");
        Finished { id: front.id, outcome: Outcome::Done(whole_answer(front.request, front.expected), Vec::new()) }
    }

    /// Whether anything is still to be sent.
    pub fn is_unsent(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Passes the next bytes, at most `bytes_max`, to `send`, which returns how many it sent.
    ///
    /// # Errors
    /// Those of `send`.
    pub fn send<E>(&mut self, bytes_max: usize, send: impl FnOnce(&[Span]) -> Result<usize, E>) -> Result<usize, E> {
        let bytes = match self.outgoing.front() {
            None => return Ok(0),
            // The common case, one small request, needs no list.
            Some(only) if self.outgoing.len() == 1 && only.spans.is_empty() => {
                send(&[Span::of_const(&only.head[only.sent..])])?
            }
            Some(_) => send(&self.gather(bytes_max))?,
        };
        let mut rest = bytes;
        while let Some(front) = self.outgoing.front_mut() {
            let part = rest.min(front.length - front.sent);
            front.sent += part;
            rest -= part;
            if front.sent < front.length {
                break;
            }
            self.outgoing.pop_front();
        }
        Ok(bytes)
    }

    /// Prefetches into the cache the memory that the next answer will fill, if it is the only one outstanding.
    pub fn prefetch_target(&self) {
        if self.outgoing.is_empty() && self.waiting.len() == 1 {
            memory::prefetch(&self.waiting[0].into);
        }
    }

    /// The next bytes to send, over as many requests as fit one call.
    fn gather(&self, bytes_max: usize) -> Vec<Span> {
        let mut spans = Vec::with_capacity(8);
        let mut space = bytes_max;
        for outgoing in &self.outgoing {
            let mut skip = outgoing.sent;
            for span in std::iter::once(Span::of_const(&outgoing.head)).chain(outgoing.spans.iter().copied()) {
                if skip >= span.len() {
                    skip -= span.len();
                    continue;
                }
                let length = (span.len() - skip).min(space);
                if length == 0 || spans.len() == socket::SPANS_MAX {
                    return spans;
                }
                spans.push(span.part(skip, length).expect("bounded by the span"));
                space -= length;
                skip = 0;
            }
            if spans.len() >= GATHER_SPANS_MAX {
                break;
            }
        }
        spans
    }

    /// The request whose answer comes next.
    pub fn oldest(&self) -> Option<&Waiting> {
        self.waiting.front()
    }

    /// The same, mutable.
    pub fn oldest_mut(&mut self) -> Option<&mut Waiting> {
        self.waiting.front_mut()
    }

    /// The number of unanswered requests.
    pub fn outstanding(&self) -> usize {
        self.waiting.len()
    }

    /// Parses a head, matches it to the oldest request, and determines where its body goes.
    ///
    /// # Errors
    /// The head is invalid, or does not answer the oldest request.
    pub fn answer(&self, head: &[u8; HEADER_BYTES]) -> Result<Body, WireError> {
        let header = Header::decode(head)?;
        let Some(front) = self.waiting.front() else {
            return Err(WireError::Payload("a response arrived without a request"));
        };
        if front.request != header.request || self.outgoing.front().is_some_and(|unsent| unsent.id == front.id) {
            return Err(WireError::Payload("the response is not for the oldest request"));
        }
        let total = usize::try_from(header.payload_bytes()).expect("a payload is at most 64 MiB");
        let sink = match (header.kind, front.recipient) {
            (Kind::Refusal, _) if total > DETAIL_BYTES_MAX => {
                return Err(WireError::Length { length: total as u64, max: DETAIL_BYTES_MAX as u64 });
            }
            (Kind::Reply | Kind::Refusal, _) if front.orphan => Some(Sink::Drop),
            (Kind::Refusal, _) => Some(Sink::Collect(vec![0; total])),
            (Kind::Hello | Kind::Reply, Recipient::Handshake) if total <= DETAIL_BYTES_MAX => {
                Some(Sink::Collect(vec![0; total]))
            }
            (Kind::Reply, Recipient::Waiter) if total <= front.expected => Some(Sink::Spans),
            (Kind::Reply, Recipient::SparseDriver) => {
                let may_be_short = header.flags.has(Flags::SPARSE) || header.flags.has(Flags::ZERO);
                (total == front.expected || may_be_short && total < front.expected).then_some(Sink::Spans)
            }
            (Kind::Reply, Recipient::Driver) if front.expected == 0 && total as u64 <= MESSAGE_BYTES_MAX => {
                Some(Sink::Collect(vec![0; total]))
            }
            (Kind::Reply, Recipient::Driver) if total == front.expected => Some(Sink::Spans),
            (Kind::Reply, Recipient::Driver) if total == 0 && header.flags.has(Flags::ZERO) => {
                for span in &front.into {
                    zero(*span);
                }
                Some(Sink::Spans)
            }
            _ => None,
        };
        let sink = sink.ok_or(WireError::Payload("the response does not match the request"))?;
        Ok(Body { header, sink, total, done: 0 })
    }

    /// Ends the oldest request with its complete answer. Returns `None` if the request was cancelled.
    pub fn end(&mut self, body: Body) -> Option<Finished> {
        let front = self.waiting.pop_front().expect("a body belongs to the oldest");
        if front.orphan {
            return None;
        }
        let bytes = if let Sink::Collect(bytes) = body.sink { bytes } else { Vec::new() };
        let outcome = if body.header.kind == Kind::Refusal {
            let detail = String::from_utf8_lossy(&bytes).into_owned();
            Outcome::Refused(Refusal::new(Code::from_number(body.header.tag), detail))
        } else {
            Outcome::Done(body.header, bytes)
        };
        Some(Finished { id: front.id, outcome })
    }

    /// Cancels a request; `body` is the answer being received.
    pub fn forget(&mut self, id: u64, body: Option<&mut Body>) -> Forgotten {
        let Some(index) = self.waiting.iter().position(|waiting| waiting.id == id) else { return Forgotten::Unknown };
        if let Some(unsent) = self.outgoing.iter().position(|outgoing| outgoing.id == id) {
            if self.outgoing[unsent].sent > 0 {
                return Forgotten::Torn;
            }
            self.outgoing.remove(unsent);
            self.waiting.remove(index);
            return Forgotten::Unsent;
        }
        let waiting = &mut self.waiting[index];
        waiting.orphan = true;
        waiting.into = Spans::new();
        if index == 0
            && let Some(body) = body
        {
            body.sink = Sink::Drop;
        }
        Forgotten::Sent
    }
}

/// The head of an answer that returns everything a read asked for.
fn whole_answer(request: u64, bytes: usize) -> Header {
    Header { length: bytes as u64, ..Header::new(Kind::Reply, request) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(took: Result<usize, ()>) -> (PendingRequests, Vec<u8>) {
        let (mut requests, mut space, mut rest) = (PendingRequests::default(), [0u8; 8], Vec::new());
        let header = Header { length: 8, ..Header::new(Kind::Read, 0) };
        requests.ask(3, header, Span::of(&mut space), |_| took);
        requests
            .send(usize::MAX, |spans| {
                for span in spans {
                    let start = rest.len();
                    rest.resize(start + span.len(), 0);
                    span.copy_to(&mut rest[start..]);
                }
                Ok::<_, ()>(rest.len())
            })
            .expect("it takes all");
        (requests, rest)
    }

    #[test]
    fn partial_direct_read_is_queued() {
        let whole = Header { length: 8, ..Header::new(Kind::Read, 1) }.encode();
        for (took, rest) in [(Ok(HEADER_BYTES), &[][..]), (Ok(60), &whole[60..]), (Ok(0), &whole), (Err(()), &whole)] {
            let (requests, sent) = asked(took);
            assert_eq!(
                (sent.as_slice(), requests.is_unsent(), requests.outstanding()),
                (rest, false, 1),
                "after {took:?}"
            );
        }
    }

    #[test]
    fn only_the_exact_answer_is_predicted() {
        let (mut requests, _) = asked(Ok(HEADER_BYTES));
        let whole = Header { length: 8, ..Header::new(Kind::Reply, 1) };
        let others =
            [Header { length: 7, ..whole }, Header { request: 2, ..whole }, Header { flags: Flags::ZERO, ..whole }];
        assert!(!others.iter().any(|other| requests.is_predicted(&other.encode())));
        assert!(requests.is_predicted(&whole.encode()));
        assert_eq!(requests.end_predicted(), Finished { id: 3, outcome: Outcome::Done(whole, Vec::new()) });
        assert_eq!(requests.outstanding(), 0);
        let (payload, into) = (Payload::Empty, Spans::from([Span::of(&mut [0; 8])]));
        requests.enter(4, Header::new(Kind::Read, 0), &[], payload, into, Recipient::Driver);
        assert!(!requests.is_predicted(&whole.encode()), "an answer that comes twice is not the next one's");
        assert!(!PendingRequests::default().is_predicted(&[0; HEADER_BYTES]));
    }
}
