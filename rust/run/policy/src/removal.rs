//! Orders the kernel's events against an eviction thread that is removing pages from the same address space.
//!
//! The library's `madvise`, `munmap` and `mremap` wait for the eviction thread, but raw system calls do not. Eviction by copying
//! also causes a remove event itself, and events do not name their thread. So the first one for a page counts as the eviction
//! thread's.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::pages::Pages;

/// A change of an address space, as userfaultfd reports it, in pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// `madvise` is about to drop the content.
    Remove(Range<u64>),
    /// The range was unmapped.
    Unmap(Range<u64>),
    /// The range has moved, and now begins at this page.
    Remap(Range<u64>, u64),
}

impl Event {
    /// Which of these pages it changes, as bits.
    pub fn affected(&self, pages: Pages) -> u64 {
        match self {
            Self::Remove(range) | Self::Unmap(range) => pages.within(range).bits,
            Self::Remap(from, to) => pages.within(from).bits | pages.within(&(*to..to + from.end - from.start)).bits,
        }
    }
}

/// Victims as a batch: each block once, in ascending order.
pub fn batch_of(victims: impl Iterator<Item = Pages>) -> Vec<Pages> {
    let mut by_block = BTreeMap::<u32, u64>::new();
    victims.for_each(|pages| *by_block.entry(pages.block).or_default() |= pages.bits);
    by_block.into_iter().map(|(block, bits)| Pages { block, bits }).collect()
}

/// The removal of a batch, in progress.
#[derive(Debug)]
pub struct Removal {
    parts: Vec<Part>,
    /// In order: the events for these pages, and all after a move. Each has the position of its part, and the bit of its page if
    /// it may be the eviction thread's own.
    deferred: Vec<(Event, usize, u64)>,
}

/// The pages in one block, and those of them that have had one remove event, or more.
#[derive(Debug)]
struct Part {
    pages: Pages,
    reported: u64,
    repeated: u64,
    has_moved: bool,
}

impl Removal {
    /// The eviction thread may cause a remove event for each of these pages. Their blocks are in ascending order.
    pub fn new(pages: impl IntoIterator<Item = Pages>) -> Self {
        let parts: Vec<_> =
            pages.into_iter().map(|pages| Part { pages, reported: 0, repeated: 0, has_moved: false }).collect();
        assert!(parts.is_sorted_by(|one, next| one.pages.block < next.pages.block));
        Self { parts, deferred: Vec::new() }
    }

    /// For each block, those that the program is dropping, and whether it has moved or unmapped any. The eviction thread must
    /// leave the former, because the program may write to them after `MADV_FREE`.
    pub fn changes(&self) -> impl Iterator<Item = (u64, bool)> {
        self.parts.iter().map(|part| (part.repeated, part.has_moved))
    }

    /// Whether the program has moved or unmapped some of them.
    pub fn has_moved(&self) -> bool {
        self.parts.iter().any(|part| part.has_moved)
    }

    /// Whether the page table may be out of date for a block, so that nothing may be installed there.
    pub fn blocks(&self, block: u32) -> bool {
        self.has_moved() || self.parts.iter().any(|part| part.pages.block == block)
    }

    /// Takes an event, and returns the parts of it that can be applied now.
    pub fn filter(&mut self, event: Event) -> Vec<Event> {
        let mut rest = if let Event::Remove(range) = event {
            self.defer_removal(range)
        } else {
            self.parts.iter_mut().for_each(|part| part.has_moved |= event.affected(part.pages) != 0);
            vec![event]
        };
        if self.has_moved() {
            self.deferred.extend(rest.drain(..).map(|event| (event, 0, 0)));
        }
        rest
    }

    /// Returns the rest of the range.
    fn defer_removal(&mut self, mut range: Range<u64>) -> Vec<Event> {
        let mut rest = Vec::new();
        for (position, part) in self.parts.iter_mut().enumerate() {
            let hit = part.pages.within(&range);
            for page in hit.indices().map(|index| hit.page(index)) {
                self.deferred.push((Event::Remove(page..page + 1), position, Pages::one(page).bits & !part.reported));
                rest.extend((range.start < page).then_some(Event::Remove(range.start..page)));
                range.start = page + 1;
            }
            part.repeated |= part.reported & hit.bits;
            part.reported |= hit.bits;
        }
        rest.extend((!range.is_empty()).then_some(Event::Remove(range)));
        rest
    }

    /// Ends it, given the pages at each position for which the eviction thread has caused an event. Returns the events to apply
    /// after its result.
    pub fn finish(self, caused: impl Fn(usize) -> u64) -> impl Iterator<Item = Event> {
        self.deferred
            .into_iter()
            .filter(move |(_, position, bit)| bit & caused(*position) == 0)
            .map(|(event, ..)| event)
    }
}
