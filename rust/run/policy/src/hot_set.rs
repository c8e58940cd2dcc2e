//! Keeps readahead and block-wise eviction from pushing out a process's hot pages.
//!
//! While pages return early after they made room for fetched ones, memory is *contended*: a page that is read ahead in vain
//! displaces one that is needed. Readahead must then [earn its place](crate::density), unless it continues a scan. A page that
//! returns early is *hot*, and outlasts the next evictions of its block.
//!
//! * What if the process is allocating? New pages displace old ones whatever readahead does. So each earns the *credit* for one
//!   page of readahead without proof, which at most doubles the evictions. Scans cost no credit.
//! * What if the hot set moves? Each eviction of a block tests a quarter of its hot pages.

use std::num::NonZeroU64;

use crate::density::{Density, Return, Sample};
use crate::groups::is_one_group;
use crate::pages::{CLUSTER_PAGES, Pages};

/// A page returns early if less than this part of the limit was evicted after it.
const EARLY_PART: u64 = 8;
/// Memory is contended while this share of about the last `RETURNS` returns is early. A cold set twice the limit gives as many.
const CONTENDED_PERCENT: u64 = 6;
const RETURNS: u64 = 256;
/// The fixed-point unit of that average.
const ONE: u64 = 256;
/// A page has just arrived if fewer pages than this part of the limit have followed it.
const SOON_PART: u64 = 16;
/// A sample lasts for so many loads as this part of the limit. With fewer, a large hot table would not show its density.
const SAMPLE_PART: u64 = 4;
/// Credit is saved up to this part of the limit.
const CREDIT_PART: u64 = 4;
/// In a dense zone, one block in so many is still sampled, to show when that ends. It is prime, to follow no stride.
const SAMPLE_BLOCKS: u32 = 31;
const CLUSTERS: usize = 4;

/// The job's count of evicted pages, and its limit.
#[derive(Clone, Copy, Debug)]
pub struct Pressure {
    pub evictions: u64,
    pub limit: u64,
}

/// How the pages of one block have returned.
#[derive(Clone, Copy, Debug, Default)]
pub struct Returns {
    /// Resident pages that returned early, alone or in a dense zone.
    pub hot: u64,
    /// The pages that arrived last, and the process's count of arrived pages then.
    latest: (u64, u64),
    /// The job's count of evicted pages when the block last made room for fetched pages.
    displaced_at: Option<NonZeroU64>,
    /// The clusters that are samples, each with the process's count of loads when it began.
    samples: [Option<(Sample, u32)>; CLUSTERS],
    /// The cluster whose hot pages were evicted last, and whether it had any.
    tested: (u8, bool),
}

impl Returns {
    /// The pages that stay while the block is evicted. One cluster's hot pages are evicted each time, to see whether they still
    /// are. If those of the last time have not returned early, the program has moved on, and none stay.
    pub fn keep(&mut self) -> u64 {
        let (last, had_hot) = self.tested;
        if had_hot && self.hot & cluster_bits(last.into()) == 0 {
            self.hot = 0;
        }
        let next = (last + 1) % CLUSTERS as u8;
        self.tested = (next, self.hot & cluster_bits(next.into()) != 0);
        self.hot & !cluster_bits(next.into())
    }

    /// What a return would be now.
    fn kind(&self, now: Pressure) -> Return {
        let is_early = self.displaced_at.is_some_and(|at| now.evictions - at.get() < now.limit / EARLY_PART);
        if is_early { Return::Early } else { Return::Late }
    }
}

/// What one process's returns show.
#[derive(Debug, Default)]
pub struct HotSet {
    pub density: Density,
    /// Whether the last pages that arrived were fetched, and not new.
    is_fetching: bool,
    /// How many of the last [`RETURNS`] were early, in units of [`ONE`].
    early: u64,
    credit: u64,
    /// Count the pages that have arrived, and the loads that have fetched some.
    arrivals: u64,
    loads: u32,
}

impl HotSet {
    /// Whether memory is contended, and the credit is spent.
    fn is_tight(&self) -> bool {
        100 * self.early >= CONTENDED_PERCENT * RETURNS * ONE && self.credit == 0
    }

    /// Whether a fault on this evicted page gets no neighbours, unless it continues a scan.
    pub fn withholds(&self, page: Pages, returns: &Returns, now: Pressure) -> bool {
        let is_sample = page.block.is_multiple_of(SAMPLE_BLOCKS) || returns.samples[cluster_of(page)].is_some();
        self.is_tight() && (is_sample || !self.density.is_dense(page.block, returns.kind(now)))
    }

    /// Whether a block is returning early into a zone where most pages do.
    pub fn is_hot(&self, number: u32, returns: &Returns, now: Pressure) -> bool {
        self.is_tight() && returns.kind(now) == Return::Early && self.density.is_dense(number, Return::Early)
    }

    /// Whether a page has just arrived, as the one behind a scan has. Random faults also land next to old runs of pages.
    pub fn is_fresh(&self, page: Pages, returns: &Returns, now: Pressure) -> bool {
        let (bits, since) = returns.latest;
        bits & page.bits != 0 && self.arrivals - since < now.limit / SOON_PART
    }

    /// Called before pages become resident, with the evicted pages and the record of their block. Returns its new record.
    pub fn note_arrival(
        &mut self,
        pages: Pages,
        evicted: u64,
        before: &Returns,
        is_scan: bool,
        now: Pressure,
    ) -> Returns {
        self.arrivals += pages.count();
        let mut returns = Returns { latest: (pages.bits, self.arrivals), ..*before };
        self.is_fetching = evicted & pages.bits != 0;
        if !self.is_fetching {
            self.credit = (self.credit + pages.count()).min(now.limit / CREDIT_PART);
            return returns;
        }
        let is_early = returns.kind(now) == Return::Early;
        if is_early && is_one_group(pages) && self.is_tight() || self.is_hot(pages.block, before, now) {
            returns.hot |= pages.bits;
        }
        self.measure(pages, evicted, &mut returns, now);
        self.loads = self.loads.wrapping_add(1);
        self.credit = self.credit.saturating_sub(if is_scan { 0 } else { pages.count() - 1 });
        self.early = self.early - self.early / RETURNS + if is_early { ONE } else { 0 };
        returns
    }

    fn measure(&mut self, pages: Pages, evicted: u64, returns: &mut Returns, now: Pressure) {
        let cluster = pages.with(cluster_bits(cluster_of(pages)));
        let neighbours = cluster.and(evicted & !pages.bits).count();
        match returns.samples[cluster_of(pages)] {
            Some((sample, since)) if u64::from(self.loads.wrapping_sub(since)) < now.limit / SAMPLE_PART => {
                self.density.note_use(pages.block, sample, cluster.and(pages.bits).count());
            }
            None if is_one_group(pages) && neighbours > 0 && self.withholds(pages, returns, now) => {
                let sample = self.density.withhold(pages.block, returns.kind(now), neighbours);
                returns.samples[cluster_of(pages)] = Some((sample, self.loads));
            }
            _ => {}
        }
    }

    /// Called when pages of a block are evicted, with the job's new count of evicted pages. Returns the block's new record.
    pub fn note_eviction(&self, returns: Returns, evictions: u64) -> Returns {
        let displaced_at = NonZeroU64::new(evictions).filter(|_| self.is_fetching);
        Returns { displaced_at, samples: [None; CLUSTERS], ..returns }
    }
}

fn cluster_of(page: Pages) -> usize {
    page.bits.trailing_zeros() as usize / CLUSTER_PAGES as usize
}

fn cluster_bits(cluster: usize) -> u64 {
    ((1 << CLUSTER_PAGES) - 1) << (cluster as u64 * CLUSTER_PAGES)
}
