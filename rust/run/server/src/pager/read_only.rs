//! Serves reads of read-only memory that has no content, with the zero page. A page of its own could never be evicted.

use std::ops::Range;

use weft_paging::PAGE_BYTES;
use weft_run_policy::SpaceId;
use weft_sys::memory::PAGE_BYTES as PAGE;
use weft_sys::uffd::{Halt, Why};

use super::Pager;

/// As many as one page table holds.
const MAPPED_PAGES_MAX: u64 = 512;

impl Pager {
    /// Returns whether the fault is on such a page.
    pub(super) fn map_zero_pages(&mut self, id: SpaceId, page: u64) -> bool {
        let Some(pages) = self.job.space(id).empty_read_only(page, MAPPED_PAGES_MAX) else { return false };
        let map = |count: u64| self.processes[&id].uffd.zero(page * PAGE_BYTES, count as usize * PAGE);
        // One call covers one mapping of the kernel.
        match map(pages.end - page).or_else(|halt| if halt.done == 0 { map(1) } else { Ok(()) }) {
            Err(Halt { why: Why::Changing, .. }) => self.process(id).must_retry = true,
            _ => self.wake(id, pages),
        }
        true
    }

    /// A write replaces the zero page without a fault, so from now on those pages count as resident.
    pub(super) fn make_writable(&mut self, id: SpaceId, range: Range<u64>) {
        self.job.space_mut(id).read_only.remove(range.clone());
        let present = self.processes[&id].procfs.as_ref().and_then(|procfs| procfs.present(range).ok());
        for pages in present.unwrap_or_default() {
            let block = self.job.space(id).block(pages.block);
            self.job.adopt(id, pages.and(!block.resident & !block.stored), 0);
        }
    }
}
