//! The temporary regions of one pager, and its request for the next.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_page_io::FetchError;
use weft_page_io::page_source::{PageSink, PageSource};
use weft_paging::sectors::{Sector, Sectors};
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

/// How long after a refusal a region is requested again.
const REFUSAL_PAUSE: Duration = Duration::from_secs(5);

/// A [`PageSink`] that the thread of a write shares with its region.
pub trait RegionWriter: Send + Sync {
    /// As [`PageSink::write`].
    ///
    /// # Errors
    /// The same.
    fn write(&self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>>;
}

impl RegionWriter for Mutex<Box<dyn PageSink>> {
    fn write(&self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.lock_unpoisoned().write(writes, deadline)
    }
}

/// Memory on lenders, or a file, that only this pager uses.
pub struct Region {
    /// Reads it.
    pub source: Arc<dyn PageSource>,
    /// One for each thread that writes.
    pub writers: Vec<Arc<dyn RegionWriter>>,
}

/// The regions are numbered in the order in which they were added.
#[derive(Default)]
pub struct Regions {
    /// Which of their pages are in use.
    pub sectors: Sectors,
    by_number: BTreeMap<usize, Region>,
    added: usize,
    /// The size that was requested, until the answer.
    requested_bytes: Option<u64>,
    /// When the last request was refused, and why.
    refusal: Option<(Instant, String)>,
}

impl Regions {
    /// None yet, with these rules for their sizes.
    pub fn new(sectors: Sectors) -> Self {
        Self { sectors, ..Self::default() }
    }

    /// Opens a request before the free sectors run out, and returns its size. The caller has it answered by [`add`](Self::add) or
    /// [`refuse`](Self::refuse).
    pub fn request(&mut self) -> Option<u64> {
        let is_paused = self.refusal.as_ref().is_some_and(|(at, _)| clock::since(*at) <= REFUSAL_PAUSE);
        if self.requested_bytes.is_some() || is_paused {
            return None;
        }
        self.requested_bytes = self.sectors.wanted_bytes();
        self.requested_bytes
    }

    /// The size of the open request.
    pub fn requested_bytes(&self) -> Option<u64> {
        self.requested_bytes
    }

    /// Adds a region, which may be smaller than requested, and returns its number.
    pub fn add(&mut self, size_bytes: u64, region: Region) -> usize {
        let number = self.added;
        self.added += 1;
        self.sectors.add(number, size_bytes);
        self.by_number.insert(number, region);
        (self.requested_bytes, self.refusal) = (None, None);
        number
    }

    /// No region is to be had now. The `reason` should name a remedy.
    pub fn refuse(&mut self, reason: String) {
        (self.requested_bytes, self.refusal) = (None, Some((clock::now(), reason)));
    }

    /// Why the last request was refused, if it was.
    pub fn refusal(&self) -> Option<&str> {
        self.refusal.as_ref().map(|(_, reason)| reason.as_str())
    }

    /// Removes a region that is no longer needed, and returns its number.
    pub fn remove_surplus(&mut self) -> Option<usize> {
        let number = self.sectors.remove_surplus()?;
        self.by_number.remove(&number);
        self.refusal = None;
        Some(number)
    }

    /// The lender that is asked first for a sector.
    pub fn home(&self, sector: Sector) -> Arc<str> {
        let (number, page) = self.sectors.locate(sector);
        self.get(number).source.home(page)
    }

    pub(crate) fn get(&self, number: usize) -> &Region {
        &self.by_number[&number]
    }
}
