//! Foretells whether pages that arrive will be written, from those that were evicted.
//!
//! Watching a page for writes costs a checksum when it arrives and one when it is evicted, or a fault at the first write,
//! which the kernel resolves by itself but which takes as long as copying the page. A program that changes nearly every
//! page, such as a sort, needs no watching: its pages are taken as changed. Every 16th block is watched in any case, and
//! tells when the program stops writing. Those blocks are evicted much later than they arrive, so until then, a write fault
//! predicts that the other pages of its batch are written too.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use weft_paging::residency::BLOCK_PAGES;

/// Of so many blocks, one is always watched.
const WATCHED_PART: u64 = 16;
/// Pages of watched blocks that must have been evicted before there is a forecast.
const PAGES_MIN: u32 = 256;
/// Earlier pages count half when this many have been evicted.
const PAGES_MAX: u32 = 2048;

/// Counts the pages of watched blocks that were evicted.
#[derive(Debug, Default)]
pub(crate) struct WriteForecast {
    evicted: AtomicU32,
    changed: AtomicU32,
    /// Whether any block was evicted. A window within its budget tracks writes exactly, to keep flushes small.
    has_evicted: AtomicBool,
}

impl WriteForecast {
    /// Whether a page must be watched for writes.
    pub fn must_watch(&self, page: u64) -> bool {
        is_watched(page / BLOCK_PAGES) || !self.all_change()
    }

    /// Whether a batch counts as written because the first touch of it, on `page`, was a write.
    pub fn trusts_write_fault(&self, page: u64) -> bool {
        let has_forecast = self.evicted.load(Ordering::Relaxed) >= PAGES_MIN;
        self.has_evicted.load(Ordering::Relaxed) && !has_forecast && !is_watched(page / BLOCK_PAGES)
    }

    /// Whether the program changes nearly all pages.
    pub fn all_change(&self) -> bool {
        let (evicted, changed) = (self.evicted.load(Ordering::Relaxed), self.changed.load(Ordering::Relaxed));
        evicted >= PAGES_MIN && changed >= evicted - evicted / 8
    }

    /// Watched pages of a block were evicted, some of them changed. Only one thread calls this at a time.
    pub fn evicted(&self, block: u32, pages: u32, changed: u32) {
        self.has_evicted.store(true, Ordering::Relaxed);
        if !is_watched(block.into()) {
            return;
        }
        let older = if self.evicted.load(Ordering::Relaxed) >= PAGES_MAX { 2 } else { 1 };
        self.evicted.store(self.evicted.load(Ordering::Relaxed) / older + pages, Ordering::Relaxed);
        self.changed.store(self.changed.load(Ordering::Relaxed) / older + changed, Ordering::Relaxed);
    }
}

fn is_watched(block: u64) -> bool {
    block.is_multiple_of(WATCHED_PART)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_watched_until_nearly_all_change() {
        let forecast = WriteForecast::default();
        assert!(forecast.must_watch(100));
        for round in 0..4 {
            forecast.evicted(16 * round, 64, 62);
            forecast.evicted(16 * round + 1, 64, 0);
        }
        assert!(!forecast.must_watch(100));
        assert!(forecast.must_watch(16 * 64));
        forecast.evicted(0, 64, 10);
        assert!(forecast.must_watch(100));
    }

    #[test]
    fn write_faults_are_trusted_from_the_first_eviction_until_there_is_a_forecast() {
        let forecast = WriteForecast::default();
        assert!(!forecast.trusts_write_fault(100));
        forecast.evicted(1, 0, 0);
        assert!(forecast.trusts_write_fault(100));
        assert!(!forecast.trusts_write_fault(16 * 64));
        (0..4).for_each(|_| forecast.evicted(0, 64, 1));
        assert!(!forecast.trusts_write_fault(100));
    }

    #[test]
    fn forecast_follows_the_program() {
        let forecast = WriteForecast::default();
        (0..1000).for_each(|_| forecast.evicted(0, 64, 64));
        (0..8).for_each(|_| forecast.evicted(0, 64, 0));
        assert!(forecast.must_watch(100));
    }
}
