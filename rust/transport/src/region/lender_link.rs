//! One connection of a page channel to one lender: sends its reads, batched, and reports how each ended.
//!
//! ```text
//!  closed ──first read──► dialing (in another thread) ──► connected ──error, silence, a new address──► closed
//! ```
//!
//! A link repeats nothing. When it closes, its reads fail, and the channel decides where they go next.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use weft_pager::{FetchError, Reactor, Watch};
use weft_paging::inflight::low_bits;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{PAGE_BYTES as PAGE, Span};
use weft_sys::readiness::Interest;
use weft_wire::{Flags, Header, Kind, Range, WireError};

use crate::region::homes::{GREET_DEADLINE, Homes, fetch_error};
use crate::region::lender_connection::{Continuity, LenderConnection};
use crate::transport_error::GRANT_EXPIRED;
use crate::{Finished, Forgotten, Outcome, Payload, Submission, TransportError};

/// Most single pages in one request. They resume together, and a link of a gigabit carries them in half a millisecond.
const MERGED_PAGES_MAX: usize = 16;
/// A TCP lane that has received fewer replies in one step has taken all that had arrived.
const TCP_TURN_REPLIES_MIN: usize = 8;
/// How long a connection may have requests and move nothing before it is replaced: its path or its RDMA device may be gone.
/// Less than half of a fault's deadline, so that the next connection has time.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// A read, as a link knows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    pub id: u64,
    pub extent: usize,
    pub offset: u64,
    pub into: Span,
}

/// The id of a read, with the bits of its zero pages or its error.
pub(super) type Ended = (u64, Result<u64, FetchError>);

enum State {
    Closed,
    Dialing(Arc<Mutex<Option<Result<LenderConnection, FetchError>>>>),
    /// Its descriptor is watched from the first `advance` on.
    Connected(LenderConnection, Option<Watch>),
}

pub(super) struct Link {
    pub homes: Arc<Homes>,
    pub lender: usize,
    /// Whether it carries the optional reads, so that the others do not queue behind them.
    pub is_bulk: bool,
    state: State,
    continuity: Continuity,
    /// Reads that wait for the connection or for the next `advance`.
    queue: Vec<Part>,
    /// The reads of each request on the connection.
    requests: BTreeMap<u64, SmallVec<[Part; 1]>>,
    next_request: u64,
    /// Since when it has had work and moved nothing.
    silent_since: Option<Instant>,
    /// Whether the lane may hold replies that no descriptor announces.
    has_more: bool,
    finished: Vec<Finished>,
}

impl Link {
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
        let (queue, requests, finished) = Default::default();
        Self {
            homes,
            lender,
            is_bulk,
            state,
            continuity,
            queue,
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

    pub fn shares_cpu(&self) -> bool {
        !matches!(&self.state, State::Connected(connection, _) if !connection.lane.shares_cpu())
    }

    /// Whether it has reads, cancelled ones included.
    pub fn is_busy(&self) -> bool {
        !self.queue.is_empty()
            || matches!(&self.state, State::Connected(connection, _) if connection.lane.outstanding() > 0)
    }

    /// How long its lender has not responded.
    pub fn silence(&self, now: Instant) -> Duration {
        self.silent_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    pub fn push(&mut self, part: Part, now: Instant) {
        self.silent_since.get_or_insert(now);
        self.queue.push(part);
    }

    /// Cancels a read, whose memory is not touched afterwards. Reads that shared its request are sent again.
    pub fn cancel(&mut self, id: u64) {
        let shared =
            self.requests.iter().find(|(_, parts)| parts.iter().any(|part| part.id == id)).map(|(request, _)| *request);
        if let (Some(request), State::Connected(connection, _)) = (shared, &mut self.state) {
            self.queue.extend(self.requests.remove(&request).into_iter().flatten());
            if connection.lane.forget(request) == Forgotten::Torn {
                self.close();
            }
        }
        self.queue.retain(|part| part.id != id);
    }

    /// Begins to connect, unless it is connected or connecting.
    pub fn connect(&mut self, reactor: &Reactor) {
        if !matches!(self.state, State::Closed) {
            return;
        }
        self.continuity.epoch += 1;
        let (homes, lender, continuity) = (Arc::clone(&self.homes), self.lender, self.continuity);
        let (result, deadline) = (Arc::new(Mutex::new(None)), reactor.now() + GREET_DEADLINE);
        let dialed = Arc::clone(&result);
        let dial = move || {
            let connection = LenderConnection::dial(&homes, lender, continuity, deadline);
            *dialed.lock_unpoisoned() = Some(connection);
        };
        if let Err(cause) = reactor.dial(dial) {
            *result.lock_unpoisoned() = Some(Err(self.error(|peer| TransportError::Unreachable { peer, cause })));
            reactor.waker().wake();
        }
        self.state = State::Dialing(result);
    }

    /// Sends and receives what it can, and appends the reads that have ended.
    pub fn advance(&mut self, reactor: &mut Reactor, ended: &mut Vec<Ended>) {
        if let Err(error) = self.turn(reactor, ended) {
            self.close();
            ended.extend(self.queue.drain(..).map(|part| (part.id, Err(error.clone()))));
        }
        if !self.is_busy() && !matches!(self.state, State::Dialing(_)) {
            self.silent_since = None;
        }
    }

    fn turn(&mut self, reactor: &mut Reactor, ended: &mut Vec<Ended>) -> Result<(), FetchError> {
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
            (self.state, self.silent_since) = (State::Connected(connection, None), Some(reactor.now()));
        }
        let has_sent = !self.queue.is_empty();
        self.send(ended)?;
        self.receive(reactor, has_sent, ended)?;
        if let State::Connected(connection, _) = &self.state
            && self.silence(reactor.now()) > SILENCE_MAX
        {
            let error = TransportError::TimedOut { peer: self.name().to_string(), doing: "waiting for a response" };
            if let Some(upgrade) = connection.upgrade.as_ref().filter(|_| connection.lane.transport() == "rdma") {
                upgrade.note_stall(&error);
            }
            return Err(fetch_error(&error, self.name()));
        }
        Ok(())
    }

    /// Submits the queue. Over TCP, single pages of one extent share a request, and so one reply and one system call of the
    /// lender.
    fn send(&mut self, ended: &mut Vec<Ended>) -> Result<(), FetchError> {
        let State::Connected(connection, _) = &mut self.state else { return Ok(()) };
        let merges = self.queue.len() > 1 && connection.lane.transport() == "tcp";
        if merges {
            self.queue.sort_by_key(|part| if part.into.len() == PAGE { part.extent } else { usize::MAX });
        }
        let can_share = |one: &Part, next: &Part| {
            merges && one.extent == next.extent && one.into.len() + next.into.len() == 2 * PAGE
        };
        let mut expired = None;
        for parts in self.queue.chunk_by(can_share).flat_map(|parts| parts.chunks(MERGED_PAGES_MAX)) {
            match connection.handle(parts[0].extent) {
                Ok(handle) => {
                    self.next_request += 1;
                    connection.lane.submit(request(self.next_request, handle, parts));
                    self.requests.insert(self.next_request, parts.into());
                }
                Err(error) => {
                    ended.extend(parts.iter().map(|part| (part.id, Err(error.clone()))));
                    expired = expired.or(Some(error).filter(|error| error.code == GRANT_EXPIRED));
                }
            }
        }
        self.queue.clear();
        expired.map_or(Ok(()), Err)
    }

    fn receive(&mut self, reactor: &mut Reactor, has_sent: bool, ended: &mut Vec<Ended>) -> Result<(), FetchError> {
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
        let mut broken = stepped.as_ref().err().map(|error| fetch_error(error, name));
        for Finished { id, outcome } in self.finished.drain(..) {
            let parts = self.requests.remove(&id).expect("a request ends once");
            let result = zeros_of(outcome, &parts, name).map_err(|error| {
                let failed = fetch_error(&error, name);
                // A new connection presents the newest grant.
                if error.breaks_lane() || error.temporary() || failed.code == GRANT_EXPIRED {
                    broken.get_or_insert_with(|| failed.clone());
                }
                failed
            });
            ended.extend(parts.iter().map(|part| (part.id, result.clone())));
        }
        broken.map_or(Ok(()), Err)?;
        if has_received {
            self.silent_since = Some(reactor.now());
        }
        // TCP stops early only after megabytes. Other lanes are ready for a wait only after a step that moved nothing.
        let may_have_stopped = ended_count >= TCP_TURN_REPLIES_MIN || lane.transport() != "tcp";
        self.has_more = stepped.is_ok_and(|moved| moved) && lane.outstanding() > 0 && may_have_stopped;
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
        watched.map_err(|cause| {
            self.error(|peer| TransportError::Disconnected {
                peer,
                doing: "waiting for a response",
                cause: Some(cause),
            })
        })
    }

    /// Closes the connection. The reads that it carried are queued again.
    fn close(&mut self) {
        if let State::Connected(mut connection, watch) = std::mem::replace(&mut self.state, State::Closed) {
            if let (Some(watch), Some((descriptor, _))) = (watch, connection.lane.readiness()) {
                watch.end(descriptor);
            }
            connection.lane.close();
        }
        self.has_more = false;
        self.queue.extend(std::mem::take(&mut self.requests).into_values().flatten());
    }

    fn error(&self, error: impl FnOnce(String) -> TransportError) -> FetchError {
        fetch_error(&error(self.name().to_string()), self.name())
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}

/// A sparse read of one run, or a vectored read of several single pages.
fn request(id: u64, handle: u64, parts: &[Part]) -> Submission {
    let length = parts.iter().map(|part| part.into.len() as u64).sum();
    let mut header = Header { handle, length, ..Header::new(Kind::Read, 0) };
    let mut ranges = Arc::<[Range]>::default();
    match parts {
        [only] => (header.offset, header.flags) = (only.offset, Flags::SPARSE),
        _ => ranges = parts.iter().map(|part| Range { offset: part.offset, length: PAGE as u64 }).collect(),
    }
    Submission { id, header, ranges, payload: Payload::Empty, into: parts.iter().map(|part| part.into).collect() }
}

/// Which pages of each part of a request are zero. Moves the others of a sparse reply to their places.
fn zeros_of(outcome: Outcome, parts: &[Part], lender: &str) -> Result<u64, TransportError> {
    let reply = match outcome {
        Outcome::Done(reply, _) => reply,
        Outcome::Refused(refusal) => return Err(TransportError::refused(lender, refusal)),
    };
    let into = parts[0].into;
    let count = into.len() / PAGE;
    if reply.flags.has(Flags::ZERO) {
        return Ok(low_bits(count as u32));
    }
    if !reply.flags.has(Flags::SPARSE) {
        return Ok(0);
    }
    let zeros = reply.tag & low_bits(count as u32);
    let mut sent = count - zeros.count_ones() as usize;
    if parts.len() > 1 || reply.length != (sent * PAGE) as u64 {
        // Every page after the first that is missing would be shifted.
        let cause = WireError::Payload("the size of the reply does not match the pages it announced");
        return Err(TransportError::Garbage { peer: lender.to_owned(), cause });
    }
    let page = |index: usize| into.part(index * PAGE, PAGE).expect("a page of the read");
    for index in (0..count).rev().filter(|index| zeros >> index & 1 == 0) {
        sent -= 1;
        if sent < index {
            page(sent).copy_span_to(page(index));
        }
    }
    Ok(zeros)
}
