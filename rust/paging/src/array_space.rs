//! Chooses offsets for allocations in a window, and remembers how long each is.
//!
//! Offsets and lengths are in bytes and whole pages.

use std::collections::HashMap;

use crate::PAGE_BYTES;
use crate::holes::Holes;

/// The allocations of one window.
#[derive(Debug)]
pub struct Allocator {
    holes: Holes,
    taken: HashMap<u64, u64>,
}

/// A range that was allocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allocation {
    /// Where it begins.
    pub offset: u64,
    /// Whether nothing was ever allocated in any part of it.
    pub is_unused: bool,
}

impl Allocator {
    /// A window of `bytes` bytes without allocations.
    pub fn new(bytes: u64) -> Self {
        Self { holes: Holes::new(bytes, 0), taken: HashMap::new() }
    }

    /// How many allocations there are.
    pub fn count(&self) -> usize {
        self.taken.len()
    }

    /// The length of the allocation at an offset.
    pub fn length_at(&self, offset: u64) -> Option<u64> {
        self.taken.get(&offset).copied()
    }

    /// Allocates a range of at least `size` bytes; `None` if there is none.
    pub fn take(&mut self, size: u64) -> Option<Allocation> {
        let length = whole_pages(size)?;
        let unused_from = self.holes.used_until();
        let offset = self.holes.take(length)?;
        self.taken.insert(offset, length);
        Some(Allocation { offset, is_unused: offset >= unused_from })
    }

    /// Gives the allocation at an offset back; returns its length.
    ///
    /// # Panics
    /// There is none.
    pub fn give_back(&mut self, offset: u64) -> u64 {
        let length = self.taken.remove(&offset).expect("only what was taken is given back");
        self.holes.give_back(offset, length);
        length
    }

    /// Makes the allocation at an offset longer or shorter where it is; returns whether that was possible.
    pub fn resize(&mut self, offset: u64, size: u64) -> bool {
        let (Some(length), Some(&before)) = (whole_pages(size), self.taken.get(&offset)) else { return false };
        if length < before {
            self.holes.give_back(offset + length, before - length);
        } else if length > before && !self.holes.take_at(offset + before, length - before) {
            return false;
        }
        self.taken.insert(offset, length);
        true
    }
}

fn whole_pages(size: u64) -> Option<u64> {
    size.max(1).checked_next_multiple_of(PAGE_BYTES)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PAGE: u64 = PAGE_BYTES;

    #[test]
    fn smallest_hole_that_fits_is_taken() {
        let mut allocations = Allocator::new(20 * PAGE);
        let taken: Vec<u64> = [4, 1, 2, 1, 3].map(|pages| allocations.take(pages * PAGE).unwrap().offset).into();
        allocations.give_back(taken[0]);
        allocations.give_back(taken[2]);
        assert_eq!(allocations.take(2 * PAGE), Some(Allocation { offset: taken[2], is_unused: false }));
        assert_eq!(allocations.take(5 * PAGE), Some(Allocation { offset: 11 * PAGE, is_unused: true }));
        assert_eq!(allocations.take(5 * PAGE), None);
    }

    #[test]
    fn allocation_grows_into_the_hole_behind_it() {
        let mut allocations = Allocator::new(4 * PAGE);
        let [first, second] = [1, 2].map(|pages| allocations.take(pages * PAGE).unwrap().offset);
        let last = allocations.take(PAGE).unwrap().offset;
        assert!(!allocations.resize(first, 2 * PAGE));
        allocations.give_back(second);
        assert!(allocations.resize(first, 3 * PAGE));
        assert!(allocations.resize(first, 1));
        assert_eq!(allocations.take(2 * PAGE).unwrap().offset, PAGE);
        assert!(allocations.resize(last, PAGE) && !allocations.resize(last, 2 * PAGE));
    }

    #[test]
    fn only_memory_that_was_never_allocated_counts_as_unused() {
        let mut allocations = Allocator::new(8 * PAGE);
        let first = allocations.take(2 * PAGE).unwrap();
        assert!(first.is_unused);
        allocations.give_back(first.offset);
        assert_eq!(allocations.take(4 * PAGE), Some(Allocation { offset: 0, is_unused: false }));
        assert!(allocations.take(PAGE).unwrap().is_unused);
    }

    proptest! {
        #[test]
        fn allocations_never_overlap_and_all_memory_comes_back(sizes in prop::collection::vec((1..9u64, any::<bool>()), 1..200)) {
            let mut allocations = Allocator::new(64 * PAGE);
            let mut held: Vec<(u64, u64)> = Vec::new();
            for (pages, gives_back) in sizes {
                if gives_back && !held.is_empty() {
                    let (offset, length) = held.swap_remove(usize::try_from(pages).unwrap() % held.len());
                    prop_assert_eq!(allocations.give_back(offset), length);
                } else if let Some(allocation) = allocations.take(pages * PAGE) {
                    let end = allocation.offset + pages * PAGE;
                    prop_assert!(end <= 64 * PAGE);
                    prop_assert!(held.iter().all(|(offset, length)| end <= *offset || offset + length <= allocation.offset));
                    held.push((allocation.offset, pages * PAGE));
                }
            }
            for (offset, _) in held {
                allocations.give_back(offset);
            }
            prop_assert_eq!(allocations.take(64 * PAGE).map(|allocation| allocation.offset), Some(0));
        }
    }
}
