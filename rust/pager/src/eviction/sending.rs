//! Writes modified pages from staging to their lenders.

use std::time::Instant;

use weft_paging::PAGE_BYTES;
use weft_paging::residency::{BLOCK_PAGES, blocks_of};
use weft_sys::clock;
use weft_sys::memory::Span;

use crate::FetchError;
use crate::eviction::entering::Staged;
use crate::options::RegionMode;
use crate::page_bits::runs_of;
use crate::page_source::PAGE;
use crate::page_source::PageSink;
use crate::residency::pages_in_transit::Staging;
use crate::window::local_memory::LocalMemory;
use crate::window::window_state::pages_of;

use crate::eviction::evictor::Evictor;

impl Evictor {
    /// Sends the changed pages home. Returns the pages that were refused, each with the index of its block in `leaving`.
    pub(super) fn send(
        &self,
        local: &LocalMemory,
        staging: &Staging,
        leaving: &[Staged],
        sink: Option<&mut Box<dyn PageSink>>,
    ) -> Vec<(usize, u64)> {
        let mut writes = Vec::new();
        for each in leaving {
            for (index, count) in runs_of(each.changed) {
                let page = u64::from(each.block) * BLOCK_PAGES + u64::from(index);
                writes.push((page * PAGE_BYTES, staging.pages(each.place, index, count)));
            }
        }
        if writes.is_empty() {
            return Vec::new();
        }
        let Some(sink) = sink else {
            // Written between the check and the move, in a window whose writes stay in it.
            return leaving.iter().map(|each| each.changed).enumerate().filter(|(_, pages)| *pages != 0).collect();
        };
        let (arrived, _) = self.write(sink.as_mut(), writes.clone());
        self.target.forget_homes(pages_of(&writes));
        let mut refused: Vec<u64> = leaving.iter().map(|each| each.changed).collect();
        let mut unsent = self.target.unsent();
        let mut pinned_writes = self.target.pinned_writes();
        for (offset, span) in &arrived {
            let (first, end) = (offset / PAGE_BYTES, (offset + span.len() as u64) / PAGE_BYTES);
            unsent.remove(*offset, offset + span.len() as u64);
            pinned_writes.forget(first, end);
            for (block, bits) in blocks_of(first, end) {
                local.unflushed.add(block, bits);
                let index = leaving.iter().position(|each| each.block == block).expect("it was sent");
                refused[index] &= !bits;
            }
        }
        drop((unsent, pinned_writes));
        self.forget_dropped(&arrived);
        refused.into_iter().enumerate().filter(|(_, pages)| *pages != 0).collect()
    }

    /// Writes pages to their home nodes. Returns those that arrived, and the errors of the others.
    pub(super) fn write(
        &self,
        sink: &mut dyn PageSink,
        writes: Vec<(u64, Span)>,
    ) -> (Vec<(u64, Span)>, Vec<FetchError>) {
        let began = clock::now();
        let errors = sink.write_unflushed(&writes, began + self.target.fault_deadline()).err().unwrap_or_default();
        let arrived = if errors.is_empty() { writes } else { self.target.without(&writes, &errors) };
        self.note_write(began, arrived.iter().map(|(_, span)| span.len() as u64).sum(), &errors);
        (arrived, errors)
    }

    pub(super) fn note_write(&self, began: Instant, arrived_bytes: u64, errors: &[FetchError]) {
        self.pace.set(self.pace.get().after(clock::since(began)));
        self.target.counters().bytes_evicted.add(arrived_bytes);
        self.note_refusal(errors);
    }

    /// In a private window, a page that the program dropped shows the region's content again, also if it was dropped
    /// while it left.
    fn forget_dropped(&self, arrived: &[(u64, Span)]) {
        let Some(source) = self.target.origin().source().filter(|_| self.target.mode() == RegionMode::Private) else {
            return;
        };
        let mut in_flight = self.target.in_flight();
        for (offset, span) in arrived {
            let first = offset / PAGE_BYTES;
            for page in first..first + (span.len() / PAGE) as u64 {
                if in_flight.leaving(page).is_none() {
                    source.dropped(page, page + 1);
                    // It may have been requested from its new place since.
                    in_flight.drop_range(page, page + 1);
                }
            }
        }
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
        self.refusals.note(self.target.lost().region(), errors.first());
    }
}
