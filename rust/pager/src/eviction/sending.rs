//! Writes modified pages from staging to their lenders.

use std::time::Duration;

use weft_page_io::FetchError;
use weft_paging::PAGE_BYTES;
use weft_paging::page_bits::{first_of, runs_of};
use weft_paging::residency::{BLOCK_PAGES, blocks_of};
use weft_sys::clock;
use weft_sys::memory::Span;

use crate::eviction::entering::Staged;
use crate::eviction::evictor::Evictor;
use crate::eviction::write_job::Write;
use crate::options::RegionMode;
use crate::private_pages::sink::Sink;
use crate::residency::pages_in_transit::Staging;
use crate::window::local_memory::LocalMemory;
use crate::window::window_state::pages_of;

impl Evictor {
    /// Begins to write the modified pages of these blocks, `in_background` if the caller has other work. The sink is taken
    /// until [`end_write`](Self::end_write).
    pub(super) fn begin_write(
        &self,
        staging: &Staging,
        evicting: &[Staged],
        sink: &mut Option<Sink>,
        in_background: bool,
    ) {
        let mut writes = Vec::new();
        // While this is held, the program drops no page. Those that it has dropped already are not written.
        let window = self.target.addresses();
        for each in evicting {
            for (index, count) in runs_of(each.changed & self.target.in_flight().evicting_from(first_of(each.block))) {
                let page = u64::from(each.block) * BLOCK_PAGES + u64::from(index);
                writes.push((page * PAGE_BYTES, staging.pages(each.slot, index, count)));
            }
        }
        // Neighbours then get neighbouring slots, in whichever order they were evicted, and return by one request.
        writes.sort_unstable_by_key(|(offset, _)| *offset);
        if let Some(sink) = sink.take_if(|_| !writes.is_empty()) {
            sink.private().inspect(|sink| sink.expect_write());
            drop(window);
            let timeout = self.target.fault_deadline();
            self.writer.post(Write { sink, writes, timeout, errors: Vec::new(), took: Duration::ZERO });
            if in_background {
                self.writer.wake();
            }
        }
    }

    /// Waits for the write of these blocks, if one was begun. Returns the modified pages of each that did not arrive, and
    /// whether a lender failed.
    pub(super) fn end_write(
        &self,
        local: &LocalMemory,
        evicting: &[Staged],
        sink: &mut Option<Sink>,
    ) -> (Vec<u64>, bool) {
        let mut refused: Vec<u64> = evicting.iter().map(|each| each.changed).collect();
        let Some(Write { sink: returned, writes, errors, took, .. }) = self.writer.collect() else {
            return (refused, false);
        };
        *sink = Some(returned);
        self.target.forget_homes(pages_of(&writes));
        let arrived = self.arrived_of(writes, &errors, took);
        let mut unsent = self.target.unsent();
        let mut pinned_writes = self.target.pinned_writes();
        for (offset, span) in &arrived {
            let (first, end) = (offset / PAGE_BYTES, (offset + span.len() as u64) / PAGE_BYTES);
            unsent.remove(*offset, offset + span.len() as u64);
            pinned_writes.forget(first, end);
            for (block, bits) in blocks_of(first, end) {
                local.unflushed.add(block, bits);
                let index = evicting.iter().position(|each| each.block == block).expect("it was sent");
                refused[index] &= !bits;
            }
        }
        drop((unsent, pinned_writes));
        (refused, !errors.is_empty())
    }

    /// Writes pages to their home nodes. Returns those that arrived, and the errors of the others.
    pub(super) fn write(&self, sink: &mut Sink, writes: Vec<(u64, Span)>) -> (Vec<(u64, Span)>, Vec<FetchError>) {
        let began = clock::now();
        let errors =
            sink.writer().write_unflushed(&writes, began + self.target.fault_deadline()).err().unwrap_or_default();
        (self.arrived_of(writes, &errors, clock::since(began)), errors)
    }

    /// Records a write of uncompressed pages, and returns the parts that arrived.
    fn arrived_of(&self, writes: Vec<(u64, Span)>, errors: &[FetchError], took: Duration) -> Vec<(u64, Span)> {
        let arrived = if errors.is_empty() { writes } else { self.target.without(&writes, errors) };
        self.note_write(took, arrived.iter().map(|(_, span)| span.len() as u64).sum(), None, errors);
        arrived
    }

    /// Records a write. If the pages were compressed, `packed_bytes` is what they took.
    pub(super) fn note_write(
        &self,
        took: Duration,
        arrived_bytes: u64,
        packed_bytes: Option<u64>,
        errors: &[FetchError],
    ) {
        self.pace.set(self.pace.get().after(took));
        self.target.counters().bytes_evicted.add(arrived_bytes);
        if let Some(mut tier) = self.target.tier().filter(|_| errors.is_empty()) {
            tier.note_written(packed_bytes.unwrap_or(arrived_bytes), packed_bytes.is_some(), took);
        }
        self.note_refusal(errors);
    }

    fn note_refusal(&self, errors: &[FetchError]) {
        if self.target.mode() == RegionMode::Exclusive {
            // A home node without the memory has given it up, and the next layout says so. It takes its other pages.
            let refusing: Vec<FetchError> =
                errors.iter().filter(|error| error.code != "extent_lost").cloned().collect();
            self.target.refusing().note(&refusing);
        }
        if !errors.is_empty() {
            self.target.counters().evictions_refused.add(1);
        }
        self.refusals.note(self.target.lost().announcer(), errors.first().filter(|_| !self.target.waits_out_outage()));
    }
}
