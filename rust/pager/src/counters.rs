//! The pager's counters.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use weft_paging::statistics::Statistics;
use weft_sys::clock;
use weft_sys::lock::MutexExt;

/// How long a query of the counters waits for updates that are under way.
const COUNTED_MAX: Duration = Duration::from_millis(20);

/// A counter that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `amount`.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// The counters of one pager.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($(#[$doc])* pub $name: Counter,)*
        }

        impl Counters {
            /// Every counter's name and current value.
            pub fn all(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name.get()),)*]
            }
        }
    };
}

counters! {
    /// Faults that joined a fetch of the same page.
    faults_coalesced,
    /// Faults on memory that `mremap` added and that is not part of the window.
    faults_outside,
    /// Pages installed with bytes, by faults, read-ahead and prefetch together.
    pages_installed,
    /// Pages installed as zeros because they were never written.
    pages_zero,
    /// Pages that were already present when they arrived.
    pages_present,
    /// Pages requested ahead of any touch.
    pages_ahead,
    /// Pages given up and poisoned.
    pages_lost,
    /// Pages given up because their read outlived its deadline without a reply or an error.
    watchdog_rescues,
    /// Pages that were evicted from the window to make room, for the compressed tier or their home nodes.
    pages_evicted,
    /// Those of them that entered the compressed tier.
    pages_compressed,
    /// Pages that were restored from there.
    pages_restored,
    /// Faults that found their page there.
    faults_compressed,
    /// Microseconds that they took.
    compressed_wait_us,
    /// Pages that were touched again while they were being evicted.
    pages_brought_back,
    /// Times that a home node refused pages that were to be evicted.
    evictions_refused,
    /// Microseconds that faults waited for capacity or for a transport buffer.
    room_wait_us,
    /// Bytes fetched from home nodes.
    bytes_fetched,
    /// Bytes that `flush` wrote to home nodes.
    bytes_flushed,
    /// Pages that flushes compared with what they had sent, because something had them pinned.
    pages_compared,
    /// Bytes written to home nodes to make room.
    bytes_evicted,
    /// `mremap`, `munmap` and `madvise` calls on the window.
    events,
}

/// All that is counted for one window.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    counters: Counters,
    statistics: Statistics,
    /// Bytes fetched from each home node.
    fetched: Mutex<Vec<(String, u64)>>,
    /// Faults whose page is installed, or about to be, but which are not yet counted.
    uncounted: AtomicUsize,
}

impl Tally {
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The faults, with their service times.
    pub fn statistics(&self) -> &Statistics {
        &self.statistics
    }

    /// Counts bytes that arrived from a home node.
    pub fn count_fetched(&self, home: &str, bytes: u64) {
        self.counters.bytes_fetched.add(bytes);
        let mut fetched = self.fetched.lock_unpoisoned();
        match fetched.iter_mut().find(|(name, _)| name == home) {
            Some((_, sum)) => *sum += bytes,
            None => fetched.push((home.to_owned(), bytes)),
        }
    }

    /// The bytes that each home node sent.
    pub fn bytes_by_home(&self) -> Vec<(String, u64)> {
        self.fetched.lock_unpoisoned().clone()
    }

    /// The page of a fault is about to be installed. Drop the guard once the fault is counted.
    pub fn begin_fault(&self) -> Uncounted<'_> {
        self.uncounted.fetch_add(1, Ordering::AcqRel);
        Uncounted(&self.uncounted)
    }

    /// Waits until every fault whose page is visible has been counted, so that a program that touches a page and then
    /// reads the counters finds its touch. Counting follows installing by a microsecond; the bound is for a thread that
    /// was descheduled in between.
    pub fn await_counts(&self) {
        let start = clock::now();
        while self.uncounted.load(Ordering::Acquire) > 0 && clock::since(start) < COUNTED_MAX {
            std::thread::yield_now();
        }
    }
}

/// A fault that is not counted yet.
pub(crate) struct Uncounted<'a>(&'a AtomicUsize);

impl Drop for Uncounted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}
