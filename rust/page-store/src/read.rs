//! A read of remote slots: which sectors it requests, and how they become verified pages.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use weft_page_io::FetchError;
use weft_page_io::page_source::{PageRead, PageSource};
use weft_paging::sectors::Sector;
use weft_paging::slots::{Location, SlotId, Slots};
use weft_sys::memory::{PAGE_BYTES as PAGE, Span};

use crate::encoding::{checksum, expand};
use crate::regions::Regions;

/// What the checksums of a pager's slots cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checksums {
    /// The uncompressed page, so that equal pages are recognized too.
    OfPages,
    /// The bytes that are stored, so that a compressed page need not be expanded before it is written.
    OfStoredBytes,
}

/// Up to 64 pages on their way back. `T` is what the pager remembers of them.
pub struct Read<T> {
    /// That.
    pub context: T,
    /// Has one page for each slot. Sectors arrive at its start, and are expanded in place.
    pub buffer: Span,
    /// The indices of the pages that did not arrive intact, as bits.
    pub failed: u64,
    /// The last cause.
    pub error: Option<FetchError>,
    /// It holds references to these, because a slot may move or be freed meanwhile.
    sectors: Vec<Sector>,
    stored: Vec<Stored>,
    pub(crate) runs: Vec<Run>,
}

/// One page of a read: its index, and where its bytes arrive in the buffer.
struct Stored {
    index: usize,
    bytes: Range<usize>,
    checksum: u64,
}

/// Sectors of the buffer that one request fills, from a `page` of a region on.
pub(crate) struct Run {
    sectors: Range<usize>,
    pub region: usize,
    pub source: Arc<dyn PageSource>,
    page: u64,
}

impl<T> Read<T> {
    /// Plans the requests for remote slots, each given with an index below 64. Only this read may use `buffer` until it has
    /// ended, and the caller then [releases](Self::release) it.
    pub fn new(
        context: T,
        pages: impl Iterator<Item = (usize, SlotId)>,
        buffer: Span,
        slots: &Slots,
        regions: &mut Regions,
    ) -> Self {
        let (mut sectors, mut stored) = (Vec::new(), Vec::new());
        for (index, id) in pages {
            let Location::Remote { sector, offset, len } = slots.location(id) else {
                unreachable!("local slots are not fetched")
            };
            if sectors.last() != Some(&sector) {
                regions.sectors.acquire(sector);
                sectors.push(sector);
            }
            let start = (sectors.len() - 1) * PAGE + usize::from(offset);
            stored.push(Stored { index, bytes: start..start + usize::from(len), checksum: slots.checksum(id) });
        }
        let runs = runs_of(&sectors, regions);
        Self { context, buffer, failed: 0, error: None, sectors, stored, runs }
    }

    /// The lender of its first page.
    pub fn home(&self) -> Arc<str> {
        self.runs[0].source.home(self.runs[0].page)
    }

    /// Drops its references to sectors.
    pub fn release(&mut self, regions: &mut Regions) {
        self.sectors.drain(..).for_each(|sector| regions.sectors.release(sector));
    }

    pub(crate) fn request(&self, run: &Run, id: u64, deadline: Instant, is_optional: bool) -> PageRead {
        let into = self.buffer.part(run.sectors.start * PAGE, run.sectors.len() * PAGE);
        let (into, count) = (into.expect("a page for each sector"), run.sectors.len() as u32);
        PageRead { id, page: run.page, count, into, deadline, is_optional }
    }

    pub(crate) fn fail(&mut self, run: usize, error: FetchError) {
        let pages = self.stored.iter().filter(|page| self.runs[run].sectors.contains(&(page.bytes.start / PAGE)));
        self.failed |= pages.map(|page| 1 << page.index).sum::<u64>();
        self.error = Some(error);
    }

    /// All requests must have ended.
    pub(crate) fn expand_and_verify(&mut self, checksums: Checksums) {
        // SAFETY: all requests have ended, so only this read uses its buffer.
        let buffer = unsafe { std::slice::from_raw_parts_mut(self.buffer.base(), self.buffer.len()) };
        let mut expanded = [0; PAGE];
        // From the end, so that no page overwrites a sector that is still needed.
        for (position, Stored { index, bytes, checksum: expected }) in self.stored.iter().enumerate().rev() {
            let page = position * PAGE..(position + 1) * PAGE;
            let mut is_intact = checksums == Checksums::OfPages || checksum(&buffer[bytes.clone()]) == *expected;
            if is_intact && *bytes != page {
                is_intact = expand(&buffer[bytes.clone()], &mut expanded);
                buffer[page.clone()].copy_from_slice(&expanded);
            }
            is_intact &= checksums == Checksums::OfStoredBytes || checksum(&buffer[page]) == *expected;
            if self.failed >> index & 1 == 0 && !is_intact {
                let run = self.runs.iter().find(|run| run.sectors.contains(&(bytes.start / PAGE)));
                let node = run.map(|run| run.source.home(run.page).to_string()).expect("each sector is in a run");
                let detail = "it returned different data than was stored".to_owned();
                self.error = Some(FetchError { node, code: "bad_frame", detail, temporary: false });
                self.failed |= 1 << index;
            }
        }
    }
}

/// Joins sectors that are neighbours in one extent.
fn runs_of(sectors: &[Sector], regions: &Regions) -> Vec<Run> {
    let addresses: Vec<_> = sectors.iter().map(|sector| regions.sectors.locate(*sector)).collect();
    let (mut runs, mut first) = (Vec::new(), 0);
    while let Some(&(region, page)) = addresses.get(first) {
        let source = Arc::clone(&regions.get(region).source);
        let run = (page..page + u64::from(source.run_at(page))).zip(&addresses[first..]);
        let count = run.take_while(|(page, address)| (region, *page) == **address).count();
        runs.push(Run { sectors: first..first + count, region, source, page });
        first += count;
    }
    runs
}
