//! Decides which evicted pages are compressed, and how much of the budget the tier takes.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use weft_page_io::IoOptions;
use weft_sys::clock;
use weft_sys::memory::PAGE_BYTES as PAGE;

/// On a fast link, sending a page is cheaper than compressing it, unless it shrinks to this size.
const SMALL_BYTES: usize = PAGE / 4;
/// The tier takes this part of the budget on a fast link. More would cause more faults than it saves.
const SMALL_PART: u64 = 16;
/// It takes this part while it is [preferred](TierPolicy::prefers_tier).
const LARGE_PART: u64 = 2;
const THRASHING_MEMORY: Duration = Duration::from_secs(5);
/// Where compression matters, a few pages that do not compress must not keep LZ4 from their neighbours. Trying it on so many costs as
/// much as a round trip.
const MISSES_MAX: u32 = 16;
/// Below this rate in bytes per second, compressing a page takes less time than sending what that saves.
const SLOW_RATE: f64 = 150e6;
/// The link's rate is that of the fastest of so many transfers. The others may have waited for a CPU.
const RATES_KEPT: usize = 32;

/// Which pages are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// None.
    None,
    /// Those that can be bit-packed, and those that LZ4 shrinks enough.
    Sampled {
        /// What is enough.
        bytes_max: usize,
        /// After so many pages in a row on which LZ4 did not pay, it is tried only on samples.
        misses_max: u32,
    },
    /// All that shrink.
    All,
}

/// Whether lenders take more pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteCapacity {
    /// They do.
    Ample,
    /// No further region is to be had.
    Scarce,
    /// And the present ones are used up.
    Full,
}

/// What one pager has observed of its link and of its program.
pub struct TierPolicy {
    options: IoOptions,
    rates: VecDeque<f64>,
    /// When the program last faulted while it was thrashing, if that is recent.
    thrashed: Option<Instant>,
}

impl TierPolicy {
    /// It assumes a fast link at first.
    pub fn new(options: &IoOptions) -> Self {
        Self { options: *options, rates: VecDeque::new(), thrashed: None }
    }

    /// A transfer of many pages has ended.
    pub fn note_transfer(&mut self, bytes: u64, took: Duration) {
        self.rates.push_front(bytes as f64 / took.as_secs_f64());
        self.rates.truncate(RATES_KEPT);
    }

    /// Whether a recent transfer was fast.
    pub fn is_link_fast(&self) -> bool {
        self.rates.iter().any(|rate| *rate >= SLOW_RATE)
    }

    /// Whether many in a row were not.
    pub fn is_link_slow(&self) -> bool {
        self.rates.len() == RATES_KEPT && !self.is_link_fast()
    }

    /// The program's pages refault one by one, so that each remote page costs a round trip.
    pub fn note_thrashing(&mut self, now: Instant) {
        self.thrashed = Some(now);
    }

    /// Whether that was recent at the last [`expire`](Self::expire).
    pub fn is_thrashing(&self) -> bool {
        self.thrashed.is_some()
    }

    /// Forgets thrashing that has ended.
    pub fn expire(&mut self) {
        self.thrashed.take_if(|at| clock::since(*at) > THRASHING_MEMORY);
    }

    /// Whether a page in the tier costs less than one on a lender.
    pub fn prefers_tier(&self) -> bool {
        self.avoids_link() || self.is_thrashing()
    }

    fn avoids_link(&self) -> bool {
        self.options.always_compresses || self.is_link_slow()
    }

    /// Which pages are compressed now.
    pub fn admission(&self, capacity: RemoteCapacity) -> Admission {
        let bytes_max = match capacity {
            _ if !self.options.compresses => return Admission::None,
            RemoteCapacity::Full => return Admission::All,
            RemoteCapacity::Scarce => PAGE,
            RemoteCapacity::Ample if self.avoids_link() => PAGE,
            RemoteCapacity::Ample if self.is_thrashing() => 2 * SMALL_BYTES,
            RemoteCapacity::Ample => return Admission::Sampled { bytes_max: SMALL_BYTES, misses_max: 1 },
        };
        Admission::Sampled { bytes_max, misses_max: MISSES_MAX }
    }

    /// How many of `limit` pages the tier may take while lenders have capacity for its oldest.
    pub fn pages_max(&self, limit: u64) -> u64 {
        limit / if self.prefers_tier() { LARGE_PART } else { SMALL_PART }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> TierPolicy {
        TierPolicy::new(&IoOptions { compresses: true, always_compresses: false, ..IoOptions::default() })
    }

    #[test]
    fn link_is_slow_only_if_every_recent_transfer_was() {
        let mut policy = policy();
        let mut pages_after = |count, took_ms| {
            (0..count).for_each(|_| policy.note_transfer(1 << 20, Duration::from_millis(took_ms)));
            policy.pages_max(1600)
        };
        assert_eq!(
            [pages_after(31, 9), pages_after(1, 9), pages_after(1, 1), pages_after(31, 9)],
            [100, 800, 100, 100]
        );
    }

    #[test]
    fn thrashing_admits_larger_pages_for_a_while() {
        let mut policy = policy();
        let mut admission_after = |ago| {
            policy.note_thrashing(clock::now() - ago);
            policy.expire();
            policy.admission(RemoteCapacity::Ample)
        };
        assert_eq!(admission_after(Duration::ZERO), Admission::Sampled { bytes_max: 2048, misses_max: 16 });
        assert_eq!(admission_after(2 * THRASHING_MEMORY), Admission::Sampled { bytes_max: 1024, misses_max: 1 });
    }
}
