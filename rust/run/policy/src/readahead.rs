//! Decides what one fault brings in.
//!
//! The page table is the only history. A sequential scan leaves a run of resident pages behind it, and clustered accesses leave
//! resident neighbours, because blocks are evicted whole. So any number of threads can scan, over any amount of memory.

use std::ops::Range;

use weft_paging::page_bits::bits_between;
use weft_paging::residency::BLOCK_PAGES;

use crate::address_space::{AddressSpace, Block};
use crate::pages::Pages;

/// 64 KiB take about twice as long to fetch as one page.
const CLUSTER_PAGES: u64 = 16;
/// With this many resident pages in a cluster or a block, the rest of it is brought in.
const CLUSTER_HITS: u64 = 2;
const BLOCK_HITS: u64 = 32;
/// A shorter run is no evidence of a scan.
const RUN_PAGES_MIN: u64 = 4;
/// If so many of the last 64 blocks had just been evicted, the working set does not fit. A neighbour then only displaces a page
/// that is as likely to be needed, and short runs occur by chance.
const THRASHING_REFAULTS: u32 = 48;
const THRASHING_RUN_PAGES: u64 = 48;
/// 2 MiB keep a link of 10 Gbit/s busy for 1.7 ms.
const FETCHED_PAGES_MAX: u64 = 512;
/// About the most pages of a [`Plan::Zero`], and never twice as many. Larger fills save little, and delay other faults.
pub const ZEROED_PAGES_MAX: u64 = 128;

/// How to resolve a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Install zeros in these pages, which include the faulting one.
    Zero(Range<u64>),
    /// Bring these evicted pages back, in this order. The first include the faulting page, unless that is loading.
    Fetch(Vec<Pages>),
}

impl Plan {
    /// Whether it brings so few pages that waking threads costs more than they do.
    pub fn is_small(&self) -> bool {
        CLUSTER_PAGES
            >= match self {
                Self::Zero(pages) => pages.end - pages.start,
                Self::Fetch(wanted) => wanted.iter().map(|pages| pages.count()).sum(),
            }
    }
}

impl AddressSpace {
    /// Whether most of its faults are in blocks that were just evicted.
    pub fn is_thrashing(&self) -> bool {
        self.refaults.count_ones() >= THRASHING_REFAULTS
    }

    /// The plan for a fault, with about `window_max` pages at most.
    pub(crate) fn plan(&self, page: u64, window_max: u64) -> Plan {
        let one = Pages::one(page);
        let block = self.block(one.block);
        if block.evicted() & one.bits != 0 {
            let is_end = |number, block: &Block| block.evicted() & !self.loading(number);
            let window = self.window(page, window_max.min(FETCHED_PAGES_MAX), is_end);
            let evicted = self.select(window, Block::evicted).map(|pages| pages.and(!self.loading(pages.block)));
            let mut wanted: Vec<_> = evicted.filter(|pages| pages.bits != 0).collect();
            wanted.sort_by_key(|pages| pages.block.abs_diff(one.block));
            return Plan::Fetch(wanted);
        }
        // A resident page is missing if it was installed between the report of a `madvise` and its effect.
        let Some(mapping) = self.registered.get(&page).filter(|_| block.resident & one.bits == 0) else {
            return Plan::Zero(page..page + 1);
        };
        let used = |block: &Block| block.resident | block.stored;
        let window = self.window(page, window_max.min(ZEROED_PAGES_MAX), |_, block| !used(block));
        let below = self.select(window.start..page, used).last().map(|it| it.page(it.bits.ilog2() as usize) + 1);
        let above = self.select(page..window.end, used).next().map(|it| it.page(it.bits.trailing_zeros() as usize));
        Plan::Zero(below.unwrap_or(window.start).max(mapping.start)..above.unwrap_or(window.end).min(mapping.end))
    }

    /// The pages that are likely to be touched next. `is_end` selects the pages that a scan cannot have passed.
    fn window(&self, page: u64, window_max: u64, is_end: impl Fn(u32, &Block) -> u64) -> Range<u64> {
        let aligned = |unit: u64| page / unit * unit..(page / unit + 1) * unit;
        let [below, above] = [false, true].map(|upwards| self.run_beside(page, upwards, 2 * window_max, &is_end));
        let resident = Pages::one(page).with(self.block(Pages::one(page).block).resident);
        let len = (below.max(above) / 2).min(window_max);
        let unit = if len < BLOCK_PAGES { CLUSTER_PAGES } else { BLOCK_PAGES };
        match () {
            () if window_max < CLUSTER_PAGES => aligned(1),
            () if self.is_thrashing() && below.max(above) < THRASHING_RUN_PAGES => aligned(1),
            () if below.min(above) >= RUN_PAGES_MIN => aligned(CLUSTER_PAGES),
            () if below >= RUN_PAGES_MIN => page..(page + len).next_multiple_of(unit),
            () if above >= RUN_PAGES_MIN => (page + 1).saturating_sub(len) / unit * unit..page + 1,

            () if resident.count() >= BLOCK_HITS => aligned(BLOCK_PAGES),
            () if resident.within(&aligned(CLUSTER_PAGES)).count() >= CLUSTER_HITS => aligned(CLUSTER_PAGES),
            () => aligned(1),
        }
    }

    /// Counts the resident pages on one side of `page`, up to the first that `is_end`, a block without any, or about `most`.
    fn run_beside(&self, page: u64, upwards: bool, most: u64, is_end: impl Fn(u32, &Block) -> u64) -> u64 {
        let outwards = |bits: u64| if upwards { bits } else { bits.reverse_bits() };
        let (mut number, mut count) = (Pages::one(page).block, 0);
        let mut skipped = u64::from(outwards(Pages::one(page).bits).trailing_zeros()) + 1;
        for _ in 0..=most.div_ceil(BLOCK_PAGES) {
            let block = self.block(number);
            let end = u64::from((outwards(is_end(number, block)) & bits_between(skipped, 64)).trailing_zeros());
            count += u64::from((outwards(block.resident) & bits_between(skipped, end)).count_ones());
            if end < BLOCK_PAGES || skipped == 0 && block.resident == 0 {
                break;
            }
            (number, skipped) = (number.wrapping_add_signed(if upwards { 1 } else { -1 }), 0);
        }
        count
    }
}
