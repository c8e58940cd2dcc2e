//! Where each page of a guest is. Decides nothing about the kernel or the network, and waits for nothing.

use std::ops::Range;

use weft_pager::checksum;
use weft_paging::eviction::{EvictionPolicy, FarthestFirst};
use weft_paging::faults::Fault;
use weft_paging::inflight::{InFlight, Slot};
use weft_paging::readahead::Run;
use weft_paging::residency::BLOCK_PAGES;
use weft_sys::memory::PAGE_BYTES;

/// The state of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageState {
    /// Not in the guest's memory, and its content is zeros: never touched, or given back by the guest.
    Zeros,
    /// Not in the guest's memory; its content is at home.
    Away,
    /// On its way into the guest's memory. Whoever brings it wakes the threads that wait for it.
    Arriving,
    /// In the guest's memory.
    Here,
    /// In the guest's memory, write-protected, and as it is at home.
    Unwritten,
    /// On its way home. Whoever sends it wakes the threads that wait for it.
    Evicting,
}

/// The pages of one guest.
pub(crate) struct Table {
    states: Vec<PageState>,
    /// Checksums of what is at home; 0 if not known.
    sums: Vec<u64>,
    zeros: u64,
    /// Pages that take up memory here.
    here: u64,
    policy: Box<dyn EvictionPolicy>,
    /// Which pages of the reads in flight are stale: those that have been anywhere but arriving since.
    pub in_flight: InFlight,
    /// Faults that were read and not handed to the loop yet: at most one for each thread of the VMM.
    pub faults: Vec<Fault>,
}

impl Table {
    /// A guest of `pages` pages, which are all at home, or all zeros there and in the guest.
    pub fn new(pages: u64, is_at_home: bool) -> Self {
        let zeros = checksum(&[0; PAGE_BYTES]);
        let count = usize::try_from(pages).expect("a guest fits an address space");
        let (state, sum) = if is_at_home { (PageState::Away, 0) } else { (PageState::Zeros, zeros) };
        Self {
            states: vec![state; count],
            sums: vec![sum; count],
            zeros,
            here: 0,
            policy: Box::new(FarthestFirst::new(pages.div_ceil(BLOCK_PAGES))),
            in_flight: InFlight::default(),
            faults: Vec::new(),
        }
    }

    pub fn pages(&self) -> u64 {
        self.states.len() as u64
    }

    /// Pages that take up memory here, with those that are arriving or being evicted.
    pub fn here(&self) -> u64 {
        self.here
    }

    pub fn state(&self, page: u64) -> PageState {
        self.states[page as usize]
    }

    /// The checksum of a page as it is at home; 0 if not known.
    pub fn sum(&self, page: u64) -> u64 {
        self.sums[page as usize]
    }

    pub fn set_sum(&mut self, page: u64, sum: u64) {
        self.sums[page as usize] = sum;
    }

    /// How many pages from `first` on are in the same state, at most `count`.
    pub fn alike(&self, first: u64, count: u64) -> u64 {
        let states = &self.states[first as usize..(first + count).min(self.pages()) as usize];
        states.iter().take_while(|state| **state == states[0]).count() as u64
    }

    /// Gives pages another state, and counts those that take up memory here.
    pub fn set(&mut self, pages: Range<u64>, state: PageState) {
        if state != PageState::Arriving {
            self.in_flight.drop_range(pages.start, pages.end);
        }
        let is_here = |state| !matches!(state, PageState::Zeros | PageState::Away);
        for old in &mut self.states[pages.start as usize..pages.end as usize] {
            self.here += u64::from(is_here(state));
            self.here -= u64::from(is_here(*old));
            *old = state;
        }
    }

    /// Records that a run is read from home. Pages that are not at home will not be installed.
    pub fn begin(&mut self, run: Run) -> Slot {
        let slot = self.in_flight.begin(run.first, run.count);
        for (index, page) in run.pages().enumerate() {
            match self.state(page) {
                PageState::Away | PageState::Arriving => self.set(page..page + 1, PageState::Arriving),
                _ => self.in_flight.drop_pages(slot, 1 << index),
            }
        }
        slot
    }

    /// Ends that read. Pages that it has not installed are at home again.
    pub fn end(&mut self, slot: Slot, run: Run) {
        for page in run.pages() {
            if !self.in_flight.is_stale(slot, page) {
                self.set(page..page + 1, PageState::Away);
            }
        }
        self.in_flight.end(slot);
    }

    /// Records that pages have arrived in the guest's memory.
    pub fn arrived(&mut self, pages: Range<u64>) {
        for block in pages.start / BLOCK_PAGES..pages.end.div_ceil(BLOCK_PAGES) {
            self.policy.arrived(block as u32);
        }
        self.set(pages, PageState::Here);
    }

    /// Records that the guest has given pages back. Returns how many had a content.
    pub fn returned(&mut self, pages: Range<u64>) -> u64 {
        let had_content = pages.clone().filter(|page| self.state(*page) != PageState::Zeros).count();
        self.set(pages, PageState::Zeros);
        had_content as u64
    }

    /// Names the pages that should be evicted next, all in one block. They are being evicted from now on.
    pub fn next_to_evict(&mut self) -> Option<Vec<u64>> {
        loop {
            let block = u64::from(self.policy.next()?);
            let pages = block * BLOCK_PAGES..((block + 1) * BLOCK_PAGES).min(self.pages());
            let here: Vec<u64> =
                pages.filter(|page| matches!(self.state(*page), PageState::Here | PageState::Unwritten)).collect();
            if !here.is_empty() {
                return Some(here);
            }
        }
    }

    /// Whether many recent faults were in blocks that had just been evicted.
    pub fn is_thrashing(&self) -> bool {
        self.policy.is_thrashing()
    }

    /// Records that a page that was named for eviction has stayed.
    pub fn stayed(&mut self, page: u64) {
        self.set(page..page + 1, PageState::Here);
        self.policy.stayed((page / BLOCK_PAGES) as u32);
    }

    /// Whether a page reads as zeros in the guest, and may be something else at home.
    pub fn is_stale_at_home(&self, page: u64) -> bool {
        self.state(page) == PageState::Zeros && self.sum(page) != self.zeros
    }

    /// Records that zeros were sent home for a page.
    pub fn zeroed_at_home(&mut self, page: u64) {
        self.set_sum(page, self.zeros);
    }
}

/// The runs of consecutive pages in an ascending list.
pub(crate) fn runs(pages: &[u64]) -> impl Iterator<Item = Range<u64>> + '_ {
    pages.chunk_by(|page, next| page + 1 == *next).map(|run| run[0]..run[run.len() - 1] + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_is_counted_through_every_state() {
        let mut table = Table::new(200, false);
        table.set(10..30, PageState::Arriving);
        assert_eq!(table.here(), 20);
        table.arrived(10..30);
        table.set(12..13, PageState::Unwritten);
        assert_eq!(table.next_to_evict().map(|pages| pages.len()), Some(20));
        table.set(10..20, PageState::Away);
        assert_eq!(table.returned(15..25), 10);
        assert_eq!(table.here(), 5);
    }

    #[test]
    fn returned_page_is_stale_at_home_until_zeros_are_sent() {
        let mut table = Table::new(10, false);
        assert!(!table.is_stale_at_home(3), "a new region has zeros");
        table.arrived(3..4);
        table.set_sum(3, 77);
        table.returned(3..4);
        assert!(table.is_stale_at_home(3));
        table.zeroed_at_home(3);
        assert!(!table.is_stale_at_home(3));
    }

    #[test]
    fn runs_join_neighbours() {
        assert_eq!(runs(&[1, 2, 3, 7, 9, 10]).collect::<Vec<_>>(), [1..4, 7..8, 9..11]);
        assert_eq!(runs(&[]).count(), 0);
    }
}
