//! What happened to a guest's pages, for reports.

use std::sync::atomic::{AtomicU64, Ordering};

use weft_paging::statistics::{Snapshot, Statistics};

/// The counters that the threads of a guest share.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Faults with the time they took: remote ones fetched a page, local ones did not.
    pub faults: Statistics,
    pub pages_brought: AtomicU64,
    pub pages_evicted: AtomicU64,
    pub pages_sent: AtomicU64,
    pub pages_returned: AtomicU64,
}

/// Adds to a counter.
pub(crate) fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

impl Counters {
    pub fn read(&self, here: u64, limit: u64) -> Counts {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counts {
            faults: self.faults.snapshot(),
            pages_here: here,
            pages_max: limit,
            pages_brought: load(&self.pages_brought),
            pages_evicted: load(&self.pages_evicted),
            pages_sent: load(&self.pages_sent),
            pages_returned: load(&self.pages_returned),
        }
    }
}

/// What happened to a guest's pages so far.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    /// The guest's faults.
    pub faults: Snapshot,
    /// Pages in this machine's memory.
    pub pages_here: u64,
    /// How many there may be.
    pub pages_max: u64,
    /// Pages that came from the region.
    pub pages_brought: u64,
    /// Pages that were evicted to the region.
    pub pages_evicted: u64,
    /// Those that had changed, and others sent ahead of a hand-over.
    pub pages_sent: u64,
    /// Pages that the guest gave back through its balloon.
    pub pages_returned: u64,
}
