//! Stores the changed pages of a private window that leave local memory.

use std::sync::Arc;
use std::time::Instant;

use weft_page_io::FetchError;
use weft_page_io::page_source::{PAGE, PageSink};
use weft_paging::PAGE_BYTES;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::private_pages::packed_slots::Packed;
use crate::private_pages::space_on_lenders::PrivatePages;

/// Stores changed pages in places, for the window's evictor.
pub struct PrivateSink(pub Arc<PrivatePages>);

impl PrivateSink {
    /// A write follows. Pages that the program drops from now on must not be found with its content.
    pub fn expect_write(&self) {
        self.0.slots.lock_unpoisoned().begin_write();
    }

    /// Writes pages that are compressed already, each with its number. All of them arrive, or none.
    pub(crate) fn write_compressed(&self, pages: &[(u64, &[u8])], deadline: Instant) -> Result<(), Vec<FetchError>> {
        let mut packed = self.0.packing.lock_unpoisoned();
        packed.clear();
        pages.iter().for_each(|(page, compressed)| packed.push(*page, compressed));
        let members: Vec<_> = packed.members().collect();
        self.0.store(&members, true, |stored| self.write_packed(&packed, stored, deadline))
    }

    /// Writes uncompressed pages to where they are `stored`.
    fn write_uncompressed(
        &self,
        writes: &[(u64, Span)],
        stored: &[(usize, u64)],
        deadline: Instant,
    ) -> Result<(), Vec<FetchError>> {
        self.write_slots(runs_of(writes.iter().map(|(_, span)| *span), stored), deadline)
    }

    /// Writes packed slots to where they are `stored`.
    pub(super) fn write_packed(
        &self,
        packed: &Packed,
        stored: &[(usize, u64)],
        deadline: Instant,
    ) -> Result<(), Vec<FetchError>> {
        self.write_slots(runs_of([Span::of_const(packed.bytes())].into_iter(), stored), deadline)
    }

    fn write_slots(&self, mut runs: Vec<(usize, u64, Span)>, deadline: Instant) -> Result<(), Vec<FetchError>> {
        runs.sort_by_key(|(place, ..)| *place);
        let mut result = Ok(());
        for group in runs.chunk_by(|one, next| one.0 == next.0) {
            let sink = self.0.sink_to(group[0].0);
            let writes: Vec<_> = group.iter().map(|(_, offset, content)| (*offset, *content)).collect();
            result = result.and(sink.lock_unpoisoned().write(&writes, deadline));
        }
        result
    }
}

impl PageSink for PrivateSink {
    fn write(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        let pages = pages_in(writes);
        let members: Vec<_> = pages.chunks(1).collect();
        self.0.store(&members, false, |stored| self.write_uncompressed(writes, stored, deadline))
    }

    fn write_unflushed(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.write(writes, deadline)
    }

    fn commit(&mut self, _deadline: Instant) -> Result<(), Vec<FetchError>> {
        Ok(())
    }
}

/// The pages that these writes cover, in their order.
fn pages_in(writes: &[(u64, Span)]) -> Vec<u64> {
    writes.iter().flat_map(|(offset, span)| (offset / PAGE_BYTES..).take(span.len() / PAGE)).collect()
}

/// Splits contents into runs of slots that are stored one after the other: the place, the offset there, and the content.
/// `stored` has the place of each slot, and its number there.
fn runs_of(contents: impl Iterator<Item = Span>, mut stored: &[(usize, u64)]) -> Vec<(usize, u64, Span)> {
    let mut runs = Vec::new();
    for span in contents {
        let (pages, rest) = stored.split_at(span.len() / PAGE);
        let mut done = 0;
        for run in pages.chunk_by(|one, next| (one.0, one.1 + 1) == *next) {
            let content = span.part(done * PAGE, run.len() * PAGE).expect("whole pages");
            runs.push((run[0].0, run[0].1 * PAGE_BYTES, content));
            done += run.len();
        }
        stored = rest;
    }
    runs
}
