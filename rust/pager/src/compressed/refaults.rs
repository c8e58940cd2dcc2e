//! Keeps pages in the window that were needed again soon after they had been evicted.
//!
//! The pager sees no reads of resident pages, so the index of a database would be evicted as often as its values. But a
//! page that is in use refaults soon: few others have been evicted since. That number is the *refault distance* of Linux
//! (`mm/workingset.c`). Such a page stays for a while, and then has to show again that it is in use.
//!
//! Under uniform access, pages refault soon by chance. Keeping those saves no fault, and leaves the other pages scattered
//! over many blocks, each of which costs system calls and TLB flushes to evict. So pages stay only while a short distance
//! predicts another.
//!
//! All times count pages that were evicted from the window.

use std::collections::BTreeMap;

use weft_paging::residency::BLOCK_PAGES;

/// A page is in use if fewer than this part of the uncompressed pages were evicted after it. With all of them, a sort waits half
/// as often again, because pages stay that refaulted by chance.
const SOON_PART: u64 = 4;
/// A generation lasts until the uncompressed pages have been replaced so many times, and a page stays for one or two generations.
/// With 12, Redis gains nothing more, and a sort keeps what it is done with.
const GENERATION_TURNS: u64 = 4;
/// At least this part of the uncompressed pages is left to those that come and go.
const PASSING_PART: u64 = 7;

/// The faults over which the rates of short distances are averaged.
const AVERAGED_FAULTS: f64 = 256.0;
/// By how much a short distance must raise that rate, as a factor and in addition. Chance seldom reaches both.
const PREDICTIVE_FACTOR: f64 = 1.25;
const PREDICTIVE_MARGIN: f64 = 0.05;
/// This rate suffices in any case: if only the hot pages fault, there are no others to compare them with.
const PREDICTIVE_RATE: f64 = 0.6;

/// Whether a page that refaulted soon is more likely than others to do so again.
struct Predictor {
    /// The pages whose last distance was short, by block.
    were_soon: BTreeMap<u32, u64>,
    /// The rate of short distances among those pages, and among the others.
    repeat_rate: f64,
    first_rate: f64,
}

impl Default for Predictor {
    fn default() -> Self {
        Self { were_soon: BTreeMap::new(), repeat_rate: 1.0, first_rate: 0.0 }
    }
}

impl Predictor {
    fn note(&mut self, block: u32, bit: u64, is_soon: bool) {
        let bits = self.were_soon.entry(block).or_default();
        let rate = if *bits & bit == 0 { &mut self.first_rate } else { &mut self.repeat_rate };
        *rate += (f64::from(u8::from(is_soon)) - *rate) / AVERAGED_FAULTS;
        *bits = if is_soon { *bits | bit } else { *bits & !bit };
    }

    fn is_predictive(&self) -> bool {
        self.repeat_rate > PREDICTIVE_RATE.min(PREDICTIVE_FACTOR * self.first_rate + PREDICTIVE_MARGIN)
    }
}

/// Pages that refaulted in one period, by block.
#[derive(Default)]
struct Generation {
    blocks: BTreeMap<u32, u64>,
    pages: u64,
}

/// The pages of one window that stay.
#[derive(Default)]
pub(crate) struct Refaults {
    newer: Generation,
    older: Generation,
    /// When the newer generation began.
    began: u32,
    predictor: Predictor,
}

impl Refaults {
    /// A fault needs a page that `distance` pages have followed out of the window, which has capacity for `uncompressed_pages`.
    pub fn note(&mut self, page: u64, distance: u64, uncompressed_pages: u64) {
        let (block, bit) = ((page / BLOCK_PAGES) as u32, 1 << (page % BLOCK_PAGES));
        let is_soon = distance < uncompressed_pages / SOON_PART;
        self.predictor.note(block, bit, is_soon);
        let has_capacity = self.newer.pages + self.older.pages < uncompressed_pages - uncompressed_pages / PASSING_PART;
        if is_soon && has_capacity && self.predictor.is_predictive() {
            *self.newer.blocks.entry(block).or_default() |= bit;
            self.newer.pages += 1;
        }
    }

    /// The pages of a block that stay `now`.
    pub fn staying(&mut self, block: u32, now: u32, uncompressed_pages: u64) -> u64 {
        let generation = uncompressed_pages.saturating_mul(GENERATION_TURNS).min(u64::from(u32::MAX / 2));
        if u64::from(now.wrapping_sub(self.began)) > generation {
            (self.older, self.began) = (std::mem::take(&mut self.newer), now);
        }
        [&self.newer, &self.older].iter().filter_map(|each| each.blocks.get(&block)).fold(0, |all, bits| all | bits)
    }

    /// Whether more than half of the `uncompressed_pages` stay.
    pub fn is_crowded(&self, uncompressed_pages: u64) -> bool {
        self.newer.pages + self.older.pages > uncompressed_pages / 2
    }

    /// Lets all pages be evicted again. Returns whether any had to stay.
    pub fn clear(&mut self) -> bool {
        std::mem::take(&mut self.newer).pages + std::mem::take(&mut self.older).pages > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_that_refaulted_soon_stays_for_two_generations_at_most() {
        let mut refaults = Refaults::default();
        refaults.note(65, 10, 100);
        refaults.note(66, 90, 100);
        assert_eq!([0, 401, 802].map(|now| refaults.staying(1, now, 100)), [0b10, 0b10, 0]);
    }

    /// How many of 4096 pages stay after 40,000 random faults. `is_soon` gets the page and a random number below 4.
    fn staying_after(is_soon: impl Fn(u64, u64) -> bool) -> u32 {
        let (mut refaults, mut state) = (Refaults::default(), 1_u64);
        for step in 0..40_000 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let (page, chance) = (state >> 52, state >> 32 & 3);
            refaults.note(page, if is_soon(page, chance) { 0 } else { u64::MAX }, 1 << 20);
            if step == 20_000 {
                refaults.clear();
            }
        }
        (0..64).map(|block| refaults.staying(block, 0, 1 << 20).count_ones()).sum()
    }

    #[test]
    fn pages_stay_only_if_short_distances_repeat() {
        let (hot, uniform) = (staying_after(|page, _| page < 1024), staying_after(|_, chance| chance == 0));
        assert!(hot > 1000 && uniform < 50, "{hot} hot pages, {uniform} by chance");
        assert!(staying_after(|_, _| true) > 4000, "only hot pages fault");
    }

    #[test]
    fn some_pages_can_always_be_evicted() {
        let mut refaults = Refaults::default();
        (0..64).for_each(|page| refaults.note(page, 0, 35));
        assert_eq!(refaults.staying(0, 0, 35).count_ones(), 30);
    }
}
