//! An RDMA lane driven without blocking, for a thread that drives many lanes.
//!
//! Opens, messages, and requests without a key use the TCP connection beside it; reads and writes with a key use the
//! queue pair. The two have no common order, so a region's lane holds a write back while earlier ones use the other way.
//! What if the queue pair fails? Then the lane breaks, like a TCP lane whose connection ends. Its driver repeats the outstanding
//! requests on another lane under a newer epoch, and the `open` under that epoch ends this session at the lender. For a
//! while new lanes then use TCP. Both changes are logged.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use weft_sys::clock;
use weft_sys::memory::{Span, Spans};
use weft_sys::readiness::{Interest, Poller};
use weft_transport::{
    ConnectOptions, Driven, Finished, Forgotten, Identity, Outcome, Payload, PeerIdentity, Submission, TcpDriven,
    TcpLane, TransportError, question,
};
use weft_wire::{Header, Kind};

use crate::VerbsError;
use crate::borrower_session::{Connector, KeyTarget, Keys, PathError, Pinning, Session};
use crate::connection_messages::{self, Key};
use crate::device_in_use::Rail;
use crate::endpoint_record::EndpointRecord;
use crate::request_progress::Progress;

/// The first id of this lane's own requests; those of its driver count from zero.
const OWN: u64 = 1 << 62;
/// How many requests for an extent it takes until its key is requested. Pinning a buffer that is used once does not
/// pay.
const USES_MIN: u64 = 2;
/// Most bytes one turn receives, because other lanes of the same driver wait meanwhile.
const TURN_BYTES_MAX: usize = 4 << 20;

/// Connects lanes to one peer, with a back-off after failures.
pub struct RdmaDialer {
    connector: Arc<Connector>,
    address: SocketAddr,
    peer: PeerIdentity,
    identity: Arc<Identity>,
    options: ConnectOptions,
}

impl RdmaDialer {
    /// For this incarnation of `peer`, which listens at `address`.
    pub fn new(
        rail: &Arc<Rail>,
        address: SocketAddr,
        peer: PeerIdentity,
        identity: Arc<Identity>,
        options: ConnectOptions,
        expected: Option<EndpointRecord>,
    ) -> Self {
        let connector = Arc::new(Connector::new(rail, expected, options.spin));
        Self { connector, address, peer, identity, options }
    }

    /// Connects a lane whose queue pair has been shown to work. Blocks.
    ///
    /// # Errors
    /// Any obstacle, which is also logged; use TCP then.
    pub fn dial(&self, deadline: Instant) -> Result<Box<dyn Driven>, TransportError> {
        let name = &self.peer.name;
        if !self.connector.is_ready() {
            return Err(unreachable(name, format!("RDMA failed a moment ago: {}", self.connector.why())));
        }
        let mut tcp = self.connect(deadline).inspect_err(|error| self.connector.failed(name, error))?;
        let session = self.connector.connect(&mut tcp, deadline).map_err(|error| match error {
            PathError::Path(error) => unreachable(name, error),
            PathError::Lane(error) => {
                self.connector.failed(name, &error);
                error
            }
        })?;
        drive(tcp, session, Keys::new(&self.connector.rail, name, Pinning::Whole, USES_MIN), &self.connector, false)
    }

    /// Connects to the peer over TCP.
    fn connect(&self, deadline: Instant) -> Result<TcpLane, TransportError> {
        let options = self.options.until(deadline, &self.peer.name)?;
        let tcp = TcpLane::connect(self.address, &self.peer.name, &self.identity, &options)?;
        if weft_transport::Lane::peer(&tcp).incarnation != self.peer.incarnation {
            return Err(unreachable(&self.peer.name, "a different process is now listening at its address"));
        }
        Ok(tcp)
    }
}

/// Makes a lane of a session and the connection over which it was agreed. If it `awaits_keys`, a request whose key
/// is on its way waits for that instead of using TCP, and `used_tcp` is not recorded.
pub(crate) fn drive(
    tcp: TcpLane,
    session: Session,
    keys: Keys,
    connector: &Arc<Connector>,
    awaits_keys: bool,
) -> Result<Box<dyn Driven>, TransportError> {
    let tcp = TcpDriven::over(tcp);
    let peer = tcp.peer().clone();
    let poller = Poller::new().map_err(|cause| TransportError::Unreachable { peer: peer.name.clone(), cause })?;
    let watched = poller.add(session.path.as_fd(), 0, Interest::READ).and_then(|()| match tcp.readiness() {
        Some((descriptor, interest)) => poller.add(descriptor, 1, interest),
        None => Ok(()),
    });
    watched.map_err(|cause| TransportError::Unreachable { peer: peer.name.clone(), cause })?;
    Ok(Box::new(RdmaDriven {
        session: Some(Box::new(session)),
        tcp,
        connector: Arc::clone(connector),
        peer,
        poller,
        progress: VecDeque::new(),
        keys,
        opening: HashMap::new(),
        own: HashMap::new(),
        own_next: OWN,
        detours: HashSet::new(),
        awaits_keys,
        held: Vec::new(),
        answers: Vec::new(),
    }))
}

fn unreachable(peer: &str, why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> TransportError {
    TransportError::Unreachable { peer: peer.to_owned(), cause: io::Error::other(why) }
}

/// A request on the queue pair.
struct RdmaRequest {
    submission: Submission,
    progress: Progress,
    /// Cancelled: its memory is no longer used.
    orphan: bool,
}

/// A message that this lane sent for itself.
enum OwnRequest {
    Key(KeyTarget),
    Renew,
    Cut,
}

struct RdmaDriven {
    // Drop the queue pair before the connection beside it. `None` once the lane is closed.
    session: Option<Box<Session>>,
    tcp: TcpDriven,
    connector: Arc<Connector>,
    peer: PeerIdentity,
    poller: Poller,
    progress: VecDeque<RdmaRequest>,
    keys: Keys,
    /// Unanswered `open` requests, by id.
    opening: HashMap<u64, (Header, Vec<u8>)>,
    own: HashMap<u64, OwnRequest>,
    own_next: u64,
    /// Reads and writes that had no key when they were submitted. If it `awaits_keys`, only the unanswered writes.
    detours: HashSet<u64>,
    awaits_keys: bool,
    /// Reads and writes that wait for their keys, and writes that wait for earlier ones.
    held: Vec<Submission>,
    answers: Vec<Finished>,
}

impl RdmaDriven {
    fn ask(&mut self, topic: u64, body: Vec<u8>, what: OwnRequest) {
        let id = self.own_next;
        self.own_next += 1;
        self.own.insert(id, what);
        self.tcp.submit(Submission::owning(id, question(topic, body.len()), body));
    }

    /// Handles answers that came over TCP.
    fn hear(&mut self, session: &mut Session, finished: &mut Vec<Finished>) -> Result<bool, PathError> {
        let mut answers = std::mem::take(&mut self.answers);
        let moved = self.tcp.advance(&mut answers)?;
        for answer in answers.drain(..) {
            let Some(own) = self.own.remove(&answer.id) else {
                if let Some((header, opening)) = self.opening.remove(&answer.id)
                    && let Outcome::Done(reply, _) = &answer.outcome
                {
                    self.keys.opened(reply.handle, &header, opening);
                }
                if self.awaits_keys {
                    self.detours.remove(&answer.id);
                }
                finished.push(answer);
                continue;
            };
            let outcome = match answer.outcome {
                Outcome::Done(_, body) => Ok(body),
                Outcome::Refused(refusal) => Err(refusal),
            };
            match own {
                OwnRequest::Key(target) => self.keys.answered(session, target, outcome)?,
                OwnRequest::Renew => session.renewed(outcome, &mut self.keys)?,
                OwnRequest::Cut => {}
            }
        }
        self.answers = answers;
        Ok(moved)
    }

    /// Posts requests while there is space, and collects finished ones, up to one turn's share.
    fn carry(&mut self, session: &mut Session, finished: &mut Vec<Finished>) -> Result<bool, VerbsError> {
        let path = &mut session.path;
        let (mut moved, mut taken) = (false, 0);
        while taken < TURN_BYTES_MAX {
            for going in &mut self.progress {
                let payload = match &going.submission.payload {
                    Payload::Spans(spans) => spans.clone(),
                    Payload::Owned(bytes) => Spans::from([Span::of_const(bytes)]),
                    Payload::Empty => Spans::new(),
                };
                let submission = &going.submission;
                if !going.progress.issue(path, &submission.header, &submission.ranges, &payload)? {
                    break;
                }
            }
            // Remove cancelled requests of which nothing is in flight any more.
            while self.progress.front().is_some_and(|going| going.progress.taken == going.progress.length) {
                let ended = self.progress.pop_front().expect("seen just now");
                if !ended.orphan {
                    let outcome = Outcome::Done(Header::new(Kind::Reply, 0), Vec::new());
                    finished.push(Finished { id: ended.submission.id, outcome });
                }
                moved = true;
            }
            let Some(piece) = path.finished()? else { break };
            let RdmaRequest { submission, progress, orphan } =
                self.progress.front_mut().expect("a piece is of a request");
            let into = (!*orphan).then_some(&submission.into[..]);
            progress.take(path, piece, submission.header.kind, into, &self.connector.rail.counters);
            taken += piece.length;
            moved = true;
        }
        Ok(moved)
    }

    /// One turn: handles answers over TCP, renews the session if that is due, and advances the queue pair.
    fn turn(&mut self, session: &mut Session, finished: &mut Vec<Finished>) -> Result<bool, PathError> {
        let heard = self.hear(session, finished)?;
        let now = clock::now();
        if session.is_over(now) {
            // The lane was idle for too long. This is not a failure: the next lane connects at once.
            let (peer, doing) = (self.peer.name.clone(), "using an expired RDMA session");
            return Err(TransportError::Disconnected { peer, doing, cause: None }.into());
        }
        if session.starts_renewal(now) {
            self.ask(connection_messages::TOPIC_RENEW, session.name(), OwnRequest::Renew);
        }
        let carried = self.carry(session, finished)?;
        if carried || self.progress.is_empty() {
            return Ok(heard || carried);
        }
        // The driver is about to sleep. Arm the notification first, so that work that finishes before the second check
        // is reported.
        session.path.arm()?;
        self.connector.rail.check()?;
        Ok(self.carry(session, finished)? || heard)
    }

    /// Ends the session, which the lane does not outlive.
    fn end(&mut self, session: Box<Session>) {
        let name = session.name();
        drop(session);
        self.progress.clear();
        // Do not wait for the answer: if the message is lost, the next epoch or the lease ends the session.
        self.ask(connection_messages::TOPIC_CUT, name, OwnRequest::Cut);
        let _ = self.tcp.advance(&mut Vec::new());
        self.tcp.close();
    }

    /// Whether a write of a region could land before an earlier one if it were sent now.
    fn would_overtake(&self, submission: &Submission, has_key: bool) -> bool {
        let is_write = |submission: &Submission| submission.header.kind == Kind::Write;
        let is_other_way_used = || {
            if has_key {
                !self.detours.is_empty()
            } else {
                self.progress.iter().any(|going| is_write(&going.submission))
            }
        };
        self.awaits_keys && is_write(submission) && (self.held.iter().any(is_write) || is_other_way_used())
    }

    /// The key for a read or write whose memory has the size that its header says. Only the lender applies a stride.
    fn use_key(&mut self, submission: &Submission) -> Option<Key> {
        let header = &submission.header;
        if header.flags.has(weft_wire::Flags::STRIDED) {
            return None;
        }
        if let Some((target, topic, body)) =
            self.session.as_ref().and_then(|session| self.keys.request(session, header))
        {
            self.ask(topic, body, OwnRequest::Key(target));
        }
        let space: usize = submission.into.iter().map(|span| span.len()).sum();
        let whole = if header.kind == Kind::Read { space } else { submission.payload.len() };
        self.keys.find(header, &submission.ranges).filter(|_| whole as u64 == header.length)
    }
}

impl Driven for RdmaDriven {
    fn submit(&mut self, submission: Submission) {
        match submission.header.kind {
            Kind::Open => {
                if let Payload::Owned(bytes) = &submission.payload {
                    self.opening.insert(submission.id, (submission.header, bytes.clone()));
                }
                self.tcp.submit(submission);
            }
            Kind::Read | Kind::Write => match self.use_key(&submission) {
                key if self.would_overtake(&submission, key.is_some()) => self.held.push(submission),
                Some(key) => {
                    let progress = Progress::new(key, &submission.header);
                    self.progress.push_back(RdmaRequest { submission, progress, orphan: false });
                }
                None if self.awaits_keys && self.keys.is_awaited(&submission.header) => self.held.push(submission),
                None => {
                    let is_recorded = !self.awaits_keys || submission.header.kind == Kind::Write;
                    self.detours.extend(is_recorded.then_some(submission.id));
                    self.tcp.submit(submission);
                }
            },
            _ => self.tcp.submit(submission),
        }
    }

    fn advance(&mut self, finished: &mut Vec<Finished>) -> Result<bool, TransportError> {
        let Some(mut session) = self.session.take() else {
            return Err(TransportError::Closed { peer: self.peer.name.clone() });
        };
        let error = match self.turn(&mut session, finished) {
            Ok(moved) => {
                self.session = Some(session);
                if moved {
                    std::mem::take(&mut self.held).into_iter().for_each(|held| self.submit(held));
                }
                return Ok(moved);
            }
            Err(PathError::Lane(error)) => error,
            Err(PathError::Path(error)) => {
                let peer = self.peer.name.clone();
                self.connector.rail.counters.fallbacks.fetch_add(1, Ordering::Relaxed);
                self.connector.failed(&peer, &error);
                let cause = Some(io::Error::other(error));
                TransportError::Disconnected { peer, doing: "transferring data over RDMA", cause }
            }
        };
        self.end(session);
        Err(error)
    }

    fn forget(&mut self, id: u64) -> Forgotten {
        if self.held.extract_if(.., |held| held.id == id).count() > 0 {
            return Forgotten::Unsent;
        }
        let Some(position) = self.progress.iter().position(|going| going.submission.id == id && !going.orphan) else {
            self.opening.remove(&id);
            self.detours.remove(&id);
            return self.tcp.forget(id);
        };
        let going = &mut self.progress[position];
        if going.progress.posted == 0 {
            self.progress.remove(position);
            return Forgotten::Unsent;
        }
        // Pieces in flight use only this lane's own memory, and no further pieces are posted.
        going.orphan = true;
        going.progress.length = going.progress.posted;
        Forgotten::Sent
    }

    fn outstanding(&self) -> usize {
        self.progress.len() + self.held.len() + self.tcp.outstanding().saturating_sub(self.own.len())
    }

    fn readiness(&self) -> Option<(BorrowedFd<'_>, Interest)> {
        let (descriptor, interest) = self.tcp.readiness()?;
        self.poller.change(descriptor, 1, interest).ok()?;
        Some((self.poller.as_fd(), Interest::READ))
    }

    fn transport(&self) -> &'static str {
        "rdma"
    }

    fn used_tcp(&mut self, id: u64) -> bool {
        self.detours.remove(&id)
    }

    fn peer(&self) -> &PeerIdentity {
        &self.peer
    }

    fn close(&mut self) {
        if let Some(session) = self.session.take() {
            self.end(session);
        }
    }
}

impl Drop for RdmaDriven {
    fn drop(&mut self) {
        self.close();
    }
}
