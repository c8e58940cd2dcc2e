//! On a link with a long round trip, fetches the neighbours of a page that no readahead policy has predicted.
//!
//! Hash tables, gathers and sorts fault in no order, but often near recent faults, and one thread then waits a round trip for
//! each page. Linux reads around such faults in swap too (`vm.page-cluster`). Here two measurements limit that:
//! * The neighbours may cost at most a quarter of the round trip, in transfer and CPU time.
//! * Faults must be clustered. Reading around hides that, so a sample of the clusters is always fetched page by page.

use std::time::Duration;

use crate::readahead::{Advice, Ahead, Run};

/// The pages of a cluster: 64 KiB. pandas at 0.5 ms takes as long with 8 or 64, and twice as long with 1.
const CLUSTER_PAGES: u32 = 16;
const PAGES_MIN: u32 = 4;
/// A shorter round trip is mostly CPU time of both ends, which more pages only add to.
const ROUND_TRIP_MIN: Duration = Duration::from_micros(200);
const ROUND_TRIP_PART: u32 = 4;
/// The CPU time to install a page and to evict another.
const PAGE_CPU: Duration = Duration::from_micros(4);
/// One of so many clusters is a sample.
const SAMPLED_CLUSTERS: u64 = 32;

/// What the replies of one fault loop say about the link, and its faults about the program.
#[derive(Debug)]
pub(super) struct ReadAround {
    /// The transfer time of a page, among the lowest lately; higher ones include waiting behind other reads.
    page_time: Option<Duration>,
    /// The clusters of the last sampled faults, in a ring.
    recent: [u64; u32::BITS as usize],
    samples: usize,
    /// One bit for each of them: whether an earlier one in the ring had the same cluster.
    repeats: u32,
}

impl ReadAround {
    pub fn new() -> Self {
        Self { page_time: None, recent: [u64::MAX; u32::BITS as usize], samples: 0, repeats: 0 }
    }

    /// Records a reply with `pages` of payload.
    pub fn arrived(&mut self, pages: u32, took: Duration, round_trip: Option<Duration>) {
        if let Some(round_trip) = round_trip.filter(|_| pages > PAGES_MIN && !took.is_zero()) {
            let sample = took.saturating_sub(round_trip) / pages;
            self.page_time = Some(self.page_time.map_or(sample, |best| sample.min(best + (best + PAGE_CPU) / 32)));
        }
    }

    /// What to fetch for a fault on a remote page.
    pub fn advise(&mut self, page: u64, round_trip: Option<Duration>) -> Advice {
        let cluster = page / u64::from(CLUSTER_PAGES);
        // Fibonacci hashing, so that the samples follow no stride of the program.
        if cluster.wrapping_mul(0x9E37_79B9_7F4A_7C15) < u64::MAX / SAMPLED_CLUSTERS {
            self.repeats = self.repeats << 1 | u32::from(self.recent.contains(&cluster));
            self.samples += 1;
            self.recent[self.samples % self.recent.len()] = cluster;
            return Advice::ONE;
        }
        let Some(pages) = self.affordable_pages(round_trip).filter(|_| self.repeats.count_ones() >= u32::BITS / 3)
        else {
            return Advice::ONE;
        };
        let before = (page % u64::from(pages)) as u32;
        Advice { now: pages - before, ahead: Ahead::one(Run { first: page - u64::from(before), count: before }) }
    }

    /// A power of two, if that many are worth it.
    fn affordable_pages(&self, round_trip: Option<Duration>) -> Option<u32> {
        let budget = round_trip.filter(|time| *time >= ROUND_TRIP_MIN)? / ROUND_TRIP_PART;
        let pages = (budget.div_duration_f64(self.page_time? + PAGE_CPU) as u32).min(CLUSTER_PAGES);
        (pages >= PAGES_MIN).then(|| 1 << pages.ilog2())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// The faults and the fetched pages of these touches, over a link with this round trip and time for a page.
    fn fetched(touches: impl Iterator<Item = u64>, round_trip_us: u64, page_us: u64) -> (usize, usize) {
        let (mut policy, round_trip) = (ReadAround::new(), Duration::from_micros(round_trip_us));
        policy.arrived(64, round_trip + 64 * Duration::from_micros(page_us), Some(round_trip));
        let (mut resident, mut faults) = (HashSet::new(), 0);
        for page in touches {
            if !resident.contains(&page) {
                let advice = policy.advise(page, Some(round_trip));
                resident.extend(advice.ahead.runs().flat_map(Run::pages).chain(page..page + u64::from(advice.now)));
                faults += 1;
            }
        }
        (faults, resident.len())
    }

    fn random(count: u64, below: u64) -> impl Iterator<Item = u64> {
        let next = |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        std::iter::successors(Some(1), next).map(move |state| (state >> 33) % below).take(count as usize)
    }

    /// Touches at random within a megabyte that moves on.
    fn clustered() -> impl Iterator<Item = u64> {
        (0..).zip(random(400_000, 256)).map(|(step, page)| step / 4 + page)
    }

    #[test]
    fn clustered_faults_are_read_around_only_where_the_round_trip_dominates() {
        let faults = |round_trip_us, page_us| fetched(clustered(), round_trip_us, page_us).0;
        let alone = clustered().collect::<HashSet<_>>().len();
        assert!(faults(500, 2) < alone / 8, "10 Gbit/s");
        assert!((alone / 5..alone / 3).contains(&faults(700, 35)), "1 Gbit/s");
        assert_eq!([faults(40, 1), faults(500, 350)], [alone; 2], "loopback, and 100 Mbit/s");
    }

    #[test]
    fn faults_spread_over_gigabytes_stay_single() {
        let (faults, pages) = fetched(random(50_000, 1 << 19), 500, 2);
        assert_eq!(faults, pages);
    }
}
