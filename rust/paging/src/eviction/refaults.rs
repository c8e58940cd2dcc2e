//! Detects thrashing: the program faults in blocks that were just evicted.

use crate::recent_blocks::RecentBlocks;

/// How many evicted blocks count as recent: this part of the resident ones.
const RECENT_PART: usize = 8;
/// The program is thrashing if this many of the last 128 arrivals are refaults. Uniform access reaches this unless clearly
/// more blocks are missing than resident. Such faults start little block readahead anyway.
const THRASHING_REFAULTS: u32 = 12;

/// The recently evicted blocks, and how often they return.
#[derive(Debug)]
pub(super) struct Refaults {
    evicted: RecentBlocks,
    /// One bit for each of the last arrivals: whether its block was recently evicted.
    refaults: u128,
}

impl Refaults {
    pub fn new() -> Self {
        Self { evicted: RecentBlocks::new(1), refaults: 0 }
    }

    /// Records that a block was evicted, and `resident` others remain.
    pub fn evicted(&mut self, block: u32, resident: usize) {
        self.evicted.length = resident.div_ceil(RECENT_PART).max(1);
        self.evicted.add(block.into());
    }

    /// Records that one or more pages of a block arrived.
    pub fn arrived(&mut self, block: u32) {
        self.refaults = self.refaults << 1 | u128::from(self.evicted.has(block.into()));
    }

    pub fn is_thrashing(&self) -> bool {
        self.refaults.count_ones() >= THRASHING_REFAULTS
    }
}
