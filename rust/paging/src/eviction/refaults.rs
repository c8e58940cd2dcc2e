//! Detects thrashing: the program faults in blocks that were just evicted.

use std::collections::VecDeque;

/// How many evicted blocks count as recent: this part of the resident ones, within a limit.
const RECENT_PART: usize = 8;
const RECENT_MAX: usize = 64;
/// The program is thrashing if this many of the last 128 arrivals are refaults. Uniform access reaches this unless clearly
/// more blocks are missing than resident, or over 600. Such faults start little block readahead anyway.
const THRASHING_REFAULTS: u32 = 12;

/// The recently evicted blocks, and how often they return.
#[derive(Debug)]
pub(super) struct Refaults {
    /// The latest is the first.
    evicted: VecDeque<u32>,
    /// One bit for each of the last arrivals: whether its block was recently evicted.
    refaults: u128,
}

impl Refaults {
    pub fn new() -> Self {
        Self { evicted: VecDeque::with_capacity(RECENT_MAX + 1), refaults: 0 }
    }

    /// Records that a block was evicted, and `resident` others remain.
    pub fn evicted(&mut self, block: u32, resident: usize) {
        self.evicted.push_front(block);
        self.evicted.truncate(RECENT_MAX.min(resident.div_ceil(RECENT_PART)));
    }

    /// Records that one or more pages of a block arrived.
    pub fn arrived(&mut self, block: u32) {
        self.refaults = self.refaults << 1 | u128::from(self.evicted.contains(&block));
    }

    pub fn is_thrashing(&self) -> bool {
        self.refaults.count_ones() >= THRASHING_REFAULTS
    }
}
