//! Counts the resident pages that forks have left shared, so that each is charged once.
//!
//! The kernel hides frame numbers from ordinary users. So all shared pages at one address count as the same frame.

use std::collections::BTreeMap;

use crate::pages::Pages;

/// For each block with shared pages, how many address spaces map each.
#[derive(Debug, Default)]
pub struct Sharing {
    map_counts: BTreeMap<u32, Box<[u32; 64]>>,
    frames: u64,
}

impl Sharing {
    pub fn add(&mut self, pages: Pages) {
        if pages.bits != 0 {
            let counts = self.map_counts.entry(pages.block).or_insert_with(|| Box::new([0; 64]));
            for index in pages.indices() {
                self.frames += u64::from(counts[index] == 0);
                counts[index] += 1;
            }
        }
    }

    pub fn remove(&mut self, pages: Pages) {
        if pages.bits != 0 {
            let counts = self.map_counts.get_mut(&pages.block).expect("they were added");
            for index in pages.indices() {
                counts[index] -= 1;
                self.frames -= u64::from(counts[index] == 0);
            }
            if **counts == [0; 64] {
                self.map_counts.remove(&pages.block);
            }
        }
    }

    /// Those of these pages that only one address space still maps, as bits.
    pub fn with_one_mapper(&self, pages: Pages) -> u64 {
        let Some(counts) = self.map_counts.get(&pages.block) else { return 0 };
        pages.indices().filter(|index| counts[*index] == 1).map(|index| 1 << index).sum()
    }

    /// How many pages of memory they take.
    pub fn frames(&self) -> u64 {
        self.frames
    }
}
