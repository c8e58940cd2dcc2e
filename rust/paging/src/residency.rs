//! Which pages of a window are in local memory: one bit a page, in blocks of 64.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

/// Pages in a block: one word of bits, and as many as one request fetches.
pub const BLOCK_PAGES: u64 = 64;

/// The pages of one window that are here. Threads share it without a lock.
#[derive(Debug)]
pub struct Residency {
    blocks: Box<[AtomicU64]>,
}

impl Residency {
    /// No page of a window of `pages` pages is here.
    pub fn new(pages: u64) -> Self {
        // A window may be far larger than the machine's memory, and the table must take memory only where it is used.
        Self { blocks: bytemuck::zeroed_slice_box(pages.div_ceil(BLOCK_PAGES) as usize) }
    }

    /// The pages of `block` that are here.
    pub fn bits(&self, block: u32) -> u64 {
        self.blocks[block as usize].load(Ordering::Acquire)
    }

    /// Whether a page is here.
    pub fn has(&self, page: u64) -> bool {
        self.blocks[(page / BLOCK_PAGES) as usize].load(Ordering::Acquire) >> (page % BLOCK_PAGES) & 1 == 1
    }

    /// Records that pages of `block` are here. Returns how many were not before.
    pub fn add(&self, block: u32, bits: u64) -> u32 {
        (bits & !self.blocks[block as usize].fetch_or(bits, Ordering::AcqRel)).count_ones()
    }

    /// Records that pages of `block` are gone. Returns how many were here.
    pub fn remove(&self, block: u32, bits: u64) -> u32 {
        (bits & self.blocks[block as usize].fetch_and(!bits, Ordering::AcqRel)).count_ones()
    }

    /// The blocks that have pages here, each with their bits.
    pub fn blocks(&self) -> impl Iterator<Item = (u32, u64)> + '_ {
        (0u32..)
            .zip(&self.blocks)
            .map(|(block, bits)| (block, bits.load(Ordering::Acquire)))
            .filter(|(_, bits)| *bits != 0)
    }

    /// Pages `first..end` without those at both ends that are here; empty if all are.
    pub fn trim(&self, first: u64, end: u64) -> Range<u64> {
        let (mut from, mut to) = (end, first);
        for (block, bits) in blocks_of(first, end) {
            let missing = bits & !self.bits(block);
            if missing != 0 {
                let start = u64::from(block) * BLOCK_PAGES;
                from = from.min(start + u64::from(missing.trailing_zeros()));
                to = start + BLOCK_PAGES - u64::from(missing.leading_zeros());
            }
        }
        from..to.max(from)
    }

    /// Records that pages `first..end` are gone. Returns how many were here.
    pub fn remove_range(&self, first: u64, end: u64) -> u64 {
        blocks_of(first, end).map(|(block, bits)| u64::from(self.remove(block, bits))).sum()
    }
}

/// The blocks that pages `first..end` lie in, each with the bits of those pages.
pub fn blocks_of(first: u64, end: u64) -> impl Iterator<Item = (u32, u64)> {
    let blocks = if first < end { first / BLOCK_PAGES..end.div_ceil(BLOCK_PAGES) } else { 0..0 };
    blocks.map(move |block| {
        let start = block * BLOCK_PAGES;
        let from = first.saturating_sub(start);
        let to = (end - start).min(BLOCK_PAGES);
        let below = |count: u64| if count >= BLOCK_PAGES { u64::MAX } else { (1 << count) - 1 };
        (u32::try_from(block).expect("a window has fewer than 2^38 pages"), below(to) & !below(from))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn residency_matches_a_set(steps in prop::collection::vec((any::<bool>(), 0u64..300, 0u64..200), 0..40)) {
            let residency = Residency::new(500);
            let mut set = BTreeSet::new();
            for (add, first, count) in steps {
                let before = set.len() as u64;
                let changed = if add {
                    set.extend(first..first + count);
                    blocks_of(first, first + count).map(|(block, bits)| u64::from(residency.add(block, bits))).sum()
                } else {
                    set.retain(|page| !(first..first + count).contains(page));
                    residency.remove_range(first, first + count)
                };
                prop_assert_eq!(changed, before.abs_diff(set.len() as u64));
            }
            let missing: Vec<u64> = (70..280).filter(|page| !set.contains(page)).collect();
            let trimmed = missing.first().map_or(0..0, |first| *first..missing[missing.len() - 1] + 1);
            prop_assert!(residency.trim(70, 280) == trimmed || trimmed.is_empty() && residency.trim(70, 280).is_empty());
            let here = |page: &u64| residency.bits((page / BLOCK_PAGES) as u32) >> (page % BLOCK_PAGES) & 1 == 1;
            prop_assert_eq!((0..500).filter(here).collect::<BTreeSet<u64>>(), set);
        }
    }
}
