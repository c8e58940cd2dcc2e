//! The pager's [`PageChannel`]: routes each read to a lender, and decides what happens when that fails or is slow.
//!
//! Repeating a read is harmless, so a read that failed moves on until its deadline:
//! 1. to a new connection to the same lender, because the old one may have been stale or its grant expired;
//! 2. to the page's next replica;
//! 3. to a newer layout, in which the coordinator has replaced the lenders;
//! 4. back to the start, after a pause, if the error may pass.
//!
//! A lender that restarted refuses to open the extents of its previous incarnation, and that refusal is the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_page_io::page_source::{Completion, PageChannel, PageRead, PageReply};
use weft_page_io::{FetchError, Reactor};
use weft_sys::memory::PAGE_BYTES;
use weft_wire::Code;

use crate::connections::retry::Retry;
use crate::region::homes::Homes;
use crate::region::lender_error::LenderError;
use crate::region::lender_link::{self, Ended};
use crate::region::page_requests::Part;
use crate::region::routes::{Route, Routes};
use crate::transport_error::{GRANT_EXPIRED, UNREACHABLE};

/// How often the timers of the reads are checked, while there are any.
const CHECKED: Duration = Duration::from_millis(10);
/// How long a lender may be unresponsive before another replica is asked: a few times what the last reply took, within
/// these limits. Each further try may take twice as long.
const TIMEOUT_MIN: Duration = Duration::from_millis(50);
const TIMEOUT_MAX: Duration = Duration::from_secs(1);
const TIMEOUT_REPLIES: u32 = 4;
/// How long a lender may be unresponsive before optional reads fail, as a multiple of the timeout.
const OPTIONAL_TIMEOUTS: u32 = 5;
/// How long to wait for a layout with other lenders. The program looks for one within half a second.
const NEWER_MAX: Duration = Duration::from_secs(5);

pub(super) type Link = lender_link::Link<Part>;

enum Stage {
    /// On the link with this id, for this extent.
    Sent { link: u64, extent: usize },
    /// It is routed again at this time.
    Paused(Instant),
    /// It fails at this time, unless there is a newer layout before.
    AwaitingLayout(Instant),
}

/// A read that has not ended.
struct Pending {
    read: PageRead,
    route: Arc<Route>,
    stage: Stage,
    /// When it was last routed, and whether no other read was pending then.
    routed_at: Instant,
    was_alone: bool,
    failures: Option<Box<Failures>>,
}

/// The failures of one read in one layout.
struct Failures {
    last: FetchError,
    /// How many replicas have failed, and how many in a row can never reply.
    tries: u32,
    refusals: u32,
    /// The homes whose last failure showed that they do not have the page.
    gone: BTreeSet<usize>,
    has_reconnected: bool,
    retry: Retry,
}

/// One thread's reads and connections.
pub(crate) struct Channel {
    routes: Box<dyn Routes>,
    /// By id; up to two for each lender of the newest layout, and those of older ones that still have reads.
    links: BTreeMap<u64, Link>,
    next_link: u64,
    submitted: Vec<PageRead>,
    /// The links that got optional reads since their last turn.
    read_ahead: Vec<u64>,
    pending: BTreeMap<u64, Pending>,
    ended: Vec<Ended<Part>>,
    timeout: Duration,
    next_check: Option<Instant>,
    last_link: u64,
}

impl Channel {
    /// A channel that begins with these links, and makes the others when they are needed.
    pub(super) fn new(routes: Box<dyn Routes>, links: Vec<Link>) -> Self {
        let (submitted, read_ahead, pending, ended) = Default::default();
        let (next_link, links) = (links.len() as u64, (0..).zip(links).collect());
        Self {
            routes,
            links,
            next_link,
            submitted,
            read_ahead,
            pending,
            ended,
            timeout: TIMEOUT_MIN,
            next_check: None,
            last_link: 0,
        }
    }

    /// The link for a read. Optional reads use their own connection, once it is there.
    fn link_for(&mut self, route: &Route, lender: usize, is_optional: bool) -> u64 {
        let first = self.link(&route.homes, lender, false);
        let is_bulk = |link: &Link| link.is_bulk && link.lender == lender && Arc::ptr_eq(&link.homes, &route.homes);
        let bulk = || self.links.iter().find(|(_, link)| is_bulk(link) && link.transport().is_some());
        is_optional.then(bulk).flatten().map_or(first, |(id, _)| *id)
    }

    /// The id of a lender's link, which is made if there is none.
    fn link(&mut self, homes: &Arc<Homes>, lender: usize, is_bulk: bool) -> u64 {
        let is_it = |link: &Link| link.lender == lender && link.is_bulk == is_bulk && Arc::ptr_eq(&link.homes, homes);
        let id = self.links.iter().find(|(_, link)| is_it(link)).map_or(self.next_link, |(id, _)| *id);
        self.next_link = self.next_link.max(id + 1);
        self.links.entry(id).or_insert_with(|| Link::new(Arc::clone(homes), lender, is_bulk, None));
        id
    }

    /// Opens a second connection to a lender, if faults would queue behind the readahead on this first one.
    fn separate_readahead(&mut self, first: u64, reactor: &Reactor) {
        let Some(link) = self.links.get(&first).filter(|link| !link.is_bulk && !link.window.is_short()) else { return };
        // Reads from shared memory queue behind nothing.
        if link.transport().is_some_and(|transport| transport != "ipc") {
            let bulk = self.link(&Arc::clone(&link.homes), link.lender, true);
            self.links.get_mut(&bulk).expect("it was found or made").connect(reactor);
        }
    }

    /// Sends a read to the first lender of its page in `route`.
    fn send(&mut self, mut pending: Pending, route: &Arc<Route>, reactor: &Reactor, done: &mut Vec<Completion>) {
        let (read, now) = (pending.read, reactor.now());
        if !Arc::ptr_eq(&pending.route.homes, &route.homes) {
            pending.failures = None;
        }
        let location = match route.router.locate(read.page) {
            Ok(location) => location,
            Err(error) => return done.push((read.id, Err(error))),
        };
        assert!(u64::from(read.count) <= location.pages, "a run lies in one stretch of one extent");
        let id = self.link_for(route, route.homes.extents[location.extent].lender, read.is_optional);
        let link = self.links.get_mut(&id).expect("it was found or made");
        if read.is_optional
            && link.silence(now) > OPTIONAL_TIMEOUTS * self.timeout
            && route.router.replicas(read.page) == 1
        {
            return done.push((read.id, Err(timed_out(link.name()))));
        }
        let PageRead { into, is_optional, .. } = read;
        link.push(Part { id: read.id, extent: location.extent, offset: location.offset, into, is_optional }, now);
        let (route, stage) = (Arc::clone(route), Stage::Sent { link: id, extent: location.extent });
        self.last_link = id;
        if is_optional && !self.read_ahead.contains(&id) {
            self.read_ahead.push(id);
        }
        self.pending
            .insert(read.id, Pending { route, stage, routed_at: now, was_alone: self.pending.is_empty(), ..pending });
    }

    /// Ends a read with the reply of its link.
    fn succeed(&mut self, pending: Pending, zero_map: u64, now: Instant) -> Completion {
        let Pending { read, route, stage: Stage::Sent { extent, .. }, routed_at, was_alone, .. } = pending else {
            unreachable!("only a link has replies")
        };
        let took = now.saturating_duration_since(routed_at);
        route.router.note_read(read.page, was_alone.then_some(took));
        self.timeout = (TIMEOUT_REPLIES * took).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        let bytes = (read.count - zero_map.count_ones()) as usize * PAGE_BYTES;
        (read.id, Ok(PageReply { pages: read.into, zero_map, bytes, home: route.homes.name_of(extent) }))
    }

    /// Moves a read on that has failed at its link, in the order that the head of this file gives.
    fn fail(&mut self, mut pending: Pending, error: LenderError, reactor: &Reactor, done: &mut Vec<Completion>) {
        let is_gone = error.is_gone() || error.code == Code::ExtentLost.name();
        let error = FetchError::from(error);
        let (read, router, now) = (pending.read, &pending.route.router, reactor.now());
        let Stage::Sent { extent, .. } = pending.stage else { unreachable!("only a link has failures") };
        let (is_expired, replicas) = (error.code == GRANT_EXPIRED, router.replicas(read.page) as u32);
        let may_be_elsewhere = error.temporary || error.code == Code::ExtentLost.name();
        let failures = pending.failures.get_or_insert_with(|| {
            Box::new(Failures {
                last: error.clone(),
                tries: 0,
                refusals: 0,
                gone: BTreeSet::new(),
                has_reconnected: false,
                retry: Retry::until(read.deadline),
            })
        });
        failures.last = error.clone();
        let reconnects =
            (is_expired || error.code == "disconnected") && !std::mem::replace(&mut failures.has_reconnected, true);
        if !reconnects {
            router.avoid(read.page, extent);
            failures.tries += 1;
            failures.refusals = if error.temporary || is_expired { 0 } else { failures.refusals + 1 };
        }
        let has_next = reconnects || failures.tries < replicas || may_be_elsewhere && router.look_for_newer();
        _ = if is_gone { failures.gone.insert(extent) } else { failures.gone.remove(&extent) };
        // The retries end early only if every replica is gone: one that is unreachable may still have the page.
        let code = match error.code {
            _ if failures.gone.len() as u32 >= replicas => UNREACHABLE,
            UNREACHABLE => "",
            code => code,
        };
        pending.stage = if now >= read.deadline {
            return done.push((read.id, Err(error)));
        } else if has_next {
            let route = Arc::new(self.routes.current());
            return self.send(pending, &route, reactor, done);
        } else if read.is_optional {
            return done.push((read.id, Err(error)));
        } else if let Some(pause) = failures.retry.next_pause(code).filter(|_| failures.refusals < replicas) {
            Stage::Paused(now + pause)
        } else if may_be_elsewhere && pending.route.may_be_replaced {
            Stage::AwaitingLayout(now + NEWER_MAX)
        } else {
            return done.push((read.id, Err(error)));
        };
        self.pending.insert(read.id, pending);
    }

    /// Acts on the timers of all reads, and drops the idle links of older layouts.
    fn check(&mut self, reactor: &Reactor, done: &mut Vec<Completion>) {
        let (now, route) = (reactor.now(), Arc::new(self.routes.current()));
        for id in self.pending.keys().copied().collect::<Vec<_>>() {
            let pending = &self.pending[&id];
            let is_outdated = !Arc::ptr_eq(&pending.route.homes, &route.homes);
            let is_late = now >= pending.read.deadline;
            let is_due = match pending.stage {
                Stage::Sent { link, .. } => is_late || self.is_stalled(pending, &self.links[&link], is_outdated, now),
                Stage::Paused(until) => is_late || is_outdated || now >= until,
                Stage::AwaitingLayout(until) => is_late || pending.route.router.look_for_newer() || now >= until,
            };
            if !is_due {
                continue;
            }
            let pending = self.pending.remove(&id).expect("it was seen above");
            match pending.stage {
                Stage::Sent { link, .. } => {
                    let link = self.links.get_mut(&link).expect("a link stays while it has reads");
                    link.cancel(id);
                    let error = LenderError::timed_out(link.name());
                    self.fail(pending, error, reactor, done);
                }
                Stage::AwaitingLayout(until) if now >= until => done.push((id, Err(pending.into_error()))),
                _ if is_late => done.push((id, Err(pending.into_error()))),
                _ => self.send(pending, &route, reactor, done),
            }
        }
        self.links.retain(|_, link| link.is_busy() || Arc::ptr_eq(&link.homes, &route.homes));
    }

    /// How many lenders have readahead, on either of their links; at most 64.
    fn scanned_lenders(&self) -> usize {
        let scanning = self.links.values().filter(|link| link.is_scanning());
        scanning.fold(0_u64, |lenders, link| lenders | 1 << (link.lender % 64)).count_ones() as usize
    }

    /// Whether a read has waited long enough for an unresponsive lender, and can go elsewhere or fail.
    fn is_stalled(&self, pending: &Pending, link: &Link, is_outdated: bool, now: Instant) -> bool {
        let waited = link.silence(now).min(now.saturating_duration_since(pending.routed_at));
        if is_outdated || pending.route.router.replicas(pending.read.page) > 1 {
            let tries = pending.failures.as_ref().map_or(0, |failures| failures.tries);
            return waited > self.timeout * (1 << tries.min(8));
        }
        pending.read.is_optional && link.silence(now) > OPTIONAL_TIMEOUTS * self.timeout
    }
}

impl Pending {
    fn into_error(self) -> FetchError {
        self.failures.expect("a read waits only after a failure").last
    }
}

impl PageChannel for Channel {
    fn submit(&mut self, read: PageRead) {
        self.submitted.push(read);
    }

    fn advance(&mut self, reactor: &mut Reactor, done: &mut Vec<Completion>) {
        let now = reactor.now();
        if self.next_check.take_if(|time| now >= *time).is_some() {
            self.check(reactor, done);
        }
        if !self.submitted.is_empty() {
            let (route, mut submitted) = (Arc::new(self.routes.current()), std::mem::take(&mut self.submitted));
            for read in submitted.drain(..) {
                let (stage, routed_at) = (Stage::Paused(now), now);
                let pending =
                    Pending { read, route: Arc::clone(&route), stage, routed_at, was_alone: false, failures: None };
                self.send(pending, &route, reactor, done);
            }
            self.submitted = submitted;
        }
        let mut ended = std::mem::take(&mut self.ended);
        // A single fault counts nothing.
        let busy = if self.pending.len() > 1 { self.scanned_lenders() } else { 0 };
        self.links.values_mut().for_each(|link| link.window.busy = busy);
        while let Some(first) = self.read_ahead.pop() {
            self.separate_readahead(first, reactor);
        }
        self.links.values_mut().for_each(|link| link.advance(reactor, &mut ended));
        for (id, result) in ended.drain(..) {
            let pending = self.pending.remove(&id).expect("a read is on one link");
            match result {
                Ok(zero_map) => done.push(self.succeed(pending, zero_map, now)),
                Err(error) => {
                    self.fail(pending, error, reactor, done);
                    // It may be queued on a link that has had its turn.
                    reactor.wake_at(now);
                }
            }
        }
        self.ended = ended;
        if !self.pending.is_empty() || self.links.values().any(Link::is_busy) {
            self.next_check.get_or_insert(now + CHECKED);
            reactor.wake_at(now + CHECKED);
        }
    }

    fn shares_cpu(&self) -> bool {
        self.links.get(&self.last_link).is_none_or(Link::shares_cpu)
    }

    fn last_lender(&self) -> usize {
        self.links.get(&self.last_link).map_or(0, |link| link.lender)
    }
}

fn timed_out(lender: &str) -> FetchError {
    LenderError::timed_out(lender).into()
}
