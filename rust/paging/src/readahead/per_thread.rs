//! Follows the scans of each faulting thread separately, so that hundreds of threads can scan at once.
//!
//! A fault that continues no scan of its own thread may continue one that threads hand to each other, as the workers of a
//! pool do. The depth is divided among the threads that scan: together they need no more in flight than one scan does, and
//! a deep scan of a short range would mostly read past its end.

use std::collections::BTreeMap;

use super::{Advice, BATCHES_AHEAD, Prefetcher, StridedReadahead, Touch};

/// Threads that are remembered, with about 1 KiB each. Beyond that, the half that faulted longest ago is forgotten.
const THREADS_MAX: usize = 1024;
/// The scanning threads are counted again after this many faults that continued a scan.
const RECOUNT_FAULTS: u64 = 16;

#[derive(Clone, Debug, Default)]
struct Thread {
    scans: StridedReadahead,
    /// When it last faulted, counted in all faults; and when it last continued a scan, counted in such faults.
    faulted_at: u64,
    scanned_at: u64,
}

/// The sequential and strided scans of all threads.
#[derive(Clone, Debug)]
pub(super) struct PerThread {
    threads: BTreeMap<u32, Box<Thread>>,
    shared: StridedReadahead,
    faults: u64,
    scan_faults: u64,
    scanning: usize,
    batches_ahead: usize,
}

impl Default for PerThread {
    fn default() -> Self {
        let (threads, shared) = Default::default();
        Self { threads, shared, faults: 0, scan_faults: 0, scanning: 1, batches_ahead: BATCHES_AHEAD }
    }
}

impl PerThread {
    pub fn advise(&mut self, touch: &Touch<'_>) -> Advice {
        self.faults += 1;
        if self.threads.len() >= THREADS_MAX {
            let recent = self.faults - THREADS_MAX as u64 / 2;
            self.threads.retain(|_, thread| thread.faulted_at >= recent);
        }
        if self.threads.len() == 1
            && let Some((_, only)) = self.threads.first_key_value().filter(|(id, _)| **id != touch.thread)
        {
            // A thread that is alone does not feed the shared scans. The second one may continue what it began.
            self.shared = only.scans.clone();
        }
        let batches = self.batches_ahead.div_ceil(self.scanning);
        let thread = self.threads.entry(touch.thread).or_default();
        thread.faulted_at = self.faults;
        thread.scans.set_batches_ahead(batches);
        thread.scans.skip_resident(touch);
        let advice = thread.scans.advise(touch.page, touch.under_way, touch.limit);
        if advice == Advice::ONE {
            let is_alone = self.threads.len() == 1;
            return if is_alone { advice } else { self.shared.advise(touch.page, touch.under_way, touch.limit) };
        }
        self.scan_faults += 1;
        thread.scanned_at = self.scan_faults;
        if self.scan_faults.is_multiple_of(RECOUNT_FAULTS) {
            let recent = self.scan_faults.saturating_sub(2 * self.scanning as u64 + RECOUNT_FAULTS);
            self.scanning = self.threads.values().filter(|thread| thread.scanned_at > recent).count();
        }
        advice
    }

    pub fn set_batches_ahead(&mut self, batches: usize) {
        self.batches_ahead = batches;
    }
}
