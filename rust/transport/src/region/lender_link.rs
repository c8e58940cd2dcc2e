//! One connection to one lender: sends its requests, and reports how each ended. Page faults, flushes and arrays all use it.
//!
//! ```text
//!  closed ──first request──► dialing ──► connected ──error, silence, a new address──► closed
//! ```
//!
//! A link repeats nothing after an error. Its requests fail then, and its owner decides where they go next.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use weft_page_io::{Reactor, Watch};
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::readiness::Interest;
use weft_wire::Header;

use crate::region::homes::{GREET_DEADLINE, Homes};
use crate::region::lender_connection::{Continuity, LenderConnection};
use crate::region::lender_error::LenderError;
use crate::region::pacing::ScanWindow;
use crate::transport_error::GRANT_EXPIRED;
use crate::{Finished, Forgotten, Outcome, Submission, TransportError};

/// How long a connection may have requests and move nothing before it is replaced: its path or its RDMA device may be gone.
/// Less than half of a fault's deadline, so that the next connection has time.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(2);

/// What a link carries.
pub(super) trait LinkRequest: Clone {
    type Reply: Clone;

    /// Most requests that share one frame.
    const MERGED_MAX: usize = 1;

    fn id(&self) -> u64;

    /// The number of the extent that must be open for it.
    fn extent(&self) -> usize;

    /// Its size if it is readahead, which waits for space in the link's window; otherwise 0.
    fn paced_bytes(&self) -> u64 {
        0
    }

    /// The features of the handshake that it needs.
    fn features(&self) -> u64 {
        0
    }

    /// Over TCP, requests with the same key may share a frame.
    fn merge_key(&self) -> Option<usize> {
        None
    }

    /// The frame for these requests.
    fn submission(merged: &[Self], id: u64, handle: u64, homes: &Homes) -> Submission;

    /// What the reply to that frame means for each of them.
    fn reply(merged: &[Self], head: Header, body: Vec<u8>, lender: &str) -> Result<Self::Reply, TransportError>;
}

/// The id of a request, with its reply or its error.
pub(super) type Ended<R> = (u64, Result<<R as LinkRequest>::Reply, LenderError>);

/// How long a link waits for its lender.
#[derive(Clone, Copy)]
pub(super) struct Timeouts {
    pub connect: Duration,
    /// Over RDMA it is [`SILENCE_MAX`] at most, because TCP may still work.
    pub silence: Duration,
}

enum State {
    Closed,
    Dialing(Arc<Mutex<Option<Result<LenderConnection, LenderError>>>>),
    /// Its descriptor is watched from the first `advance` on.
    Connected(LenderConnection, Option<Watch>),
}

pub(super) struct Link<R: LinkRequest> {
    pub homes: Arc<Homes>,
    pub lender: usize,
    /// Whether it carries the optional reads, so that the others do not queue behind them.
    pub is_bulk: bool,
    pub timeouts: Timeouts,
    /// How long its handshakes have blocked the thread that drives it.
    pub blocked: Duration,
    pub window: ScanWindow,
    state: State,
    /// A connection of earlier homes, which the next `connect` tries first.
    set_aside: Option<LenderConnection>,
    continuity: Continuity,
    /// Requests that wait for the connection or for the next `advance`.
    queue: Vec<R>,
    /// Readahead that waits for space in the window.
    held: VecDeque<R>,
    /// The requests of each frame on the connection.
    requests: BTreeMap<u64, SmallVec<R, 1>>,
    next_request: u64,
    /// Since when it has had work and moved nothing.
    silent_since: Option<Instant>,
    /// Whether the lane may hold replies that no descriptor announces.
    has_more: bool,
    finished: Vec<Finished>,
}

impl<R: LinkRequest> Link<R> {
    pub fn new(
        homes: Arc<Homes>,
        lender: usize,
        is_bulk: bool,
        connected: Option<(LenderConnection, Continuity)>,
    ) -> Self {
        let (state, continuity) = connected.map_or_else(
            || (State::Closed, Continuity::new()),
            |(connection, known)| (State::Connected(connection, None), known),
        );
        let (window, queue, held, requests, finished) = Default::default();
        Self {
            homes,
            lender,
            is_bulk,
            timeouts: Timeouts { connect: GREET_DEADLINE, silence: SILENCE_MAX },
            blocked: Duration::ZERO,
            window,
            state,
            set_aside: None,
            continuity,
            queue,
            held,
            requests,
            next_request: 0,
            silent_since: None,
            has_more: false,
            finished,
        }
    }

    pub fn name(&self) -> &Arc<str> {
        &self.homes.lenders[self.lender]
    }

    /// The transport of its connection, if it has one.
    pub fn transport(&self) -> Option<&'static str> {
        match &self.state {
            State::Connected(connection, _) => Some(connection.lane.transport()),
            _ => None,
        }
    }

    /// Zero without a connection.
    pub fn round_trip(&self) -> Duration {
        if let State::Connected(connection, _) = &self.state { connection.round_trip } else { Duration::ZERO }
    }

    pub fn shares_cpu(&self) -> bool {
        !matches!(&self.state, State::Connected(connection, _) if !connection.lane.shares_cpu())
    }

    /// Whether it has requests, cancelled ones included.
    pub fn is_busy(&self) -> bool {
        !self.queue.is_empty()
            || !self.held.is_empty()
            || matches!(&self.state, State::Connected(connection, _) if connection.lane.outstanding() > 0)
    }

    /// How long its lender has not responded.
    pub fn silence(&self, now: Instant) -> Duration {
        self.silent_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// Does not count a time as silence in which it had no turn.
    pub fn excuse(&mut self, pause: Duration) {
        self.silent_since = self.silent_since.map(|since| since + pause);
    }

    pub fn is_dialing(&self) -> bool {
        matches!(self.state, State::Dialing(_))
    }

    pub fn push(&mut self, part: R, now: Instant) {
        self.silent_since.get_or_insert(now);
        if part.paced_bytes() > 0 { self.held.push_back(part) } else { self.queue.push(part) }
    }

    /// Whether it has readahead.
    pub fn is_scanning(&self) -> bool {
        !self.held.is_empty() || self.paced_bytes() > 0
    }

    /// The readahead that has left `held`.
    fn paced_bytes(&self) -> u64 {
        self.queue.iter().chain(self.requests.values().flatten()).map(R::paced_bytes).sum()
    }

    /// Queues the readahead that fits into the window, and at least one read of it.
    fn release(&mut self, now: Instant) {
        if self.held.is_empty() {
            return;
        }
        let (window, mut used) = (self.window.bytes(self.round_trip()), self.paced_bytes());
        while let Some(bytes) =
            self.held.front().map(R::paced_bytes).filter(|bytes| used == 0 || used + bytes <= window)
        {
            used += bytes;
            self.queue.extend(self.held.pop_front());
            self.window.note_sent(now);
        }
    }

    /// Cancels a request, whose memory is not touched afterwards. Those that shared its frame are sent again.
    pub fn cancel(&mut self, id: u64) {
        let shared = self
            .requests
            .iter()
            .find(|(_, parts)| parts.iter().any(|part| part.id() == id))
            .map(|(request, _)| *request);
        if let (Some(request), State::Connected(connection, _)) = (shared, &mut self.state) {
            self.queue.extend(self.requests.remove(&request).into_iter().flatten());
            if connection.lane.forget(request) == Forgotten::Torn {
                self.close();
            }
        }
        self.queue.retain(|part| part.id() != id);
        self.held.retain(|part| part.id() != id);
    }

    /// Closes the connection and drops all requests. Their memory is not touched afterwards.
    pub fn abandon(&mut self) {
        self.close();
        self.queue.clear();
        self.held.clear();
        self.silent_since = None;
    }

    /// Keeps an idle TCP connection for later homes. Returns whether it has one. Other transports hold on to extents.
    pub fn set_connection_aside(&mut self) -> bool {
        if !self.is_busy() && self.transport() == Some("tcp") {
            self.unwatch();
            if let State::Connected(connection, _) = std::mem::replace(&mut self.state, State::Closed) {
                self.set_aside = Some(connection);
            }
        }
        self.set_aside.is_some()
    }

    /// Makes it the link to the same lender in another layout. The lender takes it for the same writer.
    pub fn move_to(&mut self, homes: &Arc<Homes>, lender: usize) {
        self.abandon();
        (self.homes, self.lender) = (Arc::clone(homes), lender);
    }

    /// Leaves its reactor, so that another one can drive it.
    pub fn unwatch(&mut self) {
        if let State::Connected(connection, watch) = &mut self.state
            && let (Some(watch), Some((descriptor, _))) = (watch.take(), connection.lane.readiness())
        {
            watch.end(descriptor);
        }
    }

    /// Whether the lender has opened an extent on the current connection; `None` without one.
    pub fn has_opened(&self, extent: usize) -> Option<bool> {
        let State::Connected(connection, _) = &self.state else { return None };
        Some(connection.handle(extent).is_ok())
    }

    /// Begins to connect, unless it is connected or connecting.
    pub fn connect(&mut self, reactor: &Reactor) {
        if !matches!(self.state, State::Closed) {
            return;
        }
        self.continuity.epoch += 1;
        let (homes, lender, continuity) = (Arc::clone(&self.homes), self.lender, self.continuity);
        let (result, began) = (Arc::new(Mutex::new(None)), clock::now());
        let (dialed, deadline) = (Arc::clone(&result), began + self.timeouts.connect);
        let set_aside = self.set_aside.take();
        reactor.dial(move || {
            let reopened = set_aside.and_then(|connection| connection.reopen(&homes, lender, continuity));
            let connection = reopened.map_or_else(|| LenderConnection::dial(&homes, lender, continuity, deadline), Ok);
            *dialed.lock_unpoisoned() = Some(connection);
        });
        self.blocked += clock::since(began);
        self.state = State::Dialing(result);
    }

    /// Sends and receives what it can, and appends the requests that have ended.
    pub fn advance(&mut self, reactor: &mut Reactor, ended: &mut Vec<Ended<R>>) {
        if let Err(error) = self.turn(reactor, ended) {
            if error.is_outage {
                weft_sys::outage::note();
            }
            self.close();
            ended.extend(self.queue.drain(..).chain(self.held.drain(..)).map(|part| (part.id(), Err(error.clone()))));
        }
        if !self.is_busy() && !self.is_dialing() {
            self.silent_since = None;
        }
    }

    fn turn(&mut self, reactor: &mut Reactor, ended: &mut Vec<Ended<R>>) -> Result<(), LenderError> {
        self.release(reactor.now());
        if !self.queue.is_empty() {
            if let State::Connected(connection, _) = &mut self.state
                && !connection.is_current(&self.homes, self.lender)
            {
                self.close();
            }
            self.connect(reactor);
        }
        if let State::Dialing(result) = &self.state {
            let Some(result) = result.lock_unpoisoned().take() else { return Ok(()) };
            let connection = result?;
            self.continuity.incarnation.get_or_insert(connection.lane.peer().incarnation);
            (self.state, self.silent_since) = (State::Connected(connection, None), Some(clock::now()));
        }
        let has_sent = !self.queue.is_empty();
        self.send(ended)?;
        self.receive(reactor, has_sent, ended)?;
        self.check_silence(reactor.now())
    }

    fn check_silence(&self, now: Instant) -> Result<(), LenderError> {
        let (State::Connected(connection, _), silence) = (&self.state, self.silence(now)) else { return Ok(()) };
        if silence > SILENCE_MAX
            && connection.lane.transport() == "rdma"
            && let Some(upgrade) = &connection.upgrade
        {
            let error = TransportError::TimedOut { peer: self.name().to_string(), doing: "waiting for a response" };
            upgrade.note_stall(&error);
            return Err(LenderError { needs_new_connection: true, ..LenderError::new(&error, self.name()) });
        }
        if silence > self.timeouts.silence { Err(LenderError::timed_out(self.name())) } else { Ok(()) }
    }

    /// Submits the queue.
    fn send(&mut self, ended: &mut Vec<Ended<R>>) -> Result<(), LenderError> {
        let State::Connected(connection, _) = &mut self.state else { return Ok(()) };
        let merges = R::MERGED_MAX > 1 && self.queue.len() > 1 && connection.lane.transport() == "tcp";
        if merges {
            self.queue.sort_by_key(|part| part.merge_key().unwrap_or(usize::MAX));
        }
        let can_share = |one: &R, next: &R| merges && one.merge_key().is_some() && one.merge_key() == next.merge_key();
        let mut expired = None;
        for parts in self.queue.chunk_by(can_share).flat_map(|parts| parts.chunks(R::MERGED_MAX)) {
            let supported = connection.check_features(parts[0].features(), &self.homes.lenders[self.lender]);
            match supported.and_then(|()| connection.handle(parts[0].extent())) {
                Ok(handle) => {
                    self.next_request += 1;
                    let frame = R::submission(parts, self.next_request, handle, &self.homes);
                    connection.lane.submit(frame);
                    self.requests.insert(self.next_request, parts.into());
                }
                Err(error) => {
                    ended.extend(parts.iter().map(|part| (part.id(), Err(error.clone()))));
                    expired = expired.or(Some(error).filter(|error| error.code == GRANT_EXPIRED));
                }
            }
        }
        self.queue.clear();
        expired.map_or(Ok(()), Err)
    }

    fn receive(&mut self, reactor: &mut Reactor, has_sent: bool, ended: &mut Vec<Ended<R>>) -> Result<(), LenderError> {
        let State::Connected(LenderConnection { lane, .. }, watch) = &mut self.state else { return Ok(()) };
        let is_polled = reactor.is_polling() && !self.is_bulk && lane.outstanding() > 0;
        if !has_sent && !self.has_more && !is_polled && watch.as_ref().is_some_and(|watch| !reactor.is_ready(watch)) {
            return Ok(());
        }
        let before = lane.outstanding();
        let stepped = lane.advance(&mut self.finished);
        let ended_count = before.saturating_sub(lane.outstanding());
        let has_received = ended_count > 0 || !has_sent && stepped.as_ref().is_ok_and(|moved| *moved);
        let name = &self.homes.lenders[self.lender];
        let mut broken = stepped.as_ref().err().map(|error| LenderError::new(error, name));
        let mut paced_bytes = 0;
        for Finished { id, outcome } in self.finished.drain(..) {
            let parts = self.requests.remove(&id).expect("a request ends once");
            let reply = match outcome {
                Outcome::Done(head, body) => R::reply(&parts, head, body, name),
                Outcome::Refused(refusal) => Err(TransportError::refused(name, refusal)),
            };
            let result = reply.map_err(|error| {
                let failed = LenderError::new(&error, name);
                // A new connection presents the newest grant.
                if error.breaks_lane() || error.temporary() || failed.code == GRANT_EXPIRED {
                    broken.get_or_insert_with(|| failed.clone());
                }
                failed
            });
            ended.extend(parts.iter().map(|part| (part.id(), result.clone())));
            paced_bytes += parts.iter().map(R::paced_bytes).sum::<u64>();
        }
        broken.map_or(Ok(()), Err)?;
        if paced_bytes > 0 {
            self.window.note_reply(paced_bytes, self.requests.is_empty(), reactor.now());
            if !self.held.is_empty() {
                reactor.wake_at(reactor.now());
            }
        }
        if has_received {
            self.silent_since = Some(reactor.now());
        }
        self.has_more = stepped.is_ok_and(|moved| moved) && lane.outstanding() > 0 && !lane.is_drained();
        if self.has_more {
            reactor.wake_at(reactor.now());
        }
        // An idle lane that was reported as ready for nothing would be reported for ever.
        let is_spurious = !has_sent && !has_received && lane.outstanding() == 0 && watch.is_some();
        let Some((descriptor, interest)) = lane.readiness() else { return Ok(()) };
        let watched = match watch {
            Some(watch) => watch.set(descriptor, if is_spurious { Interest::NONE } else { interest }),
            None => reactor.watch(descriptor, interest).map(|new| *watch = Some(new)),
        };
        watched.map_err(|cause| LenderError::cannot_wait(name, cause))
    }

    /// Closes the connection. The requests that it carried are queued again, ahead of the others.
    fn close(&mut self) {
        self.unwatch();
        if let State::Connected(mut connection, _) = std::mem::replace(&mut self.state, State::Closed) {
            connection.lane.close();
        }
        self.has_more = false;
        self.queue.splice(..0, std::mem::take(&mut self.requests).into_values().flatten());
    }
}

impl<R: LinkRequest> Drop for Link<R> {
    fn drop(&mut self) {
        self.close();
    }
}
