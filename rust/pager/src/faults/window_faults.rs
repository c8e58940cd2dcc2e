//! A window as the fault loop sees it: where a missing page is, and how it gets into the window.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use weft_page_io::FetchError;
use weft_page_io::page_source::{PageReply, RUN_PAGES_MAX, Refusing};
use weft_paging::directory::Owner;
use weft_paging::faults::{Event, Fault, LoadSplit, Memory, Need, Read};
use weft_paging::inflight::{Slot, low_bits};
use weft_paging::readahead::{AcrossLenders, Advice, BATCHES_AHEAD, Run, Touch};
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::readiness::Waker;

use crate::fault_loop::{FaultLoop, LoopOptions, Resolver, Served};
use crate::options::Options;
use crate::sharing::range_loop::RangeLoop;
use crate::window::arrived_pages::{Content, RunPart};
use crate::window::restoring::Restorer;
use crate::window::window_state::{Origin, WindowState};

/// The part of the budget that the readahead of one scan may take, beyond the usual two batches.
const AHEAD_PART: u64 = 16;

/// One event loop's view of a window.
pub(crate) struct WindowFaults {
    pub target: Arc<WindowState>,
    /// The loop's number; `None` if it runs in the threads that touch pages.
    index: Option<usize>,
    waker: Arc<Waker>,
    split: LoadSplit,
    restorer: Restorer,
    /// Lost pages whose lender responds again.
    recovering: VecDeque<Run>,
    across_lenders: Option<AcrossLenders>,
    /// In the first loop of a window that is part of a shared range.
    pub range: Option<RangeLoop>,
}

impl WindowFaults {
    /// The loop with this number, or one for inline faults.
    pub fn new_loop(target: &Arc<WindowState>, index: Option<usize>, options: &Options) -> io::Result<FaultLoop<Self>> {
        let mut limits = options.limits();
        let waker = match index {
            Some(index) => Arc::clone(&target.inboxes()[index].waker),
            None => {
                // No thread would install what stayed parked.
                limits.parked_max = Duration::ZERO;
                Arc::new(Waker::new()?)
            }
        };
        let memory = Self {
            target: Arc::clone(target),
            index,
            waker: Arc::clone(&waker),
            split: LoadSplit::new(target.inboxes().len() as u32, clock::now()),
            restorer: Restorer::default(),
            recovering: VecDeque::new(),
            range: None,
            // Inline faults have no thread that would receive it.
            across_lenders: index.filter(|_| options.scanned_lenders > 0).map(|_| {
                AcrossLenders::new(
                    options.scanned_lenders,
                    target.pages(),
                    weft_sys::random::number().unwrap_or(0) as u32,
                )
            }),
        };
        let channel =
            target.origin().source().map_or_else(|| Refusing::channel(no_source()), |source| source.channel());
        let dialers = Some(Arc::clone(target.dialers()));
        FaultLoop::new(
            memory,
            channel,
            LoopOptions { limits, spin: options.spin, follows: index.is_some(), waker, dialers },
        )
    }

    /// Resolves a fault with zeros.
    fn fill_with_zeros(&self, fault: &Fault) {
        let _counting = self.target.tally().begin_fault();
        let slot = self.target.begin_fetch(fault.page, 1);
        let part = RunPart { slot, first: fault.page, index: 0, count: 1 };
        let installed = self.target.install(part, Content::Zeros, fault.write);
        self.target.in_flight().end(slot);
        match installed {
            Ok(()) => self.target.statistics().record_local(elapsed_us(fault)),
            Err(error) => self.target.give_up(fault.page, &error),
        }
    }

    /// Runs `install` for `pages`, given as bits, if the budget has capacity for them now.
    fn with_capacity(&mut self, pages: u64, install: impl FnOnce(&mut Self)) {
        if pages != 0 && self.take_capacity(pages.count_ones(), Need::Optional) {
            install(self);
            self.target.release_capacity(pages.count_ones());
        }
    }

    /// `home` responds again: plans to fetch the pages that were given up because it did not. A program survives a lost
    /// page if it met it in a system call, but a later touch would raise SIGBUS without a fault.
    fn plan_recovery(&mut self, home: &str) {
        while let Some((mut first, count)) = self.target.lost().recoverable(home, RUN_PAGES_MAX) {
            let end = first + u64::from(count);
            while first < end {
                let count = self.target.run_at(first).clamp(1, (end - first) as u32);
                self.recovering.push_back(Run { first, count });
                first += u64::from(count);
            }
            self.waker.wake();
        }
    }
}

impl Served for WindowFaults {
    fn faults(&self) -> Option<BorrowedFd<'_>> {
        (self.index == Some(0)).then(|| self.target.backend().as_fd())
    }

    fn collect(&mut self, is_readable: bool, idle: Duration, faults: &mut Vec<Fault>) -> io::Result<()> {
        let (Some(index), inboxes) = (self.index, self.target.inboxes()) else { return Ok(()) };
        inboxes[index].take(faults);
        if is_readable {
            self.target.read_faults(faults)?;
        }
        if index == 0 && inboxes.len() > 1 {
            self.split.idled(idle);
            faults.retain(|fault| match self.split.loop_of(fault.thread, fault.since) {
                0 => true,
                _ if self.range.as_ref().is_some_and(|range| range.serves(fault.page)) => true,
                other => {
                    inboxes[other].push(*fault);
                    false
                }
            });
        }
        Ok(())
    }

    fn resolver(&mut self) -> Option<&mut dyn Resolver> {
        self.range.as_mut().map(|range| range as _)
    }
}

impl Memory for WindowFaults {
    type Reply = PageReply;
    type Error = FetchError;

    fn resolve_at_once(&mut self, fault: &Fault) -> bool {
        if let Origin::Directory(directory, _) = self.target.origin() {
            match directory.entry(fault.page) {
                Owner::Remote(_) => return false,
                Owner::Unknown => drop(directory.touch(fault.page)),
                Owner::Local => {}
            }
            self.fill_with_zeros(fault);
            return true;
        }
        let is_back = self.target.restore_from_staging(fault.page);
        if is_back {
            self.target.statistics().record_local(elapsed_us(fault));
        }
        is_back
    }

    fn is_restorable(&mut self, page: u64) -> bool {
        self.target.tier().is_some_and(|tier| tier.has(page))
    }

    fn restore(&mut self, fault: &Fault) {
        let target = &self.target;
        let is_compressed = target.local().zip(target.tier()).is_some_and(|(local, mut tier)| {
            tier.note_near_fault(fault.page, local.budget.limit());
            tier.has(fault.page)
        });
        if is_compressed {
            let _counting = target.tally().begin_fault();
            match self.restorer.restore(target, fault.page, fault.page + 1, fault.write) {
                // It has been evicted from the tier since, and the next fault finds out where it is.
                Ok(0) => target.wake(fault.page),
                Ok(_) => {
                    let waited_us = elapsed_us(fault);
                    target.statistics().record_local(waited_us);
                    target.counters().faults_compressed.add(1);
                    target.counters().compressed_wait_us.add(waited_us);
                }
                Err(error) => target.give_up(fault.page, &error),
            }
        } else {
            target.wake(fault.page);
        }
        self.target.release_capacity(1);
    }

    fn restore_ahead(&mut self, run: Run) -> Run {
        let run = self.target.trim(run);
        if run.count == 0 {
            return run;
        }
        // Pages that cannot be installed are left to their faults, which report the error.
        let compressed = self.target.tier().map_or(0, |tier| tier.bits(run.first, run.count));
        self.with_capacity(compressed, |this| {
            drop(this.restorer.restore(&this.target, run.first, run.pages().end, false))
        });
        if compressed | self.target.resident(run) == low_bits(run.count) {
            return Run { count: 0, ..run };
        }
        self.target.trim(run)
    }

    fn advise(&mut self, fault: &Fault, under_way: bool) -> Advice {
        let target = &self.target;
        let limit = &|page| target.run_here_or_at(page);
        let is_resident = &|pages: std::ops::Range<u64>| target.share().trim(pages.start, pages.end).is_empty();
        let advice = target.prefetcher().advise_touch(&Touch {
            page: fault.page,
            thread: fault.thread,
            under_way,
            limit,
            is_resident,
            is_thrashing: &|| target.local().is_some_and(|local| local.policy.lock_unpoisoned().is_thrashing()),
        });
        if let Some(across_lenders) = &mut self.across_lenders {
            across_lenders.note(fault.page, &advice, target.limit().unwrap_or(u64::MAX));
        }
        advice
    }

    fn may_read_around(&mut self) -> bool {
        self.target.prefetcher().may_read_around()
    }

    fn run_at(&mut self, page: u64) -> u32 {
        self.target.run_at(page)
    }

    fn next_wanted(&mut self) -> Option<Run> {
        self.recovering.pop_front().or_else(|| self.across_lenders.as_mut()?.next_run())
    }

    fn take_capacity(&mut self, pages: u32, need: Need) -> bool {
        let Some(local) = self.target.local() else { return true };
        match need {
            Need::Optional => return local.budget.try_take(pages.into()),
            Need::Fault(thread) if !local.is_exempt(thread) => {
                return local.budget.take_or_wake(pages.into(), &self.waker);
            }
            Need::Forced if self.target.waits_out_outage() => {
                return local.budget.take_or_wake(pages.into(), &self.waker);
            }
            Need::Fault(_) | Need::Forced => local.budget.take_always(pages.into()),
        }
        true
    }

    fn begin(&mut self, run: Run) -> Slot {
        let slot = self.target.begin_fetch(run.first, run.count);
        if run.count > 1 {
            // These need not be installed from the reply. The first page is exempt: a fault may just have shown that it is
            // missing, although it counts as resident.
            let needless = self.target.resident(run) & !1;
            self.target.in_flight().drop_pages(slot, needless);
        }
        slot
    }

    fn is_stale(&mut self, read: &Read, page: u64) -> bool {
        self.target.in_flight().is_stale(read.slot, page)
    }

    fn install(&mut self, read: &Read, reply: PageReply, touched: Option<&Fault>) -> Result<(), FetchError> {
        let target = &self.target;
        let counting = touched.map(|_| target.tally().begin_fault());
        target.touches().fetched(read.run);
        let is_trusted =
            |fault: &Fault| target.local().is_some_and(|local| local.forecast.trusts_write_fault(fault.page));
        let written = touched.is_some_and(|fault| fault.write && (read.run.count == 1 || is_trusted(fault)));
        target.install_reply(read.slot, read.run, &reply, written)?;
        if let Some(fault) = touched {
            let waited_us = elapsed_us(fault);
            target.statistics().record_remote(waited_us);
            if let Some((local, mut tier)) = target.local().zip(target.tier()) {
                tier.note_far_fault(fault, waited_us, read.run.count == 1, local.budget.limit());
            }
        }
        drop(counting);
        self.plan_recovery(&reply.home);
        Ok(())
    }

    fn end(&mut self, read: &Read) {
        self.target.end_fetch(read.slot, read.run.count);
    }

    fn wake(&mut self, page: u64) {
        self.target.wake(page);
    }

    fn give_up(&mut self, page: u64, error: Option<&FetchError>) {
        match error {
            // The page has become this process's own since it was requested. The next fault finds that.
            _ if self.target.is_local(page) => self.target.wake(page),
            Some(error) => self.target.give_up(page, error),
            None => {
                self.target.counters().watchdog_rescues.add(1);
                self.target.give_up(page, &FetchError::overdue(&self.target.home(page)));
            }
        }
    }

    fn note(&mut self, event: Event) {
        let counters = self.target.counters();
        match event {
            Event::Coalesced => counters.faults_coalesced.add(1),
            Event::ReadAhead(pages) => counters.pages_ahead.add(pages.into()),
            Event::Queued(time) => counters.room_wait_us.add(time.as_micros() as u64),
            Event::Arrived(pages, took) => {
                if let Some(across_lenders) = self.across_lenders.as_mut().filter(|_| pages > 1) {
                    across_lenders.note_reply(pages, clock::now());
                }
                self.target.tier().into_iter().for_each(|mut tier| tier.note_read(pages, took))
            }
            Event::Depth(batches) => {
                let fitting =
                    self.target.limit().map_or(u64::MAX, |pages| pages / AHEAD_PART / u64::from(RUN_PAGES_MAX));
                self.target
                    .prefetcher()
                    .set_batches_ahead((batches as u64).min(fitting).max(BATCHES_AHEAD as u64) as usize);
            }
        }
    }
}

impl FaultLoop<WindowFaults> {
    /// Serves until the window is stopped and no thread waits any more.
    pub(crate) fn serve(mut self) {
        let target = Arc::clone(&self.memory().target);
        while !target.stopped() || self.has_faults() {
            if let Err(error) = self.turn(None) {
                // The program has closed this loop's files. That is fatal only once a page is missing.
                assert!(
                    !self.has_faults() && !target.keeper().await_fault(|| target.stopped()),
                    "a page of region {} is missing, and faults cannot be read ({error}): did the program close files that \
                     it did not open?",
                    target.lost().region()
                );
            }
        }
    }
}

fn elapsed_us(fault: &Fault) -> u64 {
    clock::since(fault.since).as_micros() as u64
}

fn no_source() -> FetchError {
    let detail = "the page is remote according to the directory, but this window has no page source".to_owned();
    FetchError { node: "none".to_owned(), code: "unreachable", detail, temporary: false }
}
