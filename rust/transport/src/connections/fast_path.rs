//! A lane with a faster path for some reads and writes: a queue pair, or memory that both processes map.
//!
//! The TCP connection stays. It carries hellos, opens and messages, every request that the fast path does not accept,
//! and everything after the path fails. Answers keep the order of posting, so the two never carry requests at the same
//! time: requests for TCP are held back until those on the fast path are done, and so is everything posted after them.
//!
//! What if the fast path fails with requests outstanding? It first makes sure that none of their bytes can land any
//! more. Then they are repeated over TCP, in order. Repeating reads and writes is harmless, and TCP returns the proper
//! error if a right has ended.

use std::collections::VecDeque;
use std::time::Instant;

use weft_sys::memory::Span;
use weft_wire::{Flags, Header, Kind, Range, WireError};

use crate::connections::pending_requests::check_outstanding;
use crate::connections::spans::{gather, spans_bytes, zero};
use crate::{Driven, Lane, PeerIdentity, Reply, Request, TcpDriven, TcpLane, TransportError};

/// A faster transport that two peers may agree on over a new connection.
pub trait Upgrade: Send + Sync {
    /// Tries to upgrade `lane`, on which nothing is outstanding. Returns the lane to use instead, or the same one if no
    /// faster transport is available.
    ///
    /// # Errors
    /// Only errors that broke the connection itself.
    fn upgrade(&self, lane: Box<dyn Lane>, deadline: Instant) -> Result<Box<dyn Lane>, TransportError>;

    /// The same for a driver that never blocks, and that only reads once it has opened its extents.
    ///
    /// # Errors
    /// As `upgrade`.
    fn drive(&self, lane: TcpLane, _deadline: Instant) -> Result<Box<dyn Driven>, TransportError> {
        Ok(Box::new(TcpDriven::over(lane)))
    }

    /// Whether a lane that `drive` has left on TCP might get the faster transport if it connected again.
    fn is_due(&self) -> bool {
        false
    }

    /// A lane of `drive` got no reply over the faster transport, so the next ones should stay on TCP for a while.
    fn note_stall(&self, _error: &TransportError) {}
}

/// Why an operation on a fast path failed.
#[derive(Debug)]
pub enum PathError<F> {
    /// The outstanding requests must use TCP.
    Path(F),
    /// The connection can no longer be used at all.
    Lane(TransportError),
}

impl<F> From<TransportError> for PathError<F> {
    fn from(error: TransportError) -> Self {
        Self::Lane(error)
    }
}

/// A request on a fast path.
#[derive(Debug)]
pub struct Posted<T> {
    /// Kind, handle, offset, length, tag and flags.
    pub header: Header,
    /// The ranges of a vectored request; empty for one contiguous range.
    pub ranges: Vec<Range>,
    /// The bytes sent with it.
    pub payload: Vec<Span>,
    /// What the path records of it.
    pub transfer: T,
}

/// A faster path beside a TCP lane.
pub trait FastPath: Send {
    /// What it records of each request.
    type Transfer: Send;
    /// Why it can no longer carry the outstanding requests.
    type Fault;

    /// Accepts a read or write, or returns `None` if it must use TCP. Called only while nothing is outstanding over
    /// TCP. `idle` tells that nothing is outstanding on this path either.
    ///
    /// # Errors
    /// The path or the connection failed.
    fn accept(
        &mut self,
        tcp: &mut dyn Lane,
        request: &Request<'_>,
        idle: bool,
        deadline: Instant,
    ) -> Result<Option<Self::Transfer>, PathError<Self::Fault>>;

    /// Starts as many of the accepted requests as there is room for.
    ///
    /// # Errors
    /// The path failed.
    fn start(&mut self, _requests: &mut VecDeque<Posted<Self::Transfer>>) -> Result<(), Self::Fault> {
        Ok(())
    }

    /// Receives the answer to the oldest request. For a write it waits for the whole answer, for a read until `into`
    /// holds at least `at_least` bytes. Called again for the rest of the same answer.
    ///
    /// # Errors
    /// The path or the connection failed.
    fn receive(
        &mut self,
        requests: &mut VecDeque<Posted<Self::Transfer>>,
        into: &[Span],
        at_least: usize,
        deadline: Instant,
    ) -> Result<Reply, PathError<Self::Fault>>;

    /// TCP answered this `open` request with `handle`.
    fn opened(&mut self, tcp: &mut dyn Lane, handle: u64, header: &Header, opening: Vec<u8>, deadline: Instant);

    /// Prepares to repeat the outstanding requests over TCP. Once it returns, none of their bytes can land any more.
    ///
    /// # Errors
    /// This could not be confirmed; the connection is closed then.
    fn give_up(&mut self, tcp: &mut dyn Lane, fault: Self::Fault, deadline: Instant) -> Result<(), TransportError>;

    /// Ends everything; the connection is closed next.
    fn close(&mut self, tcp: &mut dyn Lane);
}

/// A TCP lane with a faster path beside it.
pub struct FastLane<P: FastPath> {
    tcp: Box<dyn Lane>,
    path: P,
    /// Requests on the fast path, oldest first.
    fast: VecDeque<Posted<P::Transfer>>,
    /// Requests posted after those, which wait for them.
    held: VecDeque<Posted<()>>,
    /// Requests posted over TCP, with the head and the body of each `open`. Empty while there are requests on the fast
    /// path.
    sent: VecDeque<Option<(Header, Vec<u8>)>>,
    begun: Option<Begun>,
    open: bool,
}

/// How the rest of a begun answer arrives.
#[derive(Clone, Copy)]
enum Begun {
    /// From where it began.
    Plain,
    /// It began on the fast path and is repeated over TCP: the new answer has all its bytes, or is zero.
    Repeated { bytes: usize },
}

impl<P: FastPath> FastLane<P> {
    /// Adds `path` to a lane on which nothing is outstanding.
    pub fn new(tcp: Box<dyn Lane>, path: P) -> Self {
        let (fast, held, sent) = (VecDeque::new(), VecDeque::new(), VecDeque::new());
        Self { tcp, path, fast, held, sent, begun: None, open: true }
    }

    /// The fast path.
    pub fn path(&self) -> &P {
        &self.path
    }

    fn closed(&self) -> TransportError {
        TransportError::Closed { peer: self.peer().name.clone() }
    }

    /// Closes the lane if the error breaks it.
    fn checked<T>(&mut self, result: Result<T, TransportError>) -> Result<T, TransportError> {
        if matches!(&result, Err(error) if error.breaks_lane()) {
            self.close();
        }
        result
    }

    /// Repeats the outstanding requests over TCP after a fault of the path; any other error breaks the lane.
    fn fall_back(&mut self, error: PathError<P::Fault>, deadline: Instant) -> Result<(), TransportError> {
        let left = match error {
            PathError::Path(fault) => self.path.give_up(self.tcp.as_mut(), fault, deadline),
            PathError::Lane(error) => Err(error),
        };
        if let Err(error) = left {
            self.close();
            return Err(error);
        }
        if self.begun.is_some()
            && let Some(front) = self.fast.front_mut()
        {
            // The head of this answer was already returned, so the new answer must contain all its bytes.
            front.header.flags = Flags::default();
            self.begun = Some(Begun::Repeated { bytes: length_of(&front.header) });
        }
        for Posted { header, ranges, payload, .. } in self.fast.drain(..).rev() {
            self.held.push_front(Posted { header, ranges, payload, transfer: () });
        }
        self.send_held(deadline)
    }

    /// Sends the held requests over TCP, if those on the fast path are done.
    fn send_held(&mut self, deadline: Instant) -> Result<(), TransportError> {
        while self.fast.is_empty()
            && let Some(Posted { header, ranges, payload, .. }) = self.held.pop_front()
        {
            let sent = self.send(Request { header, ranges: &ranges, payload: &payload }, deadline);
            if let Err(error) = sent {
                self.close();
                return Err(error);
            }
        }
        Ok(())
    }

    fn send(&mut self, request: Request<'_>, deadline: Instant) -> Result<(), TransportError> {
        self.tcp.post(request, deadline)?;
        let opening = (request.header.kind == Kind::Open).then(|| {
            let mut bytes = vec![0; spans_bytes(request.payload)];
            gather(request.payload, 0, Span::of(&mut bytes));
            (request.header, bytes)
        });
        self.sent.push_back(opening);
        Ok(())
    }

    fn begin_over_tcp(&mut self, into: &[Span], deadline: Instant) -> Result<Reply, TransportError> {
        let result = self.tcp.begin(into, deadline);
        match &result {
            Ok(reply) if reply.filled < reply.bytes() => self.begun = Some(Begun::Plain),
            Ok(reply) => {
                if let Some((header, opening)) = self.sent.pop_front().flatten() {
                    self.path.opened(self.tcp.as_mut(), reply.header.handle, &header, opening, deadline);
                }
            }
            Err(_) => drop(self.sent.pop_front()),
        }
        self.checked(result)
    }

    /// Receives an answer again from its first byte, into the same memory.
    fn fill_again(&mut self, into: &[Span], bytes: usize, deadline: Instant) -> Result<usize, TransportError> {
        self.begun = None;
        let reply = self.begin_over_tcp(into, deadline)?;
        if reply.bytes() == 0 && reply.header.flags.has(Flags::ZERO) {
            into.iter().for_each(|span| zero(*span));
            return Ok(bytes);
        }
        if reply.bytes() != bytes {
            self.close();
            let cause = WireError::Payload("the repeated response has a different size");
            return Err(TransportError::Garbage { peer: self.peer().name.clone(), cause });
        }
        if self.begun.is_some() { self.fill_over_tcp(into, reply.filled, bytes, deadline) } else { Ok(bytes) }
    }

    fn fill_over_tcp(
        &mut self,
        into: &[Span],
        filled: usize,
        at_least: usize,
        deadline: Instant,
    ) -> Result<usize, TransportError> {
        let result = self.tcp.fill(into, filled, at_least, deadline);
        if self.tcp.outstanding() < self.sent.len() {
            self.begun = None;
            self.sent.pop_front();
        }
        self.checked(result)
    }
}

impl<P: FastPath> Lane for FastLane<P> {
    fn post(&mut self, request: Request<'_>, deadline: Instant) -> Result<(), TransportError> {
        if !self.open {
            return Err(self.closed());
        }
        check_outstanding(self.outstanding())?;
        self.send_held(deadline)?;
        let mut transfer = None;
        if matches!(request.header.kind, Kind::Read | Kind::Write) && self.held.is_empty() && self.sent.is_empty() {
            let idle = self.fast.is_empty();
            match self.path.accept(self.tcp.as_mut(), &request, idle, deadline) {
                Ok(accepted) => transfer = accepted,
                Err(error) => self.fall_back(error, deadline)?,
            }
        }
        let Request { header, ranges, payload } = request;
        if let Some(transfer) = transfer {
            let (ranges, payload) = (ranges.to_vec(), payload.to_vec());
            self.fast.push_back(Posted { header, ranges, payload, transfer });
            return match self.path.start(&mut self.fast) {
                Ok(()) => Ok(()),
                Err(fault) => self.fall_back(PathError::Path(fault), deadline),
            };
        }
        if self.fast.is_empty() {
            let sent = self.send(request, deadline);
            return self.checked(sent);
        }
        self.held.push_back(Posted { header, ranges: ranges.to_vec(), payload: payload.to_vec(), transfer: () });
        Ok(())
    }

    fn begin(&mut self, into: &[Span], deadline: Instant) -> Result<Reply, TransportError> {
        if !self.open || self.outstanding() == 0 || self.begun.is_some() {
            self.close();
            return Err(self.closed());
        }
        if !self.fast.is_empty() {
            match self.path.receive(&mut self.fast, into, 1, deadline) {
                Ok(reply) if reply.filled == reply.bytes() => {
                    self.fast.pop_front();
                    return Ok(reply);
                }
                Ok(reply) => {
                    self.begun = Some(Begun::Plain);
                    return Ok(reply);
                }
                Err(error) => self.fall_back(error, deadline)?,
            }
        }
        self.send_held(deadline)?;
        self.begin_over_tcp(into, deadline)
    }

    fn fill(
        &mut self,
        into: &[Span],
        filled: usize,
        at_least: usize,
        deadline: Instant,
    ) -> Result<usize, TransportError> {
        if filled >= at_least {
            return Ok(filled);
        }
        if !self.open || self.begun.is_none() {
            return Err(self.closed());
        }
        if !self.fast.is_empty() {
            match self.path.receive(&mut self.fast, into, at_least, deadline) {
                Ok(reply) => {
                    if reply.filled == reply.bytes() {
                        self.begun = None;
                        self.fast.pop_front();
                    }
                    return Ok(reply.filled);
                }
                Err(error) => self.fall_back(error, deadline)?,
            }
        }
        match self.begun {
            Some(Begun::Repeated { bytes }) => self.fill_again(into, bytes, deadline),
            _ => self.fill_over_tcp(into, filled, at_least, deadline),
        }
    }

    fn outstanding(&self) -> usize {
        self.fast.len() + self.held.len() + self.sent.len()
    }

    fn peer(&self) -> &PeerIdentity {
        self.tcp.peer()
    }

    fn close(&mut self) {
        if self.open {
            self.open = false;
            self.begun = None;
            self.fast.clear();
            self.held.clear();
            self.sent.clear();
            self.path.close(self.tcp.as_mut());
            self.tcp.close();
        }
    }
}

impl<P: FastPath> Drop for FastLane<P> {
    fn drop(&mut self) {
        self.close();
    }
}

fn length_of(header: &Header) -> usize {
    usize::try_from(header.length).expect("a frame is at most 64 MiB")
}
