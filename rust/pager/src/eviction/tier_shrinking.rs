//! The evictor's other job: sends the oldest pages of the compressed tier home when the tier is larger than it should be.

use std::io;
use std::ops::Range;
use std::sync::MutexGuard;
use std::time::Duration;

use weft_paging::PAGE_BYTES;
use weft_paging::residency::blocks_of;
use weft_sys::clock;
use weft_sys::lock::MutexExt;

use crate::compressed::tier::Tier;
use crate::eviction::evictor::Evictor;
use crate::private_pages::sink::Sink;
use crate::residency::pages_in_transit::STAGED_BLOCKS;
use crate::window::local_memory::LocalMemory;
use crate::window::write_back::{Outgoing, WRITTEN_PAGES_MAX};

/// How long the compressed tier keeps its changed pages after a home node refused some. Each try may take a fault's deadline,
/// in which no page is compressed.
const WRITE_BACK_PAUSE: Duration = Duration::from_secs(1);

impl Evictor {
    /// Sends about `pages_max` of the oldest compressed pages home, if the tier is larger than it should be. Returns how many
    /// were evicted.
    pub(super) fn shrink_tier(&self, local: &LocalMemory, pages_max: u64) -> u64 {
        let excess = local.tier().map_or(0, |tier| tier.excess(local.budget.limit()));
        if excess == 0 || self.refused_at.get().is_some_and(|refused| clock::since(refused) < WRITE_BACK_PAUSE) {
            return 0;
        }
        let mut sink = local.before_flush(|| self.sink.lock_unpoisoned());
        let sink = sink.as_mut().filter(|sink| sink.takes_pages());
        let can_evict = |tier: &MutexGuard<'_, Tier>| sink.is_some() || tier.changed_pages() < tier.pages();
        let oldest =
            local.tier().filter(can_evict).map(|mut tier| tier.oldest(excess, pages_max.min(WRITTEN_PAGES_MAX)));
        self.release(local, &oldest.unwrap_or_default(), sink)
    }

    /// Frees capacity on the lenders by compressing pages there, if it runs out. Returns whether there was work to do.
    pub(super) fn repack(&self, local: &LocalMemory) -> bool {
        let is_paused = self.refused_at.get().is_some_and(|refused| clock::since(refused) < WRITE_BACK_PAUSE);
        if is_paused || local.compressed.is_none() {
            return false;
        }
        let mut sink = local.before_flush(|| self.sink.lock_unpoisoned());
        let deadline = clock::now() + self.target.fault_deadline();
        sink.as_mut().map_or(Some(false), |sink| sink.repack(self.target.dialers(), deadline)).unwrap_or_else(|| {
            self.refused_at.set(Some(clock::now()));
            false
        })
    }

    /// Sends the compressed pages of `first..end` home, and returns how many were evicted.
    pub fn release_range(&self, local: &LocalMemory, first: u64, end: u64) -> u64 {
        let blocks: Vec<_> = blocks_of(first, end).filter(|_| local.compressed.is_some()).collect();
        let release = |blocks| {
            self.release(local, blocks, self.sink.lock_unpoisoned().as_mut().filter(|sink| sink.takes_pages()))
        };
        blocks.chunks(STAGED_BLOCKS).map(release).sum()
    }

    /// Takes pages out of the tier, and returns how many. Changed ones are evicted only if the `sink` takes them.
    fn release(&self, local: &LocalMemory, blocks: &[(u32, u64)], sink: Option<&mut Sink>) -> u64 {
        if let Some(sink) = sink {
            // Without memory for this, the pages stay.
            let _ = self
                .target
                .write_back(blocks, &mut self.outgoing.borrow_mut(), |outgoing| self.write_outgoing(sink, outgoing));
        }
        let released = blocks.iter().filter_map(|(block, pages)| Some(local.tier()?.release(*block, *pages))).sum();
        local.charge_tier();
        released
    }

    /// Writes pages of the tier to their home nodes, compressed if the sink takes them so. Returns those that arrived.
    fn write_outgoing(&self, sink: &mut Sink, outgoing: &mut Outgoing) -> io::Result<Vec<Range<u64>>> {
        let began = clock::now();
        if let Some(private) = sink.private() {
            let result = private.write_compressed(&outgoing.compressed(), began + self.target.fault_deadline());
            let errors = result.err().unwrap_or_default();
            let arrived = if errors.is_empty() { outgoing.pages() } else { Vec::new() };
            let bytes = arrived.iter().map(|pages| (pages.end - pages.start) * PAGE_BYTES).sum();
            self.note_write(clock::since(began), bytes, Some(outgoing.compressed_bytes()), &errors);
            self.refused_at.set((!errors.is_empty()).then(clock::now));
            return Ok(arrived);
        }
        let mut errors = Vec::new();
        let arrived = outgoing.send_uncompressed(|writes| {
            let arrived;
            (arrived, errors) = self.write(sink, writes);
            arrived
        });
        self.refused_at.set((!errors.is_empty()).then(clock::now));
        arrived
    }
}
