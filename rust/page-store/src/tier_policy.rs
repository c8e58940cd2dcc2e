//! Decides by thresholds which evicted pages are compressed, and how much of the budget the tier takes.
//!
//! That suits a job, whose pages stay compressed on lenders. A region's pager measures costs instead ([`weft_paging::tier_admission`]).

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use weft_page_io::IoOptions;
use weft_sys::clock;
use weft_sys::memory::PAGE_BYTES as PAGE;

use crate::encoding::Admission;

/// On a fast link, sending a page is cheaper than compressing it, unless it shrinks to this size.
const SMALL_BYTES: usize = PAGE / 4;
/// The tier takes this part of the budget on a fast link. More would cause more faults than it saves.
const SMALL_PART: u64 = 16;
/// It takes this part on a slow link, and for a while after thrashing, where each remote page costs a round trip.
const LARGE_PART: u64 = 2;
const THRASHING_MEMORY: Duration = Duration::from_secs(5);
/// Below this rate in bytes per second, compressing a page takes less time than sending what that saves.
const SLOW_RATE: f64 = 150e6;
/// The link's rate is that of the fastest of so many transfers. The others may have waited for a CPU.
const RATES_KEPT: usize = 32;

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

/// What one pager has observed of its link and of its program. A disk counts as a link.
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

    fn is_link_slow(&self) -> bool {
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

    fn avoids_link(&self) -> bool {
        self.options.always_compresses || self.is_link_slow()
    }

    /// Which pages are compressed now.
    pub fn admission(&self, capacity: RemoteCapacity) -> Admission {
        match capacity {
            _ if !self.options.compresses => Admission::None,
            RemoteCapacity::Full => Admission::All,
            RemoteCapacity::Scarce => Admission::COMPRESSIBLE,
            RemoteCapacity::Ample if self.avoids_link() => Admission::COMPRESSIBLE,
            RemoteCapacity::Ample if self.is_thrashing() => Admission::up_to(2 * SMALL_BYTES),
            RemoteCapacity::Ample => Admission::Sampled { bytes_max: SMALL_BYTES, misses_max: 1 },
        }
    }

    /// How many of `limit` pages the tier may take while lenders have capacity for its oldest.
    pub fn pages_max(&self, limit: u64) -> u64 {
        limit / if self.avoids_link() || self.is_thrashing() { LARGE_PART } else { SMALL_PART }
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
