//! Undoes what transparent huge pages have done to memory that a pager is about to serve.
//!
//! One touch, even of a neighbouring mapping, can make 2 MiB resident. Those pages would never fault, and so read as zeros although
//! another node has their content. Debian and RHEL enable that for all memory, and NumPy for its arrays.

use std::io;

use crate::memory::{PAGE_BYTES, Span};
use crate::pagemap::Pagemap;
use crate::pins;

const HUGE_BYTES: u64 = 2 << 20;

impl Span {
    /// Keeps these whole pages small, and drops those with only zeros that may be part of a huge page. No thread may write meanwhile.
    /// Shared, locked and pinned memory stays as it is.
    ///
    /// # Errors
    /// The page map cannot be read.
    pub fn drop_zeros_of_huge_pages(self, pagemap: &Pagemap) -> io::Result<()> {
        if self.keep_small().is_err() || pins::any_long_lived() {
            return Ok(());
        }
        let (first, end, mut runs) = (self.base() as u64, self.base() as u64 + self.len() as u64, Vec::new());
        pagemap.resident(first / HUGE_BYTES * HUGE_BYTES, end.next_multiple_of(HUGE_BYTES), |from, to| {
            runs.push(from.next_multiple_of(HUGE_BYTES).max(first)..(to / HUGE_BYTES * HUGE_BYTES).min(end));
        })?;
        let parts = runs.into_iter().filter(|run| !run.is_empty());
        let parts = parts.filter_map(|run| self.part((run.start - first) as usize, (run.end - run.start) as usize));
        parts.filter(|part| part.fault_in().is_ok()).for_each(Self::drop_zeros);
        Ok(())
    }

    /// The pages must be readable.
    fn drop_zeros(self) {
        // SAFETY: the span is mapped and readable, and no thread writes to it.
        let pages = unsafe { self.bytes() }.chunks_exact(PAGE_BYTES);
        let (are_zero, mut offset): (Vec<_>, _) = (pages.map(|page| page == [0; PAGE_BYTES]).collect(), 0);
        for run in are_zero.chunk_by(bool::eq) {
            let part = self.part(offset, run.len() * PAGE_BYTES).expect("some of its pages");
            offset += part.len();
            // Only private anonymous memory can be marked. Other memory would keep its pages, and only lose their mapping.
            if run[0] && part.mark_clean().is_ok() {
                let _ = part.discard();
            }
        }
    }
}
