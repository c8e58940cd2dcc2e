//! Fetches the remote pages of loads, and verifies them.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::time::Instant;

use weft_pager::page_source::{PageRead, PageSource};
use weft_pager::{FetchError, Reactor};
use weft_paging::PAGE_BYTES;
use weft_paging::holes::Holes;
use weft_run_policy::{Load, Location, Sector, Slots};
use weft_sys::memory::{Mapping, PAGE_BYTES as PAGE, Span};

use super::{Storage, expand};

/// Why pages are read. Only the failure of a demand read loses them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Demand,
    Readahead,
    /// To compress them, because lenders are full.
    Repack,
}

/// A load whose pages are all remote.
pub struct Read {
    pub load: Load,

    pub purpose: Purpose,
    /// The pages that did not arrive intact, and the last cause.
    pub failed: u64,
    pub error: Option<FetchError>,
    /// Has one page for each of the load's. Sectors arrive at its start, and are expanded in place.
    buffer: Span,
    /// It holds references to these, because a slot may move meanwhile.
    sectors: Vec<Sector>,
    /// For each page, its index in the block and its stored bytes in the buffer.
    stored: Vec<(usize, Range<usize>)>,
    /// The requests in flight, by their first sector in the buffer, with their lengths.
    requests: BTreeMap<usize, usize>,
}

impl Read {
    /// The content of `count` consecutive pages of the load.
    pub fn content(&self, index: u32, count: u32) -> Span {
        let before = (self.load.pages.bits & !(u64::MAX << index)).count_ones() as usize;
        self.buffer.part(before * PAGE, count as usize * PAGE).expect("they are pages of the load")
    }

    fn fail(&mut self, sectors: Range<usize>, error: FetchError) {
        let pages = self.stored.iter().filter(|(_, bytes)| sectors.contains(&(bytes.start / PAGE)));
        self.failed |= pages.map(|(index, _)| 1 << index).sum::<u64>();
        self.error = Some(error);
    }

    fn expand_and_verify(&mut self, storage: &Storage, slots: &Slots) {
        // SAFETY: all requests have ended, so only this read uses its buffer.
        let buffer = unsafe { std::slice::from_raw_parts_mut(self.buffer.base(), self.buffer.len()) };
        let mut room = [0; PAGE];
        // From the end, so that no page overwrites a sector that is still needed.
        for (position, (index, bytes)) in self.stored.iter().enumerate().rev() {
            let page = position * PAGE..(position + 1) * PAGE;
            if *bytes != page && expand(&buffer[bytes.clone()], &mut room) {
                buffer[page.clone()].copy_from_slice(&room);
            }
            if self.failed >> index & 1 == 0
                && storage.checksum(&buffer[page]) != slots.checksum(self.load.slot(*index))
            {
                let (region, page) = storage.regions.sectors.locate(self.sectors[bytes.start / PAGE]);
                let node = storage.regions.by_number[&region].source.home(page).to_string();
                let detail = "it returned different data than was stored".to_owned();
                self.error = Some(FetchError { node, code: "bad_frame", detail, temporary: false });
                self.failed |= 1 << index;
            }
        }
    }
}

/// The reads in flight, and their buffers.
pub struct Reads {
    in_flight: BTreeMap<u64, Read>,
    started: u64,
    memory: Mapping,
    free: Holes,
    free_bytes: usize,
}

impl Reads {
    pub fn new(buffer_bytes: u64) -> io::Result<Self> {
        let (memory, free) = (Mapping::anonymous(buffer_bytes as usize, true)?, Holes::new(buffer_bytes, 0));
        Ok(Self { in_flight: BTreeMap::new(), started: 0, free_bytes: memory.len(), memory, free })
    }

    /// A buffer for so many pages. A quarter of the memory is kept for demand reads.
    pub fn allocate(&mut self, pages: u64, purpose: Purpose) -> Option<Span> {
        if purpose != Purpose::Demand && self.free_bytes < self.memory.len() / 4 {
            return None;
        }
        let buffer = self.memory.span().part(self.free.take(pages * PAGE_BYTES)? as usize, pages as usize * PAGE)?;
        self.free_bytes -= buffer.len();
        Some(buffer)
    }

    /// Requests the pages of a load.
    pub fn start(
        &mut self,
        load: Load,
        buffer: Span,
        purpose: Purpose,
        deadline: Instant,
        storage: &mut Storage,
        slots: &Slots,
    ) {
        let (mut sectors, mut stored, mut requests) = (Vec::new(), Vec::new(), BTreeMap::new());
        for index in load.pages.indices() {
            let Location::Remote { sector, offset, len } = slots.location(load.slot(index)) else {
                unreachable!("local slots are not fetched")
            };
            if sectors.last() != Some(&sector) {
                storage.regions.sectors.acquire(sector);
                sectors.push(sector);
            }
            let start = (sectors.len() - 1) * PAGE + usize::from(offset);
            stored.push((index, start..start + usize::from(len)));
        }
        self.started += 1;
        let places: Vec<_> = sectors.iter().map(|sector| storage.regions.sectors.locate(*sector)).collect();
        let mut first = 0;
        while let Some(&(number, page)) = places.get(first) {
            let region = storage.regions.by_number.get_mut(&number).expect("a region with content is kept");
            let run = (page..page + u64::from(region.source.run_at(page))).zip(&places[first..]);
            let count = run.take_while(|(page, place)| (number, *page) == **place).count();
            let into = buffer.part(first * PAGE, count * PAGE).expect("there are no more sectors than pages");
            let id = self.started * 64 + first as u64;
            region.channel.submit(PageRead {
                id,
                page,
                count: count as u32,
                into,
                deadline,
                is_optional: purpose != Purpose::Demand,
            });
            requests.insert(first, count);
            first += count;
        }
        let read = Read { load, purpose, failed: 0, error: None, buffer, sectors, stored, requests };
        self.in_flight.insert(self.started, read);
    }

    /// Sends and receives. Returns the reads that have ended, each of which must be passed to [`finish`](Self::finish).
    pub fn advance(&mut self, reactor: &mut Reactor, storage: &mut Storage, slots: &Slots) -> Vec<Read> {
        let (mut completions, mut ended) = (Vec::new(), Vec::new());
        storage.regions.by_number.values_mut().for_each(|region| region.channel.advance(reactor, &mut completions));
        for (id, result) in completions {
            let (read, first) = (self.in_flight.get_mut(&(id / 64)).expect("it was started"), (id % 64) as usize);
            let count = read.requests.remove(&first).expect("a request ends once");
            match result {
                Ok(reply) => reply.fill_zeros(),
                Err(error) => read.fail(first..first + count, error),
            }
            if read.requests.is_empty() {
                read.expand_and_verify(storage, slots);
                read.sectors.drain(..).for_each(|sector| storage.regions.sectors.release(sector));
                ended.extend(self.in_flight.remove(&(id / 64)));
            }
        }
        ended
    }

    /// Frees the buffer of a read.
    pub fn finish(&mut self, read: Read) -> Load {
        self.free.give_back(read.buffer.base() as u64 - self.memory.base() as u64, read.buffer.len() as u64);
        self.free_bytes += read.buffer.len();
        read.load
    }
}
