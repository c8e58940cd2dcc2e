//! Compresses pages that are on lenders uncompressed, once no more capacity is to be had there.
//!
//! Pages bypass the compressed tier while the link is faster than compression. Without this, they would fill the lenders
//! several times as fast, and a program that fits only compressed would exceed its budget.
//!
//! The caller holds the sink's lock, so no page gets another slot meanwhile. One that is dropped loses its slot, and gets no new one.

use std::sync::Arc;
use std::time::Instant;

use weft_page_io::page_source::{PAGE, PageRead, PageSource, RUN_PAGES_MAX};
use weft_page_io::{BlockingReader, Dialers};
use weft_page_store::{Admission, BlockCompressor};
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::private_pages::fetching::PrivateSource;
use crate::private_pages::page_table::PageTable;
use crate::private_pages::storing::{PrivateSink, pack};

/// Pages in one step: 1 MiB. Its buffers are outside the budget.
const STEP_PAGES: u64 = 256;

impl PrivateSink {
    /// Frees capacity by compressing some pages. Returns whether there was work to do; `None` if it failed.
    pub(super) fn repack_some(&self, dialers: &Arc<Dialers>, deadline: Instant) -> Option<bool> {
        let pages = next_uncompressed(&mut self.0.table());
        let Some(&first) = pages.first() else { return Some(false) };
        let repacked = self.fetch(&pages, dialers, deadline).and_then(|it| self.rewrite(&pages, &it, deadline));
        if repacked.is_none() {
            let mut table = self.0.table();
            table.repacked_until = table.repacked_until.min(first);
        }
        repacked.map(|()| true)
    }

    fn fetch(&self, pages: &[u64], dialers: &Arc<Dialers>, deadline: Instant) -> Option<Vec<u8>> {
        let mut content = vec![0; pages.len() * PAGE];
        let (memory, mut reads, mut index) = (Span::of(&mut content), Vec::new(), 0);
        for run in pages.chunk_by(|one, next| one + 1 == *next).flat_map(|run| run.chunks(RUN_PAGES_MAX as usize)) {
            let into = memory.part(index * PAGE, run.len() * PAGE).expect("a page for each");
            let (id, count) = (index as u64, run.len() as u32);
            reads.push(PageRead { id, page: run[0], count, into, deadline, is_optional: true });
            index += run.len();
        }
        let channel = PrivateSource(Arc::clone(&self.0)).channel();
        BlockingReader::with_dialers(channel, Some(Arc::clone(dialers))).ok()?.read_all(reads).then_some(content)
    }

    /// Gives new slots to those of the pages whose `content` compresses.
    fn rewrite(&self, pages: &[u64], content: &[u8], deadline: Instant) -> Option<()> {
        let (mut compressor, mut buffer) = (BlockCompressor::default(), self.0.buffer.lock_unpoisoned());
        compressor.compress(content.chunks(PAGE).enumerate(), Admission::All);
        let members = pack(compressor.admitted().map(|(index, bytes)| (pages[index], bytes)), &mut buffer);
        let written = self.write_sectors(&[Span::of_const(buffer.bytes())], deadline, |table, sectors| {
            for member in members {
                if table.slot(member.page).is_some() {
                    table.remove(member.page);
                    member.insert(table, sectors);
                }
            }
        });
        written.ok()
    }
}

/// Uncompressed pages, no more than there are free sectors.
fn next_uncompressed(table: &mut PageTable) -> Vec<u64> {
    let (most, mut found) = (STEP_PAGES.min(table.regions.sectors.free_count()) as usize, Vec::new());
    while table.repacked_until < table.end && found.len() < most {
        let page = table.repacked_until;
        if table.slot(page).is_some_and(|id| table.slots.location(id).is_uncompressed_remote()) {
            found.push(page);
        }
        table.repacked_until += 1;
    }
    found
}
