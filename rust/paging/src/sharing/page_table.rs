//! A table with an entry for each page, which takes memory only near the pages that were changed.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::page_bits::runs_in;

/// Entries are allocated in blocks of this many, so that a set of pages in a block is one word.
pub const BLOCK_PAGES: u64 = u64::BITS as u64;

pub struct PageTable<T> {
    blocks: BTreeMap<u64, Box<[T; BLOCK_PAGES as usize]>>,
}

impl<T: Copy + Default> PageTable<T> {
    pub fn new() -> Self {
        Self { blocks: BTreeMap::new() }
    }

    pub fn get(&self, page: u64) -> T {
        self.blocks.get(&(page / BLOCK_PAGES)).map_or_else(T::default, |block| block[(page % BLOCK_PAGES) as usize])
    }

    pub fn entry(&mut self, page: u64) -> &mut T {
        let block =
            self.blocks.entry(page / BLOCK_PAGES).or_insert_with(|| Box::new([T::default(); BLOCK_PAGES as usize]));
        &mut block[(page % BLOCK_PAGES) as usize]
    }

    /// The allocated entries of these pages, ascending.
    pub fn within(&mut self, pages: Range<u64>) -> impl Iterator<Item = (u64, &mut T)> {
        let blocks = self.blocks.range_mut(pages.start / BLOCK_PAGES..pages.end.div_ceil(BLOCK_PAGES));
        blocks
            .flat_map(|(block, entries)| (block * BLOCK_PAGES..).zip(entries.iter_mut()))
            .filter(move |(page, _)| pages.contains(page))
    }

    /// The runs of allocated entries that match, ascending.
    pub fn runs(&self, matches: impl Fn(u64, &T) -> bool) -> Vec<Range<u64>> {
        let entries = self.blocks.iter().flat_map(|(block, entries)| (block * BLOCK_PAGES..).zip(entries.iter()));
        runs_in(entries.filter(|(page, entry)| matches(*page, entry)).map(|(page, _)| page))
    }
}
