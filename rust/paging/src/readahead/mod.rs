//! Decides what to fetch besides the touched page: a trait, with one file for each policy.
//!
//! A prefetcher sees the faults of a window in the order in which they were read. It returns which pages to fetch now,
//! and which to request in advance. It knows nothing of home nodes; `limit` tells it how many pages one request may
//! fetch.

use std::ops::Range;

mod across_lenders;
mod dense;
mod none;
mod per_thread;
mod recorded;
mod sequential;
mod strided;

pub use across_lenders::AcrossLenders;
pub use dense::DenseReadahead;
pub use none::NoReadahead;
pub use recorded::RecordedReadahead;
pub use sequential::SequentialReadahead;
pub use strided::StridedReadahead;

/// Most pages in one request: 256 KiB, where the cost of a request is small compared with that of its bytes.
pub const WINDOW_PAGES_MAX: u32 = 64;
/// Most requests for single pages in advance: enough to hide the time of a round trip.
pub const SINGLES_AHEAD_MAX: u32 = 16;

/// Batches requested ahead of a scan that is followed alone, where requests arrive at once.
pub const BATCHES_AHEAD: usize = 2;
/// Most of them, however far the lender is: 4 MiB, which a link of ten gigabits carries in 3 ms.
pub const BATCHES_AHEAD_MAX: usize = 16;

/// Consecutive pages, fetched by one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// The first page.
    pub first: u64,
    /// How many pages there are; 0 if there is nothing to fetch.
    pub count: u32,
}

impl Run {
    /// Whether `page` is one of its pages.
    pub fn has(self, page: u64) -> bool {
        page.wrapping_sub(self.first) < u64::from(self.count)
    }

    /// Its pages.
    pub fn pages(self) -> Range<u64> {
        self.first..self.first + u64::from(self.count)
    }
}

/// Runs to request before they are touched, in the order in which they are likely to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ahead {
    runs: [Run; SINGLES_AHEAD_MAX as usize],
    count: usize,
}

impl Ahead {
    /// Nothing.
    pub const NONE: Self = Self { runs: [Run { first: 0, count: 0 }; SINGLES_AHEAD_MAX as usize], count: 0 };

    /// A single run.
    pub fn one(run: Run) -> Self {
        Self::of([run].into_iter())
    }

    /// At most [`SINGLES_AHEAD_MAX`] runs; those without pages are left out.
    pub fn of(runs: impl Iterator<Item = Run>) -> Self {
        let mut ahead = Self::NONE;
        for (slot, run) in ahead.runs.iter_mut().zip(runs.filter(|run| run.count > 0)) {
            *slot = run;
            ahead.count += 1;
        }
        ahead
    }

    /// The runs.
    pub fn runs(self) -> impl Iterator<Item = Run> {
        self.runs.into_iter().take(self.count)
    }
}

/// What to fetch for one fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advice {
    /// Pages to fetch now, the faulted one first; at least 1.
    pub now: u32,
    /// Pages to request before they are touched.
    pub ahead: Ahead,
}

impl Advice {
    /// Only the faulted page.
    pub const ONE: Self = Self { now: 1, ahead: Ahead::NONE };
}

/// A fault, with what a policy may ask about the memory around it.
pub struct Touch<'a> {
    /// The touched page.
    pub page: u64,
    /// The faulting thread; 0 if unknown.
    pub thread: u32,
    /// As in [`Prefetcher::advise`].
    pub under_way: bool,
    /// As in [`Prefetcher::advise`].
    pub limit: &'a dyn Fn(u64) -> u32,
    /// Whether all pages of a range are resident, so that a scan crosses them without a fault.
    pub is_resident: &'a dyn Fn(Range<u64>) -> bool,
    /// See [`crate::eviction::EvictionPolicy::is_thrashing`].
    pub is_thrashing: &'a dyn Fn() -> bool,
}

/// A read-ahead policy.
pub trait Prefetcher: Send {
    /// What to fetch for a fault on `page`, which may be `under_way` because it was requested ahead. `limit(page)` is
    /// the most pages that one request from `page` on may fetch; 0 past the window's end.
    fn advise(&mut self, page: u64, under_way: bool, limit: &dyn Fn(u64) -> u32) -> Advice;

    /// As [`advise`](Self::advise), for policies that tell threads apart.
    fn advise_touch(&mut self, touch: &Touch<'_>) -> Advice {
        self.advise(touch.page, touch.under_way, touch.limit)
    }

    /// Whether the neighbours of an unpredicted page may be fetched on a link with a long round trip.
    fn may_read_around(&self) -> bool {
        false
    }

    /// Sets how many batches are requested ahead of a scan without others beside it. Far home nodes need more than
    /// [`BATCHES_AHEAD`], or the link is empty while each request travels.
    fn set_batches_ahead(&mut self, _batches: usize) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;
    use std::sync::Arc;

    const PAGES: u64 = 4096;
    const EXTENT_PAGES: u64 = 512;

    /// Returns the number of faults and of pages fetched.
    ///
    /// Touches the pages of `trace` in order, on a window that is empty at first. Pages requested ahead are left in the
    /// socket, as with a slow home node, until a fault on one of them brings its batch, or all single pages that were
    /// requested together.
    fn replay(prefetcher: &mut dyn Prefetcher, trace: &[u64]) -> (usize, usize) {
        let limit = |page: u64| {
            if page < PAGES { (EXTENT_PAGES - page % EXTENT_PAGES).min(u64::from(WINDOW_PAGES_MAX)) as u32 } else { 0 }
        };
        let pages_of = |run: Run| {
            assert!(run.count <= limit(run.first), "{run:?}");
            run.first..run.first + u64::from(run.count)
        };
        let mut resident = HashSet::new();
        let mut in_flight: Vec<HashSet<u64>> = Vec::new();
        let mut requested = HashSet::new();
        let mut faults = 0;
        for &page in trace {
            if resident.contains(&page) {
                continue;
            }
            faults += 1;
            let under_way = in_flight.iter().position(|batch| batch.contains(&page));
            let advice = prefetcher.advise(page, under_way.is_some(), &limit);
            match under_way {
                Some(index) => resident.extend(in_flight.remove(index)),
                None => {
                    assert!(advice.now >= 1, "{advice:?} at {page}");
                    let now = pages_of(Run { first: page, count: advice.now });
                    resident.extend(now.clone());
                    requested.extend(now);
                }
            }
            let (singles, batches): (Vec<Run>, Vec<Run>) = advice.ahead.runs().partition(|run| run.count == 1);
            in_flight.push(singles.into_iter().flat_map(pages_of).collect());
            in_flight.extend(batches.into_iter().map(|run| pages_of(run).collect()));
            requested.extend(advice.ahead.runs().flat_map(pages_of));
        }
        (faults, requested.len())
    }

    fn shuffled(count: u64) -> Vec<u64> {
        let mut pages: Vec<u64> = (0..count).collect();
        let mut state = 0x9E37_79B9_7F4A_7C15u64;
        for index in (1..pages.len()).rev() {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            pages.swap(index, (state >> 33) as usize % (index + 1));
        }
        pages
    }

    /// The trace of a program that scans two arrays side by side and reads a table at random.
    fn mixed() -> Vec<u64> {
        let table = shuffled(256);
        (0..512).flat_map(|step| [step, 1024 + step, 3072 + table[step as usize % 256] * 2]).collect()
    }

    /// How many whole blocks are fetched if none of the pages is here.
    fn blocks_fetched(pages: &[u64], prefetcher: &mut DenseReadahead) -> usize {
        let advice = pages.iter().map(|&page| prefetcher.advise(page, false, &|_| WINDOW_PAGES_MAX));
        advice.filter(|advice| advice.ahead.runs().any(|run| run.count == WINDOW_PAGES_MAX)).count()
    }

    #[test]
    fn blocks_are_left_alone_when_they_push_out_each_other() {
        let mut prefetcher = DenseReadahead::new(PAGES);
        let pages = shuffled(PAGES);
        assert!((1..64).contains(&blocks_fetched(&pages, &mut prefetcher)));
        assert_eq!(blocks_fetched(&pages, &mut prefetcher), 0);
    }

    #[test]
    fn one_refetched_block_does_not_pause_block_readahead() {
        let mut prefetcher = DenseReadahead::new(PAGES);
        let dense_faults = |block: u64| [3, 40, 17, 58, 9, 31].map(|page| block * 64 + page);
        let fetched = [0, 20, 0, 50, 7].map(|block| blocks_fetched(&dense_faults(block), &mut prefetcher));
        assert_eq!(fetched, [1; 5]);
    }

    /// How many of `count` scattered dense blocks, from the `first` on, are fetched.
    fn dense_blocks_fetched(prefetcher: &mut DenseReadahead, first: u64, count: u64, is_thrashing: bool) -> usize {
        let pages =
            (0..count).flat_map(|index| [3, 40, 17, 58, 9, 31].map(|page| (first + index) * 37 % 1009 * 64 + page));
        let (limit, is_resident, is_thrashing) = (&|_| WINDOW_PAGES_MAX, &|_| false, &|| is_thrashing);
        pages
            .map(|page| {
                prefetcher.advise_touch(&Touch { page, thread: 0, under_way: false, limit, is_resident, is_thrashing })
            })
            .filter(|advice| advice.ahead.runs().any(|run| run.count == WINDOW_PAGES_MAX))
            .count()
    }

    #[test]
    fn thrashing_stops_block_readahead_when_its_credit_is_spent() {
        let fetched = dense_blocks_fetched(&mut DenseReadahead::new(1 << 20), 0, 200, true);
        assert!((32..40).contains(&fetched), "{fetched}");
    }

    #[test]
    fn block_readahead_that_has_worked_outlasts_brief_thrashing() {
        let mut prefetcher = DenseReadahead::new(1 << 20);
        assert_eq!(
            [(0, false), (200, true)].map(|(first, is_thrashing)| dense_blocks_fetched(
                &mut prefetcher,
                first,
                200,
                is_thrashing
            )),
            [200; 2]
        );
    }

    #[test]
    fn blocks_are_left_alone_when_the_working_set_has_no_capacity() {
        let in_half: Vec<u64> = shuffled(PAGES / 2);
        let mut prefetcher = DenseReadahead::new(PAGES * 5 / 8);
        assert!(blocks_fetched(&in_half, &mut prefetcher) > 16);
        let mut prefetcher = DenseReadahead::new(PAGES * 5 / 8);
        assert_eq!(blocks_fetched(&shuffled(PAGES), &mut prefetcher), 0);
    }

    #[test]
    fn slow_scan_keeps_read_ahead() {
        let mut prefetcher = SequentialReadahead::default();
        let limit = |page: u64| (PAGES - page).min(u64::from(WINDOW_PAGES_MAX)) as u32;
        let (mut page, mut faults) = (0, 0);
        while page < PAGES {
            // Everything requested has arrived before the next page is touched.
            let advice = prefetcher.advise(page, false, &limit);
            page += advice.ahead.runs().fold(u64::from(advice.now), |pages, run| pages + u64::from(run.count));
            faults += 1;
        }
        assert_eq!(faults, 27);
    }

    #[test]
    fn far_home_gets_more_requests_ahead() {
        let mut prefetcher = SequentialReadahead::default();
        let limit = |page: u64| (PAGES - page).min(u64::from(WINDOW_PAGES_MAX)) as u32;
        let mut pages_ahead = |batches| {
            prefetcher.set_batches_ahead(batches);
            let mut ahead = HashSet::new();
            for page in 0..PAGES / 2 {
                let advice = prefetcher.advise(page, ahead.contains(&page), &limit);
                ahead.extend(page..page + u64::from(advice.now));
                ahead.extend(advice.ahead.runs().flat_map(|run| run.first..run.first + u64::from(run.count)));
            }
            ahead.len() as u64 - PAGES / 2
        };
        let near = pages_ahead(2);
        assert_eq!(pages_ahead(6) - near, 4 * u64::from(WINDOW_PAGES_MAX));
    }

    /// The faults of `threads` threads that take turns, each with a scan of `PAGES` pages in which `resident` holds.
    fn faults_of_scans(threads: u32, resident: impl Fn(u64) -> bool) -> u64 {
        let mut prefetcher = DenseReadahead::new(0);
        let mut fetched = HashSet::new();
        let mut faults = 0;
        for (step, thread) in (0..PAGES).flat_map(|step| (0..threads).map(move |thread| (step, thread))) {
            let page = u64::from(thread) * 2 * PAGES + step;
            if !resident(page) && !fetched.contains(&page) {
                let (limit, is_resident) = (&|_| WINDOW_PAGES_MAX, &|mut pages: Range<u64>| pages.all(&resident));
                let touch = Touch { page, thread, under_way: false, limit, is_resident, is_thrashing: &|| false };
                let advice = prefetcher.advise_touch(&touch);
                fetched.extend((page..page + u64::from(advice.now)).chain(advice.ahead.runs().flat_map(Run::pages)));
                faults += 1;
            }
        }
        faults
    }

    #[test]
    fn each_of_300_threads_keeps_its_scan() {
        assert!(faults_of_scans(300, |_| false) < 300 * PAGES / 64);
    }

    #[test]
    fn scan_continues_across_resident_pages() {
        // Only the first 8 pages of every 256 are missing: a scan that started anew would fault three times for each.
        assert!(faults_of_scans(1, |page| page % 256 >= 8) <= PAGES / 256 + 3);
    }

    #[test]
    fn fault_inside_a_recorded_round_starts_no_short_round() {
        let order: Vec<_> = (0..100).map(|index| Run { first: index * 7, count: 1 }).collect();
        let mut prefetcher = RecordedReadahead::new(order.into(), PAGES);
        let round = |index: u64| prefetcher.advise(index * 7, index > 0, &|_| 1).ahead.runs().count();
        assert_eq!([0, 1, 4, 17].map(round), [16, 16, 0, 16]);
    }

    #[test]
    fn recorded_order_is_followed() {
        let trace = shuffled(PAGES);
        let order: Arc<[Run]> = trace.iter().map(|&first| Run { first, count: 1 }).collect();
        assert_eq!(replay(&mut RecordedReadahead::new(Arc::clone(&order), PAGES), &trace), (257, 4096));
        // Another program does not fetch more than it would without the order.
        let (faults, fetched) =
            replay(&mut RecordedReadahead::new(order, PAGES), &(0..PAGES / 4).collect::<Vec<u64>>());
        assert!(faults <= 1024 && fetched <= 4096, "{faults} faults, {fetched} pages");
        let scan = vec![Run { first: 0, count: 4 }, Run { first: 4, count: 64 }, Run { first: 68, count: 64 }];
        assert_eq!(replay(&mut RecordedReadahead::new(scan.into(), PAGES), &(0..132).collect::<Vec<u64>>()), (3, 132));
    }

    /// A trace's name, its pages, and the faults and pages fetched: without read-ahead, sequential, strided, dense.
    type Recorded = (&'static str, Vec<u64>, [(usize, usize); 4]);

    #[test]
    fn prefetchers_on_recorded_traces() {
        let every = |stride: usize| (0..PAGES).step_by(stride).collect::<Vec<u64>>();
        let backwards = |pages: Vec<u64>| pages.into_iter().rev().collect::<Vec<u64>>();
        // A sort reads from both ends towards the middle.
        let two_ends: Vec<u64> = (0..PAGES / 2).flat_map(|step| [step, PAGES - 1 - step]).collect();
        let column_of_three: Vec<u64> = (0..64).flat_map(|row| [row * 60, row * 60 + 7, row * 60 + 21]).collect();
        let table: [Recorded; 10] = [
            ("sequential", every(1), [(4096, 4096), (70, 4096), (70, 4096), (70, 4096)]),
            ("backwards", backwards(every(1)), [(4096, 4096), (70, 4096), (70, 4096), (70, 4096)]),
            ("two ends", two_ends, [(4096, 4096), (76, 4096), (76, 4096), (76, 4096)]),
            ("every 3rd", every(3), [(1366, 1366), (1366, 1366), (70, 4090), (70, 4090)]),
            ("every 16th", every(16), [(256, 256), (256, 256), (21, 256), (21, 256)]),
            ("every 16th, backwards", backwards(every(16)), [(256, 256), (256, 256), (21, 256), (21, 256)]),
            ("every 600th", every(600), [(7, 7), (7, 7), (5, 7), (5, 7)]),
            ("three columns", column_of_three, [(192, 192), (192, 192), (27, 206), (27, 206)]),
            ("random", shuffled(PAGES), [(4096, 4096), (4096, 4096), (4096, 4096), (448, 4096)]),
            ("mixed", mixed(), [(1280, 1280), (284, 1408), (273, 1457), (86, 1667)]),
        ];
        for (name, trace, expected) in table {
            let prefetchers: [Box<dyn Prefetcher>; 4] = [
                Box::new(NoReadahead),
                Box::<SequentialReadahead>::default(),
                Box::<StridedReadahead>::default(),
                Box::new(DenseReadahead::new(PAGES)),
            ];
            let outcomes = prefetchers.map(|mut prefetcher| replay(prefetcher.as_mut(), &trace));
            assert_eq!(outcomes, expected, "{name}");
        }
    }
}
