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

    /// Takes `length` bytes; returns where they are. `None` if there is no room.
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

    /// Takes whatever is free of the bytes from `from` to `to` that were taken before; returns how much that was.
    pub fn take_again(&mut self, from: u64, to: u64) -> u64 {
        let to = to.min(self.unused_from);
        if from >= to {
            return 0;
        }
        let mut taken = 0;
        while let Some((&offset, &length)) = self.by_offset.range(..to).next_back()
            && offset + length > from
        {
            self.remove(offset, length);
            self.add(offset, from.saturating_sub(offset));
            self.add(to, (offset + length).saturating_sub(to));
            taken += to.min(offset + length) - from.max(offset);
        }
        if to > self.free_from {
            self.add(self.free_from, from.saturating_sub(self.free_from));
            taken += to - from.max(self.free_from);
            self.free_from = to;
        }
        taken
    }

    /// Takes the free bytes that end at `offset`, and returns where they begin.
    pub fn take_below(&mut self, offset: u64) -> u64 {
        let hole = self.by_offset.range(..offset).next_back().filter(|(start, length)| *start + *length >= offset);
        let from = hole.map_or(offset, |(start, _)| *start).min(self.free_from);
        self.take_again(from, offset);
        from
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

    #[test]
    fn only_adjacent_free_bytes_are_taken_below_an_offset() {
        for (page, expected) in [(1, 1), (3, 1), (4, 1), (5, 5), (7, 7), (9, 7)] {
            let mut holes = Holes::new(10 * PAGE_BYTES, 0);
            assert_eq!(holes.take(10 * PAGE_BYTES), Some(0));
            holes.give_back(PAGE_BYTES, 3 * PAGE_BYTES);
            holes.give_back(7 * PAGE_BYTES, 3 * PAGE_BYTES);
            assert_eq!(holes.take_below(page * PAGE_BYTES), expected * PAGE_BYTES);
            assert_eq!(std::iter::from_fn(|| holes.take(PAGE_BYTES)).count() as u64, 6 - (page - expected));
        }
    }

    #[test]
    fn any_range_can_be_taken_again() {
        const FREE: [u64; 7] = [1, 2, 3, 5, 7, 8, 9];
        for (from, to) in (0..10).flat_map(|from| (from..=10).map(move |to| (from, to))) {
            let mut holes = Holes::new(10 * PAGE_BYTES, 0);
            assert_eq!(holes.take(10 * PAGE_BYTES), Some(0));
            for page in FREE {
                holes.give_back(page * PAGE_BYTES, PAGE_BYTES);
            }
            let (inside, outside): (Vec<u64>, Vec<u64>) = FREE.iter().partition(|page| (from..to).contains(*page));
            assert_eq!(holes.take_again(from * PAGE_BYTES, to * PAGE_BYTES), inside.len() as u64 * PAGE_BYTES);
            let mut left: Vec<u64> = std::iter::from_fn(|| Some(holes.take(PAGE_BYTES)? / PAGE_BYTES)).collect();
            left.sort_unstable();
            assert_eq!(left, outside, "after {from}..{to}");
        }
    }
}
