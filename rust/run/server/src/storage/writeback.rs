//! Collects evicted content in buffers, and has them written to regions. Until a write is acknowledged, faults read the buffer.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use weft_page_io::IoOptions;
use weft_page_store::{Regions, SectorBuffer, TierPolicy};
use weft_paging::sectors::Sector;
use weft_paging::slots::{Location, SlotId, Slots};
use weft_sys::memory::{PAGE_BYTES as PAGE, Span};
use weft_sys::readiness::Waker;

use super::writer::{Batch, Failure, Writer};

const BUFFER_PAGES: usize = 64;
/// So many buffers make one write. Eviction waits while there are enough for every writer, and as many more.
const WRITE_BUFFERS: usize = 8;

struct Buffer {
    /// The writer shares it during a write.
    bytes: Arc<SectorBuffer>,
    members: Vec<SlotId>,
    /// How many of those still have references.
    live: usize,
    /// Where it is being written; otherwise empty.
    sectors: Vec<Sector>,
}

pub struct Writeback {
    buffers: BTreeMap<u32, Buffer>,
    /// The number of the buffer that is being filled.
    open: u32,
    spare: Vec<SectorBuffer>,
    /// One for each shard, with the buffers that it is writing.
    writers: Vec<(Writer, Vec<u32>)>,
    last_shard: usize,
}

impl Writeback {
    pub fn new(shards: usize, options: &IoOptions, waker: &Arc<Waker>) -> io::Result<Self> {
        let (buffers, spare) = Default::default();
        let start = |_| Ok((Writer::start(options, Arc::clone(waker))?, Vec::new()));
        let writers = (0..shards).map(start).collect::<io::Result<_>>()?;
        Ok(Self { buffers, open: 0, spare, writers, last_shard: 0 })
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

    /// Appends a page, compressed or not.
    pub fn push(&mut self, id: SlotId, content: &[u8]) -> Location {
        if self.buffers.get(&self.open).is_some_and(|it| it.bytes.next_offset(content.len()) == BUFFER_PAGES * PAGE) {
            self.open = self.open.wrapping_add(1);
        }
        let buffer = self.buffers.entry(self.open).or_insert_with(|| {
            let mut bytes = self.spare.pop().unwrap_or_else(|| SectorBuffer::with_capacity(BUFFER_PAGES));
            bytes.clear();
            Buffer { bytes: Arc::new(bytes), members: Vec::new(), live: 0, sectors: Vec::new() }
        });
        let at = Arc::get_mut(&mut buffer.bytes).expect("the open buffer is not being written").push(content);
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
        &self.buffers[&buffer].bytes.bytes()[usize::from(page) * PAGE + usize::from(offset)..][..len.into()]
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
    pub fn send(&mut self, regions: &mut Regions, has_disk: bool) {
        for _ in 0..self.writers.len() {
            if self.buffers.len() - self.writing_count() <= WRITE_BUFFERS / 2 {
                return;
            }
            self.last_shard = (self.last_shard + 1) % self.writers.len();
            if self.writers[self.last_shard].1.is_empty() {
                self.start_write(self.last_shard, regions, has_disk);
            }
        }
    }

    fn start_write(&mut self, shard: usize, regions: &mut Regions, has_disk: bool) {
        let (mut batch, (writer, writing)) = (Batch { has_disk, ..Batch::default() }, &mut self.writers[shard]);
        let waiting = self.buffers.iter_mut().filter(|(number, it)| **number != self.open && it.sectors.is_empty());
        for (&number, buffer) in waiting.take(WRITE_BUFFERS) {
            Arc::get_mut(&mut buffer.bytes).expect("it is not being written").pad();
            let Some(sectors) = batch.write.add(&[Span::of_const(buffer.bytes.bytes())], regions, shard) else { break };
            batch.buffers.push(Arc::clone(&buffer.bytes));
            buffer.sectors = sectors;
            writing.push(number);
        }
        if !writing.is_empty() {
            writer.submit(batch);
        }
    }

    /// Takes the results of the writes that have ended. The caller must retire the regions that have failed.
    pub fn collect(&mut self, slots: &mut Slots, regions: &mut Regions, policy: &mut TierPolicy) -> Vec<Failure> {
        (0..self.writers.len()).filter_map(|shard| self.collect_from(shard, slots, regions, policy)).collect()
    }

    fn collect_from(
        &mut self,
        shard: usize,
        slots: &mut Slots,
        regions: &mut Regions,
        policy: &mut TierPolicy,
    ) -> Option<Failure> {
        let result = self.writers[shard].0.take_result()?;
        if let Ok(took) = result {
            // The other writes have shared the link meanwhile.
            policy.note_transfer((self.writing_count() * BUFFER_PAGES * PAGE) as u64, took);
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
        result.err()
    }
}
