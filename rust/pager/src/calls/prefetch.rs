//! Fetches a range before it is touched, with many batches in flight over all home nodes at once.
//!
//! Pages are copied in, 64 at a time. Moving them in would need pages to receive into, which only windows that evict
//! pages have.

use std::sync::Arc;
use std::time::Instant;

use weft_page_io::page_source::{PageRead, RUN_PAGES_MAX};
use weft_paging::PAGE_BYTES;
use weft_paging::directory::Owner;
use weft_paging::inflight::Slot;
use weft_paging::readahead::Run;

use crate::calls::idle_channels::{DEPTH, Lane, unavailable};
use crate::calls::pager::Pager;
use crate::error_messages::PagerError;
use crate::window::backend::Backend;
use crate::window::restoring::Restorer;
use crate::window::window_state::{Origin, WindowState};

/// Pages planned together: 32 MiB, so that batches can alternate over the home nodes of sixteen stripes while their
/// list stays short.
pub(crate) const SECTION_PAGES: u64 = 8192;

impl Pager {
    /// Fetches the missing pages of the region's bytes `offset..offset + len` into the window, as many as fit into half
    /// the budget of local memory: more would drive out what was fetched first. Returns the number of bytes.
    ///
    /// # Errors
    /// [`PagerError::Unavailable`] for the first page that is lost, or that its home node did not return by the
    /// deadline. Pages that arrived before it stay.
    pub fn prefetch(&self, offset: u64, len: u64, deadline: Instant) -> Result<u64, PagerError> {
        let _inside = self.gate.enter()?;
        self.check_range(offset, len)?;
        let len = len.min(self.fitting_bytes());
        self.fetch_range(offset, len, deadline)?;
        if let Backend::Signals(pages) = self.target.backend() {
            let (start, end) = (offset / PAGE_BYTES * PAGE_BYTES, (offset + len).next_multiple_of(PAGE_BYTES));
            pages.reveal_resident(self.span().part(start as usize, (end - start) as usize).expect("checked above"));
        }
        Ok(len)
    }

    /// How many bytes a call may bring here at once: all that are asked for, or half the budget.
    pub(crate) fn fitting_bytes(&self) -> u64 {
        self.target.limit().map_or(u64::MAX, |pages| pages / 2 * PAGE_BYTES)
    }

    /// Like `prefetch`, for callers that have already entered the gate.
    pub(crate) fn fetch_range(&self, offset: u64, len: u64, deadline: Instant) -> Result<(), PagerError> {
        self.check_range(offset, len)?;
        let (first, end) = (offset / PAGE_BYTES, (offset + len).div_ceil(PAGE_BYTES));
        let mut section = first;
        while section < end {
            self.gate.check()?;
            let section_end = end.min(section + SECTION_PAGES);
            let (gone, passing) = self.target.lost().split(section, section_end);
            if let Some(lost) = gone.first().and_then(|page| self.target.lost().unavailable(*page)) {
                return Err(PagerError::Unavailable(Box::new(lost)));
            }
            self.restore(section, section_end, deadline)?;
            let mut batches = self.missing(section, section_end)?;
            // The scan for missing pages reports poisoned pages as present, so add them here.
            batches.extend(passing.iter().map(|page| Run { first: *page, count: 1 }));
            if let Some(source) = self.target.origin().source().filter(|_| !batches.is_empty()) {
                let lane = self.lanes.take(&self.target, source.as_ref())?;
                let mut fetch = Fetch { target: &self.target, lane, posted: [None; DEPTH] };
                let result = fetch.run(&batches, deadline);
                self.lanes.give_back(fetch.end());
                result?;
            }
            section = section_end;
        }
        Ok(())
    }

    /// Restores the pages of `first..end` that are in the compressed tier.
    fn restore(&self, first: u64, end: u64, deadline: Instant) -> Result<(), PagerError> {
        let Some(local) = self.target.local() else { return Ok(()) };
        let mut restorer = None;
        for start in (first..end).step_by(RUN_PAGES_MAX as usize) {
            let count = (end - start).min(RUN_PAGES_MAX.into());
            let pages = local.tier().map_or(0, |tier| tier.bits(start, count as u32)).count_ones();
            if pages == 0 {
                continue;
            }
            if !local.budget.take(pages.into(), deadline) {
                return Err(PagerError::TimedOut { what: "evicting pages from local memory" });
            }
            let restorer = restorer.get_or_insert_with(Restorer::default);
            let restored = restorer.restore(&self.target, start, start + count, false);
            self.target.release_capacity(pages);
            restored.map_err(|error| unavailable(&self.target, start, &error))?;
        }
        Ok(())
    }

    /// The requests for the missing pages of `first..end`, alternating over the home nodes.
    fn missing(&self, first: u64, end: u64) -> Result<Vec<Run>, PagerError> {
        let Some(source) = self.target.origin().source() else { return Ok(Vec::new()) };
        // One list for each home node, in order of first appearance.
        let mut homes: Vec<(Arc<str>, Vec<Run>)> = Vec::new();
        for (from, to) in self.missing_runs(first, end)? {
            let mut page = from;
            while page < to {
                let count = self.target.run_at(page).min(u32::try_from(to - page).unwrap_or(u32::MAX));
                if count == 0 {
                    // The page belongs to no other node: its first touch makes it zeros.
                    page += 1;
                    continue;
                }
                let home = source.home(page);
                let batch = Run { first: page, count };
                match homes.iter_mut().find(|(name, _)| *name == home) {
                    Some((_, batches)) => batches.push(batch),
                    None => homes.push((home, vec![batch])),
                }
                page += u64::from(count);
            }
        }
        let rounds = homes.iter().map(|(_, batches)| batches.len()).max().unwrap_or(0);
        Ok((0..rounds)
            .flat_map(|round| homes.iter().filter_map(move |(_, batches)| batches.get(round).copied()))
            .collect())
    }

    /// Runs of pages of `first..end` that are mapped and missing.
    fn missing_runs(&self, first: u64, end: u64) -> Result<Vec<(u64, u64)>, PagerError> {
        let mut runs = Vec::new();
        let mut page = first;
        while page < end {
            let mapped = self.target.addresses().address_of(page * PAGE_BYTES);
            let Some((address, contiguous)) = mapped else {
                page += 1;
                continue;
            };
            let pages = (contiguous / PAGE_BYTES).min(end - page);
            let mut next = page;
            let page_at = |at: u64| page + (at - address) / PAGE_BYTES;
            self.target
                .backend()
                .resident(address, address + pages * PAGE_BYTES, |from, to| {
                    if next < page_at(from) {
                        runs.push((next, page_at(from)));
                    }
                    next = page_at(to);
                })
                .map_err(PagerError::system("scan the window"))?;
            if next < page + pages {
                runs.push((next, page + pages));
            }
            page += pages;
        }
        if let Origin::Directory(directory, _) = self.target.origin() {
            runs.retain(|(from, to)| (*from..*to).any(|page| matches!(directory.entry(page), Owner::Remote(_))));
        }
        Ok(runs)
    }
}

/// The fetches of one call.
struct Fetch<'a> {
    target: &'a WindowState,
    lane: Lane,
    /// The batch that each buffer receives.
    posted: [Option<(Run, Slot)>; DEPTH],
}

impl Fetch<'_> {
    fn run(&mut self, batches: &[Run], deadline: Instant) -> Result<(), PagerError> {
        let mut batches = batches.iter().copied().peekable();
        loop {
            while let Some(index) = self.posted.iter().position(Option::is_none)
                && let Some(&batch) = batches.peek()
                && self.take_capacity(batch, deadline)?
            {
                self.posted[index] = Some((batch, self.target.begin_fetch(batch.first, batch.count)));
                let (page, count, into) = (batch.first, batch.count, self.lane.landing(index, batch.count));
                self.lane.reader.submit(PageRead { id: index as u64, page, count, into, deadline, is_optional: false });
                batches.next();
            }
            if self.lane.reader.outstanding() == 0 {
                return Ok(());
            }
            let (index, result) = self.lane.reader.wait();
            let (batch, slot) = self.posted[index as usize].take().expect("a read ends once");
            let installed = result.and_then(|reply| self.target.install_reply(slot, batch, &reply, false));
            self.target.end_fetch(slot, batch.count);
            installed.map_err(|error| unavailable(self.target, batch.first, &error))?;
        }
    }

    /// Takes capacity in local memory for a batch. `false`: complete an earlier one first.
    fn take_capacity(&self, batch: Run, deadline: Instant) -> Result<bool, PagerError> {
        let Some(local) = self.target.local() else { return Ok(true) };
        let is_alone = self.lane.reader.outstanding() == 0;
        if is_alone && !local.budget.take(batch.count.into(), deadline) {
            return Err(PagerError::TimedOut { what: "evicting pages from local memory" });
        }
        Ok(is_alone || local.budget.try_take(batch.count.into()))
    }

    /// Abandons what is still in flight, and returns the lane.
    fn end(self) -> Lane {
        self.posted.into_iter().flatten().for_each(|(batch, slot)| self.target.end_fetch(slot, batch.count));
        self.lane
    }
}
