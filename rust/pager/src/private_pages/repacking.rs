//! Compresses pages that are on lenders uncompressed, once no more capacity is to be had there.
//!
//! Pages bypass the compressed tier while the link is faster than compression. Without this, they would fill the lenders
//! several times as fast, and a program that fits only compressed would exceed its budget.
//!
//! * What if a page is modified meanwhile? It is stored only under the sink's lock, which the caller holds.
//! * What if it is dropped? It has lost its slot then, and gets no new one.
//! * What if a read of the old slot is in flight? It is marked as stale before that slot is used again.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use weft_page_io::codec::Compressor;
use weft_page_io::page_source::{PAGE, PageChannel, PageRead, RUN_PAGES_MAX};
use weft_sys::lock::MutexExt;
use weft_sys::memory::Mapping;

use crate::private_pages::fetching::PrivateChannel;
use crate::private_pages::packed_slots::Packed;
use crate::private_pages::storing::PrivateSink;

/// Pages in one step: 1 MiB. Its buffers are outside the budget.
const STEP_PAGES: u64 = 256;

/// What repacking needs of the window.
pub(crate) trait Repacked {
    /// Performs reads through a channel, and returns whether all succeeded. Zero pages are filled in.
    fn read(&self, channel: Box<dyn PageChannel>, reads: Vec<PageRead>) -> bool;

    /// Marks the reads of these pages that are in flight as stale.
    fn invalidate(&self, pages: Vec<Range<u64>>);
}

impl PrivateSink {
    /// Frees capacity by compressing pages that were written uncompressed. Returns whether there was work to do; `None` if it failed.
    pub(super) fn repack_some(&self, window: &dyn Repacked, deadline: Instant) -> Option<bool> {
        let uncompressed = self.0.slots.lock_unpoisoned().next_uncompressed(STEP_PAGES);
        let Some(&(first, _)) = uncompressed.first() else { return Some(false) };
        let repacked = self.repack_pages(&uncompressed, window, deadline);
        if repacked.is_none() {
            self.0.slots.lock_unpoisoned().repack_from(first);
        }
        repacked.map(|()| true)
    }

    /// Repacks pages, each given with its slot.
    fn repack_pages(&self, uncompressed: &[(u64, u64)], window: &dyn Repacked, deadline: Instant) -> Option<()> {
        let pages: Vec<u64> = uncompressed.iter().map(|(page, _)| *page).collect();
        let runs: Vec<&[u64]> =
            pages.chunk_by(|one, next| one + 1 == *next).flat_map(|run| run.chunks(RUN_PAGES_MAX as usize)).collect();
        let memory = Mapping::missing(pages.len() * PAGE, true).ok()?;
        let (mut reads, mut index) = (Vec::new(), 0);
        for run in &runs {
            let into = memory.span().part(index * PAGE, run.len() * PAGE).expect("room for all");
            let (id, count) = (index as u64, run.len() as u32);
            reads.push(PageRead { id, page: run[0], count, into, deadline, is_optional: true });
            index += run.len();
        }
        if !window.read(Box::new(PrivateChannel::new(Arc::clone(&self.0))), reads) {
            return None;
        }
        let (mut compressor, mut content, mut packed) = (Compressor::default(), [0; PAGE], Packed::default());
        for (index, page) in pages.iter().enumerate() {
            memory.span().part(index * PAGE, PAGE).expect("room for all").copy_to(&mut content);
            if compressor.tries_next()
                && let Some(compressed) = compressor.compress(&content)
            {
                packed.push(*page, compressed);
            }
        }
        let members: Vec<_> = packed.members().collect();
        let invalidate = || window.invalidate(runs.iter().map(|run| run[0]..run[0] + run.len() as u64).collect());
        self.0.replace(&members, uncompressed, invalidate, |stored| self.write_packed(&packed, stored, deadline)).ok()
    }
}
