//! One writer's or reader's links to the lenders of a region, for operations that wait until all their requests have ended.
//!
//! A small operation runs in the calling thread. A large one is divided among threads that last as long as it does. They
//! take the links that they need with them, so a lender keeps its connection whichever thread drives it.

use std::io;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use weft_page_io::{Dialing, Reactor};
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::readiness::Waker;

use crate::Spin;
use crate::identity::THREADS_DEFAULT_MAX;
use crate::region::batch::Batch;
use crate::region::exchange::{Exchange, Failures, Link, Policy, STREAMED_BYTES_MIN};
use crate::region::homes::Homes;
use crate::region::lender_error::LenderError;
use crate::region::pacing::{Pacing, REQUEST_BYTES_MAX};
use crate::region::requests::{Division, Request};

/// A thread is started for each so many bytes. They take milliseconds, and starting it a tenth of one.
const THREAD_BYTES: u64 = 8 << 20;
/// Most connections of one operation to one lender, which serves a limited number.
const WAYS_MAX: usize = 4;
/// Most idle connections to lenders that the current homes do not have.
const PARKED_MAX: usize = 8;
/// How often the calling thread checks whether to stop, while it waits for the others.
const STOP_CHECKED: Duration = Duration::from_millis(20);

/// Links by lender; each is made when it is first needed.
type Links = Vec<Option<Link>>;

/// One thread's part of an operation.
struct Share {
    batches: Vec<Batch>,
    links: Links,
    /// `None` until it has run.
    failures: Option<Failures>,
}

pub(crate) struct RegionClient {
    homes: Arc<Homes>,
    dialing: Dialing,
    /// The calling thread's links, and by lender those that only other threads use.
    links: Links,
    spare: Vec<Vec<Link>>,
    /// Links to lenders of earlier homes, the last used one first.
    parked: Vec<Link>,
    /// Made at the first operation, in the thread whose descriptors it uses.
    reactor: Option<Reactor>,
    spin: Spin,
    pacing: Pacing,
}

impl RegionClient {
    /// It connects to a lender when it first has a request for it.
    pub fn new(homes: &Arc<Homes>) -> Self {
        Self::with(homes, Dialing::Threads)
    }

    /// The same for a thread that may not start others, and so connects to one lender after the other.
    pub fn without_threads(homes: &Arc<Homes>) -> Self {
        Self::with(homes, Dialing::Inline)
    }

    fn with(homes: &Arc<Homes>, dialing: Dialing) -> Self {
        let spare = homes.lenders.iter().map(|_| Vec::new()).collect();
        let spin = Spin::new(homes.options.spin).that_takes_turns();
        let pacing = Pacing { bytes_per_s: 0.0, threads: 1 };
        Self {
            homes: Arc::clone(homes),
            dialing,
            links: no_links(homes),
            spare,
            parked: Vec::new(),
            reactor: None,
            spin,
            pacing,
        }
    }

    pub fn homes(&self) -> &Arc<Homes> {
        &self.homes
    }

    /// Uses the homes of another layout from now on. To each lender it stays the same writer, so that one refuses what is
    /// still on its way over the old connections.
    pub fn set_homes(&mut self, homes: &Arc<Homes>) {
        if Arc::ptr_eq(&self.homes, homes) {
            return;
        }
        let old = std::mem::replace(self, Self::with(homes, self.dialing.clone()));
        for link in old.links.into_iter().flatten().chain(old.spare.into_iter().flatten()) {
            self.adopt(link);
        }
    }

    /// As [`set_homes`](Self::set_homes), also for those of another region. Idle connections are used again.
    pub fn set_homes_reusing(&mut self, homes: &Arc<Homes>) {
        if Arc::ptr_eq(&self.homes, homes) {
            return;
        }
        let old = std::mem::replace(self, Self::with(homes, self.dialing.clone()));
        for mut link in old.links.into_iter().flatten().chain(old.spare.into_iter().flatten()).chain(old.parked) {
            let has_connection = link.set_connection_aside();
            if let Some(link) = self.adopt(link).filter(|_| has_connection && self.parked.len() < PARKED_MAX) {
                self.parked.push(link);
            }
        }
    }

    /// Takes over a link of earlier homes, or returns it if the current ones lack its lender.
    fn adopt(&mut self, mut link: Link) -> Option<Link> {
        let Some(lender) = self.homes.lenders.iter().position(|name| name == link.name()) else { return Some(link) };
        link.move_to(&self.homes, lender);
        self.keep(link);
        None
    }

    /// How a transfer of so many bytes is divided.
    pub fn division(&self, bytes: u64) -> Division {
        let cpus = || thread::available_parallelism().map_or(1, NonZeroUsize::get).min(THREADS_DEFAULT_MAX);
        let threads = match (bytes / THREAD_BYTES) as usize {
            0 | 1 => 1,
            _ if matches!(self.dialing, Dialing::Inline) => 1,
            wanted => wanted.min(self.homes.identity.threads_max.map_or_else(cpus, NonZeroUsize::get)),
        };
        let ways = threads.div_ceil(self.links.len().max(1)).min(WAYS_MAX);
        let request_bytes = if bytes < STREAMED_BYTES_MIN {
            REQUEST_BYTES_MAX
        } else {
            self.pacing.request_bytes(self.links.len() * ways)
        };
        Division { threads, ways, request_bytes }
    }

    /// Carries out batches in the calling thread, and retries each lender until the deadline. Returns the errors of those that
    /// failed.
    pub fn run_until(&mut self, batches: &mut [Batch], deadline: Instant) -> Vec<LenderError> {
        if batches.is_empty() {
            return Vec::new();
        }
        let failures = self.run(batches, Policy::RetryUntil(deadline), &mut || false);
        failures.errors.into_iter().map(|(_, error)| error).collect()
    }

    /// Carries out batches in the calling thread.
    pub fn run(&mut self, batches: &mut [Batch], policy: Policy, should_stop: &mut dyn FnMut() -> bool) -> Failures {
        let began = clock::now();
        let failures = self.run_here(batches, policy, self.pacing, should_stop);
        self.note_rate(batches, began, &failures);
        failures
    }

    fn note_rate(&mut self, batches: &[Batch], began: Instant, failures: &Failures) {
        let bytes: u64 = batches.iter().map(Batch::bytes).sum();
        if bytes >= STREAMED_BYTES_MIN && failures.errors.is_empty() && !failures.is_stopped {
            self.pacing.bytes_per_s = bytes as f64 / clock::since(began).max(Duration::from_micros(1)).as_secs_f64();
        }
    }

    fn run_here(
        &mut self,
        batches: &mut [Batch],
        policy: Policy,
        pacing: Pacing,
        should_stop: &mut dyn FnMut() -> bool,
    ) -> Failures {
        let reactor = match self.reactor.take().map_or_else(|| new_reactor(self.dialing.clone()), Ok) {
            Ok(reactor) => self.reactor.insert(reactor),
            Err(cause) => return without_reactor(&self.homes, batches, &cause),
        };
        Exchange::new(&self.homes, &mut self.links, batches, policy, pacing).run(reactor, &mut self.spin, should_stop)
    }

    /// Carries out batches in up to so many threads, the calling one included. The first failure stops all of them. The
    /// batches come back in another order.
    pub fn run_in_threads(
        &mut self,
        batches: &mut Vec<Batch>,
        threads: usize,
        policy: Policy,
        should_stop: &mut dyn FnMut() -> bool,
    ) -> Failures {
        if threads == 1 {
            return self.run(batches, policy, should_stop);
        }
        let mut divided = divide(std::mem::take(batches), threads, &self.homes).into_iter();
        *batches = divided.next().unwrap_or_default();
        let shares: Vec<_> = divided.map(|theirs| Mutex::new(self.share(theirs, batches))).collect();
        let (began, pacing) = (clock::now(), Pacing { threads: shares.len() + 1, ..self.pacing });
        let (homes, is_over) = (Arc::clone(&self.homes), AtomicBool::new(false));
        let run_share = |share: &Mutex<Share>, should_stop: &mut dyn FnMut() -> bool| {
            let mut share = share.lock_unpoisoned();
            let failures = share.run(&homes, policy, pacing, should_stop);
            is_over.fetch_or(!failures.errors.is_empty(), Ordering::Relaxed);
            share.failures = Some(failures);
        };
        let mut is_stopped = false;
        let mut is_over_here = || {
            is_stopped = is_stopped || should_stop();
            is_over.fetch_or(is_stopped, Ordering::Relaxed) || is_stopped
        };
        let mut errors = thread::scope(|scope| {
            let (running, ended) = mpsc::channel::<()>();
            let mut unstarted = Vec::new();
            for share in &shares {
                let (running, run_share, is_over) = (running.clone(), &run_share, &is_over);
                let body = move || {
                    // Signals are for the program's own threads.
                    let _ = weft_sys::blocked_signals::block_all();
                    run_share(share, &mut || is_over.load(Ordering::Relaxed));
                    drop(running);
                };
                let started = thread::Builder::new().name("weft-transfer".to_owned()).spawn_scoped(scope, body);
                unstarted.extend(started.is_err().then_some(share));
            }
            drop(running);
            let errors = self.run_here(batches, policy, pacing, &mut is_over_here).errors;
            is_over.fetch_or(!errors.is_empty(), Ordering::Relaxed);
            unstarted.into_iter().for_each(|share| run_share(share, &mut is_over_here));
            while ended.recv_timeout(STOP_CHECKED) == Err(mpsc::RecvTimeoutError::Timeout) {
                is_over_here();
            }
            errors
        });
        for share in shares {
            let share = share.into_inner().expect("a thread that panics ends the scope");
            batches.extend(share.batches);
            errors.extend(share.failures.expect("every share has run").errors);
            share.links.into_iter().flatten().for_each(|link| self.keep(link));
        }
        let failures = Failures { errors, is_stopped, is_all_stale: false };
        self.note_rate(batches, began, &failures);
        failures
    }

    /// Makes every link to a home's lender connect, if it was closed. The lender then refuses what is still on its way over
    /// their earlier connections.
    pub fn fence(&mut self, home: usize, should_stop: &mut dyn FnMut() -> bool) -> Failures {
        let lender = self.homes.extents[home].lender;
        let mut links: Vec<Link> = self.links[lender].take().into_iter().chain(self.spare[lender].drain(..)).collect();
        let mut failures = Failures::default();
        while let Some(link) = links.pop() {
            self.links[lender] = Some(link);
            if failures.errors.is_empty() && !failures.is_stopped {
                failures = self.run(&mut [Batch::of(home, Request::Ping)], Policy::Abort, should_stop);
            }
            if let Some(mut link) = self.links[lender].take_if(|_| !links.is_empty()) {
                link.unwatch();
                self.spare[lender].push(link);
            }
        }
        failures
    }

    /// Whether a home's lender has memory for its extent. One that had none is asked again.
    pub fn has_memory(&mut self, home: usize, deadline: Instant) -> Result<bool, LenderError> {
        if let Some(link) = &mut self.links[self.homes.extents[home].lender] {
            match link.has_opened(home) {
                Some(true) => return Ok(true),
                // Extents are opened when a connection is new.
                Some(false) => link.abandon(),
                None => {}
            }
        }
        match self.run_until(&mut [Batch::of(home, Request::Ping)], deadline).pop() {
            None => Ok(true),
            Some(error) if error.code == weft_wire::Code::ExtentLost.name() => Ok(false),
            Some(error) => Err(error),
        }
    }

    /// Another thread's part, with the links for its batches. The calling thread keeps those that its `own` batches need.
    fn share(&mut self, batches: Vec<Batch>, own: &[Batch]) -> Share {
        let mut links = no_links(&self.homes);
        for lender in lenders_of(&batches, &self.homes) {
            if links[lender].is_none() {
                let unneeded = self.links[lender].take_if(|_| lenders_of(own, &self.homes).all(|own| own != lender));
                links[lender] = unneeded.or_else(|| self.spare[lender].pop());
                links[lender].iter_mut().for_each(Link::unwatch);
            }
        }
        Share { batches, links, failures: None }
    }

    fn keep(&mut self, link: Link) {
        match &mut self.links[link.lender] {
            Some(_) => self.spare[link.lender].push(link),
            free => *free = Some(link),
        }
    }
}

impl Share {
    fn run(
        &mut self,
        homes: &Arc<Homes>,
        policy: Policy,
        pacing: Pacing,
        should_stop: &mut dyn FnMut() -> bool,
    ) -> Failures {
        let mut reactor = match new_reactor(Dialing::Threads) {
            Ok(reactor) => reactor,
            Err(cause) => return without_reactor(homes, &self.batches, &cause),
        };
        let exchange = Exchange::new(homes, &mut self.links, &mut self.batches, policy, pacing);
        // It does not spin, because all CPUs may be in use.
        let failures = exchange.run(&mut reactor, &mut Spin::new(Duration::ZERO), should_stop);
        self.links.iter_mut().flatten().for_each(Link::unwatch);
        failures
    }
}

/// Divides batches into at most `count` parts of similar size. Those of one lender and way stay together, and in order.
fn divide(mut batches: Vec<Batch>, count: usize, homes: &Homes) -> Vec<Vec<Batch>> {
    let key = |batch: &Batch| (homes.extents[batch.homes[0]].lender, batch.way);
    batches.sort_by_key(key);
    let mut groups: Vec<(u64, Vec<Batch>)> = Vec::new();
    for batch in batches {
        match groups.last_mut().filter(|(_, group)| key(&group[0]) == key(&batch)) {
            Some((bytes, group)) => {
                *bytes += batch.bytes();
                group.push(batch);
            }
            None => groups.push((batch.bytes(), vec![batch])),
        }
    }
    groups.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    let smaller = groups.split_off(count.min(groups.len()));
    for (bytes, group) in smaller {
        let least = groups.iter_mut().min_by_key(|(bytes, _)| *bytes).expect("there is a part");
        least.0 += bytes;
        least.1.extend(group);
    }
    groups.into_iter().map(|(_, part)| part).collect()
}

fn lenders_of<'a>(batches: &'a [Batch], homes: &'a Homes) -> impl Iterator<Item = usize> + 'a {
    batches.iter().flat_map(|batch| &batch.homes).map(|home| homes.extents[*home].lender)
}

fn no_links(homes: &Homes) -> Links {
    homes.lenders.iter().map(|_| None).collect()
}

fn new_reactor(dialing: Dialing) -> io::Result<Reactor> {
    Reactor::new(Arc::new(Waker::new()?), dialing)
}

/// Every lender of the batches fails, because this process is out of descriptors.
fn without_reactor(homes: &Homes, batches: &[Batch], cause: &io::Error) -> Failures {
    let mut failed: Vec<usize> = batches.iter().map(|batch| batch.homes[0]).collect();
    failed.sort_by_key(|home| homes.extents[*home].lender);
    failed.dedup_by_key(|home| homes.extents[*home].lender);
    let copy = || cause.raw_os_error().map_or_else(|| cause.kind().into(), io::Error::from_raw_os_error);
    let errors = failed.into_iter().map(|home| (home, LenderError::cannot_wait(&homes.name_of(home), copy())));
    Failures { errors: errors.collect(), ..Failures::default() }
}
