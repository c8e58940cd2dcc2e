//! A model of a window. A page's content is a version number, and 0 stands for zeros.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

use weft_paging::faults::{Event, Fault, Memory, Need, Read};
use weft_paging::inflight::{InFlight, Slot};
use weft_paging::readahead::{Advice, DenseReadahead, Prefetcher, Run, Touch};

use crate::process::Flaw;

pub const PAGES: u64 = 1536;
pub const LENDERS: usize = 3;
const STRIPE_PAGES: u64 = 128;

pub fn lender_of(page: u64) -> usize {
    (page / STRIPE_PAGES) as usize % LENDERS
}

fn run_at(page: u64) -> u32 {
    if page < PAGES { (STRIPE_PAGES - page % STRIPE_PAGES).min(64) as u32 } else { 0 }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page {
    Remote,
    Resident(u64),
    Compressed(u64),
    Poisoned,
}

pub struct Model {
    /// What the program must read.
    pub truth: Vec<u64>,
    pub pages: Vec<Page>,
    /// What the lenders have, and evicted pages on their way there.
    pub stored: Vec<u64>,
    pub evicting: BTreeMap<u64, u64>,
    pub in_flight: InFlight,
    /// For each thread, the page that it waits for, and since when.
    pub waiting: Vec<Option<(u64, Instant)>>,
    /// The budget, the capacity that reads hold, and the resident pages.
    pub limit: u64,
    pub reserved: u64,
    pub resident: u64,
    /// The buffer of each read that has not ended, by id.
    pub buffers: BTreeMap<u32, Range<u32>>,
    /// What happened since the last check.
    pub given_up: Vec<u64>,
    pub wrong: Option<u64>,
    pub stale_pages: u64,
    pub queued: u64,
    pub flaw: Option<Flaw>,
    prefetcher: DenseReadahead,
}

impl Model {
    /// A window without resident pages, whose lenders have `content`.
    pub fn new(content: Vec<u64>, threads: usize, limit: u64, flaw: Option<Flaw>) -> Self {
        Self {
            pages: vec![Page::Remote; content.len()],
            stored: content.clone(),
            truth: content,
            evicting: BTreeMap::new(),
            in_flight: InFlight::default(),
            waiting: vec![None; threads],
            limit,
            reserved: 0,
            resident: 0,
            buffers: BTreeMap::new(),
            given_up: Vec::new(),
            wrong: None,
            stale_pages: 0,
            queued: 0,
            flaw,
            prefetcher: DenseReadahead::new(limit),
        }
    }

    pub fn set(&mut self, page: u64, state: Page) {
        let before = std::mem::replace(&mut self.pages[page as usize], state);
        self.resident += u64::from(matches!(state, Page::Resident(_)));
        self.resident -= u64::from(matches!(before, Page::Resident(_)));
    }

    /// As `UFFDIO_COPY`: it never replaces a present page.
    fn install_page(&mut self, page: u64, content: u64) {
        if !matches!(self.pages[page as usize], Page::Resident(_)) {
            self.wrong = self.wrong.or((content != self.truth[page as usize]).then_some(page));
            self.set(page, Page::Resident(content));
        }
        self.wake(page);
    }

    fn restore_page(&mut self, page: u64) {
        if let Page::Compressed(content) = self.pages[page as usize] {
            self.install_page(page, content);
        }
    }
}

impl Memory for Model {
    type Reply = Vec<u64>;
    type Error = ();

    fn resolve_at_once(&mut self, fault: &Fault) -> bool {
        let content = self.in_flight.evicting(fault.page).map(|_| self.evicting[&fault.page]);
        content.map(|content| self.install_page(fault.page, content)).is_some()
    }

    fn is_restorable(&mut self, page: u64) -> bool {
        matches!(self.pages[page as usize], Page::Compressed(_))
    }

    fn restore(&mut self, fault: &Fault) {
        self.restore_page(fault.page);
        self.reserved -= 1;
    }

    fn restore_ahead(&mut self, run: Run) -> Run {
        if self.resident + self.reserved + u64::from(run.count) <= self.limit {
            run.pages().for_each(|page| self.restore_page(page));
        }
        run
    }

    fn advise(&mut self, fault: &Fault, under_way: bool) -> Advice {
        let is_resident =
            &|mut pages: Range<u64>| pages.all(|page| matches!(self.pages[page as usize], Page::Resident(_)));
        self.prefetcher.advise_touch(&Touch {
            page: fault.page,
            thread: fault.thread,
            under_way,
            limit: &run_at,
            is_resident,
            is_thrashing: &|| false,
        })
    }

    fn run_at(&mut self, page: u64) -> u32 {
        run_at(page)
    }

    fn take_capacity(&mut self, pages: u32, need: Need) -> bool {
        let fits = need == Need::Forced || self.resident + self.reserved + u64::from(pages) <= self.limit;
        self.reserved += if fits { pages.into() } else { 0 };
        fits
    }

    fn begin(&mut self, run: Run) -> Slot {
        let slot = self.in_flight.begin(run.first, run.count);
        let compressed = run.pages().rev().fold(0, |bits, page| bits << 1 | u64::from(self.is_restorable(page)));
        self.in_flight.drop_pages(slot, compressed);
        slot
    }

    fn is_stale(&mut self, read: &Read, page: u64) -> bool {
        self.in_flight.is_stale(read.slot, page)
    }

    fn install(&mut self, read: &Read, reply: Vec<u64>, _touched: Option<&Fault>) -> Result<(), ()> {
        for (page, content) in read.run.pages().zip(reply) {
            if !self.is_stale(read, page) || self.flaw == Some(Flaw::InstallsStalePages) {
                self.install_page(page, content);
            } else if self.flaw != Some(Flaw::ForgetsToWake) {
                self.stale_pages += 1;
                self.wake(page);
            }
        }
        Ok(())
    }

    fn end(&mut self, read: &Read) {
        self.in_flight.end(read.slot);
        self.reserved -= u64::from(read.run.count);
        self.buffers.remove(&read.id);
    }

    fn wake(&mut self, page: u64) {
        for waiting in &mut self.waiting {
            waiting.take_if(|(waited, _)| *waited == page);
        }
    }

    fn give_up(&mut self, page: u64, _error: Option<&()>) {
        self.restore_page(page);
        if self.pages[page as usize] == Page::Remote {
            self.set(page, Page::Poisoned);
            self.given_up.push(page);
        }
        self.wake(page);
    }

    fn note(&mut self, event: Event) {
        match event {
            Event::Depth(batches) => self.prefetcher.set_batches_ahead(batches),
            Event::Queued(_) => self.queued += 1,
            Event::Coalesced | Event::ReadAhead(_) | Event::Arrived(..) => {}
        }
    }
}
