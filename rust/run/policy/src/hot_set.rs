//! Keeps readahead and block-wise eviction from pushing out a process's hot pages.
//!
//! While pages return soon after they made room for fetched ones, memory is *contended*, and every page that is read ahead in vain
//! costs a fault. Then readahead is withheld, except for scans and in zones where faults show that neighbours are used. A page that
//! returns at once is *hot*, and outlasts the next evictions of its block.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Range;

use crate::address_space::Block;
use crate::pages::Pages;
use crate::readahead::CLUSTER_PAGES;

/// A page returns at once if less than this part of the limit was evicted after it.
const AT_ONCE_PART: u64 = 32;
/// The same for a return that shows contention.
const EARLY_PART: u64 = 8;
/// Memory is contended while this share of about the last `RETURNS` returns is early. A cold set twice the limit gives as many.
const CONTENDED_PERCENT: u64 = 6;
const RETURNS: u64 = 256;
/// 16 MiB.
const ZONE_BLOCKS: u32 = 64;
/// A neighbour counts as used if it is touched before this part of the limit has arrived. In a longer time, any page may be.
const SOON_PART: u64 = 16;
/// Readahead pays where this share of the neighbours is used. It is above half, so that no stride of the hot set reaches it.
const DENSE_PERCENT: u64 = 55;
/// A zone's estimate follows about so many of its last clusters.
const ZONE_CLUSTERS: u64 = 16;
/// In a dense zone, one block in so many still gets no readahead, to show when that ends. It is prime, to follow no stride.
const SAMPLE_BLOCKS: u32 = 31;
/// The fixed-point unit of the averages.
const ONE: u64 = 256;
const CLUSTERS: usize = 4;

/// How the pages of one block have returned.
#[derive(Clone, Copy, Debug, Default)]
pub struct Returns {
    /// The pages that arrived last. A scan faults next to them.
    pub latest: u64,
    /// Resident pages that returned at once, alone or in a dense zone.
    pub hot: u64,
    /// The job's count of evicted pages when the block last made room for fetched pages.
    displaced_at: Option<NonZeroU64>,
    /// For each cluster that is measured, when its first page returned.
    sampled_at: [Option<NonZeroU64>; CLUSTERS],
    /// The cluster whose hot pages were evicted last, and whether it had any.
    tested: (u8, bool),
}

impl Returns {
    /// The pages that stay while the block is evicted. One cluster's hot pages are evicted each time, to see whether they still
    /// are. If those of the last time have not returned at once, the program has moved on, and none stay.
    pub fn keep(&mut self) -> u64 {
        let (last, had_hot) = self.tested;
        if had_hot && self.hot & cluster_bits(last.into()) == 0 {
            self.hot = 0;
        }
        let next = (last + 1) % CLUSTERS as u8;
        self.tested = (next, self.hot & cluster_bits(next.into()) != 0);
        self.hot & !cluster_bits(next.into())
    }
}

/// Of the pages that readahead would have brought, in units of [`ONE`], how many the program has touched soon.
#[derive(Clone, Copy, Debug, Default)]
struct Zone {
    withheld: u64,
    used: u64,
}

/// The counters of the job and the process when pages arrive.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub arrivals: u64,
    pub evictions: u64,
    pub limit: u64,
}

/// What one process's returns show.
#[derive(Debug, Default)]
pub struct HotSet {
    /// Whether the last pages that arrived were fetched, and not new.
    is_fetching: bool,
    /// How many of the last [`RETURNS`] were early, in units of [`ONE`].
    early: u64,
    zones: BTreeMap<u32, Zone>,
}

impl HotSet {
    /// Whether zones decide about readahead now.
    pub fn is_contended(&self) -> bool {
        100 * self.early >= CONTENDED_PERCENT * RETURNS * ONE
    }

    /// Whether a fault on this evicted page gets no neighbours, unless it continues a scan.
    pub fn withholds(&self, page: Pages, block: &Block) -> bool {
        self.is_contended()
            && (page.block.is_multiple_of(SAMPLE_BLOCKS)
                || block.returns.sampled_at[cluster_of(page)].is_some()
                || !self.is_dense(page.block))
    }

    /// Called before pages become resident. Returns the block's new record.
    pub fn note_arrival(&mut self, pages: Pages, block: &Block, now: Moment) -> Returns {
        let mut returns = Returns { latest: pages.bits, ..block.returns };
        self.is_fetching = block.stored & pages.bits != 0;
        if !self.is_fetching {
            return returns;
        }
        let is_within = |part| returns.displaced_at.is_some_and(|at| now.evictions - at.get() < now.limit / part);
        let (is_early, is_at_once) = (is_within(EARLY_PART), is_within(AT_ONCE_PART));
        if is_at_once && (pages.count() == 1 || self.is_contended() && self.is_dense(pages.block)) {
            returns.hot |= pages.bits;
        }
        if pages.count() == 1 && self.withholds(pages, block) {
            self.measure(pages, block, &mut returns.sampled_at[cluster_of(pages)], now);
        }
        self.early = self.early - self.early / RETURNS + if is_early { ONE } else { 0 };
        returns
    }

    /// Called when pages of a block are evicted, with the job's new count of evicted pages.
    pub fn note_eviction(&self, returns: Returns, evictions: u64) -> Returns {
        let displaced_at = NonZeroU64::new(evictions).filter(|_| self.is_fetching);
        Returns { displaced_at, sampled_at: [None; CLUSTERS], ..returns }
    }

    /// The blocks that share a zone with this one.
    pub fn zone_of(block: u32) -> Range<u32> {
        block / ZONE_BLOCKS * ZONE_BLOCKS..(block / ZONE_BLOCKS + 1) * ZONE_BLOCKS
    }

    /// Forgets the zone of a block, when it has no memory left.
    pub fn forget_zone(&mut self, block: u32) {
        self.zones.remove(&(block / ZONE_BLOCKS));
    }

    fn is_dense(&self, block: u32) -> bool {
        self.zones.get(&(block / ZONE_BLOCKS)).is_some_and(|zone| 100 * zone.used >= DENSE_PERCENT * zone.withheld)
    }

    /// The first page of a cluster begins a sample, and each further one is a neighbour that was used.
    fn measure(&mut self, page: Pages, block: &Block, sampled_at: &mut Option<NonZeroU64>, now: Moment) {
        let cluster = page.with(cluster_bits(cluster_of(page)));
        let neighbours = cluster.and(block.stored & !page.bits).count();
        if cluster.and(block.resident).bits == 0 && neighbours > 0 {
            let zone = self.zones.entry(page.block / ZONE_BLOCKS).or_default();
            zone.withheld = zone.withheld - zone.withheld / ZONE_CLUSTERS + neighbours * ONE;
            zone.used -= zone.used / ZONE_CLUSTERS;
            *sampled_at = NonZeroU64::new(now.arrivals);
        } else if sampled_at.is_some_and(|at| now.arrivals - at.get() < now.limit / SOON_PART) {
            self.zones.entry(page.block / ZONE_BLOCKS).and_modify(|zone| zone.used += ONE);
        }
    }
}

fn cluster_of(page: Pages) -> usize {
    page.bits.trailing_zeros() as usize / CLUSTER_PAGES as usize
}

fn cluster_bits(cluster: usize) -> u64 {
    ((1 << CLUSTER_PAGES) - 1) << (cluster as u64 * CLUSTER_PAGES)
}
