//! Measures, for each part of an address space, how many of the pages that readahead would bring are used.
//!
//! The pager cannot see whether a page that it has brought in is used. So a *sample* is a cluster that gets no readahead: after its
//! first fault, every further one is a neighbour that readahead would have saved.

use std::collections::BTreeMap;
use std::ops::Range;

/// 16 MiB.
const ZONE_BLOCKS: u32 = 64;
/// The weight of a zone's past is halved after so many samples.
const HALF_LIFE: u32 = 16;
/// The weight of a page in a new sample.
const ONE: u64 = 256;

/// When a block returns after its eviction. The two are measured apart, because a zone may have both hot and cold pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Return {
    /// It was in use. An unused neighbour would be fetched and evicted again and again.
    Early,
    /// The program has turned to it anew.
    Late,
}

impl Return {
    /// The share of used neighbours from which readahead pays. For blocks in use, it is above that of any stride. For others, it
    /// saves two faults in a cluster, and is more than uniform access to cold memory gives.
    fn dense_percent(self) -> u64 {
        if self == Self::Early { 70 } else { 15 }
    }
}

/// Names a sample in its zone.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    kind: Return,
    number: u32,
}

#[derive(Clone, Copy, Debug, Default)]
struct Estimate {
    samples: u32,
    withheld: u64,
    used: u64,
}

/// The estimates of all zones that have samples.
#[derive(Debug, Default)]
pub struct Density(BTreeMap<u32, [Estimate; 2]>);

impl Density {
    /// The blocks that share a zone with this one.
    pub fn zone_of(block: u32) -> Range<u32> {
        block / ZONE_BLOCKS * ZONE_BLOCKS..(block / ZONE_BLOCKS + 1) * ZONE_BLOCKS
    }

    /// Whether samples have shown that readahead pays around this block.
    pub fn is_dense(&self, block: u32, kind: Return) -> bool {
        let estimate = self.0.get(&(block / ZONE_BLOCKS)).map(|zone| zone[kind as usize]);
        estimate.is_some_and(|it| it.withheld > 0 && 100 * it.used >= kind.dense_percent() * it.withheld)
    }

    /// Begins a sample with so many evicted neighbours.
    pub fn withhold(&mut self, block: u32, kind: Return, pages: u64) -> Sample {
        let estimate = &mut self.0.entry(block / ZONE_BLOCKS).or_default()[kind as usize];
        estimate.samples = estimate.samples.wrapping_add(1);
        if estimate.samples.is_multiple_of(HALF_LIFE) {
            (estimate.withheld, estimate.used) = (estimate.withheld / 2, estimate.used / 2);
        }
        estimate.withheld += pages * ONE;
        Sample { kind, number: estimate.samples }
    }

    /// Counts neighbours that were used, with the weight that their sample has left. Many samples may be open at once.
    pub fn note_use(&mut self, block: u32, sample: Sample, pages: u64) {
        let estimate = &mut self.0.entry(block / ZONE_BLOCKS).or_default()[sample.kind as usize];
        let halvings = (estimate.samples / HALF_LIFE).wrapping_sub(sample.number / HALF_LIFE);
        estimate.used += (pages * ONE).checked_shr(halvings).unwrap_or(0);
    }

    /// Forgets the zone of a block, when it has no memory left.
    pub fn forget(&mut self, block: u32) {
        self.0.remove(&(block / ZONE_BLOCKS));
    }
}
