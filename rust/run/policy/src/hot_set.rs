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
/// From this share of early returns on, readahead is displacing a working set, and not only data that is streamed.
const SEVERE_PERCENT: u64 = 20;
/// Until then, readahead pays if it saves a fault in a cluster. Afterwards it must beat every stride of the hot set.
const MILD: Demands = Demands { dense_percent: 15, sample_blocks: 127 };
const SEVERE: Demands = Demands { dense_percent: 62, sample_blocks: 31 };
/// A zone's estimate follows about so many of its last clusters.
const ZONE_CLUSTERS: u64 = 16;
/// The fixed-point unit of the averages.
const ONE: u64 = 256;
const CLUSTERS: usize = 4;

/// What a zone must show to get readahead.
#[derive(Clone, Copy)]
struct Demands {
    /// It is *dense* if this share of the neighbours is used.
    dense_percent: u64,
    /// One block in so many still gets no readahead, to show when that ends. It is prime, to follow no stride.
    sample_blocks: u32,
}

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
    /// The samples of all zones, which stand for one that has none yet.
    all: Zone,
}

impl HotSet {
    /// Whether zones decide about readahead now.
    fn is_contended(&self) -> bool {
        100 * self.early >= CONTENDED_PERCENT * RETURNS * ONE
    }

    /// Whether only zones that use most of their pages get readahead now.
    pub fn is_severe(&self) -> bool {
        100 * self.early >= SEVERE_PERCENT * RETURNS * ONE
    }

    /// Whether a fault on this evicted page gets no neighbours, unless it continues a scan.
    pub fn withholds(&self, page: Pages, block: &Block) -> bool {
        self.is_contended()
            && (page.block.is_multiple_of(self.demands().sample_blocks)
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
        // A scan that single faults have led up to is taken to use the rest of its cluster.
        let is_led_up_to = block.returns.latest.is_power_of_two() && pages.bits & neighbours(block.returns.latest) != 0;
        if (pages.count() == 1 || is_led_up_to) && self.withholds(pages, block) {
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

    fn demands(&self) -> Demands {
        if self.is_severe() { SEVERE } else { MILD }
    }

    fn is_dense(&self, block: u32) -> bool {
        let zone = self.zones.get(&(block / ZONE_BLOCKS)).unwrap_or(&self.all);
        zone.withheld > 0 && 100 * zone.used >= self.demands().dense_percent * zone.withheld
    }

    /// The first page of a cluster begins a sample, and each further one is a neighbour that was used.
    fn measure(&mut self, pages: Pages, block: &Block, sampled_at: &mut Option<NonZeroU64>, now: Moment) {
        let cluster = pages.with(cluster_bits(cluster_of(pages)));
        let others = cluster.and(block.stored & !pages.bits).count();
        let is_first = cluster.and(block.resident).bits == 0 && pages.count() == 1 && others > 0;
        let is_soon = sampled_at.is_some_and(|at| now.arrivals - at.get() < now.limit / SOON_PART);
        if !is_first && !is_soon {
            return;
        }
        for zone in [self.zones.entry(pages.block / ZONE_BLOCKS).or_insert(self.all), &mut self.all] {
            if is_first {
                zone.withheld = zone.withheld - zone.withheld / ZONE_CLUSTERS + others * ONE;
                zone.used -= zone.used / ZONE_CLUSTERS;
            } else {
                zone.used += cluster.and(pages.bits).count() * ONE;
            }
        }
        if is_first {
            *sampled_at = NonZeroU64::new(now.arrivals);
        }
    }
}

fn neighbours(bits: u64) -> u64 {
    bits << 1 | bits >> 1
}

fn cluster_of(page: Pages) -> usize {
    page.bits.trailing_zeros() as usize / CLUSTER_PAGES as usize
}

fn cluster_bits(cluster: usize) -> u64 {
    ((1 << CLUSTER_PAGES) - 1) << (cluster as u64 * CLUSTER_PAGES)
}
