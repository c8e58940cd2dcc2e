//! Detects writes that the kernel's write tracking misses: those that arrive through a pinned page.
//!
//! Pinning a page for a device, io_uring or a process on the same host marks it as written, and the next flush sends
//! it. Later writes through the pin change the page but not its mark. So while anything may be pinned
//! ([`weft_sys::pins`]), a flush records a checksum of every page it sends, and the next flush compares: a page whose
//! content changed is sent again, marked or not. A page that was never sent cannot have been pinned for writing,
//! because pinning marks it. Pages that turn out not to be pinned ([`crate::flushing::still_pinned`]) need no
//! comparison.

use std::collections::BTreeMap;

use weft_sys::pins;

/// Checksums of the pages sent while something was pinned, by page number.
#[derive(Debug, Default)]
pub(crate) struct PinnedWrites {
    sums: BTreeMap<u64, u64>,
    /// Whether pages sent now may change untracked afterwards.
    pinned: bool,
}

impl PinnedWrites {
    /// Begins a flush. Call it before taking the written pages: a pin made later marks its pages again.
    pub fn begin(&mut self) {
        self.pinned = pins::any();
    }

    /// Notes pins made since the flush began. Call it after taking the written pages, which may have cost them their marks.
    pub fn note_new_pins(&mut self) {
        self.pinned |= pins::any_or_in_ring();
    }

    /// The pages to compare, in order, with their checksums when sent. A page that is still present and differs must be
    /// sent.
    pub fn suspects(&self) -> Vec<(u64, u64)> {
        self.sums.iter().map(|(page, sum)| (*page, *sum)).collect()
    }

    /// Forgets pages `first..end`, which are here no more; their next content comes from the home nodes.
    pub fn forget(&mut self, first: u64, end: u64) {
        let dropped: Vec<u64> = self.sums.range(first..end).map(|(page, _)| *page).collect();
        for page in dropped {
            self.sums.remove(&page);
        }
    }

    /// Which of the 64 pages from `first` on have a checksum, as bits.
    pub fn bits(&self, first: u64) -> u64 {
        self.sums.range(first..first + 64).fold(0, |bits, (page, _)| bits | 1 << (page - first))
    }

    /// Whether to record the pages that are sent now.
    pub fn is_wanted(&self) -> bool {
        self.pinned
    }

    /// Records a page that is about to be sent. Call it before sending, so that a write in between shows as a
    /// difference.
    pub fn note(&mut self, page: u64, sum: u64) {
        self.sums.insert(page, sum);
    }

    /// Ends a flush that sent everything. If nothing was pinned since before the pages were taken, none can have
    /// changed untracked.
    pub fn end(&mut self) {
        if !self.pinned {
            self.sums.clear();
        }
    }
}
