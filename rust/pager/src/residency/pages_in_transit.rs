//! Where pages are between the window and their home nodes.
//!
//! A [`Remover`] takes pages out of the window. They keep their content here until their home nodes have it.
//!
//! Where pages are copied out, a place keeps its memory for the next ones, so the kernel need not allocate it again. Moved
//! pages are always freed, because a zero-copy send may still read from them (decision 13).

use std::io;
use std::sync::Mutex;

use weft_page_removal::{Copier, EvictionMethod, Mover, Pages, Remover, Source, Taken};
use weft_paging::inflight::low_bits;
use weft_paging::page_bits::{bits_of, runs_of};
use weft_paging::residency::BLOCK_PAGES;
use weft_sys::call_pins::Eviction;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Mapping, PAGE_BYTES as PAGE, Span};
use weft_sys::pagemap::Pagemap;

use crate::page_hash::checksum;

/// Blocks that leave together: 4 MiB, so that the round trip to a home node hardly counts.
pub(crate) const STAGED_BLOCKS: usize = 16;
/// One batch is being written while the next is taken out.
const PLACES: usize = 2 * STAGED_BLOCKS;
const _: () = assert!(PLACES <= u64::BITS as usize, "sets of places are bits");
/// Spare places take at most this part of a window's budget, on top of it.
const SPARE_PART: u64 = 32;
const PLACE_BYTES: usize = BLOCK_PAGES as usize * PAGE;

/// Memory for pages that are leaving, in places of one block each.
pub(crate) struct Staging {
    method: EvictionMethod,
    /// `None` where [protected pages](super::protected_pages) are taken out by their owner.
    remover: Option<Box<dyn Remover>>,
    memory: Mapping,
    places: Mutex<Places>,
    /// The checksum of a page of zeros.
    pub zeros_checksum: u64,
}

/// The places that hold no page on its way.
struct Places {
    /// As bits. The lowest is taken first, so that a batch gets neighbours.
    empty: u64,
    /// As bits: those that still have pages, to copy others into.
    spare: u64,
}

impl Staging {
    /// Maps the memory.
    ///
    /// # Errors
    /// The kernel's.
    pub fn new(method: EvictionMethod) -> io::Result<Self> {
        let memory = Mapping::missing(PLACES * PLACE_BYTES, true)?;
        memory.keep_from_children()?;
        memory.span().keep_small()?;
        let remover: Option<Box<dyn Remover>> = match method {
            EvictionMethod::Move => Some(Box::new(Mover::new(memory.span())?)),
            EvictionMethod::Copy => Some(Box::new(Copier::new()?)),
            EvictionMethod::Protect => None,
        };
        let places = Places { empty: low_bits(PLACES as u32), spare: 0 };
        Ok(Self { method, remover, memory, places: Mutex::new(places), zeros_checksum: checksum(&[0; PAGE]) })
    }

    /// Takes a place for pages that leave. There are enough for twice [`STAGED_BLOCKS`].
    ///
    /// # Errors
    /// None is left, because earlier ones could not be freed.
    pub fn place(&self) -> io::Result<usize> {
        let places = &mut *self.places.lock_unpoisoned();
        let unused = if places.spare == 0 { &mut places.empty } else { &mut places.spare };
        let place = bits_of(*unused).next().ok_or_else(|| io::Error::other("their memory could not be freed"))?;
        *unused &= !(1 << place);
        Ok(place as usize)
    }

    /// As [`free`](Self::free), but where pages are copied, as many places stay spare as a budget of `limit_pages` allows.
    ///
    /// # Errors
    /// As there.
    pub fn recycle(&self, places: u64, limit_pages: u64) -> io::Result<()> {
        if self.method == EvictionMethod::Move {
            return self.free(places);
        }
        let mut all = self.places.lock_unpoisoned();
        let (unused, count) = (all.spare | places, limit_pages / SPARE_PART / BLOCK_PAGES);
        all.spare = bits_of(unused).take(count as usize).fold(0, |bits, place| bits | 1 << place);
        let rest = unused & !all.spare;
        drop(all);
        self.free(rest)
    }

    /// Ends the use of `places`, given as bits, whose pages have left. Neighbours are freed by one call, because each call
    /// interrupts the other CPUs to flush their TLBs.
    ///
    /// # Errors
    /// The kernel's. Places that it could not free are not used again.
    pub fn free(&self, places: u64) -> io::Result<()> {
        let mut result = Ok(());
        for (first, count) in runs_of(places) {
            match self.pages(first as usize, 0, count * BLOCK_PAGES as u32).unlock_and_discard() {
                Ok(()) => self.places.lock_unpoisoned().empty |= low_bits(count) << first,
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// The memory of one page.
    pub fn page(&self, place: usize, index: u32) -> Span {
        self.pages(place, index, 1)
    }

    /// The memory of some pages of one place.
    pub fn pages(&self, place: usize, index: u32, count: u32) -> Span {
        let start = place * PLACE_BYTES + index as usize * PAGE;
        self.memory.span().part(start, count as usize * PAGE).expect("within its place")
    }

    /// The checksum of a page that has left the window. Only the thread that has its place may ask.
    pub fn checksum(&self, page: Span) -> u64 {
        self.read(page, checksum)
    }

    /// Calls `reader` with the content of such a page.
    #[expect(unsafe_code, reason = "copying the page would take as long as its checksum")]
    pub fn read<T>(&self, page: Span, reader: impl FnOnce(&[u8]) -> T) -> T {
        let memory = self.memory.span();
        assert!(
            page.base() >= memory.base() && page.base() as usize + page.len() <= memory.base() as usize + memory.len()
        );
        // SAFETY: the program cannot reach this memory. Only the kernel writes to it, for the thread that has the place.
        reader(unsafe { page.bytes() })
    }

    /// See [`Remover::prepare`].
    pub fn prepare(&self, pages: Pages, pagemap: &Pagemap) {
        self.remover.iter().for_each(|remover| remover.prepare(pages, pagemap));
    }

    /// See [`Remover::take`]. Pages that a system call [has pinned](weft_sys::call_pins) stay too.
    ///
    /// # Errors
    /// As there.
    pub fn take(&self, pages: Pages, place: usize, source: Source<'_>) -> io::Result<Taken> {
        let (_eviction, pinned) = Eviction::begin(pages.base);
        let remover = self.remover.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        remover.take(pages.with(pages.bits & !pinned), self.pages(place, 0, BLOCK_PAGES as u32), source)
    }

    /// See [`Remover::takes_zeros`].
    pub fn takes_zeros(&self) -> bool {
        self.remover.as_ref().is_none_or(|remover| remover.takes_zeros())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_sys::skipped_tests::or_skip;

    #[test]
    fn recycled_places_keep_their_pages_within_a_part_of_the_budget() {
        let Some(staging) = or_skip(Staging::new(EvictionMethod::Copy)) else { return };
        let places = [(); 3].map(|()| staging.place().expect("a place"));
        let (memory, pagemap) =
            (|place| staging.pages(place, 0, BLOCK_PAGES as u32), Pagemap::open().expect("page map"));
        let is_resident = |place| pagemap.resident_bits(memory(place).base() as u64).expect("scan") != 0;
        places.into_iter().for_each(|place| memory(place).unshare().expect("writable"));
        staging.recycle(places.iter().map(|place| 1 << place).sum(), 2 * SPARE_PART * BLOCK_PAGES).expect("freed");
        assert_eq!(places.map(is_resident), [true, true, false]);
        assert_eq!(staging.place().expect("a place"), places[0]);
        staging.recycle(0, 0).expect("freed");
        assert_eq!(places.map(is_resident), [true, false, false], "only the one in use keeps its pages");
    }

    #[test]
    fn freeing_spares_the_places_in_between() {
        let Some(staging) = or_skip(Staging::new(EvictionMethod::Copy)) else { return };
        let places = [(); 5].map(|()| staging.place().expect("a place"));
        let memory = |place| staging.pages(place, 0, BLOCK_PAGES as u32);
        places.into_iter().for_each(|place| memory(place).unshare().expect("writable"));
        staging.free(1 << places[0] | 1 << places[1] | 1 << places[3]).expect("freed");
        let pagemap = Pagemap::open().expect("page map");
        let resident = places.map(|place| pagemap.resident_bits(memory(place).base() as u64).expect("scan"));
        assert_eq!(resident, [0, 0, u64::MAX, 0, u64::MAX]);
    }
}
