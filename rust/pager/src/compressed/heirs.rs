//! Which pages of the tier forked children need, and copies of those that have left it.
//!
//! The copies count as part of the tier, whose memory they took over.

use std::collections::BTreeMap;

use weft_paging::residency::BLOCK_PAGES;

use crate::compressed::codec::CopyRoom;
use crate::compressed::size_classes::SizeClasses;
use weft_paging::page_bits::{bits_between, first_of};

/// The children that may need pages of a tier, by number.
#[derive(Default)]
pub(crate) struct Heirs {
    children: BTreeMap<u64, Inheritance>,
    /// The copies, by number. They are not on the heap, which is small in the library of `weft run`.
    copies: BTreeMap<u64, KeptPage>,
    memory: SizeClasses,
    /// The last number that a child or a copy got.
    last: u64,
}

/// A copy of a compressed page.
struct KeptPage {
    slot: u32,
    len: u16,
    children: u32,
}

/// The pages that one child has from the tier.
#[derive(Clone)]
pub(crate) struct Inheritance {
    /// By block; none is empty.
    pages: BTreeMap<u32, u64>,
    /// Those of them that the tier does not hold any more, each with the number of its copy.
    copies: BTreeMap<u64, u64>,
}

impl Inheritance {
    /// These pages, by block, which are all in the tier.
    pub fn new(pages: Vec<(u32, u64)>) -> Self {
        Self { pages: pages.into_iter().collect(), copies: BTreeMap::new() }
    }

    pub fn has(&self, page: u64) -> bool {
        self.pages.get(&((page / BLOCK_PAGES) as u32)).is_some_and(|bits| bits >> (page % BLOCK_PAGES) & 1 == 1)
    }

    pub fn next_page(&self, page: u64) -> Option<u64> {
        self.pages.range(u32::try_from(page / BLOCK_PAGES).ok()?..).find_map(|(block, bits)| {
            let later = bits & !bits_between(0, page.saturating_sub(first_of(*block)));
            (later != 0).then(|| first_of(*block) + u64::from(later.trailing_zeros()))
        })
    }

    /// Whether the child reads a page from the tier itself.
    fn reads(&self, page: u64) -> bool {
        self.has(page) && !self.copies.contains_key(&page)
    }
}

impl Heirs {
    /// The pages of memory that the copies take.
    pub fn used_pages(&self) -> u64 {
        self.memory.used_frames()
    }

    /// Whether a child needs a copy of a page that is about to leave the tier.
    pub fn need(&self, page: u64) -> bool {
        self.children.values().any(|child| child.reads(page))
    }

    /// Keeps one copy for all these children.
    ///
    /// # Panics
    /// No memory can be mapped for it, as when the heap is exhausted.
    pub fn keep(&mut self, page: u64, compressed: &[u8]) {
        self.last += 1;
        let slot = self.memory.push(self.last, compressed).expect("memory for the page of a forked child");
        let mut children = 0;
        for child in self.children.values_mut().filter(|child| child.reads(page)) {
            child.copies.insert(page, self.last);
            children += 1;
        }
        self.copies.insert(self.last, KeptPage { slot, len: compressed.len() as u16, children });
    }

    pub fn add(&mut self, inheritance: Inheritance) -> u64 {
        inheritance.copies.values().for_each(|copy| self.kept(*copy).children += 1);
        self.last += 1;
        self.children.insert(self.last, inheritance);
        self.last
    }

    /// A child has dropped pages `first..end`.
    pub fn dropped(&mut self, number: u64, first: u64, end: u64) {
        while let Some(page) = self.of(number).next_page(first).filter(|page| *page < end) {
            let (child, block) = (self.of(number), (page / BLOCK_PAGES) as u32);
            let bits = child.pages.remove(&block).unwrap_or(0) & !(1 << (page % BLOCK_PAGES));
            child.pages.extend((bits != 0).then_some((block, bits)));
            child.copies.remove(&page).into_iter().for_each(|copy| self.release(copy));
        }
    }

    pub fn remove(&mut self, number: u64) {
        let copies = self.children.remove(&number).into_iter().flat_map(|child| child.copies.into_values());
        copies.for_each(|copy| self.release(copy));
    }

    fn release(&mut self, copy: u64) {
        let kept = self.kept(copy);
        kept.children -= 1;
        if let KeptPage { slot, len, children: 0 } = *kept {
            self.copies.remove(&copy);
            self.memory.remove(len.into(), slot).into_iter().for_each(|moved| self.kept(moved).slot = slot);
            self.memory.trim();
        }
    }

    /// Copies what a child has of a page that has left the tier; returns its length.
    pub fn copy(&mut self, number: u64, page: u64, room: &mut CopyRoom) -> Option<usize> {
        let copy = *self.of(number).copies.get(&page)?;
        let KeptPage { slot, len, .. } = *self.kept(copy);
        self.memory.copy(slot, &mut room[..len.into()]);
        Some(len.into())
    }

    fn kept(&mut self, copy: u64) -> &mut KeptPage {
        self.copies.get_mut(&copy).expect("a copy is kept while a child names it")
    }

    pub fn of(&mut self, number: u64) -> &mut Inheritance {
        self.children.get_mut(&number).expect("a child is known until it is dropped")
    }
}
