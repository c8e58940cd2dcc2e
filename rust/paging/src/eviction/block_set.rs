//! A set of block numbers that finds neighbours quickly.

use std::collections::BTreeMap;
use std::ops::Range;

/// One bit for each block. Only words with a member are stored, so the blocks may span a whole address space.
#[derive(Debug, Default)]
pub(super) struct BlockSet {
    words: BTreeMap<u32, u64>,
}

impl BlockSet {
    /// Adds a block; returns whether it was new.
    pub fn insert(&mut self, block: u32) -> bool {
        let (index, bit) = position(block);
        let word = self.words.entry(index).or_default();
        std::mem::replace(word, *word | bit) & bit == 0
    }

    /// Removes a block; returns whether it was there.
    pub fn remove(&mut self, block: u32) -> bool {
        let (index, bit) = position(block);
        let Some(word) = self.words.get_mut(&index).filter(|word| **word & bit != 0) else { return false };
        *word &= !bit;
        if *word == 0 {
            self.words.remove(&index);
        }
        true
    }

    /// The first block from `from` on, or the last one up to it if `backwards`.
    pub fn nearest(&self, from: u32, backwards: bool) -> Option<u32> {
        let in_word = |(index, word): (&u32, &u64)| {
            Some(index * 64 + nearest_bit(*word, from.saturating_sub(index * 64).min(63), backwards)?)
        };
        if backwards {
            self.words.range(..=from / 64).rev().find_map(in_word)
        } else {
            self.words.range(from / 64..).find_map(in_word)
        }
    }

    /// How many blocks of the set lie in a range.
    pub fn count(&self, range: Range<u32>) -> u32 {
        let (mut from, mut count) = (range.start, 0);
        while let Some(block) = self.nearest(from, false).filter(|block| *block < range.end) {
            from = range.end.min((block | 63).saturating_add(1));
            count += (self.words[&(block / 64)] >> (block % 64) << (64 - (from - block))).count_ones();
        }
        count
    }
}

fn position(block: u32) -> (u32, u64) {
    (block / 64, 1 << (block % 64))
}

/// The nearest set bit of one word.
fn nearest_bit(word: u64, from: u32, backwards: bool) -> Option<u32> {
    let word = if backwards { word & (u64::MAX >> (63 - from)) } else { word & (u64::MAX << from) };
    (word != 0).then(|| if backwards { 63 - word.leading_zeros() } else { word.trailing_zeros() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_is_found_in_both_directions() {
        let mut set = BlockSet::default();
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
        let (mut set, blocks) = (BlockSet::default(), [0, 3, 63, 64, 127, 200, 255]);
        assert!(blocks.iter().all(|block| set.insert(*block)));
        for range in (0..=256).flat_map(|start| (0..=256).map(move |end| start..end)) {
            assert_eq!(set.count(range.clone()) as usize, blocks.iter().filter(|block| range.contains(block)).count());
        }
    }
}
