//! Finds out which pages of a window are pinned.
//!
//! The kernel says only that some page of the machine is, and many programs pin some all the time. But it moves no pinned
//! page, so each page is moved out of the window and back. This takes a microsecond.
//!
//! * What if the program touches a page meanwhile? As with a page that is being evicted, its fault restores it.
//! * What if it writes to a page after it was moved back and before it is protected? Moving marks pages as written.
//!   They are protected again first and compared with what was sent afterwards, so such a write shows as a difference.

use std::io;
use std::sync::Arc;

use weft_page_io::page_source::PAGE;
use weft_paging::PAGE_BYTES;
use weft_paging::residency::BLOCK_PAGES;
use weft_sys::lock::MutexExt;

use crate::calls::pager::Pager;
use crate::eviction::evictor::Evictor;
use crate::window::local_memory::Exempt;

impl Pager {
    /// Forgets the checksums of sent pages that no device and no other process can write to. Pages that changed since they
    /// were sent are sent by the next flush.
    ///
    /// # Errors
    /// The kernel's.
    pub(crate) fn forget_unpinned(&self) -> io::Result<()> {
        let Some(local) = self.target.local() else { return Ok(()) };
        let Some(staging) = &local.staging else { return Ok(()) };
        let evictor = Evictor::new(Arc::clone(&self.target), Arc::clone(&self.sink));
        let suspects = self.target.pinned_writes().suspects();
        for block in suspects.chunk_by(|(page, _), (next, _)| page / BLOCK_PAGES == next / BLOCK_PAGES) {
            // Nothing is evicted while this is locked. The evictor waits for it, so faults of this thread must not wait for
            // capacity.
            let _sink = self.sink.lock_unpoisoned();
            let _exempt = local.exempt(Exempt::Flusher);
            let first = block[0].0 / BLOCK_PAGES * BLOCK_PAGES;
            let wanted = block.iter().fold(0, |bits, (page, _)| bits | 1 << (page - first));
            let movable = evictor.move_out_and_back(staging, (first / BLOCK_PAGES) as u32, wanted)?;
            for (page, sum) in block.iter().filter(|(page, _)| movable >> (page - first) & 1 == 1) {
                if self.protect(*page) && self.target.read_checksum(local, *page) != Some(*sum) {
                    self.target.unsent().insert(page * PAGE_BYTES, (page + 1) * PAGE_BYTES);
                }
                self.target.pinned_writes().forget(*page, page + 1);
            }
        }
        Ok(())
    }

    /// Makes a page count as not written. Returns `false` if that is not possible now: the next flush then sends it.
    fn protect(&self, page: u64) -> bool {
        let window = self.target.addresses();
        let address = window.address_of(page * PAGE_BYTES);
        address.is_some_and(|(address, _)| self.target.installer().protect(address, PAGE, true).is_ok())
    }
}
