//! Detects thrashing: the program faults in blocks that were just evicted.

/// How many evicted blocks count as recent.
const EVICTED_MAX: usize = 64;
/// The program is thrashing if this many of the last 128 arrivals are refaults. Uniform access to 512 missing blocks
/// reaches this; faults spread over more blocks than that start no block readahead anyway.
const THRASHING_REFAULTS: u32 = 16;

/// The recently evicted blocks, and how often they return.
#[derive(Debug)]
pub(super) struct Refaults {
    /// A ring.
    evicted: [u32; EVICTED_MAX],
    next: usize,
    /// One bit for each of the last arrivals: whether its block was in the ring.
    refaults: u128,
}

impl Refaults {
    pub fn new() -> Self {
        Self { evicted: [u32::MAX; EVICTED_MAX], next: 0, refaults: 0 }
    }

    pub fn evicted(&mut self, block: u32) {
        self.evicted[self.next] = block;
        self.next = (self.next + 1) % EVICTED_MAX;
    }

    /// Records that one or more pages of a block arrived.
    pub fn arrived(&mut self, block: u32) {
        self.refaults = self.refaults << 1 | u128::from(self.evicted.contains(&block));
    }

    pub fn is_thrashing(&self) -> bool {
        self.refaults.count_ones() >= THRASHING_REFAULTS
    }
}
