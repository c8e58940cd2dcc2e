//! Counts the pages of a window that have content, whether it is local, compressed or remote.

use std::sync::atomic::{AtomicU64, Ordering};

use weft_paging::residency::{Residency, blocks_of};

/// The pages that were in local memory at some time, and were not dropped since.
pub(crate) struct Footprint {
    pages: Residency,
    count: AtomicU64,
    peak: AtomicU64,
}

impl Footprint {
    pub fn new(pages: u64) -> Self {
        Self { pages: Residency::new(pages), count: AtomicU64::new(0), peak: AtomicU64::new(0) }
    }

    /// Pages `first..end` have arrived.
    pub fn add(&self, first: u64, end: u64) {
        let new: u64 = blocks_of(first, end).map(|(block, bits)| u64::from(self.pages.add(block, bits))).sum();
        if new > 0 {
            self.peak.fetch_max(self.count.fetch_add(new, Ordering::Relaxed) + new, Ordering::Relaxed);
        }
    }

    /// The program has dropped pages `first..end`. No page may arrive meanwhile.
    pub fn remove(&self, first: u64, end: u64) {
        self.count.fetch_sub(self.pages.remove_range(first, end), Ordering::Relaxed);
    }

    /// How many there are now, and the most since the last call.
    pub fn take(&self) -> (u64, u64) {
        let count = self.count.load(Ordering::Relaxed);
        (count, self.peak.swap(count, Ordering::Relaxed).max(count))
    }
}
