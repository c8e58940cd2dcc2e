//! A queue pair as the fast path of a lane that waits for its answers.
//!
//! ```text
//!            connect, beacon read
//!   on TCP ───────────────────────► on RDMA
//!      ▲    a while after            │ a failed request, a lost device, a session that is over
//!      └──── cut, then again over TCP ┘
//! ```
//!
//! What if a request fails over RDMA? Its bytes, and those of later requests, may still be in flight. So the peer is
//! first told to cut the session. Its answer confirms that nothing more can land. What if the peer does not answer?
//! Then the lane is broken like any other, and its writer's next epoch fences what is left. Each wait for
//! RDMA takes at most half of the time that is left, so that TCP can still meet the deadline.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::memory::Span;
use weft_transport::{Driven, TcpDriven, TcpLane};
use weft_transport::{FastLane, FastPath, Lane, PathError, Posted, Reply, Request, TransportError, Upgrade, question};
use weft_wire::{Code, Header, Kind, WireError};

use crate::VerbsError;
use crate::borrower_session::{Connector, Keys, Pinning, Session, ask_lender};
use crate::connection_messages;
use crate::device_in_use::Rail;
use crate::driven::drive;
use crate::endpoint_record::EndpointRecord;
use crate::request_progress::Progress;

/// How long a lane that closes tries to tell the peer.
const PARTING_MAX: Duration = Duration::from_millis(100);

/// The transport that carries a lane's bytes now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ActiveTransport {
    /// The queue pair.
    Rdma,
    /// The TCP connection, and why.
    Tcp(String),
}

/// A lane that uses a queue pair if possible.
pub type RdmaLane = FastLane<RdmaPath>;

/// Upgrades TCP lanes to RDMA lanes.
pub struct RdmaUpgrade(Arc<Connector>, Pinning);

impl RdmaUpgrade {
    /// For peers whose endpoint record includes RDMA. With `expected`, only the device in that record is accepted.
    pub fn new(rail: &Arc<Rail>, expected: Option<EndpointRecord>, spin: Duration) -> Self {
        Self(Arc::new(Connector::new(rail, expected, spin)), Pinning::Whole)
    }

    /// The same for a peer that serves the memory of its own pager, which it pins in parts.
    pub fn to_pager(rail: &Arc<Rail>, expected: EndpointRecord, spin: Duration) -> Self {
        Self(Arc::new(Connector::new(rail, Some(expected), spin)), Pinning::InParts)
    }

    /// Connects a queue pair beside `tcp`, on which nothing may be outstanding. If that fails, the reason is logged,
    /// and the lane works over TCP until RDMA is tried again.
    ///
    /// # Errors
    /// Only errors that broke the connection itself.
    pub fn lane(&self, mut tcp: Box<dyn Lane>, deadline: Instant) -> Result<RdmaLane, TransportError> {
        let peer = tcp.peer().name.clone();
        let keys = Keys::new(&self.0.rail, &peer, self.1, 1);
        let mut path = RdmaPath { connector: Arc::clone(&self.0), peer, session: None, keys };
        path.connect(tcp.as_mut(), deadline)?;
        Ok(FastLane::new(tcp, path))
    }
}

impl Upgrade for RdmaUpgrade {
    fn upgrade(&self, lane: Box<dyn Lane>, deadline: Instant) -> Result<Box<dyn Lane>, TransportError> {
        Ok(Box::new(self.lane(lane, deadline)?))
    }

    fn drive(&self, mut lane: TcpLane, deadline: Instant) -> Result<Box<dyn Driven>, TransportError> {
        match self.0.is_ready().then(|| self.0.connect(&mut lane, deadline)) {
            Some(Ok(session)) => {
                let keys = Keys::new(&self.0.rail, &lane.peer().name, self.1, 1);
                drive(lane, session, keys, &self.0, true)
            }
            Some(Err(PathError::Lane(error))) => Err(error),
            Some(Err(PathError::Path(_))) | None => Ok(Box::new(TcpDriven::over(lane))),
        }
    }

    fn is_due(&self) -> bool {
        self.0.is_ready()
    }

    fn note_stall(&self, error: &TransportError) {
        self.0.rail.counters.fallbacks.fetch_add(1, Ordering::Relaxed);
        self.0.failed(error.peer(), error);
    }
}

/// A queue pair beside a TCP lane.
pub struct RdmaPath {
    connector: Arc<Connector>,
    peer: String,
    session: Option<Session>,
    keys: Keys,
}

impl RdmaPath {
    /// The transport that carries bytes now.
    pub fn active_transport(&self) -> ActiveTransport {
        if self.session.is_some() { ActiveTransport::Rdma } else { ActiveTransport::Tcp(self.connector.why()) }
    }

    /// Connects a new session, unless RDMA failed a moment ago.
    fn connect(&mut self, tcp: &mut dyn Lane, deadline: Instant) -> Result<(), TransportError> {
        if !self.connector.is_ready() {
            return Ok(());
        }
        self.keys.forget();
        match self.connector.connect(tcp, deadline) {
            Ok(session) => self.session = Some(session),
            Err(PathError::Path(_)) => {}
            Err(PathError::Lane(error)) => return Err(error),
        }
        Ok(())
    }

    /// Advances the oldest request until `at_least` of its bytes were delivered.
    fn advance(
        &mut self,
        requests: &mut VecDeque<Posted<Progress>>,
        into: &[Span],
        at_least: usize,
        deadline: Instant,
    ) -> Result<usize, VerbsError> {
        loop {
            self.start(requests)?;
            let Posted { header, transfer, .. } = requests.front_mut().expect("an answer follows a request");
            let path = &mut self.session.as_mut().expect("started over it").path;
            let piece = match path.finished()? {
                _ if transfer.taken == transfer.length => return Ok(transfer.taken),
                None if transfer.taken >= at_least => return Ok(transfer.taken),
                None => path.wait(clock::halfway(deadline))?,
                Some(piece) => piece,
            };
            transfer.take(path, piece, header.kind, Some(into), &self.connector.rail.counters);
        }
    }
}

impl FastPath for RdmaPath {
    type Transfer = Progress;
    type Fault = VerbsError;

    fn accept(
        &mut self,
        tcp: &mut dyn Lane,
        request: &Request<'_>,
        idle: bool,
        deadline: Instant,
    ) -> Result<Option<Progress>, PathError<VerbsError>> {
        let now = clock::now();
        if idle && self.session.as_ref().is_none_or(|session| session.is_over(now)) {
            // A session that ran out while the lane was idle is not a failure: a new one can be opened at once.
            self.session = None;
            self.connect(tcp, deadline)?;
        }
        let Some(session) = &mut self.session else { return Ok(None) };
        if session.starts_renewal(now) {
            let answer = self.connector.ask(tcp, connection_messages::TOPIC_RENEW, &session.name(), deadline)?;
            session.renewed(answer, &mut self.keys)?;
        }
        let header = &request.header;
        if let Some((target, topic, body)) = self.keys.request(session, header) {
            let answer = self.connector.ask(tcp, topic, &body, deadline)?;
            self.keys.answered(session, target, answer)?;
        }
        Ok(self.keys.find(header, request.ranges).map(|key| Progress::new(key, header)))
    }

    fn start(&mut self, requests: &mut VecDeque<Posted<Progress>>) -> Result<(), VerbsError> {
        let path = &mut self.session.as_mut().expect("accepted requests have a session").path;
        for Posted { header, ranges, payload, transfer } in requests {
            if !transfer.issue(path, header, ranges, payload)? {
                break;
            }
        }
        Ok(())
    }

    fn receive(
        &mut self,
        requests: &mut VecDeque<Posted<Progress>>,
        into: &[Span],
        at_least: usize,
        deadline: Instant,
    ) -> Result<Reply, PathError<VerbsError>> {
        let Posted { header, transfer, .. } = requests.front().expect("an answer follows a request");
        let (is_read, length) = (header.kind == Kind::Read, transfer.length);
        if is_read && into.iter().map(|span| span.len()).sum::<usize>() < length {
            let cause = WireError::Payload("the response does not match the request");
            return Err(PathError::Lane(TransportError::Garbage { peer: self.peer.clone(), cause }));
        }
        match self.advance(requests, into, if is_read { at_least } else { length }, deadline) {
            Ok(taken) if is_read => {
                Ok(Reply { header: Header { length: length as u64, ..Header::new(Kind::Reply, 0) }, filled: taken })
            }
            Ok(_) => Ok(Reply { header: Header::new(Kind::Reply, 0), filled: 0 }),
            Err(error) => Err(PathError::Path(error)),
        }
    }

    fn opened(&mut self, _: &mut dyn Lane, handle: u64, header: &Header, opening: Vec<u8>, _: Instant) {
        self.keys.opened(handle, header, opening);
    }

    fn give_up(&mut self, tcp: &mut dyn Lane, fault: VerbsError, deadline: Instant) -> Result<(), TransportError> {
        // Drop this side's end first: from then on the device does not touch its memory.
        let Some(name) = self.session.take().map(|session| session.name()) else { return Ok(()) };
        self.connector.rail.counters.fallbacks.fetch_add(1, Ordering::Relaxed);
        self.connector.failed(&self.peer, &fault);
        match ask_lender(tcp, connection_messages::TOPIC_CUT, &name, clock::halfway(deadline))? {
            Ok(_) => Ok(()),
            // A peer that no longer uses RDMA has ended all sessions.
            Err(refusal) if refusal.code == Code::NotSupported => Ok(()),
            // The peer did not confirm that nothing more can land. The next connection's epoch ensures it.
            Err(_) => {
                let doing = "closing an RDMA session";
                Err(TransportError::Disconnected { peer: self.peer.clone(), doing, cause: None })
            }
        }
    }

    fn close(&mut self, tcp: &mut dyn Lane) {
        if let Some(name) = self.session.take().map(|session| session.name())
            && tcp.outstanding() == 0
        {
            // Do not wait for the answer: if the message is lost, the lease ends the session.
            let header = question(connection_messages::TOPIC_CUT, name.len());
            let request = Request { header, ranges: &[], payload: &[Span::of_const(&name)] };
            let _ = tcp.post(request, clock::now() + PARTING_MAX);
        }
    }
}
