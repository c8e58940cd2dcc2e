//! How pages are evicted from a guest's memory, and go home ahead of a hand-over.
//!
//! The guest's processors go on while this happens. No write is lost: a page is protected before it is read, and
//! dropped only then. A thread that writes to it meanwhile waits, and finds it missing when it is woken.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use weft_pager::{PagerError, checksum};
use weft_paging::faults::Need;
use weft_paging::residency::BLOCK_PAGES;
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::PAGE_BYTES;

use crate::counts::add;
use crate::lender_deadline::insist;
use crate::page_installation::{Outgoing, Served};
use crate::page_states::{PageState, Table, runs};

/// How long pages stay after the home refused some: every fault would wait for it otherwise.
const PAUSE: Duration = Duration::from_secs(1);

/// The evictor keeps this part of the limit free, so that a fault seldom waits, and at most 4 MiB.
const FREE_PART: u64 = 16;
const FREE_PAGES_MAX: u64 = 1024;
/// How long the evictor waits after no page could be evicted.
const RETRY: Duration = Duration::from_millis(50);

impl Outgoing {
    pub fn new() -> Self {
        Self { buffer: vec![0; BLOCK_PAGES as usize * PAGE_BYTES], paused_until: clock::now() }
    }
}

impl Served {
    /// Evicts ahead of need until the guest is no longer served.
    pub fn evict(&self) {
        loop {
            let has_enough = |table: &mut Table| !self.stopped() && !self.is_short(table);
            drop(self.short.wait_while(self.table.lock_unpoisoned(), has_enough));
            if self.stopped() {
                return;
            }
            let has_evicted = self.send_some_away();
            self.is_stuck.store(!has_evicted, Ordering::Release);
            self.waker.wake();
            if !has_evicted {
                drop(self.short.wait_timeout_while(self.table.lock_unpoisoned(), RETRY, |_| !self.stopped()));
            }
        }
    }

    /// How many more pages may be here.
    pub fn capacity(&self, table: &Table) -> u64 {
        if self.memory.can_evict() { self.limit.load(Ordering::Acquire).saturating_sub(table.here()) } else { u64::MAX }
    }

    fn is_short(&self, table: &Table) -> bool {
        self.capacity(table) < (self.limit.load(Ordering::Acquire) / FREE_PART).min(FREE_PAGES_MAX)
    }

    /// Wakes the evictor if less is free than it aims at.
    pub fn evict_if_short(&self, table: &Table) {
        if self.is_short(table) {
            self.short.notify_one();
        }
    }

    /// Whether `pages` more may arrive. If not, the evictor wakes the fault loop when it has made room.
    pub fn has_capacity(&self, pages: u64, need: Need) -> bool {
        let table = self.table.lock_unpoisoned();
        self.evict_if_short(&table);
        match need {
            _ if self.capacity(&table) >= pages => true,
            Need::Optional => false,
            Need::Fault(_) => self.is_stuck.load(Ordering::Acquire),
            Need::Forced => true,
        }
    }

    /// Sends pages home until no more are here than may be.
    pub fn make_room(&self) {
        while self.memory.can_evict()
            && self.table.lock_unpoisoned().here() > self.limit.load(Ordering::Acquire)
            && self.send_some_away()
        {}
    }

    /// Sends the pages of one block home. Returns `false` if none could be evicted.
    fn send_some_away(&self) -> bool {
        let mut outgoing = self.outgoing.lock_unpoisoned();
        if clock::now() < outgoing.paused_until {
            return false;
        }
        let pages = {
            let mut table = self.table.lock_unpoisoned();
            let Some(pages) = table.next_to_evict() else { return false };
            for run in runs(&pages) {
                self.protect(&mut table, run, true);
            }
            // The guest may have given some back meanwhile.
            let here = |page: &u64| matches!(table.state(*page), PageState::Here | PageState::Unwritten);
            let pages: Vec<u64> = pages.into_iter().filter(here).collect();
            for run in runs(&pages) {
                table.set(run, PageState::Evicting);
            }
            pages
        };
        let mut has_evicted = true;
        for run in runs(&pages) {
            let result = self.send_changed(run.clone(), &mut outgoing.buffer, || true);
            let mut table = self.table.lock_unpoisoned();
            let evicting: Vec<u64> = run.clone().filter(|page| table.state(*page) == PageState::Evicting).collect();
            let dropped = result.is_ok() && runs(&evicting).all(|part| self.drop_pages(part));
            if dropped {
                runs(&evicting).for_each(|part| table.set(part, PageState::Away));
                add(&self.counters.pages_evicted, evicting.len() as u64);
            } else {
                evicting.iter().for_each(|page| table.stayed(*page));
                self.protect(&mut table, run.clone(), false);
                outgoing.paused_until = clock::now() + PAUSE;
                has_evicted = false;
            }
            self.wake(run);
        }
        has_evicted
    }

    fn drop_pages(&self, pages: Range<u64>) -> bool {
        let result = self.memory.drop_pages(pages.start, pages.end - pages.start);
        result.map_err(|error| self.fail(format!("its pages cannot be evicted: {error}"))).is_ok()
    }

    /// Writes those of these protected pages home that have another content there.
    fn send_changed(
        &self,
        pages: Range<u64>,
        buffer: &mut [u8],
        gives_up: impl Fn() -> bool,
    ) -> Result<(), PagerError> {
        let content = &mut buffer[..(pages.end - pages.start) as usize * PAGE_BYTES];
        self.memory.read(pages.start, content).map_err(|error| self.unreadable(error))?;
        let sums: Vec<u64> = content.chunks(PAGE_BYTES).map(checksum).collect();
        let changed: Vec<u64> = {
            let table = self.table.lock_unpoisoned();
            pages.clone().zip(&sums).filter(|(page, sum)| table.sum(*page) != **sum).map(|(page, _)| page).collect()
        };
        for run in runs(&changed) {
            let from = (run.start - pages.start) as usize * PAGE_BYTES;
            let part = &content[from..from + (run.end - run.start) as usize * PAGE_BYTES];
            insist(&gives_up, |deadline| self.home.write(run.start * PAGE_BYTES as u64, part, deadline))?;
        }
        let mut table = self.table.lock_unpoisoned();
        changed.iter().for_each(|page| table.set_sum(*page, sums[(page - pages.start) as usize]));
        add(&self.counters.pages_sent, changed.len() as u64);
        Ok(())
    }

    fn unreadable(&self, error: io::Error) -> PagerError {
        self.fail(format!("the VMM has truncated the guest memory: {error}"));
        PagerError::System { what: "read the guest's memory", error }
    }

    /// Writes home what the guest has changed, and leaves it here. Returns how many pages were sent. Pages that the
    /// guest writes to from now on are sent by the next call; after a call while the guest is paused, all of it is
    /// home.
    ///
    /// # Errors
    /// The home did not take pages.
    pub fn send_written(&self) -> Result<u64, PagerError> {
        let before = self.counters.pages_sent.load(Ordering::Relaxed);
        let end = self.table.lock_unpoisoned().pages();
        let mut first = 0;
        while first < end {
            let block = first..(first + BLOCK_PAGES).min(end);
            first = block.end;
            let mut outgoing = self.outgoing.lock_unpoisoned();
            let (written, stale) = {
                let mut table = self.table.lock_unpoisoned();
                let written: Vec<u64> = block.clone().filter(|page| table.state(*page) == PageState::Here).collect();
                for run in runs(&written) {
                    self.protect(&mut table, run, true);
                }
                let here = |page: &u64| table.state(*page) == PageState::Here;
                let written: Vec<u64> = written.into_iter().filter(here).collect();
                for run in runs(&written) {
                    table.set(run, PageState::Unwritten);
                }
                (written, block.filter(|page| table.is_stale_at_home(*page)).collect::<Vec<u64>>())
            };
            for run in runs(&written) {
                if let Err(error) = self.send_changed(run, &mut outgoing.buffer, || false) {
                    // All of them count as written again.
                    let mut table = self.table.lock_unpoisoned();
                    for &page in &written {
                        if table.state(page) == PageState::Unwritten {
                            table.set(page..page + 1, PageState::Here);
                            self.protect(&mut table, page..page + 1, false);
                        }
                    }
                    return Err(error);
                }
            }
            self.send_zeros(&stale, &mut outgoing.buffer)?;
        }
        Ok(self.counters.pages_sent.load(Ordering::Relaxed) - before)
    }

    /// Writes zeros home for pages that the guest has given back.
    fn send_zeros(&self, pages: &[u64], buffer: &mut [u8]) -> Result<(), PagerError> {
        for run in runs(pages) {
            let zeros = &mut buffer[..(run.end - run.start) as usize * PAGE_BYTES];
            zeros.fill(0);
            insist(|| false, |deadline| self.home.write(run.start * PAGE_BYTES as u64, zeros, deadline))?;
            let mut table = self.table.lock_unpoisoned();
            run.for_each(|page| table.zeroed_at_home(page));
        }
        Ok(())
    }
}
