//! Decides by thresholds which evicted pages are compressed, and how much of the budget the tier takes.
//!
//! That suits a job, whose pages stay compressed on lenders. A region's pager measures costs instead ([`weft_paging::tier_admission`]).

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use weft_page_io::IoOptions;
use weft_sys::clock;
use weft_sys::memory::PAGE_BYTES as PAGE;

use crate::encoding::Admission;
use crate::tier_share::TierShare;

/// On a fast link, sending a page is cheaper than compressing it, unless it shrinks to this size.
const SMALL_BYTES: usize = PAGE / 4;
/// The tier takes this part of the budget on a fast link. More would cause more faults than it saves.
const SMALL_PART: u64 = 16;
/// It takes this part on a slow link. For a while after thrashing, where each remote page costs a round trip, it has a [`TierShare`].
const LARGE_PART: u64 = 2;
const THRASHING_MEMORY: Duration = Duration::from_secs(5);
/// A program also counts as thrashing while it waits for single remote pages for this part of a period.
const WAITING_PART: u32 = 8;
const WAITING_PERIOD: Duration = Duration::from_millis(200);
/// A wait counts for no more than this, because a few late replies are no pattern.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(1);
/// After a gathered block that did not compress, so many faults gather nothing.
const UNGATHERED_FAULTS: u32 = 256;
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
    /// When the current period began, and how long the program has waited for single remote pages since.
    waited: (Instant, Duration),
    ungathered: u32,
    share: TierShare,
}

impl TierPolicy {
    /// It assumes a fast link at first.
    pub fn new(options: &IoOptions) -> Self {
        Self {
            options: *options,
            rates: VecDeque::new(),
            thrashed: None,
            waited: (clock::now(), Duration::ZERO),
            ungathered: 0,
            share: TierShare::default(),
        }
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

    /// The only faulting thread has waited for a round trip that brought a few pages. Scans beside such faults hide them from other
    /// measures. Round trips of several threads overlap, and cost less than a large tier would.
    pub fn note_round_trip(&mut self, began: Instant, took: Duration) {
        if began > self.waited.0 + WAITING_PERIOD {
            self.waited = (began, Duration::ZERO);
        }
        self.waited.1 += took.min(ROUND_TRIP_MAX);
        self.share.note_round_trip(took.min(ROUND_TRIP_MAX));
        if self.waited.1 * WAITING_PART > WAITING_PERIOD {
            self.note_thrashing(began);
        }
    }

    /// A fault has hit the tier, which has `used` pages. So many pages were evicted `since` that one.
    pub fn note_hit(&mut self, since: u64, used: u64) {
        if self.is_thrashing() {
            self.share.note_hit(since < used);
        }
    }

    /// Whether a remote fault should *gather* its remote neighbours into the tier, which has `used` of `limit` pages. That takes
    /// as long as three round trips, and saves one for each neighbour.
    pub fn should_gather(&mut self, used: u64, limit: u64) -> bool {
        self.ungathered = self.ungathered.saturating_sub(1);
        self.options.compresses && self.is_thrashing() && self.ungathered == 0 && used < self.pages_max(limit) * 7 / 8
    }

    /// Of so many gathered pages, so many were admitted.
    pub fn note_gathered(&mut self, count: usize, admitted: usize) {
        if 2 * admitted < count {
            self.ungathered = UNGATHERED_FAULTS;
        }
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
        match () {
            () if self.avoids_link() => limit / LARGE_PART,
            () if self.is_thrashing() => self.share.of(limit),
            () => limit / SMALL_PART,
        }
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
    fn many_round_trips_count_as_thrashing_and_a_few_slow_ones_do_not() {
        let is_thrashing_after = |count: u32, every_us, took_us| {
            let (mut policy, [every, took]) = (policy(), [every_us, took_us].map(Duration::from_micros));
            let start = clock::now();
            (0..count).for_each(|step| policy.note_round_trip(start + step * every, took));
            policy.is_thrashing()
        };
        assert!(is_thrashing_after(1000, 300, 100));
        assert!(!is_thrashing_after(1000, 3000, 100));
        assert!(!is_thrashing_after(10, 20_000, 20_000));
    }

    #[test]
    fn gathering_needs_thrashing_space_and_content_that_compresses() {
        let mut policy = policy();
        assert!(!policy.should_gather(0, 1600));
        policy.note_thrashing(clock::now());
        assert!(policy.should_gather(0, 1600) && !policy.should_gather(750, 1600));
        policy.note_gathered(60, 40);
        assert!(policy.should_gather(0, 1600));
        policy.note_gathered(60, 3);
        assert_eq!((0..UNGATHERED_FAULTS).filter(|_| policy.should_gather(0, 1600)).count(), 1);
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
