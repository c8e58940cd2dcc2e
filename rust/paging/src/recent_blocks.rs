//! The blocks of the last faults or evictions, counted in constant time.

use std::collections::{HashMap, VecDeque};

#[derive(Clone, Debug)]
pub struct RecentBlocks {
    /// How many entries it keeps; at least 1.
    pub length: usize,
    /// Oldest first.
    order: VecDeque<u64>,
    by_block: HashMap<u64, Entries>,
    /// How many count, and in how many pairs of those both lie in one block.
    count: u64,
    pairs: u64,
}

/// The entries of one block in the order. The forgotten ones are the oldest.
#[derive(Clone, Copy, Debug, Default)]
struct Entries {
    forgotten: u32,
    counted: u32,
}

impl RecentBlocks {
    pub fn new(length: usize) -> Self {
        Self { length, order: VecDeque::new(), by_block: HashMap::new(), count: 0, pairs: 0 }
    }

    /// Returns how many entries the block has now.
    pub fn add(&mut self, block: u64) -> u32 {
        while self.order.len() >= self.length {
            self.remove_oldest();
        }
        self.order.push_back(block);
        let entries = self.by_block.entry(block).or_default();
        self.pairs += u64::from(entries.counted);
        self.count += 1;
        entries.counted += 1;
        entries.counted
    }

    fn remove_oldest(&mut self) {
        let block = self.order.pop_front().expect("the length is not zero");
        let entries = self.by_block.get_mut(&block).expect("it is in the order");
        if entries.forgotten > 0 {
            entries.forgotten -= 1;
        } else {
            entries.counted -= 1;
            self.count -= 1;
            self.pairs -= u64::from(entries.counted);
        }
        if entries.forgotten + entries.counted == 0 {
            self.by_block.remove(&block);
        }
    }

    pub fn has(&self, block: u64) -> bool {
        self.by_block.get(&block).is_some_and(|entries| entries.counted > 0)
    }

    pub fn forget(&mut self, block: u64) {
        let Some(entries) = self.by_block.get_mut(&block) else { return };
        entries.forgotten += entries.counted;
        let counted = u64::from(std::mem::take(&mut entries.counted));
        self.count -= counted;
        self.pairs -= counted * counted.saturating_sub(1) / 2;
    }

    /// Whether they are spread over at most `capacity` blocks. Of n entries spread evenly over b blocks, n² / 2b pairs lie in one block.
    /// Few entries elsewhere hardly change that.
    pub fn fit(&self, capacity: u64) -> bool {
        self.count.pow(2) <= (2 * self.pairs).saturating_mul(capacity)
    }
}
