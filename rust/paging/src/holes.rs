//! The free parts of a range: the smallest hole that is large enough is taken first, else the free part at the end.
//!
//! Offsets and lengths are in bytes and whole pages. No hole touches another one or the free part at the end.

use std::collections::{BTreeMap, BTreeSet};

use crate::PAGE_BYTES;

/// What is free of a range.
#[derive(Debug, Default)]
pub struct Holes {
    bytes: u64,
    /// From here on, everything is free.
    free_from: u64,
    /// From here on, nothing was ever taken.
    unused_from: u64,
    /// Holes by offset, and the same by length.
    by_offset: BTreeMap<u64, u64>,
    by_length: BTreeSet<(u64, u64)>,
}

impl Holes {
    /// A range of `bytes` bytes, free from `free_from` on.
    pub const fn new(bytes: u64, free_from: u64) -> Self {
        let bytes = bytes / PAGE_BYTES * PAGE_BYTES;
        Self { bytes, free_from, unused_from: free_from, by_offset: BTreeMap::new(), by_length: BTreeSet::new() }
    }

    /// One past the last byte that was ever taken.
    pub const fn used_until(&self) -> u64 {
        self.unused_from
    }

    /// Takes `length` bytes; returns where they are. `None` if there is no capacity.
    pub fn take(&mut self, length: u64) -> Option<u64> {
        let hole = self.by_length.range((length, 0)..).next().copied();
        if let Some((hole_length, offset)) = hole {
            self.remove(offset, hole_length);
            self.add(offset + length, hole_length - length);
            return Some(offset);
        }
        let offset = self.free_from;
        self.take_end(length).then_some(offset)
    }

    /// Takes `length` bytes at an offset, which is a hole's or the end's; returns whether they were free.
    pub fn take_at(&mut self, offset: u64, length: u64) -> bool {
        if offset == self.free_from {
            return self.take_end(length);
        }
        let Some(hole) = self.by_offset.get(&offset).copied().filter(|hole| *hole >= length) else { return false };
        self.remove(offset, hole);
        self.add(offset + length, hole - length);
        true
    }

    /// Gives bytes back that were taken, in any parts.
    pub fn give_back(&mut self, offset: u64, length: u64) {
        let (mut start, mut end) = (offset, offset + length);
        if let Some((&before, &bytes)) = self.by_offset.range(..offset).next_back()
            && before + bytes == offset
        {
            self.remove(before, bytes);
            start = before;
        }
        if let Some(&bytes) = self.by_offset.get(&end) {
            self.remove(end, bytes);
            end += bytes;
        }
        if end == self.free_from {
            self.free_from = start;
        } else {
            self.add(start, end - start);
        }
    }

    fn take_end(&mut self, length: u64) -> bool {
        if length > self.bytes - self.free_from {
            return false;
        }
        self.free_from += length;
        self.unused_from = self.unused_from.max(self.free_from);
        true
    }

    fn add(&mut self, offset: u64, length: u64) {
        if length > 0 {
            self.by_offset.insert(offset, length);
            self.by_length.insert((length, offset));
        }
    }

    fn remove(&mut self, offset: u64, length: u64) {
        self.by_offset.remove(&offset);
        self.by_length.remove(&(length, offset));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_come_back_in_any_order() {
        let mut holes = Holes::new(10 * PAGE_BYTES, PAGE_BYTES);
        assert_eq!(holes.take(9 * PAGE_BYTES), Some(PAGE_BYTES));
        for page in [3, 9, 1, 2, 5, 7, 6, 8, 4] {
            assert!(!holes.take_at(page * PAGE_BYTES, PAGE_BYTES));
            holes.give_back(page * PAGE_BYTES, PAGE_BYTES);
        }
        assert_eq!((holes.take(9 * PAGE_BYTES), holes.take(1)), (Some(PAGE_BYTES), None));
    }
}
