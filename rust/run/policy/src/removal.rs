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
    has_moved: bool,
    /// In order: the events for these pages, and all after a move. Each has the bit of its page if it may be the agent's own.
    deferred: Vec<(Event, u64)>,
}

impl Removal {
    /// The agent is told to remove these pages.
    pub fn new(pages: Pages) -> Self {
        Self { pages, reported: 0, repeated: 0, has_moved: false, deferred: Vec::new() }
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
        self.has_moved
    }

    /// Whether the page table may be out of date for a block, so that nothing may be installed there.
    pub fn blocks(&self, block: u32) -> bool {
        self.has_moved() || block == self.pages.block
    }

    /// Takes an event, and returns the parts of it that can be applied now.
    pub fn filter(&mut self, event: Event) -> Vec<Event> {
        let hit = self.pages.with(event.affected(self.pages));
        self.has_moved |= hit.bits != 0 && !matches!(event, Event::Remove(_));
        let mut parts = if let Event::Remove(range) = event { self.defer_removal(hit, range) } else { vec![event] };
        if self.has_moved {
            self.deferred.extend(parts.drain(..).map(|event| (event, 0)));
        }
        parts
    }

    /// Returns the rest of the range.
    fn defer_removal(&mut self, hit: Pages, mut range: Range<u64>) -> Vec<Event> {
        let mut rest = Vec::new();
        for page in hit.indices().map(|index| hit.page(index)) {
            self.deferred.push((Event::Remove(page..page + 1), Pages::one(page).bits & !self.reported));
            rest.extend((range.start < page).then_some(Event::Remove(range.start..page)));
            range.start = page + 1;
        }
        self.repeated |= self.reported & hit.bits;
        self.reported |= hit.bits;
        rest.extend((!range.is_empty()).then_some(Event::Remove(range)));
        rest
    }

    /// Ends it, given the pages for which the agent has caused an event. Returns the events to apply after its result.
    pub fn finish(self, caused: u64) -> impl Iterator<Item = Event> {
        self.deferred.into_iter().filter(move |(_, bit)| bit & caused == 0).map(|(event, _)| event)
    }
}
