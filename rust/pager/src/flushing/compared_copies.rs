//! Finds modified pages by their checksums, where the kernel does not track writes. This also finds writes through pins.
//!
//! What is sent is a copy, and its checksum is recorded for the next flush. A page that is sent straight from the window could
//! change after its checksum was taken and change back later, and its lenders would keep the content in between.

use std::ops::Range;

use weft_page_io::page_source::PAGE;
use weft_paging::PAGE_BYTES;
use weft_paging::page_bits::{bits_of, where_possible};
use weft_paging::residency::BLOCK_PAGES;
use weft_sys::memory::Span;

use crate::page_hash::checksum;
use crate::window::local_memory::LocalMemory;

/// The most that is copied for one write: 4 MiB, so that the round trip hardly counts.
pub(super) const COPIED_BYTES_MAX: u64 = 4 << 20;

/// Copies of the pages that differ from what their lenders have.
#[derive(Default)]
pub(super) struct ChangedPages {
    bytes: Vec<u8>,
    /// Each page's number and checksum, ascending.
    pages: Vec<(u64, u64)>,
}

impl ChangedPages {
    /// Compares resident ranges of the region, each with its memory. A page that the program drops meanwhile is left out.
    pub fn among(local: &LocalMemory, ranges: &[(u64, Span)]) -> Self {
        let (mut changed, mut content) = (Self::default(), vec![0; BLOCK_PAGES as usize * PAGE]);
        for (offset, span) in ranges {
            for done in (0..span.len()).step_by(content.len()) {
                let (first, address) = ((offset + done as u64) / PAGE_BYTES, span.base() as u64 + done as u64);
                let count = (span.len() - done).min(content.len()) / PAGE;
                let read = where_possible(u64::MAX >> (64 - count), |index, count| {
                    let into = &mut content[index as usize * PAGE..][..count as usize * PAGE];
                    local.read(address + u64::from(index) * PAGE_BYTES, into).is_ok()
                });
                for index in bits_of(read) {
                    changed.add_if_changed(local, first + u64::from(index), &content[index as usize * PAGE..][..PAGE]);
                }
            }
        }
        changed
    }

    /// The runs of pages, each with its offset in the region.
    pub fn writes(&self) -> Vec<(u64, Span)> {
        let mut rest = &self.bytes[..];
        let write_of = |run: &[(u64, u64)]| {
            let content = rest.split_off(..run.len() * PAGE).expect("each page has a copy");
            (run[0].0 * PAGE_BYTES, Span::of_const(content))
        };
        self.pages.chunk_by(|(page, _), (next, _)| page + 1 == *next).map(write_of).collect()
    }

    /// Records that the lenders have these of the pages now.
    pub fn note_arrived(&self, local: &LocalMemory, pages: Range<u64>) {
        let from = self.pages.partition_point(|(page, _)| *page < pages.start);
        let sums: Vec<_> = self.pages[from..].iter().take(pages.clone().count()).map(|(_, sum)| *sum).collect();
        local.home_checksums.note(pages.start, &sums);
    }

    fn add_if_changed(&mut self, local: &LocalMemory, page: u64, content: &[u8]) {
        let sum = checksum(content);
        if local.home_checksums.get(page) != Some(sum) {
            self.bytes.extend_from_slice(content);
            self.pages.push((page, sum));
        }
    }
}
