//! A set of block numbers that finds neighbours quickly.

use std::ops::Range;

/// One bit for each block, and one for each word of them that has any.
#[derive(Debug)]
pub(super) struct BlockSet {
    words: Vec<u64>,
    used: Vec<u64>,
}

impl BlockSet {
    /// Room for the numbers of a window of `blocks` blocks.
    pub fn new(blocks: u64) -> Self {
        let words = usize::try_from(blocks.div_ceil(64)).expect("a window fits the address space");
        Self { words: vec![0; words], used: vec![0; words.div_ceil(64)] }
    }

    /// Adds a block; returns whether it was new.
    pub fn insert(&mut self, block: u32) -> bool {
        let (index, bit) = place(block);
        let is_new = self.words[index] & bit == 0;
        self.words[index] |= bit;
        self.used[index / 64] |= 1 << (index % 64);
        is_new
    }

    /// Removes a block; returns whether it was there.
    pub fn remove(&mut self, block: u32) -> bool {
        let (index, bit) = place(block);
        let was_there = self.words[index] & bit != 0;
        self.words[index] &= !bit;
        if self.words[index] == 0 {
            self.used[index / 64] &= !(1 << (index % 64));
        }
        was_there
    }

    /// The first block from `from` on, or the last one up to it if `backwards`.
    pub fn nearest(&self, from: u32, backwards: bool) -> Option<u32> {
        let index = (from / 64) as usize;
        let here = self.words.get(index).and_then(|word| nearest_bit(*word, from % 64, backwards));
        let (index, bit) = here.map(|bit| (index, bit)).or_else(|| {
            let beside = if backwards { index.checked_sub(1)? } else { index + 1 };
            let index = nearest_used(&self.used, beside, backwards)?;
            let edge = if backwards { 63 } else { 0 };
            Some((index, nearest_bit(self.words[index], edge, backwards)?))
        })?;
        Some(index as u32 * 64 + bit)
    }

    /// How many blocks of the set lie in a range.
    pub fn count(&self, range: Range<u32>) -> u32 {
        let (mut from, mut count) = (range.start, 0);
        while let Some(block) = self.nearest(from, false).filter(|block| *block < range.end) {
            from = range.end.min((block | 63).saturating_add(1));
            count += (self.words[block as usize / 64] >> (block % 64) << (64 - (from - block))).count_ones();
        }
        count
    }
}

fn place(block: u32) -> (usize, u64) {
    (block as usize / 64, 1 << (block % 64))
}

/// The nearest set bit of one word.
fn nearest_bit(word: u64, from: u32, backwards: bool) -> Option<u32> {
    let word = if backwards { word & (u64::MAX >> (63 - from)) } else { word & (u64::MAX << from) };
    (word != 0).then(|| if backwards { 63 - word.leading_zeros() } else { word.trailing_zeros() })
}

/// The nearest set bit of several words.
fn nearest_used(words: &[u64], from: usize, backwards: bool) -> Option<usize> {
    let first = from / 64;
    let found = |index: usize, from: u32| Some(index * 64 + nearest_bit(*words.get(index)?, from, backwards)? as usize);
    found(first, (from % 64) as u32).or_else(|| {
        if backwards {
            (0..first.min(words.len())).rev().find_map(|index| found(index, 63))
        } else {
            (first + 1..words.len()).find_map(|index| found(index, 0))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_is_found_in_both_directions() {
        let mut set = BlockSet::new(100_000);
        assert_eq!((set.nearest(0, false), set.nearest(99_999, true)), (None, None));
        let blocks = [3, 64, 127, 5000, 5001, 99_999];
        assert!(blocks.iter().all(|block| set.insert(*block)) && !set.insert(64));
        for from in (0..100_000).step_by(7).chain(blocks) {
            assert_eq!(set.nearest(from, false), blocks.into_iter().find(|block| *block >= from));
            assert_eq!(set.nearest(from, true), blocks.into_iter().rev().find(|block| *block <= from));
        }
        assert!(set.remove(99_999) && !set.remove(99_999));
        assert_eq!((set.nearest(5002, false), set.nearest(99_999, true)), (None, Some(5001)));
    }

    #[test]
    fn blocks_are_counted_in_any_range() {
        let (mut set, blocks) = (BlockSet::new(256), [0, 3, 63, 64, 127, 200, 255]);
        assert!(blocks.iter().all(|block| set.insert(*block)));
        for range in (0..=256).flat_map(|start| (0..=256).map(move |end| start..end)) {
            assert_eq!(set.count(range.clone()) as usize, blocks.iter().filter(|block| range.contains(block)).count());
        }
    }
}
