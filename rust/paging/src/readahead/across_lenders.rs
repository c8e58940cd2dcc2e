//! Reads ahead of a scan from all lenders at once.
//!
//! Ordinary readahead stays within a stripe or two. If many hosts scan the same region, all of them then wait for one
//! lender, while the links of the others are idle. A *band* is one stripe of each lender, and this fetches it in rounds:
//!
//! ```text
//! stripe      0         1         2         3        each has eight batches or more
//! order     2 6 ..    3 7 ..    0 4 ..    1 5 ..     the first stripe differs from host to host
//! ```
//!
//! A short scan would pay for a band that it never reads. So only a scan from the start of the region is taken for one of
//! the whole, and any other once it has covered several bands. Each fault of the scan allows a few more batches.

use std::time::{Duration, Instant};

use super::{Advice, Run, WINDOW_PAGES_MAX};

const BATCH_PAGES: u64 = WINDOW_PAGES_MAX as u64;
const STRIPE_PAGES: u64 = 512;
/// With fewer lenders, ordinary readahead reaches most of them.
const WIDTH_MIN: u64 = 3;
/// Most stripes of a band: more lenders than one host has reads in flight.
const WIDTH_MAX: u64 = 32;
/// A scan that begins within these pages begins at the start; a header may precede the data.
const START_PAGES: u64 = 256;
/// The bands that another scan must have covered, and that the budget must have capacity for.
const BANDS_MIN: u64 = 4;
/// A batch of readahead of this size shows that a fault belongs to a sequential scan.
const SCAN_BATCH_PAGES_MIN: u32 = 16;
/// The pages that may be requested between two faults of the scan: about twice as many as can be in flight.
const CREDIT_PAGES: u64 = 32 * BATCH_PAGES;
/// Each lender has at least one batch in flight. So that they do not overflow a switch's queue, batches shrink until a round
/// takes this long at the scan's rate, but not below these sizes.
const ROUND: Duration = Duration::from_millis(30);
const ROUND_PAGES_MIN: u64 = 256;
const BATCH_PAGES_MIN: u64 = 16;
/// How far a fault may lie behind what was fetched for a scan, and still continue it.
const GAP_PAGES_MAX: u64 = 17 * BATCH_PAGES;

/// Follows one scan of a window.
#[derive(Debug)]
pub struct AcrossLenders {
    lenders: u64,
    pages: u64,
    rotation: u64,
    /// The first and the last fault of the scan.
    scan: Option<(u64, u64)>,
    band: Option<Band>,
    /// When the scan's first reply arrived, the pages since then, and how many that is in the time of a round.
    arrived: Option<(Instant, u64)>,
    round_pages: u64,
}

/// The band that is being requested.
#[derive(Debug)]
struct Band {
    first: u64,
    width: u64,
    /// The current round: where its batches begin in their stripes, their size, and how many were requested.
    offset: u64,
    batch_pages: u64,
    requested: u64,
    /// How many more pages may be requested.
    credit: u64,
}

impl Band {
    fn end(&self) -> u64 {
        self.first + self.width * STRIPE_PAGES
    }
}

impl AcrossLenders {
    /// For a window of so many pages, striped over so many lenders. `rotation` is any number that differs between hosts.
    pub fn new(lenders: usize, pages: u64, rotation: u32) -> Self {
        Self {
            lenders: lenders as u64,
            pages,
            rotation: rotation.into(),
            scan: None,
            band: None,
            arrived: None,
            round_pages: 0,
        }
    }

    /// Notes a fault, and what ordinary readahead does for it. The window may have `capacity_pages` in local memory.
    pub fn note(&mut self, page: u64, advice: &Advice, capacity_pages: u64) {
        let is_scan = advice.ahead.runs().any(|run| run.first > page && run.count >= SCAN_BATCH_PAGES_MIN);
        let continued = self.scan.filter(|(_, last)| {
            let fetched = self.band.as_ref().map_or(*last, |band| band.end().max(*last));
            (is_scan || self.band.is_some()) && (*last..=fetched + GAP_PAGES_MAX).contains(&page)
        });
        let start = match continued {
            Some((start, _)) => start,
            None if is_scan => {
                (self.band, self.arrived, self.round_pages) = (None, None, 0);
                page
            }
            None => return,
        };
        self.scan = Some((start, page));
        let width = self.lenders.min(WIDTH_MAX).min(capacity_pages / BANDS_MIN / STRIPE_PAGES);
        if width < WIDTH_MIN || start >= START_PAGES && page - start < BANDS_MIN * width * STRIPE_PAGES {
            return self.band = None;
        }
        self.band.take_if(|band| band.end() <= page);
        let first = page - page % STRIPE_PAGES;
        let band = Band { first, width, offset: 0, batch_pages: 0, requested: 0, credit: 0 };
        self.band.get_or_insert(band).credit = CREDIT_PAGES;
    }

    /// Notes a reply, to measure the scan's rate.
    pub fn note_reply(&mut self, pages: u32, now: Instant) {
        let (since, arrived) = self.arrived.get_or_insert((now, 0));
        *arrived += u64::from(pages);
        self.round_pages =
            (*arrived as f64 * ROUND.div_duration_f64(ROUND + now.saturating_duration_since(*since))) as u64;
    }

    /// The next batch to request, if any is due. Some or all of its pages may be resident or under way.
    pub fn next_run(&mut self) -> Option<Run> {
        let (band, (_, position)) = (self.band.as_mut()?, self.scan?);
        while band.credit > 0 {
            if band.requested == band.width {
                (band.offset, band.requested) = (band.offset + band.batch_pages, 0);
            }
            if band.offset == STRIPE_PAGES {
                // At most one band ahead of the scan's own.
                if position < band.first || band.end() >= self.pages {
                    return None;
                }
                (band.first, band.offset) = (band.end(), 0);
            }
            if band.requested == 0 {
                let wanted = (self.round_pages.max(ROUND_PAGES_MIN) / band.width).clamp(BATCH_PAGES_MIN, BATCH_PAGES);
                // Aligned batches end with their stripe.
                band.batch_pages = 1 << wanted.ilog2().min(band.offset.trailing_zeros());
            }
            let first = band.first + (band.requested + self.rotation) % band.width * STRIPE_PAGES + band.offset;
            band.requested += 1;
            if (position..self.pages).contains(&first) {
                band.credit = band.credit.saturating_sub(band.batch_pages);
                return Some(Run { first, count: band.batch_pages.min(self.pages - first) as u32 });
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ops::Range;

    use super::*;
    use crate::readahead::{Prefetcher, SequentialReadahead};

    const PAGES: u64 = 100 * STRIPE_PAGES + 7;

    /// The batches that are fetched across eight lenders for these touches. Everything arrives at once.
    fn fetched(touches: impl Iterator<Item = u64>, capacity_pages: u64) -> Vec<Run> {
        let (mut across, mut ordinary) = (AcrossLenders::new(8, PAGES, 5), SequentialReadahead::default());
        let (mut resident, mut all) = (BTreeSet::new(), Vec::new());
        for page in touches {
            if !resident.contains(&page) {
                let advice = ordinary.advise(page, false, &|from| PAGES.saturating_sub(from).min(BATCH_PAGES) as u32);
                across.note(page, &advice, capacity_pages);
                let wide: Vec<Run> = std::iter::from_fn(|| across.next_run()).collect();
                let runs = advice.ahead.runs().chain([Run { first: page, count: advice.now }]).chain(wide.clone());
                resident.extend(runs.flat_map(Run::pages));
                all.extend(wide);
            }
        }
        all
    }

    fn pages_of(runs: &[Run]) -> u64 {
        runs.iter().map(|run| u64::from(run.count)).sum()
    }

    #[test]
    fn scan_from_the_start_is_fetched_from_all_lenders_in_turn() {
        let runs = fetched(1..PAGES, u64::MAX);
        let lenders: Vec<u64> = runs.iter().map(|run| run.first / STRIPE_PAGES % 8).collect();
        assert_eq!(lenders[..9], [5, 6, 7, 1, 2, 3, 4, 5, 6]);
        assert!(pages_of(&runs) > PAGES * 9 / 10, "it has lost the scan");
        assert!(runs.iter().all(|run| run.pages().end <= PAGES));
        assert_eq!(runs.iter().map(|run| run.first).collect::<BTreeSet<_>>().len(), runs.len());
    }

    #[test]
    fn batches_are_small_until_the_scan_is_fast() {
        let sizes = |pages_per_ms: u32| {
            let (mut across, began) = (AcrossLenders::new(16, PAGES, 0), Instant::now());
            let mut ordinary = SequentialReadahead::default();
            let mut page = 0;
            while across.band.is_none() {
                let advice = ordinary.advise(page, false, &|_| BATCH_PAGES as u32);
                across.note(page, &advice, u64::MAX);
                page = advice.ahead.runs().map(|run| run.pages().end).fold(page + u64::from(advice.now), u64::max);
            }
            let first = across.next_run().expect("it is a scan").count;
            (0..100).for_each(|ms| across.note_reply(pages_per_ms, began + Duration::from_millis(ms)));
            (first, std::iter::from_fn(|| across.next_run()).last().expect("it has credit").count)
        };
        assert_eq!([sizes(3), sizes(300)], [(16, 16), (16, 64)]);
    }

    #[test]
    fn scan_that_ends_leaves_little_unread() {
        let beyond = |scan: Range<u64>| {
            let mut runs = fetched(scan.clone(), u64::MAX);
            runs.retain(|run| run.first >= scan.end);
            pages_of(&runs)
        };
        assert_eq!([beyond(0..4), beyond(1_000..9_000)], [0, 0]);
        assert!((1..=2 * CREDIT_PAGES).contains(&beyond(0..40)));
        assert!((1..=2 * 8 * STRIPE_PAGES).contains(&beyond(1_000..30_000)));
    }

    #[test]
    fn other_patterns_and_small_budgets_fetch_nothing() {
        assert_eq!(fetched((0..PAGES).step_by(16), u64::MAX), []);
        assert_eq!(fetched((0..PAGES).rev(), u64::MAX), []);
        assert_eq!(fetched((0..PAGES).map(|page| page * 7_919 % PAGES), u64::MAX), []);
        assert_eq!(fetched(0..PAGES, 8 * STRIPE_PAGES), []);
    }
}
