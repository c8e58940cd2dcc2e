//! Adapts a non-blocking connection for a thread that waits for its answers.
//!
//! The connection itself sends, matches answers to requests, and stores their bytes, as for any other driver. A waiting
//! thread differs in two ways. It says where an answer's bytes go only when that answer's turn comes, so that one
//! buffer serves many answers. And it may take an answer in parts, so that the first of many pages can be used while
//! the others are on their way.

use std::fmt;
use std::time::Instant;

use weft_sys::clock;
use weft_sys::memory::{Span, Spans};
use weft_sys::socket::Wait;
use weft_wire::{Header, Refusal, WireError};

use crate::connections::nonblocking_lane::{Driven, Finished, Outcome, Payload};
use crate::connections::nonblocking_tcp::TcpDriven;
use crate::connections::pending_requests::check_outstanding;
use crate::connections::pending_requests::{Body, Recipient};
use crate::{Lane, PeerIdentity, Reply, Request, Spin, TransportError};
use weft_sys::spin::Step;

/// A connection with a thread that waits for its answers.
pub struct BlockingLane {
    pub(crate) connection: TcpDriven,
    /// What the handshake has agreed on.
    pub(crate) features: u64,
    spin: Spin,
    finished: Vec<Finished>,
    posted: u64,
}

impl BlockingLane {
    pub(crate) fn over(connection: TcpDriven, spin: Spin) -> Self {
        Self { connection, features: 0, spin, finished: Vec::with_capacity(1), posted: 0 }
    }

    /// Sends one request with a small payload and returns its small answer, which may be of any kind.
    pub(crate) fn call(
        &mut self,
        header: Header,
        payload: &[u8],
        deadline: Instant,
    ) -> Result<(Header, Vec<u8>), TransportError> {
        let header = Header { length: payload.len() as u64, ..header };
        let payload = Payload::Owned(payload.to_vec());
        self.posted += 1;
        self.connection.requests.enter(self.posted, header, &[], payload, Spans::new(), Recipient::Handshake);
        self.send_all(deadline)?;
        self.receive(deadline, |_| false)?;
        match self.take_outcome() {
            Some(outcome) => self.answered(outcome),
            None => Err(self.broken(|peer| TransportError::Closed { peer })),
        }
    }

    /// Closes the connection and returns this error.
    pub(crate) fn broken(&mut self, error: impl FnOnce(String) -> TransportError) -> TransportError {
        let error = error(self.connection.peer().name.clone());
        self.connection.close();
        error
    }

    pub(crate) fn garbage(&mut self, cause: WireError) -> TransportError {
        self.broken(|peer| TransportError::Garbage { peer, cause })
    }

    /// Receives until the oldest answer is complete, or `enough` of it has arrived.
    pub(crate) fn receive(
        &mut self,
        deadline: Instant,
        mut enough: impl FnMut(&Body) -> bool,
    ) -> Result<(), TransportError> {
        while self.finished.is_empty() && !self.connection.body.as_ref().is_some_and(&mut enough) {
            self.receive_once(deadline)?;
        }
        Ok(())
    }

    /// Waits until something arrives.
    pub(crate) fn receive_once(&mut self, deadline: Instant) -> Result<(), TransportError> {
        let (connection, finished) = (&mut self.connection, &mut self.finished);
        let moved = self.spin.mid_transfer(connection.is_mid_transfer()).wait_for_answer(deadline, |step| {
            connection.receive_step(finished, if step == Step::Look { Wait::No } else { Wait::Yes })
        })?;
        if moved {
            if self.spin.should_check_cpu() && !self.connection.shares_cpu() {
                self.spin.peer_has_other_cpu();
            }
            return Ok(());
        }
        Err(self.broken(|peer| TransportError::TimedOut { peer, doing: "waiting for a response" }))
    }

    pub(crate) fn take_outcome(&mut self) -> Option<Outcome> {
        self.finished.pop().map(|finished| finished.outcome)
    }

    fn answered(&self, outcome: Outcome) -> Result<(Header, Vec<u8>), TransportError> {
        match outcome {
            Outcome::Done(header, bytes) => Ok((header, bytes)),
            Outcome::Refused(refusal) => Err(self.refused(refusal)),
        }
    }

    pub(crate) fn refused(&self, refusal: Refusal) -> TransportError {
        TransportError::refused(&self.connection.peer().name, refusal)
    }

    /// Sends everything; the caller's memory is free afterwards.
    fn send_all(&mut self, deadline: Instant) -> Result<(), TransportError> {
        while self.connection.is_unsent() {
            if !self.connection.send_step(Wait::Yes)? && clock::now() >= deadline {
                return Err(self.broken(|peer| TransportError::TimedOut { peer, doing: "sending" }));
            }
        }
        Ok(())
    }

    /// Checks that there is an outstanding request whose answer comes next.
    pub(crate) fn turn(&mut self) -> Result<(), TransportError> {
        self.connection.check_open()?;
        if self.connection.outstanding() == 0 || self.connection.body.is_some() {
            // The caller's count of requests is wrong, so answers on this lane can no longer be matched.
            return Err(self.broken(|peer| TransportError::Closed { peer }));
        }
        Ok(())
    }

    fn receive_into(&mut self, into: &[Span]) {
        self.connection.requests.oldest_mut().expect("it is outstanding").receive_into(into);
    }
}

impl Lane for BlockingLane {
    fn post(&mut self, mut request: Request<'_>, deadline: Instant) -> Result<(), TransportError> {
        self.connection.check_open()?;
        check_outstanding(self.connection.outstanding())?;
        let payload =
            if request.payload.is_empty() { Payload::Empty } else { Payload::Spans(Spans::from(request.payload)) };
        self.connection.watch_link(&mut request.header, payload.len());
        self.posted += 1;
        let requests = &mut self.connection.requests;
        requests.enter(self.posted, request.header, request.ranges, payload, Spans::new(), Recipient::Waiter);
        self.send_all(deadline)
    }

    fn begin(&mut self, into: &[Span], deadline: Instant) -> Result<Reply, TransportError> {
        self.turn()?;
        self.receive_into(into);
        self.receive(deadline, |body| !body.is_refusal())?;
        if let Some(outcome) = self.take_outcome() {
            let (header, _) = self.answered(outcome)?;
            let reply = Reply { header, filled: 0 };
            return Ok(Reply { filled: reply.bytes(), ..reply });
        }
        let body = self.connection.body.as_ref().expect("it has begun");
        Ok(Reply { header: body.header, filled: body.done })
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
        let Some(body) = self.connection.body.as_ref() else {
            return Err(TransportError::Closed { peer: self.connection.peer().name.clone() });
        };
        let total = body.total;
        assert!(at_least <= total, "an answer of {total} bytes cannot fill {at_least}");
        self.receive_into(into);
        self.receive(deadline, |body| body.done >= at_least)?;
        match self.take_outcome() {
            Some(_) => Ok(total),
            None => Ok(self.connection.body.as_ref().map_or(total, |body| body.done)),
        }
    }

    fn outstanding(&self) -> usize {
        self.connection.outstanding()
    }

    fn peer(&self) -> &PeerIdentity {
        self.connection.peer()
    }

    fn close(&mut self) {
        self.connection.close();
    }
}

impl fmt::Debug for BlockingLane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BlockingLane")
            .field("peer", self.connection.peer())
            .field("outstanding", &self.connection.outstanding())
            .finish_non_exhaustive()
    }
}
