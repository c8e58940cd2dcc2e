//! Compressed pages in local memory, in order of arrival.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::num::NonZeroU32;

use weft_paging::slots::{Location, SlotId, Slots};

use crate::size_classes::SizeClasses;

/// The queue may have this many stale keys before it is compacted, and as many more as there are pages.
const STALE_KEYS_MIN: usize = 4096;

/// Where a compressed page is: at an index of the size class for its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the struct describes its fields")]
pub struct Entry {
    pub index: u32,
    pub len: u16,
}

/// The pager's table of entries, by a key of its choice.
pub trait Index {
    /// The entry of a page that is in the tier.
    fn entry(&self, key: u64) -> Option<Entry>;

    /// A page has moved to another index.
    fn moved(&mut self, key: u64, index: u32);
}

/// The key is the number of the slot.
impl Index for Slots {
    fn entry(&self, key: u64) -> Option<Entry> {
        match self.location(slot_of(key)) {
            Location::Tier { index, len } if self.is_live(slot_of(key)) => Some(Entry { index, len }),
            _ => None,
        }
    }

    fn moved(&mut self, key: u64, index: u32) {
        let Location::Tier { len, .. } = self.location(slot_of(key)) else { unreachable!("it is in the tier") };
        self.relocate(slot_of(key), Location::Tier { index, len });
    }
}

/// The slot that has this key.
pub fn slot_of(key: u64) -> SlotId {
    SlotId(NonZeroU32::new(key as u32).expect("slots are numbered from 1"))
}

/// The compressed pages of one pager.
#[derive(Default)]
pub struct Tier {
    classes: SizeClasses,
    /// Oldest first. The keys of removed pages stay until they are the majority.
    queue: VecDeque<u64>,
    count: usize,
}

impl Tier {
    /// How many pages it holds.
    pub fn count(&self) -> u64 {
        self.count as u64
    }

    /// The memory that they take.
    pub fn used_pages(&self) -> u64 {
        self.classes.used_frames()
    }

    /// That, and a few spare pages.
    pub fn memory_pages(&self) -> u64 {
        self.classes.resident_frames()
    }

    /// Adds a compressed page.
    ///
    /// # Errors
    /// No more memory can be mapped.
    pub fn push(&mut self, key: u64, bytes: &[u8]) -> io::Result<Entry> {
        let index = self.classes.push(key, bytes)?;
        self.queue.push_back(key);
        self.count += 1;
        Ok(Entry { index, len: bytes.len() as u16 })
    }

    /// Copies a compressed page to the start of `buffer`.
    pub fn read<'a>(&self, entry: Entry, buffer: &'a mut [u8]) -> &'a [u8] {
        let bytes = &mut buffer[..entry.len.into()];
        self.classes.copy(entry.index, bytes);
        bytes
    }

    /// Removes a page. Another one may take its index.
    pub fn remove(&mut self, entry: Entry, index: &mut impl Index) {
        self.count -= 1;
        if let Some(moved) = self.classes.remove(entry.len.into(), entry.index) {
            index.moved(moved, entry.index);
        }
    }

    /// Takes the oldest page off the queue. The caller removes it, or [requeues](Self::requeue) it.
    pub fn pop_oldest(&mut self, index: &impl Index) -> Option<(u64, Entry)> {
        std::iter::from_fn(|| self.queue.pop_front()).find_map(|key| Some((key, index.entry(key)?)))
    }

    /// Makes a page the newest.
    pub fn requeue(&mut self, key: u64) {
        self.queue.push_back(key);
    }

    /// Returns unused memory to the kernel.
    pub fn trim(&mut self, index: &impl Index) {
        self.classes.trim();
        if self.queue.len() > 2 * self.count + STALE_KEYS_MIN {
            let mut seen = BTreeSet::new();
            self.queue.retain(|key| index.entry(*key).is_some() && seen.insert(*key));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    impl Index for BTreeMap<u64, Entry> {
        fn entry(&self, key: u64) -> Option<Entry> {
            self.get(&key).copied()
        }

        fn moved(&mut self, key: u64, index: u32) {
            self.get_mut(&key).expect("it is in the tier").index = index;
        }
    }

    #[test]
    fn queue_stays_short_and_keeps_the_oldest_page_first() {
        let (mut tier, mut index) = (Tier::default(), BTreeMap::new());
        for key in 0..10 * STALE_KEYS_MIN as u64 {
            index.insert(key, tier.push(key, &key.to_le_bytes()).unwrap());
            if key > 1 {
                let entry = index.remove(&(key - 1)).unwrap();
                tier.remove(entry, &mut index);
            }
            tier.trim(&index);
            assert!(tier.queue.len() <= STALE_KEYS_MIN + 4);
        }
        for (expected, _) in index.clone() {
            let (key, entry) = tier.pop_oldest(&index).unwrap();
            assert_eq!((key, tier.read(entry, &mut [0; 8])), (expected, &expected.to_le_bytes()[..]));
        }
        assert_eq!(tier.pop_oldest(&index), None);
    }
}
