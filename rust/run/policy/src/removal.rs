//! Orders the kernel's events against an agent that is removing pages from the same address space.
//!
//! The library's `madvise`, `munmap` and `mremap` wait for the agent, but raw system calls do not. Eviction by copying also
//! causes a remove event itself, and events do not name their thread. So the first one for a page counts as the agent's.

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

/// A removal in progress.
#[derive(Debug)]
pub struct Removal {
    pages: Pages,
    reported: u64,
    repeated: u64,
    /// An event that has moved or unmapped some of the pages, and all events after it.
    deferred: Vec<Event>,
}

impl Removal {
    /// The agent is told to remove these pages.
    pub fn new(pages: Pages) -> Self {
        Self { pages, reported: 0, repeated: 0, deferred: Vec::new() }
    }

    /// Those pages.
    pub fn pages(&self) -> Pages {
        self.pages
    }

    /// Those that the program is dropping. The agent must leave them, because the program may write to them after `MADV_FREE`.
    pub fn repeated(&self) -> u64 {
        self.repeated
    }

    /// Whether the program has moved or unmapped some of them.
    pub fn has_moved(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Whether the page table may be out of date for a block, so that nothing may be installed there.
    pub fn blocks(&self, block: u32) -> bool {
        self.has_moved() || block == self.pages.block
    }

    /// Takes an event, and returns the parts of it that can be applied now.
    pub fn filter(&mut self, event: Event) -> Vec<Event> {
        let (moves, mut parts) = match event {
            Event::Remove(range) => (false, self.subtract_from(range)),
            Event::Unmap(_) | Event::Remap(..) => (event.affected(self.pages) != 0, vec![event]),
        };
        if moves || self.has_moved() {
            self.deferred.append(&mut parts);
        }
        parts
    }

    fn subtract_from(&mut self, range: Range<u64>) -> Vec<Event> {
        let hit = self.pages.within(&range);
        self.repeated |= self.reported & hit.bits;
        self.reported |= hit.bits;
        let (mut rest, mut start) = (Vec::new(), range.start);
        for end in hit.indices().map(|index| hit.page(index)).chain([range.end]) {
            rest.extend((start < end).then_some(Event::Remove(start..end)));
            start = end + 1;
        }
        rest
    }

    /// Ends it, given the pages for which the agent has caused an event. Returns the events to apply after its result.
    pub fn finish(self, caused: u64) -> impl Iterator<Item = Event> {
        let dropped = self.pages.and(self.repeated | self.reported & !caused);
        dropped
            .indices()
            .map(move |index| Event::Remove(dropped.page(index)..dropped.page(index) + 1))
            .chain(self.deferred)
    }
}
