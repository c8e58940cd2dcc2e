//! Carries out batches of requests in one thread: keeps the links of all their lenders busy, and waits for none of them alone.
//!
//! A request that fails because of its connection is repeated once on a new one. What follows other failures is the caller's
//! [`Policy`]. When an exchange has ended, nothing touches the memory of its requests any more.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_page_io::Reactor;
use weft_sys::clock;
use weft_wire::{Code, Header};

use crate::connections::retry::Retry;
use crate::region::batch::Batch;
use crate::region::homes::{GREET_DEADLINE, Homes};
use crate::region::lender_error::LenderError;
use crate::region::lender_link::{self, Ended, LinkRequest, SILENCE_MAX, Timeouts};
use crate::region::pacing::{Flow, Pacing};
use crate::region::requests::Request;
use crate::{Spin, Submission, TransportError};

/// How often the timers are checked.
const CHECKED: Duration = Duration::from_millis(20);
/// How long a lender may be unresponsive before another replica is asked. It is above TCP's shortest retransmission
/// timeout, because the lender still sends what it was asked for. It doubles each time that a batch moves.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Without a deadline: how long a lender may be unresponsive, and how long it may take for a request while bytes trickle.
const UNRESPONSIVE_MAX: Duration = Duration::from_secs(7);
const REQUEST_MAX: Duration = Duration::from_secs(30);
/// The requests that each replica gets at first if several share a batch. Every answer adds one, so a slow one gets few.
const SPREAD_FIRST: usize = 2;
/// From this size on, the next bytes of an exchange are always on their way, and it is paced.
pub(super) const STREAMED_BYTES_MIN: u64 = 1 << 20;

/// What an exchange does about lenders that fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Policy {
    /// The first failure ends it.
    Abort,
    /// The same, but after a refusal of the generation it awaits the other lenders, unless one of them stalls.
    Settle,
    /// A batch turns to its other homes, and the failure of its last one ends the exchange. If it `spreads`, all of them
    /// are used at once.
    FailOver { spreads: bool },
    /// A lender is retried until this deadline. If it fails for good, the others still get all their requests.
    RetryUntil(Instant),
}

/// Why an exchange is incomplete.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// At most one for each lender, with the home whose request failed.
    pub errors: Vec<(usize, LenderError)>,
    /// Whether the caller has stopped it.
    pub is_stopped: bool,
    /// Whether every request that was sent is known to be refused for its generation.
    pub is_all_stale: bool,
}

/// A request on a link.
#[derive(Clone)]
pub(super) struct Sent {
    batch: usize,
    entry: usize,
    home: usize,
    request: Arc<Request>,
}

impl LinkRequest for Sent {
    type Reply = Vec<u8>;

    fn id(&self) -> u64 {
        id_of(self.batch, self.entry)
    }

    fn extent(&self) -> usize {
        self.home
    }

    fn features(&self) -> u64 {
        self.request.features()
    }

    fn submission(merged: &[Self], id: u64, handle: u64, homes: &Homes) -> Submission {
        merged[0].request.submission(id, handle, homes)
    }

    fn reply(_: &[Self], _: Header, body: Vec<u8>, _: &str) -> Result<Vec<u8>, TransportError> {
        Ok(body)
    }
}

fn id_of(batch: usize, entry: usize) -> u64 {
    (batch as u64) << 32 | entry as u64
}

pub(super) type Link = lender_link::Link<Sent>;

/// What an exchange knows of one lender.
#[derive(Default)]
struct Lender {
    in_flight: usize,
    in_flight_bytes: u64,
    answered: usize,
    answered_bytes: u64,
    /// The bytes that it may have in flight; `None` if it has nothing to do, or the exchange is not paced.
    window: Option<u64>,
    /// When it last answered, or got a request while it had none.
    progress_at: Option<Instant>,
    has_reconnected: bool,
    /// Whether an earlier exchange has begun its handshake, which may have failed long ago.
    has_old_dial: bool,
    /// Its last error, its retries, and the end of the current pause.
    retrying: Option<Box<(LenderError, Retry, Instant)>>,
}

impl Lender {
    fn has_space(&self, requests_max: usize) -> bool {
        self.in_flight < requests_max && self.window.is_none_or(|window| self.in_flight_bytes < window)
    }

    /// A request is no longer in flight.
    fn release(&mut self, bytes: u64) {
        self.in_flight -= 1;
        self.in_flight_bytes -= bytes;
    }
}

/// One thread's part of an operation.
pub(super) struct Exchange<'a> {
    homes: &'a Arc<Homes>,
    /// By lender; made when they are first needed.
    links: &'a mut [Option<Link>],
    batches: &'a mut [Batch],
    policy: Policy,
    pacing: Pacing,
    lenders: Vec<Lender>,
    in_flight: usize,
    ended: Vec<Ended<Sent>>,
    /// Whether a lender may have carried out a request.
    may_have_effect: bool,
    failures: Failures,
}

impl<'a> Exchange<'a> {
    pub fn new(
        homes: &'a Arc<Homes>,
        links: &'a mut [Option<Link>],
        batches: &'a mut [Batch],
        policy: Policy,
        pacing: Pacing,
    ) -> Self {
        let has_old_dial = links.iter().map(|link| link.as_ref().is_some_and(Link::is_dialing));
        let lenders = has_old_dial.map(|has_old_dial| Lender { has_old_dial, ..Lender::default() }).collect();
        Self {
            homes,
            links,
            batches,
            policy,
            pacing,
            lenders,
            in_flight: 0,
            ended: Vec::new(),
            may_have_effect: false,
            failures: Failures::default(),
        }
    }

    /// Runs until every request is answered or given up. `should_stop` is called now and then while it lasts.
    pub fn run(mut self, reactor: &mut Reactor, spin: &mut Spin, should_stop: &mut dyn FnMut() -> bool) -> Failures {
        let is_streamed = self.batches.iter().map(Batch::bytes).sum::<u64>() >= STREAMED_BYTES_MIN;
        spin.mid_transfer(is_streamed);
        reactor.skip_wait();
        if self.links.iter().flatten().any(Link::is_busy) {
            // An earlier exchange has left it waiting. It is only unresponsive if nothing has arrived since.
            self.poll(reactor);
            self.advance(reactor);
        }
        let (began, mut check_at) = (reactor.now(), reactor.now() + CHECKED);
        loop {
            if reactor.now() >= check_at {
                check_at = reactor.now() + CHECKED;
                self.failures.is_stopped = should_stop();
                self.check(reactor.now());
            }
            if is_streamed {
                self.set_windows(reactor.now().saturating_duration_since(began));
            }
            if self.is_aborted(reactor.now()) || !self.send(reactor.now()) {
                break;
            }
            if !self.advance(reactor) {
                reactor.wake_at(check_at);
                self.wait(reactor, Some(spin), !is_streamed);
                self.advance(reactor);
            } else if self.in_flight > 0 {
                // A lender that replies at once, such as one on this host, must not keep the others from their turns.
                self.poll(reactor);
            } else {
                reactor.skip_wait();
            }
        }
        for (link, _) in self.links.iter_mut().zip(&self.lenders).filter(|(_, lender)| lender.in_flight > 0) {
            link.iter_mut().for_each(Link::abandon);
        }
        Failures { is_all_stale: !self.may_have_effect && self.in_flight == 0, ..self.failures }
    }

    fn is_aborted(&self, now: Instant) -> bool {
        if self.failures.is_stopped || self.failures.errors.is_empty() {
            return self.failures.is_stopped;
        }
        match self.policy {
            Policy::RetryUntil(_) => false,
            Policy::Settle => {
                self.may_have_effect || self.batches.iter().any(|batch| self.is_stalled(batch, batch.homes[0], now))
            }
            Policy::Abort | Policy::FailOver { .. } => true,
        }
    }

    /// Finds the links that are ready, without waiting.
    fn poll(&mut self, reactor: &mut Reactor) {
        reactor.wake_at(reactor.now());
        self.wait(reactor, None, false);
    }

    /// Waits for an event. If it `polls`, it spins by receiving, which gets a small reply sooner than epoll does.
    fn wait(&mut self, reactor: &mut Reactor, mut spin: Option<&mut Spin>, polls: bool) {
        let mut receive = |reactor: &mut Reactor| self.advance(reactor);
        if reactor.wait_or_receive(spin.as_deref_mut(), if polls { Some(&mut receive) } else { None }).is_err() {
            // The program has closed the poller. The requests still end by their timeouts.
            std::thread::sleep(CHECKED);
            reactor.skip_wait();
        }
        let mut asked = self.links.iter().zip(&self.lenders).filter(|(_, lender)| lender.progress_at.is_some());
        if let Some(spin) = spin.filter(|spin| spin.should_check_cpu())
            && !asked.any(|(link, _)| link.as_ref().is_some_and(Link::shares_cpu))
        {
            spin.peer_has_other_cpu();
        }
    }

    fn set_windows(&mut self, elapsed: Duration) {
        self.lenders.iter_mut().for_each(|lender| lender.window = (lender.in_flight_bytes > 0).then_some(0));
        let used = if self.policy == (Policy::FailOver { spreads: true }) { usize::MAX } else { 1 };
        for batch in self.batches.iter().filter(|batch| !batch.waiting.is_empty() && !batch.is_optional) {
            batch
                .homes
                .iter()
                .take(used)
                .for_each(|home| self.lenders[self.homes.extents[*home].lender].window = Some(0));
        }
        let busy = self.lenders.iter().filter(|lender| lender.window.is_some()).count();
        for (lender, link) in self.lenders.iter_mut().zip(&*self.links) {
            let bytes_per_s = lender.answered_bytes as f64 / elapsed.as_secs_f64().max(f64::MIN_POSITIVE);
            let flow = Flow { bytes_per_s, round_trip: link.as_ref().map_or(Duration::ZERO, Link::round_trip) };
            lender.window = lender.window.map(|_| self.pacing.window(flow, busy));
        }
    }

    /// Queues requests on every link that has space. Returns whether any are unanswered.
    fn send(&mut self, now: Instant) -> bool {
        let mut is_waiting = false;
        for number in 0..self.batches.len() {
            while let Some(&entry) = self.batches[number].waiting.front() {
                let Some(home) = self.next_home(&self.batches[number], now) else { break };
                let (lender, timeouts) = (self.homes.extents[home].lender, self.timeouts(now));
                let batch = &mut self.batches[number];
                batch.waiting.pop_front();
                batch.entries[entry].sent_to = Some(home);
                let link =
                    self.links[lender].get_or_insert_with(|| Link::new(Arc::clone(self.homes), lender, false, None));
                if self.lenders[lender].in_flight == 0 {
                    (link.timeouts, self.lenders[lender].progress_at) = (timeouts, Some(now));
                }
                link.push(Sent { batch: number, entry, home, request: Arc::clone(&batch.entries[entry].request) }, now);
                self.lenders[lender].in_flight += 1;
                self.lenders[lender].in_flight_bytes += batch.entries[entry].request.payload_bytes();
                self.in_flight += 1;
            }
            let batch = &self.batches[number];
            is_waiting |=
                !(batch.waiting.is_empty() || batch.is_optional && self.is_stalled(batch, batch.homes[0], now));
        }
        is_waiting || self.in_flight > 0
    }

    /// The home that gets the next request of a batch, if one can take it now.
    fn next_home(&self, batch: &Batch, now: Instant) -> Option<usize> {
        let lender = |home: usize| &self.lenders[self.homes.extents[home].lender];
        let mut responsive = batch.homes.iter().copied().filter(|home| !self.is_stalled(batch, *home, now)).peekable();
        let home = match responsive.peek().copied() {
            None if batch.is_optional => return None,
            None => batch.homes[0],
            Some(_) if batch.homes.len() > 1 && self.policy == (Policy::FailOver { spreads: true }) => {
                let has_space = |home: &usize| lender(*home).has_space(SPREAD_FIRST + lender(*home).answered);
                responsive.filter(has_space).min_by_key(|home| lender(*home).in_flight)?
            }
            Some(preferred) => preferred,
        };
        // Connecting again may block this thread, so that waits until the other lenders have what they are to get.
        let is_paused = lender(home)
            .retrying
            .as_ref()
            .is_some_and(|retrying| now < retrying.2 || self.in_flight > lender(home).in_flight);
        (!is_paused && lender(home).has_space(batch.in_flight_max)).then_some(home)
    }

    fn is_stalled(&self, batch: &Batch, home: usize, now: Instant) -> bool {
        let link = &self.links[self.homes.extents[home].lender];
        link.as_ref().is_some_and(|link| link.silence(now) > TIMEOUT * (1 << batch.moves.min(8)))
    }

    /// With a deadline, half of the time is left for another attempt.
    fn timeouts(&self, now: Instant) -> Timeouts {
        let Policy::RetryUntil(deadline) = self.policy else {
            return Timeouts { connect: GREET_DEADLINE, silence: UNRESPONSIVE_MAX };
        };
        let left = deadline.saturating_duration_since(now);
        Timeouts { connect: GREET_DEADLINE.min(left / 2), silence: SILENCE_MAX.max(left / 2) }
    }

    /// Gives every link a turn. Returns whether a request has ended.
    fn advance(&mut self, reactor: &mut Reactor) -> bool {
        let (before, mut ended) = (self.in_flight, std::mem::take(&mut self.ended));
        for lender in 0..self.links.len() {
            let Some(link) = &mut self.links[lender] else { continue };
            link.advance(reactor, &mut ended);
            let blocked = std::mem::take(&mut link.blocked);
            if !blocked.is_zero() {
                let others = self.links.iter_mut().flatten().filter(|other| other.lender != lender);
                others.for_each(|other| other.excuse(blocked));
            }
            // Requests that fail together count as one failure of their lender.
            let mut is_repeated = None;
            for (id, result) in ended.drain(..) {
                let (number, entry) = ((id >> 32) as usize, id as u32 as usize);
                let batch = &mut self.batches[number];
                let home = batch.entries[entry].sent_to.take().expect("a request ends once");
                let bytes = batch.entries[entry].request.payload_bytes();
                self.in_flight -= 1;
                self.lenders[lender].release(bytes);
                self.may_have_effect |= !result.as_ref().is_err_and(|error| error.code == Code::StaleGeneration.name());
                match result {
                    Ok(answer) => {
                        batch.entries[entry].answer = Some(answer);
                        batch.answered_by.extend((!batch.answered_by.contains(&home)).then_some(home));
                        self.lenders[lender].answered += 1;
                        self.lenders[lender].answered_bytes += bytes;
                        (self.lenders[lender].retrying, self.lenders[lender].has_old_dial) = (None, false);
                        self.lenders[lender].progress_at = Some(reactor.now());
                    }
                    Err(error) => {
                        batch.put_back(entry);
                        let may_pass = error.temporary || error.needs_new_connection;
                        if !(may_pass && *is_repeated.get_or_insert_with(|| self.repeats(lender, &error))) {
                            self.give_up(number, home, error);
                        }
                    }
                }
            }
        }
        self.ended = ended;
        self.in_flight < before
    }

    /// Whether a lender gets its failed requests again.
    fn repeats(&mut self, lender: usize, error: &LenderError) -> bool {
        let lender = &mut self.lenders[lender];
        if std::mem::take(&mut lender.has_old_dial)
            || error.needs_new_connection && !std::mem::replace(&mut lender.has_reconnected, true)
        {
            return true;
        }
        let (Policy::RetryUntil(deadline), true) = (self.policy, error.temporary) else { return false };
        let mut retry = lender.retrying.take().map_or_else(|| Retry::until(deadline), |retrying| retrying.1);
        let pause = retry.next_pause(error.code);
        lender.retrying = pause.map(|pause| Box::new((error.clone(), retry, clock::now() + pause)));
        pause.is_some()
    }

    /// A home has failed for good in one batch.
    fn give_up(&mut self, batch: usize, home: usize, error: LenderError) {
        if error.is_outage {
            weft_sys::outage::note();
        }
        let batch = &mut self.batches[batch];
        let may_be_elsewhere = error.temporary || error.code == Code::ExtentLost.name();
        if matches!(self.policy, Policy::FailOver { .. }) && may_be_elsewhere && batch.homes[..] != [home] {
            batch.homes.retain(|other| *other != home);
            return batch.passed_over.push(home);
        }
        let (lender, extents) = (self.homes.extents[home].lender, &self.homes.extents);
        let of_lender = self.batches.iter_mut().filter(|batch| extents[batch.homes[0]].lender == lender);
        of_lender.for_each(|batch| batch.waiting.clear());
        if self.failures.errors.iter().all(|(known, _)| extents[*known].lender != lender) {
            self.failures.errors.push((home, error));
        }
    }

    /// Takes requests away from unresponsive lenders, and fails those whose time is over.
    fn check(&mut self, now: Instant) {
        for number in 0..self.batches.len() {
            let batch = &self.batches[number];
            let (stalled, responsive): (Vec<usize>, Vec<usize>) =
                batch.homes.iter().partition(|home| self.is_stalled(batch, **home, now));
            if batch.is_optional || !responsive.is_empty() {
                stalled.into_iter().for_each(|home| self.take_back(number, home));
            }
            let batch = &self.batches[number];
            let mut unanswered = batch.entries.iter().filter_map(|entry| entry.sent_to);
            let late = match self.policy {
                Policy::RetryUntil(deadline) if now < deadline => None,
                Policy::RetryUntil(_) => unanswered.next().or(batch.waiting.front().map(|_| batch.homes[0])),
                _ => unanswered.find(|home| {
                    self.lenders[self.homes.extents[*home].lender].progress_at.is_some_and(|at| now > at + REQUEST_MAX)
                }),
            };
            if let Some(home) = late {
                let lender = self.homes.extents[home].lender;
                let last = self.lenders[lender].retrying.as_ref().map(|retrying| retrying.0.clone());
                self.take_back(number, home);
                self.links[lender].iter_mut().filter(|_| self.lenders[lender].in_flight == 0).for_each(Link::abandon);
                self.give_up(number, home, last.unwrap_or_else(|| LenderError::timed_out(&self.homes.lenders[lender])));
            }
        }
    }

    /// Cancels the requests of a batch that a home has.
    fn take_back(&mut self, number: usize, home: usize) {
        let (batch, lender) = (&mut self.batches[number], self.homes.extents[home].lender);
        let before = self.in_flight;
        for entry in 0..batch.entries.len() {
            if let Some(link) = self.links[lender].as_mut().filter(|_| batch.entries[entry].sent_to == Some(home)) {
                link.cancel(id_of(number, entry));
                self.may_have_effect = true;
                batch.put_back(entry);
                self.lenders[lender].release(batch.entries[entry].request.payload_bytes());
                self.in_flight -= 1;
            }
        }
        if self.in_flight < before && batch.homes.len() > 1 {
            batch.homes.sort_by_key(|other| *other == home);
            batch.passed_over.push(home);
            batch.moves += 1;
        }
    }
}
