//! The requests of a fault thread: posts batches of pages, receives the replies in order, and installs their pages.
//!
//! * What if a reply brings pages for which no thread waits any more? They are installed: they were requested because
//!   they are likely to be touched.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_paging::inflight::{Joined, low_bits};
use weft_paging::readahead::{Ahead, Run};
use weft_sys::clock;
use weft_sys::memory::Span;

use crate::FetchError;
use crate::faults::dispatch::Fault;
use crate::faults::fault_thread::{Batch, FaultThread, elapsed_us};
use crate::options::{BATCHES_MAX, RegionMode};
use crate::page_source::PAGE;
use crate::page_source::{PageChannel, RUN_PAGES_MAX, ReplyHead};
use crate::residency::pages_in_transit::Landing;
use crate::window::arrived_pages::{Content, RunPart};
use crate::window::window_state::Role;

/// Batches in flight besides those ahead of a walk: the one that a thread waits for.
const BATCHES_BESIDE: usize = 1;
/// How long to wait for a batch that no thread waits for. After that its pages are left to their faults, so that other
/// work does not wait. A healthy home node answers much faster, unless the link is slow.
const OVERTAKEN_MAX: Duration = Duration::from_millis(250);
/// The same as a multiple of the time that the last batch took: on a slow link, it may be behind as many others.
const OVERTAKEN_BATCHES: u32 = 16;
/// How many received pages are installed at a time while a batch is incomplete: few enough to wake waiting threads
/// early, enough that the system calls do not matter.
const INSTALL_PAGES: u32 = 16;

impl FaultThread {
    /// Notes how long a single page took that nothing delayed. Far home nodes get more requests ahead, as far as there is
    /// room for their pages.
    fn note_single(&self, took: Duration) {
        if self.target.distance().note(took) {
            self.target.prefetcher().set_batches_ahead(self.batches_ahead());
        }
    }

    fn batches_ahead(&self) -> usize {
        let limit = self.target.local().map_or(u64::MAX, |local| local.budget.limit());
        self.target.distance().batches_ahead(limit)
    }

    /// Receives and installs every batch in flight.
    pub fn settle(&mut self) {
        while let Some(batch) = self.batches.front().copied() {
            self.complete(batch, None);
        }
    }

    /// Requests a batch. If another fault thread already fetches its first page, posts nothing and returns that fetch.
    pub fn post(
        &mut self,
        first: u64,
        count: u32,
        deadline: Instant,
        ahead: bool,
    ) -> Result<Option<Joined>, FetchError> {
        if self.channel.is_none() {
            let source = self.target.origin().source().ok_or_else(|| no_home(first))?;
            self.channel = Some(source.channel()?);
        }
        let count = self.target.take_room(count, deadline, ahead, self.must_not_wait).ok_or_else(no_room)?;
        // There is a slot for every batch of every thread, so that every fetch is recorded.
        let slot = {
            let mut in_flight = self.target.in_flight();
            if ahead {
                self.target.begin_fetch(&mut in_flight, first, count, |runs| runs.begin_ahead(first, count, self.index))
            } else {
                let joined = in_flight.join(first, self.index).filter(|joined| self.is_fetched_elsewhere(joined));
                if joined.is_some() {
                    self.target.give_room_back(count);
                    return Ok(joined);
                }
                self.target.begin_fetch(&mut in_flight, first, count, |runs| runs.begin(first, count, self.index))
            }
            .expect("a slot for every batch")
        };
        if let Err(error) = self.channel().post(first, count, deadline) {
            let waiting = self.target.end_fetch(slot, count);
            self.target.wake_bits(first, waiting);
            return Err(error);
        }
        self.batches.push_back(Batch { slot, first, count, deadline, ahead });
        Ok(None)
    }

    /// Receives the oldest reply and installs it: first the touched page, then the rest, with a request for the given
    /// number of pages after the batch in between. Without a touched page, no thread is known to wait for it, and its
    /// time is short.
    pub fn complete(&mut self, batch: Batch, touched: Option<(&Fault, Ahead)>) {
        let overtaken = || batch.deadline.min(clock::now() + OVERTAKEN_MAX.max(OVERTAKEN_BATCHES * self.batch_took));
        let deadline = touched.map_or_else(overtaken, |(fault, _)| fault.deadline);
        let mut has_page = false;
        let result = self.receive(batch, touched, deadline, &mut has_page);
        self.batches.pop_front();
        let waiting = self.target.end_fetch(batch.slot, batch.count);
        match (result, touched) {
            (Ok(()), touched) => {
                match touched {
                    Some((fault, _)) if batch.count == 1 && !batch.ahead => self.note_single(clock::since(fault.since)),
                    Some((fault, _)) => self.batch_took = clock::since(fault.since),
                    None => {}
                }
                let target = Arc::clone(&self.target);
                target.touches().fetched(Run { first: batch.first, count: batch.count });
                if !target.lost().is_empty() {
                    self.recover(&target.home(batch.first));
                }
            }
            // A batch of a private window may come from several nodes. The touched page faults again, and is requested alone.
            (Err(error), Some((fault, _)))
                if batch.count > 1
                    && self.target.mode() == RegionMode::Private
                    && *self.target.home(fault.page) != error.node =>
            {
                self.target.keep_waiting_faults();
                self.target.wake_bits(batch.first, waiting | 1 << (fault.page - batch.first));
            }
            (Err(error), Some((fault, _))) => {
                if clock::now() >= fault.deadline {
                    self.target.suspects().suspect(&self.target.home(fault.page));
                    // The program goes on now. Its next fault must not pass for one that has waited as long as this one.
                    self.target.keep_waiting_faults();
                }
                let page = if has_page { 0 } else { 1 << (fault.page - batch.first) };
                self.target.give_up_bits(batch.first, waiting | page, &Arc::new(error), Role::FaultThread);
            }
            // Threads that wait for one of its pages have not had their full time: they fault again.
            (Err(_), None) => self.target.wake_bits(batch.first, waiting),
        }
    }

    /// `home` answers again: fetches the pages that were given up because it did not. A program survives a lost page if
    /// it met it in a system call. This must happen at once, because a later touch of such a page raises SIGBUS and
    /// waits for nothing.
    fn recover(&mut self, home: &str) {
        if self.recovers {
            return;
        }
        self.recovers = true;
        while let Some((first, count)) = self.target.lost().recoverable(home, RUN_PAGES_MAX) {
            let mut next = first;
            let end = first + u64::from(count);
            while next < end {
                let run = self.target.run_at(next).clamp(1, (end - next) as u32);
                self.settle();
                // If it cannot even be requested, it stays lost.
                let _ = self.post(next, run, clock::now() + self.target.fault_deadline(), true);
                next += u64::from(run);
            }
            self.settle();
        }
        self.recovers = false;
    }

    fn receive(
        &mut self,
        batch: Batch,
        touched: Option<(&Fault, Ahead)>,
        deadline: Instant,
        has_page: &mut bool,
    ) -> Result<(), FetchError> {
        let target = Arc::clone(&self.target);
        let movable = target.movable_landing(batch.count);
        let into = movable.as_ref().map_or(self.landing.span(), Landing::span);
        let head = self.channel().begin(into, deadline)?;
        let home = self.target.home(batch.first);
        if let Err(error) = check(&head, batch.count, &home) {
            self.reset_channel();
            return Err(error);
        }
        let ahead = touched.map_or(Ahead::NONE, |(_, ahead)| ahead);
        let touched = touched.map(|(fault, _)| (fault, (fault.page - batch.first) as u32));
        let is_movable = movable.is_some();
        let mut reply = Reply { head, into, is_movable, filled: head.filled, deadline, touched, has_page: false };
        let taken = self.take_in_order(&mut reply, batch, ahead);
        *has_page = reply.has_page;
        if let Err(Refusal::Here(error)) = taken {
            // The reply is sound but this machine could not install it. Skip the rest, so that the next reply begins
            // after its last byte.
            self.channel().fill(into, reply.filled, head.bytes, deadline)?;
            return Err(error);
        }
        self.target.tally().count_fetched(&home, head.bytes as u64);
        self.target.suspects().clear(&home);
        taken.map_err(Refusal::into_error)
    }

    /// Installs the touched page, requests the next batch, then installs the pages before and after the touched one.
    fn take_in_order(&mut self, reply: &mut Reply<'_>, batch: Batch, ahead: Ahead) -> Result<(), Refusal> {
        let Some((fault, index)) = reply.touched else {
            return self.take_all(reply, batch, 0, batch.count, INSTALL_PAGES);
        };
        self.cpu_follower.served(fault.thread);
        if batch.ahead && 2 * reply.filled >= reply.head.bytes {
            // This is a sequential walk, and most of the batch is already in the socket. Waking the toucher for its
            // first page would let it run into the second at once, and the two threads would take turns 64 times.
            // Installing all pages at once costs the toucher the time of one copy (measured: 2.5 times the pages a
            // second).
            self.post_ahead(ahead);
            return self.take_all(reply, batch, 0, batch.count, batch.count);
        }
        self.take(reply, batch, index, 1, fault.write)?;
        self.post_ahead(ahead);
        self.take_all(reply, batch, 0, index, INSTALL_PAGES)?;
        self.take_all(reply, batch, index + 1, batch.count, INSTALL_PAGES)
    }

    /// Drops the channel, because its replies can no longer be told apart; a new one is opened when needed. Requests
    /// posted after the oldest are left to their faults.
    fn reset_channel(&mut self) {
        self.channel = None;
        while self.batches.len() > 1 {
            let batch = self.batches.pop_back().expect("more than one");
            let waiting = self.target.end_fetch(batch.slot, batch.count);
            self.target.wake_bits(batch.first, waiting);
        }
    }

    /// Requests pages before they are touched. If that fails, they are left to their faults.
    pub fn post_ahead(&mut self, ahead: Ahead) {
        for run in ahead.runs() {
            if self.restore_ahead(run) == low_bits(run.count) {
                continue;
            }
            let missing = self.target.trim(run.first, run.first + u64::from(run.count));
            let first = missing.start;
            let count = ((missing.end - first) as u32).min(self.target.run_at(first));
            if self.is_full() {
                return;
            }
            if count == 0 || self.target.in_flight().covers(first) {
                continue;
            }
            if self.post(first, count, clock::now() + self.target.fault_deadline(), true).is_ok() {
                self.target.counters().pages_ahead.add(u64::from(count));
            }
        }
    }

    /// Whether no batch may be added to those in flight.
    pub fn is_full(&self) -> bool {
        let pages: u32 = self.batches.iter().map(|batch| batch.count).sum();
        let pages_max = (BATCHES_BESIDE + self.batches_ahead()) as u32 * RUN_PAGES_MAX;
        self.batches.len() == BATCHES_MAX || pages > pages_max - RUN_PAGES_MAX
    }

    /// Installs pages `from..to` of the batch as they arrive, at least `least` at a time.
    fn take_all(&mut self, reply: &mut Reply<'_>, batch: Batch, from: u32, to: u32, least: u32) -> Result<(), Refusal> {
        let mut index = from;
        while index < to {
            let zeros = reply.head.zero_map >> index;
            let run = if zeros & 1 == 1 { zeros.trailing_ones() } else { zeros.trailing_zeros() }.min(to - index);
            let run = if zeros & 1 == 1 { run } else { run.min(reply.pages_from(index).max(least)) };
            self.take(reply, batch, index, run, false)?;
            index += run;
        }
        Ok(())
    }

    /// Installs `count` pages from `index` on; either all of them are zero or none is.
    fn take(
        &mut self,
        reply: &mut Reply<'_>,
        batch: Batch,
        index: u32,
        count: u32,
        written: bool,
    ) -> Result<(), Refusal> {
        let content = if reply.head.zero_map >> index & 1 == 1 {
            Content::Zeros
        } else {
            let start = reply.start_of(index);
            let end = start + count as usize * PAGE;
            if reply.filled < end {
                let filled = self.channel().fill(reply.into, reply.filled, end, reply.deadline);
                reply.filled = filled.map_err(Refusal::Home)?;
            }
            let pages = reply.into.part(start, end - start).expect("a batch fits the landing");
            // After a broken connection, the whole reply is received again into the same memory.
            let is_complete = reply.filled == reply.head.bytes;
            if reply.is_movable && is_complete { Content::Pages(pages) } else { Content::Bytes(pages) }
        };
        let part = RunPart { slot: batch.slot, first: batch.first, index, count };
        let touched = reply.touched.filter(|(_, touched)| (index..index + count).contains(touched));
        let Some((fault, _)) = touched else {
            return self.target.install(part, content, written, Role::FaultThread).map_err(Refusal::Here);
        };
        if batch.count == 1 {
            self.end_serving();
        }
        let counting = self.target.tally().begin_fault();
        let installed = self.target.install(part, content, written, Role::FaultThread);
        if installed.is_ok() {
            reply.has_page = true;
            let waited_us = elapsed_us(fault);
            self.target.statistics().record_remote(waited_us);
            if let Some((local, mut tier)) = self.target.local().zip(self.target.tier()) {
                tier.note_far_fault(fault.page, waited_us, local.budget.limit());
            }
        }
        drop(counting);
        installed.map_err(Refusal::Here)
    }

    fn channel(&mut self) -> &mut dyn PageChannel {
        self.channel.as_mut().expect("a request was posted on it").as_mut()
    }
}

/// Why a reply was not fully received. This tells whether the channel still holds the rest of it.
enum Refusal {
    /// The home node failed, and the channel has ended the request.
    Home(FetchError),
    /// This machine failed, and the rest of the reply is still to come.
    Here(FetchError),
}

impl Refusal {
    fn into_error(self) -> FetchError {
        match self {
            Self::Home(error) | Self::Here(error) => error,
        }
    }
}

/// A reply that is being received.
struct Reply<'a> {
    head: ReplyHead,
    /// Where its payload is received.
    into: Span,
    /// Whether the pages of that memory may be moved into the window.
    is_movable: bool,
    filled: usize,
    deadline: Instant,
    /// The fault that waits for it, and the index of the touched page.
    touched: Option<(&'a Fault, u32)>,
    /// Whether that page is installed.
    has_page: bool,
}

impl Reply<'_> {
    /// Where page `index` begins in the payload.
    fn start_of(&self, index: u32) -> usize {
        (!self.head.zero_map & low_bits(index)).count_ones() as usize * PAGE
    }

    /// Whole pages received from page `index` on.
    fn pages_from(&self, index: u32) -> u32 {
        (self.filled.saturating_sub(self.start_of(index)) / PAGE) as u32
    }
}

/// Rejects a reply whose head does not fit the request: losing the page is better than installing wrong bytes.
pub(crate) fn check(head: &ReplyHead, count: u32, home: &str) -> Result<(), FetchError> {
    let pages = (!head.zero_map & low_bits(count)).count_ones() as usize;
    if head.bytes == pages * PAGE && head.filled <= head.bytes {
        return Ok(());
    }
    Err(FetchError {
        node: home.to_owned(),
        code: "bad_frame",
        detail: format!("its reply has {} bytes for {pages} pages", head.bytes),
        temporary: false,
    })
}

fn no_room() -> FetchError {
    FetchError {
        node: "here".to_owned(),
        code: "no_memory",
        detail: "there is no room in local memory to fetch ahead".to_owned(),
        temporary: true,
    }
}

fn no_home(page: u64) -> FetchError {
    FetchError {
        node: "none".to_owned(),
        code: "unreachable",
        detail: format!("page {page} is remote according to the directory, but this window has no page source"),
        temporary: false,
    }
}
