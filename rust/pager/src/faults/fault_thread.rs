//! A fault thread: reads page faults and resolves them, one after the other. It never takes a lock of the program it
//! serves, least of all Python's, and allocates nothing between faults.
//!
//! The awkward questions:
//! * What if the home node is slow? Only this thread waits for it, up to the fault's deadline; other fault threads take
//!   the other faults.
//! * What if a page faults twice? The second fault joins the fetch of the first.
//! * What if the page arrived while this thread was descheduled? The waiting thread is woken, and nothing is requested.
//! * What if the program drops the content, or moves or unmaps the window meanwhile? See
//!   [`crate::window::kernel_messages`].
//! * What if this thread is stuck all the same? See [`crate::faults::watchdog`].
//! * What if this thread panics? The process aborts: that is better than faults that never end.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_paging::PAGE_BYTES;
use weft_paging::directory::Owner;
use weft_paging::inflight::{Joined, Slot};
use weft_paging::readahead::Run;
use weft_sys::clock;
use weft_sys::cpu::Cpus;
use weft_sys::memory::Mapping;

use crate::FetchError;
use crate::engine::cpu_follower::CpuFollower;
use crate::faults::dispatch::Fault;
use crate::faults::standby::Standby;
use crate::faults::wait::{Spin, Waiter, Woken};
use crate::faults::watchdog::Watch;
use crate::options::{BATCHES_MAX, Options};
use crate::page_source::PageChannel;
use crate::window::arrived_pages::{Content, RunPart};
use crate::window::kernel_messages::Look;
use crate::window::restoring::Restorer;
use crate::window::window_state::{Origin, Role, WindowState};

/// Pages that were requested together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Batch {
    pub slot: Slot,
    pub first: u64,
    pub count: u32,
    pub deadline: Instant,
    /// Whether it was requested before any of its pages was touched.
    pub ahead: bool,
}

impl Batch {
    pub fn has(&self, page: u64) -> bool {
        page >= self.first && page - self.first < u64::from(self.count)
    }
}

pub(crate) struct FaultThread {
    pub index: usize,
    pub target: Arc<WindowState>,
    pub channel: Option<Box<dyn PageChannel>>,
    /// Receives replies. Its pages are never unmapped, so receiving into it never faults.
    pub landing: Mapping,
    pub restorer: Restorer,
    /// Requests posted and not completed, in order.
    pub batches: VecDeque<Batch>,
    watch: Arc<Watch>,
    spin: Spin,
    pub cpu_follower: CpuFollower,
    /// Whether this thread is fetching lost pages again.
    pub recovers: bool,
    /// Whether the current fault gets room in any case, because the evictor waits for the thread that waits for it.
    pub must_not_wait: bool,
    /// Whether the current fault was passed to the thread that follows its walk.
    passed_on: bool,
    /// Whether this thread counts as serving a fault.
    serves: bool,
    /// How long a thread last waited for a batch.
    pub batch_took: Duration,
}

impl FaultThread {
    /// Allocates everything up front, so that serving allocates nothing.
    pub fn new(index: usize, target: Arc<WindowState>, watch: Arc<Watch>, landing: Mapping, options: &Options) -> Self {
        Self {
            index,
            target,
            channel: None,
            landing,
            restorer: Restorer::default(),
            batches: VecDeque::with_capacity(BATCHES_MAX),
            watch,
            spin: Spin::new(options.spin),
            cpu_follower: CpuFollower::new(Cpus::allowed().ok().filter(|_| !options.inline_faults)),
            recovers: false,
            must_not_wait: false,
            passed_on: false,
            serves: false,
            batch_took: Duration::ZERO,
        }
    }

    /// Serves until the target is stopped.
    pub fn serve(mut self, waiter: &Waiter) {
        // The first fault thread serves the first fault, which should not wait for a connection.
        if self.index == 0 {
            self.channel = self.target.origin().source().and_then(|source| source.channel().ok());
        }
        let target = Arc::clone(&self.target);
        let doorbell = target.dispatch().doorbell(self.index);
        let mut idle_since = clock::now();
        let mut standby = Standby::new(&target, waiter);
        let mut woken = Woken::default();
        while !target.stopped() {
            if let Some((fault, was_passed)) = self.poll_fault(standby.polls()) {
                if was_passed {
                    standby.got_fault();
                } else {
                    standby.found_fault();
                }
                woken = Woken::default();
                // Only faults that this thread resolved show that polling pays: faults of other threads wake it too.
                if self.serve_one(&fault) {
                    self.spin.waited_since(idle_since);
                }
                if std::mem::take(&mut self.passed_on) {
                    standby.passed_fault_on();
                }
                idle_since = clock::now();
                continue;
            }
            let ahead = !self.batches.is_empty();
            let pause = standby.found_nothing(woken);
            woken = waiter
                .wait(doorbell, if ahead { Some(target.distance().settle_after()) } else { pause })
                .unwrap_or_else(|error| {
                    self.end_without_files(&error);
                    Woken::default()
                });
            // The thread slept, so until now no fault was waiting to be read.
            self.target.dispatch().note_quiet(clock::now());
            if !woken.fault {
                self.cpu_follower.end();
            }
            if ahead && !woken.fault && !woken.rung {
                self.settle();
            }
        }
        self.settle();
    }

    /// Serves the touch of an address by the calling thread, which repeats it afterwards. Returns `false` if the page is
    /// lost, or no longer part of the window. Nothing stays in flight, because no thread would receive it.
    pub fn serve_here(&mut self, address: u64) -> bool {
        let Some(offset) = self.target.addresses().offset_at(address) else { return false };
        let page = offset / PAGE_BYTES;
        if self.target.lost().first_in(page, page + 1).is_some() {
            return false;
        }
        let now = clock::now();
        let fault = Fault {
            page,
            write: false,
            thread: 0,
            since: now,
            deadline: now + self.target.fault_deadline(),
            installed: self.target.installed(),
            overdue: false,
        };
        self.resolve(&fault);
        self.settle();
        true
    }

    /// Resolves one fault; returns `false` if another thread resolves it.
    fn serve_one(&mut self, fault: &Fault) -> bool {
        self.watch.begin(fault);
        self.target.dispatch().begin_serving();
        self.serves = true;
        let served = self.resolve(fault);
        self.end_serving();
        self.watch.end();
        served
    }

    /// From now on this thread is as good as ready for the next fault. If it said so only after it has woken the program, a
    /// program that faults again at once would seem to need another thread: the kernel often lets a woken thread run
    /// first.
    pub fn end_serving(&mut self) {
        if std::mem::take(&mut self.serves) {
            self.target.dispatch().end_serving();
        }
    }

    /// Returns the next fault, and whether another thread passed it here. If it `polls`, it waits for one as long as that
    /// pays.
    fn poll_fault(&self, polls: bool) -> Option<(Fault, bool)> {
        let start = clock::now();
        loop {
            if let Some(fault) = self.target.dispatch().passed_to(self.index) {
                if self.batches.iter().any(|batch| batch.has(fault.page)) {
                    return Some((fault, true));
                }
                // The batch had already completed when the fault was passed on.
                self.target.wake_bits(fault.page, 1);
            }
            let looked = self.target.look_for_fault();
            let now = clock::now();
            let is_busy = match looked {
                Ok(Look::Found(fault)) => return Some((fault, false)),
                Ok(Look::Nothing) => {
                    self.target.dispatch().note_quiet(now);
                    false
                }
                Ok(Look::Busy) => true,
                Err(error) => {
                    self.end_without_files(&error);
                    return None;
                }
            };
            if !polls || self.cpu_follower.shares_cpu() || now - start >= self.spin.limit() {
                // This thread is about to sleep, and must not leave a fault behind.
                return if is_busy {
                    self.target.next_fault().ok().flatten().map(|fault| (fault, false))
                } else {
                    None
                };
            }
            std::hint::spin_loop();
        }
    }

    /// The program has closed the files of this thread. Returns when the window is being closed; ends the process if a
    /// page is missing before. (A forked child closes its files just before it runs another program.)
    fn end_without_files(&self, error: &io::Error) {
        assert!(
            !self.target.keeper().await_fault(|| self.target.stopped()),
            "a page of region {} is missing, and faults cannot be read ({error}): did the program close files that it \
             did not open?",
            self.target.lost().region()
        );
    }

    fn resolve(&mut self, fault: &Fault) -> bool {
        let target = Arc::clone(&self.target);
        if let Origin::Directory(directory, _) = target.origin() {
            let owner = directory.get_owner(fault.page);
            if !matches!(owner, Owner::Remote(_)) {
                if owner == Owner::Unknown {
                    directory.claim_page(fault.page);
                }
                self.zero_fill(fault);
                return true;
            }
        }
        if target.bring_back(fault.page) {
            target.statistics().record_local(elapsed_us(fault));
            return true;
        }
        self.must_not_wait = self.target.local().is_some_and(|local| local.is_exempt(fault.thread));
        if self.restore_touched(fault) {
            return true;
        }
        let joined = target.in_flight().join(fault.page, self.index);
        if let Some(joined) = joined.filter(|joined| self.is_fetched_elsewhere(joined)) {
            self.hand_over(joined, fault);
            return false;
        }
        if joined.is_none() && self.target.has_arrived(fault) {
            self.target.wake_bits(fault.page, 1);
            return false;
        }
        self.fetch(fault)
    }

    /// Whether another fault thread is fetching the page. Fetches by callers of `prefetch` do not count: they complete
    /// in the caller's order, while a touched page is needed now.
    pub fn is_fetched_elsewhere(&self, joined: &Joined) -> bool {
        joined.owner != self.index && joined.owner < self.target.dispatch().threads()
    }

    /// Leaves a fault to the thread that fetches its page. The first touch of a batch requested ahead is passed to that
    /// thread, because it continues the walk that thread follows. Any other fault joins a fetch that a thread already
    /// waits for.
    fn hand_over(&mut self, joined: Joined, fault: &Fault) {
        if !joined.is_first {
            self.target.counters().faults_coalesced.add(1);
            return;
        }
        self.passed_on = self.target.dispatch().pass(*fault, joined.owner);
        if !self.passed_on {
            self.target.counters().faults_coalesced.add(1);
        }
    }

    fn zero_fill(&self, fault: &Fault) {
        let slot = self.target.in_flight().begin(fault.page, 1, self.index).expect("a slot for every thread");
        let part = RunPart { slot, first: fault.page, index: 0, count: 1 };
        let counting = self.target.tally().begin_fault();
        let installed = self.target.install(part, Content::Zeros, fault.write, Role::FaultThread);
        self.target.statistics().record_local(elapsed_us(fault));
        drop(counting);
        let waiting = self.target.in_flight().end(slot);
        if let Err(error) = installed {
            self.target.give_up_bits(fault.page, waiting | 1, &Arc::new(error), Role::FaultThread);
        }
    }

    /// Fetches the touched page first, then the pages advised with it, then the batches it overtook.
    fn fetch(&mut self, fault: &Fault) -> bool {
        if fault.overdue && self.target.suspects().has(&self.target.home(fault.page)) {
            let home = self.target.home(fault.page);
            let error = FetchError {
                node: home.to_string(),
                code: "timed_out",
                detail: "it does not answer".to_owned(),
                temporary: true,
            };
            self.target.give_up(fault.page, &Arc::new(error), Role::FaultThread);
            return true;
        }
        let under_way = self.batches.iter().any(|batch| batch.has(fault.page));
        let limit = |page| self.target.run_here_or_at(page);
        let advice = self.target.prefetcher().advise(fault.page, under_way, &limit);
        if !under_way {
            if self.is_full() {
                self.settle();
            }
            let now = advice.now.min(self.target.run_at(fault.page).max(1));
            match self.post(fault.page, now, fault.deadline, false) {
                Ok(None) => drop(self.restore_ahead(Run { first: fault.page + 1, count: now - 1 })),
                // Another thread began to fetch the page since this one checked.
                Ok(Some(joined)) => {
                    self.hand_over(joined, fault);
                    return false;
                }
                // It became a page of this process since this thread checked. The next fault finds that.
                Err(_) if self.target.is_local(fault.page) => {
                    self.target.wake_bits(fault.page, 1);
                    return true;
                }
                Err(error) => {
                    self.target.give_up(fault.page, &Arc::new(error), Role::FaultThread);
                    return true;
                }
            }
        }
        while let Some(batch) = self.batches.front().copied() {
            if batch.has(fault.page) {
                // A strided walk touches the single pages requested with this one next. While its thread wakes up, they
                // can be installed.
                let with_it = if batch.ahead && batch.count == 1 { self.batches.len() - 1 } else { 0 };
                self.complete(batch, Some((fault, advice.ahead)));
                for _ in 0..with_it {
                    let Some(next) = self.batches.front().copied() else { break };
                    self.complete(next, None);
                }
                return true;
            }
            self.complete(batch, None);
        }
        // Completing an older batch has ended this fault's batch too, perhaps without its page. The kernel does not report
        // the fault again unless its thread is woken.
        self.target.wake_bits(fault.page, 1);
        true
    }
}

pub(crate) fn elapsed_us(fault: &Fault) -> u64 {
    clock::since(fault.since).as_micros() as u64
}
