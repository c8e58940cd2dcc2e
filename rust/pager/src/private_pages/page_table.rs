//! Which page of a private window has which slot.

use std::num::NonZeroU32;
use std::ops::Range;

use weft_page_store::Regions;
use weft_paging::sectors::Sectors;
use weft_paging::slots::{Location, SlotId, Slots};

pub(super) struct PageTable {
    pub slots: Slots,
    pub regions: Regions,
    /// It takes memory only where pages have slots.
    of_pages: Vec<Option<NonZeroU32>>,
    /// One past the last page that ever had a slot.
    pub end: u64,
    /// The pages before this one were considered for repacking.
    pub repacked_until: u64,
    /// During a write, the pages that the program has dropped. They must not get its slots.
    dropped: Option<Vec<Range<u64>>>,
}

impl PageTable {
    pub fn new(pages: u64) -> Self {
        Self {
            slots: Slots::default(),
            // Each sector in use holds a page, and a page gives up its slot before it gets another.
            regions: Regions::new(Sectors::at_most(pages)),
            of_pages: vec![None; usize::try_from(pages).expect("a window fits into the address space")],
            end: 0,
            repacked_until: 0,
            dropped: None,
        }
    }

    /// How many pages the window has.
    pub fn pages(&self) -> u64 {
        self.of_pages.len() as u64
    }

    pub fn slot(&self, page: u64) -> Option<SlotId> {
        self.of_pages[page as usize].map(SlotId)
    }

    /// Records drops until [`end_write`](Self::end_write).
    pub fn begin_write(&mut self) {
        self.dropped.get_or_insert_default();
    }

    /// Gives a slot to a page that has none, unless it was dropped since the write began.
    pub fn insert(&mut self, page: u64, checksum: u64, location: Location) {
        if !self.dropped.iter().flatten().any(|pages| pages.contains(&page)) {
            self.regions.sectors.acquire(location.sector());
            self.of_pages[page as usize] = Some(self.slots.insert(checksum, |_| location).0);
            self.end = self.end.max(page + 1);
        }
    }

    pub fn end_write(&mut self) {
        self.dropped = None;
    }

    /// The program has dropped these pages.
    pub fn dropped(&mut self, pages: Range<u64>) {
        self.dropped.iter_mut().for_each(|dropped| dropped.push(pages.clone()));
        (pages.start..pages.end.min(self.end)).for_each(|page| self.remove(page));
    }

    /// Takes the slot of a page away, if it has one.
    pub fn remove(&mut self, page: u64) {
        if let Some(id) = self.slot(page) {
            self.of_pages[page as usize] = None;
            self.slots.release(id);
            let location = self.slots.reclaim().expect("only its page refers to a slot");
            self.regions.sectors.release(location.sector());
        }
    }
}
