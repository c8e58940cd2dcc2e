//! A set of pages in one block. Pages and blocks are numbered by their virtual addresses.

use std::ops::Range;

use weft_paging::PAGE_BYTES;
use weft_paging::page_bits::{bits_between, bits_of, first_of};
use weft_paging::residency::{BLOCK_PAGES, blocks_of};

/// The smallest unit of readahead. 64 KiB take about twice as long to fetch as one page.
pub(crate) const CLUSTER_PAGES: u64 = 16;

/// Up to 64 pages of an aligned block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pages {
    /// The block's number.
    pub block: u32,
    /// One bit for each page.
    pub bits: u64,
}

impl Pages {
    /// A single page.
    pub fn one(page: u64) -> Self {
        Self { block: (page / BLOCK_PAGES) as u32, bits: 1 << (page % BLOCK_PAGES) }
    }

    /// A range of pages, block by block.
    pub fn of(pages: Range<u64>) -> impl Iterator<Item = Self> {
        blocks_of(pages.start, pages.end).map(|(block, bits)| Self { block, bits })
    }

    /// Other pages of the same block.
    pub fn with(self, bits: u64) -> Self {
        Self { bits, ..self }
    }

    /// Those that are also in `bits`.
    pub fn and(self, bits: u64) -> Self {
        self.with(self.bits & bits)
    }

    /// Those whose indices are wanted.
    pub fn filter(self, is_wanted: impl Fn(usize) -> bool) -> Self {
        self.with(self.indices().filter(|index| is_wanted(*index)).map(|index| 1 << index).sum())
    }

    /// Those that are in a range of pages.
    pub fn within(self, pages: &Range<u64>) -> Self {
        let first = first_of(self.block);
        self.and(bits_between(pages.start.saturating_sub(first), pages.end.saturating_sub(first)))
    }

    /// Whether `page` is one of them.
    pub fn has(self, page: u64) -> bool {
        self.within(&(page..page + 1)).bits != 0
    }

    /// How many there are.
    pub fn count(self) -> u64 {
        self.bits.count_ones().into()
    }

    /// Their indices in the block.
    pub fn indices(self) -> impl Iterator<Item = usize> {
        bits_of(self.bits).map(|index| index as usize)
    }

    /// The number of the block's page with this index.
    pub fn page(self, index: usize) -> u64 {
        first_of(self.block) + index as u64
    }

    /// The block's address.
    pub fn base(self) -> u64 {
        first_of(self.block) * PAGE_BYTES
    }
}
