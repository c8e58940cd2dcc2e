//! Collects evicted content in buffers, and has them written to lenders. Until a write is acknowledged, faults read the buffer.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use weft_page_io::IoOptions;
use weft_run_policy::{Location, Sector, SlotId, Slots};
use weft_sys::memory::{PAGE_BYTES as PAGE, Span};
use weft_sys::readiness::Waker;

use super::regions::Regions;
use super::writer::{Write, Writer};

const BUFFER_PAGES: usize = 64;
/// So many buffers make one write. Eviction waits while there are enough for every writer, and as many more.
const WRITE_BUFFERS: usize = 8;
/// Below this rate in bytes per second, compressing a page takes less time than sending what that saves.
const SLOW_RATE: f64 = 150e6;
/// The link's rate is that of the fastest of so many full writes. The others may have waited for a CPU.
const RATES_KEPT: usize = 32;

struct Buffer {
    /// The writer shares it during a write.
    bytes: Arc<Vec<u8>>,
    members: Vec<SlotId>,
    /// How many of those still have references.
    live: usize,
    /// Where it is being written; otherwise empty.
    sectors: Vec<Sector>,
}

pub struct Writeback {
    /// The last error for which a region was given up.
    pub failure: Option<String>,
    buffers: BTreeMap<u32, Buffer>,
    /// The number of the buffer that is being filled.
    open: u32,
    spare: Vec<Vec<u8>>,
    /// One for each shard, with the buffers that it is writing.
    writers: Vec<(Writer, Vec<u32>)>,
    last_shard: usize,
    rates: VecDeque<f64>,
}

impl Writeback {
    pub fn new(shards: usize, options: &IoOptions, waker: &Arc<Waker>) -> io::Result<Self> {
        let (buffers, spare, rates) = Default::default();
        let start = |_| Ok((Writer::start(options, Arc::clone(waker))?, Vec::new()));
        let writers = (0..shards).map(start).collect::<io::Result<_>>()?;
        Ok(Self { failure: None, buffers, open: 0, spare, writers, last_shard: 0, rates })
    }

    fn buffers_max(&self) -> usize {
        (self.writers.len() + 1) * WRITE_BUFFERS
    }

    fn writing_count(&self) -> usize {
        self.writers.iter().map(|(_, writing)| writing.len()).sum()
    }

    pub fn is_congested(&self) -> bool {
        self.buffers.len() >= self.buffers_max()
    }

    /// The memory of buffers beyond the usual number.
    pub fn excess_pages(&self) -> u64 {
        (self.buffers.len().saturating_sub(self.buffers_max()) * BUFFER_PAGES) as u64
    }

    /// The sectors that the waiting buffers and one more need.
    pub fn wanted_sectors(&self) -> u64 {
        ((self.buffers.len() - self.writing_count() + 1) * BUFFER_PAGES) as u64
    }

    pub fn is_link_slow(&self) -> bool {
        self.rates.len() == RATES_KEPT && self.rates.iter().all(|rate| *rate < SLOW_RATE)
    }

    /// Appends a page, compressed or not, so that it crosses no sector boundary.
    pub fn push(&mut self, id: SlotId, content: &[u8]) -> Location {
        let end = self.buffers.get(&self.open).map_or(0, |buffer| buffer.bytes.len());
        let mut at = if end % PAGE + content.len() > PAGE { end.next_multiple_of(PAGE) } else { end };
        if at == BUFFER_PAGES * PAGE {
            (self.open, at) = (self.open.wrapping_add(1), 0);
        }
        let buffer = self.buffers.entry(self.open).or_insert_with(|| {
            let bytes = self.spare.pop().unwrap_or_else(|| Vec::with_capacity(BUFFER_PAGES * PAGE));
            Buffer { bytes: Arc::new(bytes), members: Vec::new(), live: 0, sectors: Vec::new() }
        });
        let bytes = Arc::get_mut(&mut buffer.bytes).expect("the open buffer is not being written");
        bytes.resize(at, 0);
        bytes.extend_from_slice(content);
        buffer.members.push(id);
        buffer.live += 1;
        Location::Writeback {
            buffer: self.open,
            page: (at / PAGE) as u8,
            offset: (at % PAGE) as u16,
            len: content.len() as u16,
        }
    }

    pub fn read(&self, buffer: u32, page: u8, offset: u16, len: u16) -> &[u8] {
        &self.buffers[&buffer].bytes[usize::from(page) * PAGE + usize::from(offset)..][..len.into()]
    }

    /// A member of this buffer was freed.
    pub fn forget(&mut self, number: u32) {
        self.buffers.get_mut(&number).expect("it has a member").live -= 1;
        self.free_if_unused(number);
    }

    fn free_if_unused(&mut self, number: u32) {
        if self.buffers[&number].live == 0 && self.buffers[&number].sectors.is_empty() {
            let bytes = self.buffers.remove(&number).and_then(|buffer| Arc::into_inner(buffer.bytes));
            let spare = bytes.filter(|_| self.buffers.len() < self.buffers_max());
            self.spare.extend(spare);
        }
    }

    /// Gives full buffers to the idle writers.
    pub fn send(&mut self, regions: &mut Regions) {
        for _ in 0..self.writers.len() {
            if self.buffers.len() - self.writing_count() <= WRITE_BUFFERS / 2 {
                return;
            }
            self.last_shard = (self.last_shard + 1) % self.writers.len();
            if self.writers[self.last_shard].1.is_empty() {
                self.start_write(self.last_shard, regions);
            }
        }
    }

    fn start_write(&mut self, shard: usize, regions: &mut Regions) {
        let (mut write, (writer, writing)) = (Write::default(), &mut self.writers[shard]);
        let waiting = self.buffers.iter_mut().filter(|(number, it)| **number != self.open && it.sectors.is_empty());
        for (&number, buffer) in waiting.take(WRITE_BUFFERS) {
            let Some(sectors) = regions.sectors.allocate(BUFFER_PAGES) else { break };
            Arc::get_mut(&mut buffer.bytes).expect("it is not being written").resize(BUFFER_PAGES * PAGE, 0);
            let places: Vec<_> = sectors.iter().map(|sector| regions.sectors.locate(*sector)).collect();
            let mut rest = &buffer.bytes[..];
            for run in places.chunk_by(|one, next| (one.0, one.1 + 1) == *next) {
                let ((region, page), content) = (run[0], rest.split_off(..run.len() * PAGE).expect("a page for each"));
                let new = || (Arc::clone(&regions.by_number[&region].sinks[shard]), Vec::new());
                write.by_region.entry(region).or_insert_with(new).1.push((page * PAGE as u64, Span::of_const(content)));
            }
            write.buffers.push(Arc::clone(&buffer.bytes));
            buffer.sectors = sectors;
            writing.push(number);
        }
        if !writing.is_empty() {
            writer.submit(write);
        }
    }

    /// Takes the results of the writes that have ended. After a failure, the buffers wait for sectors in another region.
    pub fn collect(&mut self, slots: &mut Slots, regions: &mut Regions) {
        (0..self.writers.len()).for_each(|shard| self.collect_from(shard, slots, regions));
    }

    fn collect_from(&mut self, shard: usize, slots: &mut Slots, regions: &mut Regions) {
        let Some(result) = self.writers[shard].0.take_result() else { return };
        match &result {
            Ok(took) => {
                // The other writes have shared the link meanwhile.
                self.rates.push_front((self.writing_count() * BUFFER_PAGES * PAGE) as f64 / took.as_secs_f64());
                self.rates.truncate(RATES_KEPT);
                regions.is_link_fast = self.rates.iter().any(|rate| *rate >= SLOW_RATE);
            }
            Err((region, error)) => {
                regions.sectors.retire(*region);
                self.failure = Some(error.clone());
            }
        }
        for number in std::mem::take(&mut self.writers[shard].1) {
            let written = self.buffers.get_mut(&number).expect("it is kept during its write");
            for &id in written.members.iter().filter(|_| result.is_ok()) {
                if let Location::Writeback { buffer, page, offset, len } = slots.location(id)
                    && buffer == number
                    && slots.is_live(id)
                {
                    let sector = written.sectors[usize::from(page)];
                    regions.sectors.acquire(sector);
                    slots.relocate(id, Location::Remote { sector, offset, len });
                    written.live -= 1;
                }
            }
            written.sectors.drain(..).for_each(|sector| regions.sectors.release(sector));
            self.free_if_unused(number);
        }
    }
}
