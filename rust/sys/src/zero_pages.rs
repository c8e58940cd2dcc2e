//! Drops the resident pages without content from memory that a pager is about to serve.
//!
//! They would never fault, and so read as zeros although another node has their content. With transparent huge pages, one touch makes
//! 2 MiB resident, even in a neighbouring mapping. Debian and RHEL enable those for all memory, and NumPy for its arrays.

use std::io;

use crate::memory::{PAGE_BYTES, Span};
use crate::pagemap::Pagemap;
use crate::pins;

impl Span {
    /// Keeps these whole pages small, and drops those with only zeros. No thread may write meanwhile.
    /// Shared, locked and pinned memory stays as it is.
    ///
    /// # Errors
    /// The page map cannot be read.
    pub fn drop_zero_pages(self, pagemap: &Pagemap) -> io::Result<()> {
        if self.keep_small().is_err() || pins::any_long_lived() {
            return Ok(());
        }
        let (first, mut parts) = (self.base() as u64, Vec::new());
        pagemap.resident(first, first + self.len() as u64, |from, to| {
            parts.extend(self.part((from - first) as usize, (to - from) as usize));
        })?;
        parts.into_iter().filter(|part| part.fault_in().is_ok()).for_each(Self::drop_zeros);
        Ok(())
    }

    /// The pages must be readable.
    fn drop_zeros(self) {
        // SAFETY: the span is mapped and readable, and no thread writes to it.
        let (pages, _) = unsafe { self.bytes() }.as_chunks::<PAGE_BYTES>();
        let (are_zero, mut offset): (Vec<_>, _) = (pages.iter().map(|page| *page == [0; PAGE_BYTES]).collect(), 0);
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
