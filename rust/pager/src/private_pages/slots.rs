//! Which page of a private window is in which slot of its places.
//!
//! A slot has 4 KiB. It holds one page as it is, or several compressed ones ([`super::packed_slots`]). A packed slot is
//! written once, and is free when all its pages have gone elsewhere. So it holds one page at worst, like any other.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use weft_page_io::page_source::{PageSink, PageSource};

/// Memory of other nodes for changed pages.
pub(crate) struct Place {
    /// The slot of its first page.
    pub first: u64,
    pub pages: u64,
    pub source: Arc<dyn PageSource>,
    pub sink: Arc<Mutex<Box<dyn PageSink>>>,
}

/// What a slot holds.
#[derive(Clone, Copy, Default)]
struct Content {
    /// How many pages.
    pages: u16,
    is_packed: bool,
}

/// Which page is in which slot.
#[derive(Default)]
pub(crate) struct Slots {
    /// For each page of the window its slot plus 1, or 0. Memory is used only where pages have slots.
    of_pages: Vec<u32>,
    /// For each slot that was ever used. The others are free too.
    contents: Vec<Content>,
    /// Ordered, so that slots which became free together are used together again.
    free: BTreeSet<u32>,
    /// How often a packed slot was freed.
    frees: u64,
    /// For each slot, `frees` after it was last freed while packed. Apart from `contents`, because many jobs never need it.
    freed_at: Vec<u64>,
    places: Vec<Place>,
    /// How many pages have a slot.
    stored: u64,
    /// One past the last page that ever had a slot.
    end: usize,
    /// The pages before this one were offered for repacking.
    repacked_until: usize,
    writing: Option<Writing>,
}

/// What has happened during the current write.
#[derive(Default)]
struct Writing {
    /// Pages that the program has dropped, which must not get the slots that are being written.
    dropped: Vec<Range<u64>>,
    /// Slots that have lost their pages. None is reused while it may still be written or read.
    emptied: Vec<u32>,
}

impl Slots {
    /// No place yet, for a window of `pages`.
    pub fn new(pages: usize) -> Self {
        Self { of_pages: vec![0; pages], ..Self::default() }
    }

    /// How many pages the window has.
    pub fn window_pages(&self) -> u64 {
        self.of_pages.len() as u64
    }

    pub fn place(&self, index: usize) -> &Place {
        &self.places[index]
    }

    /// Adds the slots of a place, which follow all others.
    pub fn add_place(&mut self, place: Place) {
        self.places.push(place);
    }

    pub fn of(&self, page: u64) -> Option<u64> {
        self.of_pages[page as usize].checked_sub(1).map(u64::from)
    }

    /// Takes a slot for these pages, which lose the ones they had: their content is elsewhere until it is written. A single
    /// page that is not `packed` keeps its slot, if nothing else needs that.
    pub fn take(&mut self, pages: &[u64], is_packed: bool) -> u64 {
        if let Some(slot) = self.of(pages[0]).filter(|slot| !is_packed && self.is_own(*slot)) {
            return slot;
        }
        pages.iter().for_each(|page| self.release(*page));
        self.take_free(is_packed)
    }

    /// Takes a slot that no page has.
    pub fn take_free(&mut self, is_packed: bool) -> u64 {
        // New slots first, so that pages that leave together are together.
        let slot = if (self.contents.len() as u64) < self.count() {
            self.contents.push(Content::default());
            self.contents.len() - 1
        } else {
            // Only a window with exactly one slot for each page needs those that were emptied just now.
            let emptied = || self.writing.as_mut()?.emptied.pop();
            self.free.pop_first().or_else(emptied).expect("the room was checked") as usize
        };
        self.contents[slot].is_packed = is_packed;
        slot as u64
    }

    /// The new slot that was taken for this page is written.
    pub fn assign(&mut self, page: u64, slot: u64) {
        self.of_pages[page as usize] = u32::try_from(slot + 1).expect("slots are counted in 32 bits");
        self.contents[slot as usize].pages += 1;
        self.stored += 1;
        self.end = self.end.max(page as usize + 1);
    }

    /// Up to `most` pages that are stored uncompressed, each with its slot, and no more than there are
    /// free slots. Each is returned once, until [`repack_from`](Self::repack_from).
    pub fn next_uncompressed(&mut self, most: u64) -> Vec<(u64, u64)> {
        let (most, mut found) = (most.min(self.count_free()) as usize, Vec::new());
        while self.repacked_until < self.end && found.len() < most {
            let page = self.repacked_until as u64;
            found.extend(self.of(page).filter(|slot| self.is_own(*slot)).map(|slot| (page, slot)));
            self.repacked_until += 1;
        }
        found
    }

    /// Offers the pages from `page` on again.
    pub fn repack_from(&mut self, page: u64) {
        self.repacked_until = self.repacked_until.min(page as usize);
    }

    /// Whether a slot holds one uncompressed page.
    fn is_own(&self, slot: u64) -> bool {
        !self.contents[slot as usize].is_packed
    }

    /// Frees a slot that was taken, unless it got a page.
    pub fn give_back(&mut self, slot: u64) {
        self.free_if_empty(slot as u32);
    }

    /// Records drops, and uses no slot again, until [`end_write`](Self::end_write).
    pub fn begin_write(&mut self) {
        self.writing.get_or_insert_default();
    }

    pub fn end_write(&mut self) {
        self.writing.take().into_iter().flat_map(|writing| writing.emptied).for_each(|slot| self.free_if_empty(slot));
    }

    /// The program has dropped pages `first..end`.
    pub fn dropped(&mut self, first: u64, end: u64) {
        if let Some(writing) = &mut self.writing {
            writing.dropped.push(first..end);
        }
        if self.stored > 0 {
            (first..end).for_each(|page| self.release(page));
        }
    }

    /// Whether it has dropped this page since the write began.
    pub fn was_dropped(&self, page: u64) -> bool {
        self.writing.iter().flat_map(|writing| &writing.dropped).any(|pages| pages.contains(&page))
    }

    /// Takes the slot of a page away, if it has one.
    pub fn release(&mut self, page: u64) {
        let Some(slot) = self.of(page) else { return };
        self.of_pages[page as usize] = 0;
        self.contents[slot as usize].pages -= 1;
        self.stored -= 1;
        self.free_if_empty(slot as u32);
    }

    fn free_if_empty(&mut self, slot: u32) {
        let content = self.contents[slot as usize];
        if content.pages > 0 {
            return;
        }
        if content.is_packed {
            self.frees += 1;
            self.freed_at.resize(self.freed_at.len().max(slot as usize + 1), 0);
            self.freed_at[slot as usize] = self.frees;
        }
        match &mut self.writing {
            Some(writing) => writing.emptied.push(slot),
            None => drop(self.free.insert(slot)),
        }
    }

    pub fn count(&self) -> u64 {
        self.places.last().map_or(0, |place| place.first + place.pages)
    }

    pub fn count_free(&self) -> u64 {
        self.count() - self.contents.len() as u64 + self.free.len() as u64
    }

    /// How many pages have a slot.
    pub fn count_stored(&self) -> u64 {
        self.stored
    }

    /// The place that has a slot, and its number there.
    pub fn find(&self, slot: u64) -> (usize, u64) {
        let index = self.places.partition_point(|place| place.first + place.pages <= slot);
        (index, slot - self.places[index].first)
    }

    /// Where `page` is, and how many of the `most` pages from it on follow it there.
    pub fn locate(&self, page: u64, most: u32) -> Part {
        let later = page + 1..page + u64::from(most);
        let Some(slot) = self.of(page) else {
            let count = later.take_while(|page| self.of(*page).is_none()).count() as u32 + 1;
            return Part { place: None, first: page, count, page, pages: count, packing: None };
        };
        let (index, first) = self.find(slot);
        // A place can end within a stripe, whose rest reads as zeros.
        let count_max = u64::from(self.places[index].source.run_at(first)).min(self.places[index].pages - first);
        let is_packed = self.contents[slot as usize].is_packed;
        let (mut last, mut pages, mut starts) = (slot, 1, 1);
        for next in later.map_while(|page| self.of(page)) {
            let is_next =
                next == last + 1 && next - slot < count_max && self.contents[next as usize].is_packed == is_packed;
            if next != last && !is_next {
                break;
            }
            starts |= u64::from(is_next) << pages;
            (last, pages) = (next, pages + 1);
        }
        let count = (last - slot + 1) as u32;
        let packing = is_packed.then_some(Packing { starts, slot, frees: self.frees });
        Part { place: Some(index), first, count, page, pages, packing }
    }

    /// Whether a slot of a [`Packing`] was freed since that was made.
    pub fn was_freed(&self, slot: u64, frees: u64) -> bool {
        self.freed_at.get(slot as usize).is_some_and(|freed_at| *freed_at > frees)
    }
}

/// Consecutive pages that one request fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// The place; `None` for the region.
    pub place: Option<usize>,
    /// What to request there.
    pub first: u64,
    pub count: u32,
    /// The pages of the window that this brings.
    pub page: u64,
    pub pages: u32,
    pub packing: Option<Packing>,
}

/// How the pages of a part lie in packed slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Packing {
    /// The pages that are in another slot than the one before, as bits.
    pub starts: u64,
    /// The first slot.
    pub slot: u64,
    /// How often a packed slot had been freed by then.
    pub frees: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(slots: &mut Slots, pages: &[u64]) -> u64 {
        let slot = slots.take(pages, pages.len() > 1);
        pages.iter().for_each(|page| slots.assign(*page, slot));
        slot
    }

    #[test]
    fn packed_slot_is_stale_once_freed_even_if_reused_uncompressed() {
        let mut slots = Slots { contents: vec![Content::default(); 3], free: (0..3).collect(), ..Slots::new(8) };
        let [before, freed, after] = [[0, 1], [2, 3], [4, 5]].map(|pages| store(&mut slots, &pages));
        let requested = slots.frees;
        slots.release(2);
        assert!(!slots.was_freed(freed, requested), "it still holds page 3");
        slots.release(3);
        assert_eq!(store(&mut slots, &[6]), freed);
        assert_eq!([before, freed, after].map(|slot| slots.was_freed(slot, requested)), [false, true, false]);
        slots.release(6);
        assert_eq!(store(&mut slots, &[6, 7]), freed);
        assert!(slots.was_freed(freed, requested) && !slots.was_freed(freed, slots.frees));
    }
}
