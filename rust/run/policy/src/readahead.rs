//! Decides what one fault brings in.
//!
//! The page table is most of the history. A sequential scan leaves a run of resident pages behind it, and clustered accesses leave
//! resident neighbours, because blocks are evicted whole. So any number of threads can scan, over any amount of memory.

use std::ops::Range;

use weft_paging::page_bits::bits_between;
use weft_paging::residency::BLOCK_PAGES;

use crate::address_space::{AddressSpace, Block};
use crate::groups::{GROUP_PAGES, is_one_group};
use crate::history::is_sample;
use crate::hot_set::{Pressure, Returns};
use crate::pages::{CLUSTER_PAGES, Pages};

/// With this many resident pages in a cluster or a block, the rest of it is brought in.
const CLUSTER_HITS: u64 = 1;
const BLOCK_HITS: u64 = 32;
/// The same for a cluster, while the process uses [groups](crate::groups).
const GROUPED_CLUSTER_HITS: u64 = 2 * GROUP_PAGES;
/// From this [locality](crate::history::Locality) on, one fault brings its cluster, or its block.
const CLUSTER_PERCENT: u64 = 40;
const BLOCK_PERCENT: u64 = 85;
/// A page is touched soon after another if this part of the limit has not arrived in between.
const SOON_PART: u64 = 16;
/// An eviction is recent until this part of the limit was evicted after it.
const RECENT_PART: u64 = 4;
/// A shorter run is no evidence of a scan.
const RUN_PAGES_MIN: u64 = 4;
/// A scan is expected to continue for this part of its length.
const RUN_PART: u64 = 3;
/// If so many of the last 64 blocks were evicted too early, the working set does not fit. A neighbour then only displaces a page
/// that is as likely to be needed, and short runs occur by chance.
const THRASHING_REFAULTS: u32 = 48;
const THRASHING_RUN_PAGES: u64 = 64;
/// Below so many pages, a round trip costs more than compressing them. It takes 2,700 single pages to reach half of the maximum.
const SCATTERED_PAGES: u64 = 4;
const SCATTER_MAX: u64 = 16_384;
/// 2 MiB keep a link of 10 Gbit/s busy for 1.7 ms.
const FETCHED_PAGES_MAX: u64 = 512;
/// About the most pages of a [`Plan::Zero`], and never twice as many. Larger fills save little, and delay other faults.
pub const ZEROED_PAGES_MAX: u64 = 256;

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
        self.count() <= CLUSTER_PAGES
    }

    /// How many pages it brings.
    pub fn count(&self) -> u64 {
        match self {
            Self::Zero(pages) => pages.end - pages.start,
            Self::Fetch(wanted) => wanted.iter().map(|pages| pages.count()).sum(),
        }
    }
}

impl AddressSpace {
    /// Called before pages become resident. Returns the block's new record.
    pub(crate) fn note_arrival(&mut self, pages: Pages, now @ Pressure { evictions, limit }: Pressure) -> Returns {
        let mut history = std::mem::take(&mut self.history);
        let block = self.block(pages.block);
        if block.resident == 0 || block.evicted_at.is_some() {
            let is_recent = block.evicted_at.is_some_and(|at| evictions - at.get() < limit / RECENT_PART);
            history.refaults = history.refaults << 1 | u64::from(is_recent || block.was_sparse);
        }
        history.time += pages.count();
        let is_new = block.stored & pages.bits == 0;
        if !is_new {
            history.scatter = (history.scatter + SCATTERED_PAGES).saturating_sub(pages.count()).min(SCATTER_MAX);
        }
        let locality = if is_new { &mut history.new } else { &mut history.evicted };
        locality.update(history.time.saturating_sub(limit / SOON_PART), |number| {
            let Block { resident: resident @ 1.., stored, .. } = *self.block(number) else { return None };
            let all = if is_new { resident | !stored } else { resident | stored };
            Some((100 * resident.count_ones() / all.count_ones()).into())
        });
        if block.resident == 0 && is_one_group(pages) {
            locality.watch(pages.block, history.time);
        }
        let beside = [pages.page(0).saturating_sub(1), pages.page(BLOCK_PAGES as usize)].map(Pages::one);
        let is_fresh = |page: &Pages| history.hot_set.is_fresh(*page, &self.block(page.block).returns, now);
        let is_scan = pages.count() == BLOCK_PAGES && beside.iter().any(is_fresh);
        let returns = history.hot_set.note_arrival(pages, block.evicted(), &block.returns, is_scan, now);
        self.history = history;
        returns
    }

    /// Whether its working set does not fit, and readahead has not helped for a while.
    pub fn is_thrashing(&self) -> bool {
        self.is_refaulting() && self.history.scatter > SCATTER_MAX / 2
    }

    /// Whether most of its faults are in blocks that were evicted too early.
    fn is_refaulting(&self) -> bool {
        self.history.refaults.count_ones() >= THRASHING_REFAULTS
    }

    /// The plan for a fault, with about `window_max` pages at most.
    pub(crate) fn plan(&self, page: u64, window_max: u64, now: Pressure) -> Plan {
        let one = Pages::one(page);
        let block = self.block(one.block);
        if block.evicted() & one.bits != 0 {
            let window = self.window(page, window_max.min(FETCHED_PAGES_MAX), false, now);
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
        let window = self.window(page, window_max.min(ZEROED_PAGES_MAX), true, now);
        let below = self.select(window.start..page, used).last().map(|it| it.page(it.bits.ilog2() as usize) + 1);
        let above = self.select(page..window.end, used).next().map(|it| it.page(it.bits.trailing_zeros() as usize));
        Plan::Zero(below.unwrap_or(window.start).max(mapping.start)..above.unwrap_or(window.end).min(mapping.end))
    }

    /// The pages that are likely to be touched after this one, which `is_new` or evicted.
    fn window(&self, page: u64, window_max: u64, is_new: bool, now: Pressure) -> Range<u64> {
        // The pages that a scan cannot have passed.
        let is_end =
            |number, it: &Block| if is_new { !(it.resident | it.stored) } else { it.evicted() & !self.loading(number) };
        let locality = if is_new { &self.history.new } else { &self.history.evicted };
        let aligned = |unit: u64| page / unit * unit..(page / unit + 1) * unit;
        let [below, above] = [false, true].map(|upwards| self.run_beside(page, upwards, RUN_PART * window_max, is_end));
        let resident = Pages::one(page).with(self.block(Pages::one(page).block).resident);
        let (run, percent) = (below.max(above), locality.percent(resident.block));
        let (hot_set, behind) = (&self.history.hot_set, Pages::one(if below > above { page - 1 } else { page + 1 }));
        let continues = run >= RUN_PAGES_MIN && hot_set.is_fresh(behind, &self.block(behind.block).returns, now);
        let returns = &self.block(resident.block).returns;
        let is_grouped = !is_new && self.history.groups.are_used();
        let is_watched = is_sample(resident.block) && resident.within(&aligned(GROUP_PAGES)).bits == 0;
        let (least, hits_min) = match is_grouped {
            true => (if is_watched || window_max < CLUSTER_PAGES { 1 } else { GROUP_PAGES }, GROUPED_CLUSTER_HITS),
            false => (1, CLUSTER_HITS),
        };
        if !is_new && !continues && hot_set.withholds(Pages::one(page), returns, now) {
            return aligned(least);
        }
        let is_trusted = is_new || !self.is_refaulting() || run >= THRASHING_RUN_PAGES;
        let is_scan = is_trusted && run >= RUN_PAGES_MIN && below.min(above) < RUN_PAGES_MIN;
        let len = if is_scan { (run / RUN_PART).min(window_max) } else { 0 };
        let unit = match () {
            () if window_max < CLUSTER_PAGES => return aligned(1),
            () if percent >= BLOCK_PERCENT || len >= BLOCK_PAGES => BLOCK_PAGES,
            () if is_trusted && resident.count() >= BLOCK_HITS => BLOCK_PAGES,
            () if percent >= CLUSTER_PERCENT || is_scan => CLUSTER_PAGES,
            () if !is_new && hot_set.is_hot(resident.block, returns, now) => CLUSTER_PAGES,
            () if is_trusted && resident.within(&aligned(CLUSTER_PAGES)).count() >= hits_min => CLUSTER_PAGES,
            () => least,
        };
        match () {
            () if !is_scan => aligned(unit),
            () if below > above => page..(page + len).next_multiple_of(unit),
            () => (page + 1).saturating_sub(len) / unit * unit..page + 1,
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
