//! Checksums of pages in local memory whose home nodes have the same content.
//!
//! A checksum tells whether a page has changed, also where the kernel does not track writes or cannot see them. While a
//! page has a checksum here, its home nodes have that content, whatever the program has done to the page since. So the
//! checksum is forgotten when the page is evicted or dropped, and when other content was sent home. That is done
//! after sending, because the program may have dropped the page and fetched its old content meanwhile. Whoever compares
//! waits for it: comparing and sending happen under the lock of the sink.

use std::sync::Mutex;

use weft_paging::residency::BLOCK_PAGES;
use weft_sys::lock::MutexExt;

use weft_paging::page_bits::runs_of;

/// Those of consecutive pages, as many as one request fetches.
pub(crate) type Checksums = [u64; BLOCK_PAGES as usize];

/// A checksum for each page of a window from which pages are evicted; 0 if there is none. Memory is used only where
/// pages have arrived: a 512th of theirs.
#[derive(Debug)]
pub(crate) struct HomeChecksums(Mutex<Vec<u64>>);

impl HomeChecksums {
    /// For a window of `pages`; 0 if none of them is evicted.
    pub fn new(pages: u64) -> Self {
        Self(Mutex::new(vec![0; usize::try_from(pages).expect("a window fits into the address space")]))
    }

    /// Records what the home nodes have of the pages from `first` on.
    pub fn note(&self, first: u64, sums: &[u64]) {
        self.0.lock_unpoisoned()[first as usize..][..sums.len()].copy_from_slice(sums);
    }

    /// The checksum of a page, if it is known.
    pub fn get(&self, page: u64) -> Option<u64> {
        self.0.lock_unpoisoned().get(page as usize).copied().filter(|sum| *sum != 0)
    }

    /// Which of the 64 pages from `first` on have a checksum, as bits.
    pub fn bits(&self, first: u64) -> u64 {
        let sums = self.0.lock_unpoisoned();
        let block = sums.iter().skip(first as usize).take(BLOCK_PAGES as usize);
        block.enumerate().fold(0, |bits, (index, sum)| bits | u64::from(*sum != 0) << index)
    }

    /// Forgets pages from `first` on, those whose bit is set, and calls `each` with the index and checksum of every one.
    pub fn take(&self, first: u64, pages: u64, mut each: impl FnMut(u32, u64)) {
        let mut sums = self.0.lock_unpoisoned();
        for index in runs_of(pages).flat_map(|(index, count)| index..index + count) {
            let sum = sums.get_mut(first as usize + index as usize).map_or(0, std::mem::take);
            if sum != 0 {
                each(index, sum);
            }
        }
    }

    /// Forgets pages `first..end`.
    pub fn forget(&self, first: u64, end: u64) {
        // Writing only where there is one uses no memory for the others.
        let mut sums = self.0.lock_unpoisoned();
        let pages = sums.iter_mut().take(end as usize).skip(first as usize);
        pages.filter(|sum| **sum != 0).for_each(|sum| *sum = 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_are_forgotten_by_range_and_by_bits() {
        let checksums = HomeChecksums::new(100);
        checksums.note(60, &[1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!((checksums.bits(0), checksums.bits(64)), (0b1111 << 60, 0b1111));
        checksums.forget(0, 61);
        checksums.forget(66, 67);
        assert_eq!((checksums.get(60), checksums.get(61), checksums.get(66)), (None, Some(2), None));
        let mut taken = Vec::new();
        checksums.take(64, 0b1111, |index, sum| taken.push((index, sum)));
        assert_eq!(taken, [(0, 5), (1, 6), (3, 8)]);
        checksums.forget(0, 100);
        assert_eq!((checksums.bits(0), checksums.bits(64)), (0, 0));
    }
}
