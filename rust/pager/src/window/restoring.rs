//! Restores pages to the window from the tier, and from staging while they are being evicted.

use weft_page_io::FetchError;
use weft_page_io::codec::{COMPRESSED_BYTES_MAX, CopyBuffer, decompress_own};
use weft_page_io::page_source::PAGE;
use weft_paging::PAGE_BYTES;
use weft_paging::readahead::WINDOW_PAGES_MAX;
use weft_sys::memory::Span;
use weft_sys::uffd::{Halt, Why};

use crate::window::arrived_pages::Content;
use crate::window::window_state::WindowState;

/// Pages that are installed with one system call. They stay in the CPU's cache until then.
const RESTORED_PAGES: usize = 16;

/// One thread's memory for restoring pages. It is not on the stack, which is the program's for inline faults.
pub(crate) struct Restorer {
    compressed: Box<CopyBuffer>,
    /// A page more than is used, so that the used part can begin at a page boundary.
    uncompressed: Vec<u8>,
}

impl Default for Restorer {
    fn default() -> Self {
        Self { compressed: Box::new([0; COMPRESSED_BYTES_MAX]), uncompressed: vec![0; (RESTORED_PAGES + 1) * PAGE] }
    }
}

impl Restorer {
    /// Installs those of pages `first..end` that are in the tier, and returns how many. With `written`, they count as
    /// written.
    ///
    /// # Errors
    /// The machine refused, for lack of memory. The remaining pages stay in the tier.
    pub fn restore(&mut self, target: &WindowState, first: u64, end: u64, written: bool) -> Result<u64, FetchError> {
        let (mut page, mut restored, mut tries) = (first, 0, 0);
        while page < end {
            // While this is held, the program drops no page, and none is evicted again.
            let window = target.addresses();
            let (address, contiguous) = window.address_of(page * PAGE_BYTES).unwrap_or((0, 0));
            let most = (contiguous / PAGE_BYTES).min(end - page).min(RESTORED_PAGES as u64);
            let Some((content, is_changed)) = self.decompress(target, page, most as usize) else {
                page += 1;
                continue;
            };
            let count = (content.len() / PAGE) as u32;
            // A changed page counts as written, because the window has its only copy from now on.
            let result = target.install_run(address, page, count, Content::Bytes(content), written || is_changed);
            let done = result.as_ref().map_or_else(|halt| (halt.done / PAGE) as u64, |()| count.into());
            target.lost().remove(page, page + done);
            drop(window);
            target.counters().pages_restored.add(done);
            (page, restored) = (page + done, restored + done);
            match result {
                Ok(()) => {}
                Err(Halt { why: Why::Failed(error), .. }) => return Err(FetchError::not_installed(&error)),
                Err(_) => target.await_change(&mut tries),
            }
        }
        Ok(restored)
    }

    /// Decompresses up to `most` pages from `first` on, as far as they are in the tier and all changed or all unchanged.
    fn decompress(&mut self, target: &WindowState, first: u64, most: usize) -> Option<(Span, bool)> {
        let start = self.uncompressed.as_ptr().align_offset(PAGE);
        let uncompressed = &mut self.uncompressed[start..][..most * PAGE];
        let (mut count, mut are_changed) = (0, None);
        for into in uncompressed.as_chunks_mut::<PAGE>().0 {
            let Some(copied) = target.tier()?.copy(first + count as u64, &mut self.compressed) else { break };
            if *are_changed.get_or_insert(copied.is_changed) != copied.is_changed {
                break;
            }
            decompress_own(copied.bytes, into);
            count += 1;
        }
        Some((Span::of(&mut uncompressed[..count * PAGE]), are_changed?))
    }
}

impl WindowState {
    /// Resolves a fault on a page that is being evicted, from its content in staging. Returns `false` for any other.
    pub fn restore_from_staging(&self, page: u64) -> bool {
        let Some(staging) = self.local().and_then(|local| local.staging.as_ref()) else { return false };
        let mut tries = 0;
        loop {
            let window = self.addresses();
            let in_flight = self.in_flight();
            let (Some((slot, index)), Some((address, _))) =
                (in_flight.evicting(page), window.address_of(page * PAGE_BYTES))
            else {
                return false;
            };
            // Counts as written: should its home refuse it, this is the only copy.
            match self.installer().copy(address, staging.page(slot, index), false) {
                Ok(()) => {
                    self.arrived(page, 1, None);
                    self.counters().pages_brought_back.add(1);
                    return true;
                }
                Err(Halt { why: Why::Changing, .. }) => {
                    drop(in_flight);
                    drop(window);
                    self.await_change(&mut tries);
                }
                Err(_) => {
                    let _ = self.installer().wake(address, PAGE);
                    return true;
                }
            }
        }
    }

    /// Restores a page if it is in the tier, for a thread without a [`Restorer`]. Returns whether it did.
    pub fn restore_one(&self, page: u64) -> bool {
        let is_compressed = self.tier().is_some_and(|tier| tier.has(page));
        is_compressed && matches!(Restorer::default().restore(self, page, page + 1, false), Ok(1))
    }

    /// How many pages from `page` on may be brought together: from the tier, or by one request.
    pub fn run_here_or_at(&self, page: u64) -> u32 {
        if self.tier().is_some_and(|tier| tier.has(page)) {
            return (self.pages() - page).min(WINDOW_PAGES_MAX.into()) as u32;
        }
        self.run_at(page)
    }
}
