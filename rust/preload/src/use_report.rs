//! What a process reports to `weft run` about its memory, and how an exit waits for the last report.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::thread::futex;
use weft_pager::{Pager, PrivatePages};
use weft_sys::clock;

use crate::messages::Use;

/// How long an exit waits for the last report.
const LAST_REPORT_WAIT: Duration = Duration::from_millis(100);

/// Adds the memory that the pager serves to the use of the rest.
pub fn add_paged(used: &mut Use, pager: &Pager, pages: &PrivatePages) {
    let (faults, compressed) = (pager.statistics(), pager.compressed());
    let (resident_bytes, (content_bytes, most_bytes)) = (pager.resident_bytes().unwrap_or(0), pager.content_bytes());
    used.here_bytes += resident_bytes;
    used.charged_bytes += pager.charged_bytes();
    used.whole_bytes += content_bytes;
    used.peak_bytes += most_bytes;
    used.stalled_us = pager.stalls().total(clock::now()).as_micros() as u64;
    (used.compressed_bytes, used.compressed_memory_bytes) = (compressed.bytes, compressed.memory_bytes);
    used.compressed_faults = pager.counters().faults_compressed.get();
    // Pages that came back keep their slots.
    let content_here = resident_bytes.saturating_sub(compressed.memory_bytes) + compressed.bytes;
    used.away_bytes = pages.stored_bytes().min(content_bytes.saturating_sub(content_here));
    used.remote_faults = faults.remote_faults;
    used.remote_fault_us = faults.remote.counted().iter().map(|(us, count)| us * count).sum();
    used.evicted_pages = pager.counters().pages_evicted.get();
}

/// An exiting thread's request for one more report. Only the library's threads have the connection to `weft run`.
#[derive(Default)]
pub struct LastReport(AtomicU32);

impl LastReport {
    /// Asks for it, calls `wake_reporter`, and waits.
    pub fn request(&self, wake_reporter: impl FnOnce()) {
        self.0.store(1, Ordering::Release);
        wake_reporter();
        let limit = rustix::time::Timespec::try_from(LAST_REPORT_WAIT).expect("less than a second");
        let _ = futex::wait(&self.0, futex::Flags::PRIVATE, 1, Some(&limit));
    }

    pub fn is_requested(&self) -> bool {
        self.0.load(Ordering::Acquire) == 1
    }

    /// It was sent.
    pub fn confirm(&self) {
        self.0.store(0, Ordering::Release);
        let _ = futex::wake(&self.0, futex::Flags::PRIVATE, 1);
    }
}
