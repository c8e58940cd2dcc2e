//! Turns loads into reads, and gives those their buffers and their readers.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

use weft_page_io::Reactor;
use weft_page_io::page_source::PageSource;
use weft_paging::PAGE_BYTES;
use weft_paging::holes::Holes;
use weft_run_policy::{Load, Location, Slots};
use weft_sys::memory::{Mapping, PAGE_BYTES as PAGE, Span};
use weft_sys::readiness::Waker;

use super::Storage;
use super::encoding::Hasher;
use super::reader::{Purpose, Read, Reader, ReaderThread, Run, Stored};

/// Receiving fewer pages takes less time than a handoff to another thread and back.
const SHARDED_PAGES_MIN: u64 = 16;

/// The reads in flight, and their buffers.
pub struct Reads {
    own: Reader,
    /// Empty if there is only one shard.
    shards: Vec<ReaderThread>,
    ended: Receiver<Read>,
    memory: Arc<Mapping>,
    free: Holes,
    free_bytes: usize,
}

impl Reads {
    /// With `buffer_bytes` for each shard. Their threads call `waker` when a read has ended.
    pub fn new(buffer_bytes: u64, shards: usize, hasher: Hasher, waker: &Arc<Waker>) -> io::Result<Self> {
        let (memory, (done, ended)) = (Arc::new(Mapping::anonymous(shards * buffer_bytes as usize, true)?), channel());
        let reader = || Reader::new(hasher, Arc::clone(&memory));
        let start = |_| {
            let (done, waker) = (done.clone(), Arc::clone(waker));
            ReaderThread::start(reader(), move |read| {
                let _ = done.send(read);
                waker.wake();
            })
        };
        let shards = (0..shards).filter(|_| shards > 1).map(start).collect::<io::Result<_>>()?;
        let (free, free_bytes) = (Holes::new(memory.len() as u64, 0), memory.len());
        Ok(Self { own: reader(), shards, ended, memory, free, free_bytes })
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
        let (mut sectors, mut stored, mut runs) = (Vec::new(), Vec::new(), Vec::new());
        for index in load.pages.indices() {
            let Location::Remote { sector, offset, len } = slots.location(load.slot(index)) else {
                unreachable!("local slots are not fetched")
            };
            if sectors.last() != Some(&sector) {
                storage.regions.sectors.acquire(sector);
                sectors.push(sector);
            }
            let start = (sectors.len() - 1) * PAGE + usize::from(offset);
            let (bytes, checksum) = (start..start + usize::from(len), slots.checksum(load.slot(index)));
            stored.push(Stored { index, bytes, checksum });
        }
        let places: Vec<_> = sectors.iter().map(|sector| storage.regions.sectors.locate(*sector)).collect();
        let mut first = 0;
        while let Some(&(region, page)) = places.get(first) {
            let source = Arc::clone(&storage.regions.by_number[&region].source);
            let run = (page..page + u64::from(source.run_at(page))).zip(&places[first..]);
            let count = run.take_while(|(page, place)| (region, *page) == **place).count();
            runs.push(Run { sectors: first..first + count, region, source, page });
            first += count;
        }
        let pages = load.pages;
        let read = Read { load, purpose, failed: 0, error: None, buffer, sectors, stored, runs, deadline };
        match (pages.block as usize).checked_rem(self.shards.len()) {
            Some(shard) if pages.count() >= SHARDED_PAGES_MIN => self.shards[shard].submit(read),
            _ => self.own.submit(read),
        }
    }

    /// Sends and receives. Returns the reads that have ended, each of which must be passed to [`finish`](Self::finish).
    pub fn advance(&mut self, reactor: &mut Reactor, storage: &mut Storage) -> Vec<Read> {
        let mut ended = self.own.advance(reactor);
        ended.extend(self.ended.try_iter());
        ended.iter().flat_map(|read| &read.sectors).for_each(|sector| storage.regions.sectors.release(*sector));
        ended
    }

    /// Frees the buffer of a read.
    pub fn finish(&mut self, read: Read) -> Load {
        self.free.give_back(read.buffer.base() as u64 - self.memory.base() as u64, read.buffer.len() as u64);
        self.free_bytes += read.buffer.len();
        read.load
    }
}
