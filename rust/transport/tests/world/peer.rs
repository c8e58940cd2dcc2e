//! Clients for tests of servers and lanes. They send one request at a time, and repeat nothing.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_sys::memory::Span;
use weft_transport::{Driven, Finished, Identity, Lane, Outcome, Request, Submission, TcpLane, TransportError};
use weft_wire::{Flags, Header, Kind, Range, open_request};

use super::{borrower, options, soon};

/// A connection that is made on first use.
pub struct Peer {
    address: SocketAddr,
    identity: Identity,
    lane: Option<TcpLane>,
    writer: u64,
}

pub fn peer(address: SocketAddr) -> Peer {
    peer_as(borrower(), address)
}

pub fn peer_as(identity: Identity, address: SocketAddr) -> Peer {
    Peer { address, identity, lane: None, writer: weft_sys::random::number().expect("randomness") }
}

impl Peer {
    pub fn ensure_lane(&mut self, deadline: Instant) -> Result<&mut dyn Lane, TransportError> {
        let lane = match self.lane.take() {
            Some(lane) => lane,
            None => TcpLane::connect(self.address, "lender", &self.identity, &options().until(deadline, "lender")?)?,
        };
        Ok(self.lane.insert(lane))
    }

    /// Returns the extent's handle.
    pub fn open(&mut self, grant: &[u8], extent: u32, life: u64, deadline: Instant) -> Result<u64, TransportError> {
        let (header, payload) = open_request(extent, life, self.writer, 1, grant);
        let lane = self.ensure_lane(deadline)?;
        lane.post(Request { header, ranges: &[], payload: &[Span::of_const(&payload)] }, deadline)?;
        Ok(lane.begin(&[], deadline)?.header.handle)
    }

    pub fn read(
        &mut self,
        handle: u64,
        range: Range,
        into: &mut [u8],
        deadline: Instant,
    ) -> Result<(), TransportError> {
        let (lane, spans) = (self.ensure_lane(deadline)?, [Span::of(into)]);
        lane.post(Request { header: header_of(Kind::Read, handle, range), ranges: &[], payload: &[] }, deadline)?;
        let reply = lane.begin(&spans, deadline)?;
        if reply.header.flags.has(Flags::ZERO) {
            into.fill(0);
            return Ok(());
        }
        lane.fill(&spans, reply.filled, into.len(), deadline).map(drop)
    }

    pub fn write(&mut self, handle: u64, range: Range, from: &[u8], deadline: Instant) -> Result<(), TransportError> {
        let (lane, header) = (self.ensure_lane(deadline)?, header_of(Kind::Write, handle, range));
        lane.post(Request { header, ranges: &[], payload: &[Span::of_const(from)] }, deadline)?;
        lane.begin(&[], deadline).map(drop)
    }
}

fn header_of(kind: Kind, handle: u64, Range { offset, length }: Range) -> Header {
    Header { handle, offset, length, ..Header::new(kind, 0) }
}

/// Drives a lane until all its requests have finished. Returns them by id.
pub fn finish_all(lane: &mut dyn Driven) -> Result<Vec<Finished>, TransportError> {
    let (mut finished, deadline) = (Vec::new(), soon());
    loop {
        let moved = lane.advance(&mut finished)?;
        if lane.outstanding() == 0 {
            finished.sort_by_key(|finished| finished.id);
            return Ok(finished);
        }
        assert!(Instant::now() < deadline, "the requests did not finish within five seconds");
        if !moved && let Some((descriptor, interest)) = lane.readiness() {
            weft_sys::readiness::wait_for(descriptor, interest, Duration::from_millis(20)).expect("it can be polled");
        }
    }
}

/// Submits a request, and returns the header of its reply.
pub fn call(lane: &mut dyn Driven, submission: Submission) -> Result<Header, TransportError> {
    lane.submit(submission);
    match finish_all(lane)?.pop().expect("it has finished").outcome {
        Outcome::Done(header, _) => Ok(header),
        Outcome::Refused(refusal) => {
            Err(TransportError::Refused { peer: lane.peer().name.clone(), code: refusal.code, detail: refusal.detail })
        }
    }
}
