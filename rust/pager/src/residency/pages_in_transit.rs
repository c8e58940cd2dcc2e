//! Where pages are between the window and their home nodes.
//!
//! `UFFDIO_MOVE` takes pages out of the window atomically: no write is lost, however many threads write meanwhile, and
//! a page that a device has pinned stays. The pages keep their content here until their home nodes have it.
//!
//! The kernel moves pages only into memory registered with the userfaultfd of the call. This memory has one of its own,
//! without events: emptying it would otherwise wait for a fault thread each time. No thread serves its faults, so a touch
//! of a missing page fails at once: `mlockall` touches all memory, and passes over pages that fail.
//!
//! Pages whose content has arrived at their home nodes stay here for a while, to receive other pages into. These can
//! then be moved into the window, which takes a tenth of the time of copying them there: the kernel need not allocate a
//! page for each.

use std::io;
use std::sync::{Arc, Mutex};

use weft_paging::inflight::low_bits;
use weft_paging::residency::BLOCK_PAGES;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Mapping, PAGE_BYTES as PAGE, Span};
use weft_sys::pagemap::Pagemap;
use weft_sys::uffd::{Features, Halt, Uffd, Why};

use crate::page_bits::{bits_between, bits_of, runs_of};
use crate::page_hash::checksum;

/// Blocks that leave together: 4 MiB, so that the round trip to a home node hardly counts.
pub(crate) const STAGED_BLOCKS: usize = 16;
/// Places whose pages are kept to receive others into, and most that are used so at a time: 4 MiB.
const LANDINGS_MAX: usize = STAGED_BLOCKS;
/// One batch is being written while the next is taken out.
const PLACES: usize = 2 * STAGED_BLOCKS + LANDINGS_MAX;
const _: () = assert!(PLACES <= u64::BITS as usize, "sets of places are bits");
const PLACE_BYTES: usize = BLOCK_PAGES as usize * PAGE;

/// Memory for pages that are leaving, in places of one block each.
pub(crate) struct Staging {
    uffd: Uffd,
    memory: Mapping,
    places: Mutex<Places>,
    /// Whether the kernel moves the shared page of zeros too. Linux 6.8 does not, and such pages would stay for ever.
    pub moves_zeros: bool,
    /// The checksum of a page of zeros.
    pub zeros_checksum: u64,
}

/// The places that hold no page on its way.
struct Places {
    /// As bits. The lowest is taken first, so that a batch gets neighbours.
    empty: u64,
    /// Those that have all their pages.
    full: Vec<usize>,
    /// How many are used as landings.
    landings: usize,
}

/// A place with all its pages, to receive others into. What is not moved out of it is freed.
pub(crate) struct Landing {
    staging: Arc<Staging>,
    place: usize,
}

impl Landing {
    /// Its memory, as long as a full batch.
    pub fn span(&self) -> Span {
        self.staging.pages(self.place, 0, BLOCK_PAGES as u32)
    }
}

impl Drop for Landing {
    fn drop(&mut self) {
        // A place that cannot be emptied is not used again.
        if self.staging.free(1 << self.place).is_ok() {
            self.staging.places.lock_unpoisoned().landings -= 1;
        }
    }
}

impl Staging {
    /// Maps the memory.
    ///
    /// # Errors
    /// The kernel's, among them `EINVAL` before Linux 6.8, which cannot move pages.
    pub fn new() -> io::Result<Self> {
        let uffd = Uffd::open(Features::MOVE.with(Features::SIGBUS))?;
        let memory = Mapping::missing(PLACES * PLACE_BYTES, true)?;
        memory.keep_from_children()?;
        memory.span().keep_small()?;
        uffd.register(memory.span(), false)?;
        let moves_zeros = moves_zeros(&uffd, memory.span())?;
        let places = Places { empty: low_bits(PLACES as u32), full: Vec::with_capacity(LANDINGS_MAX), landings: 0 };
        Ok(Self { uffd, memory, places: Mutex::new(places), moves_zeros, zeros_checksum: checksum(&[0; PAGE]) })
    }

    /// Takes an empty place for pages that leave. There are enough for twice [`STAGED_BLOCKS`].
    ///
    /// # Errors
    /// The kernel's.
    pub fn place(&self) -> io::Result<usize> {
        let full = {
            let places = &mut *self.places.lock_unpoisoned();
            if let Some(place) = bits_of(places.empty).next() {
                places.empty &= !(1 << place);
                return Ok(place as usize);
            }
            places.full.pop()
        };
        let place = full.ok_or_else(|| io::Error::other("their memory could not be freed"))?;
        self.pages(place, 0, BLOCK_PAGES as u32).unlock_and_discard()?;
        Ok(place)
    }

    /// Keeps a place that has all its pages, to receive others into. Returns `false` if enough are kept: it must be freed.
    pub fn keep(&self, place: usize) -> bool {
        let full = &mut self.places.lock_unpoisoned().full;
        let is_kept = full.len() < LANDINGS_MAX;
        full.extend(is_kept.then_some(place));
        is_kept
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

    /// Pages to receive others into, if any are there.
    pub fn landing(self: &Arc<Self>) -> Option<Landing> {
        let mut places = self.places.lock_unpoisoned();
        if places.landings == LANDINGS_MAX {
            return None;
        }
        let place = places.full.pop()?;
        places.landings += 1;
        Some(Landing { staging: Arc::clone(self), place })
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

    /// The checksum of a page that has left the window, or that is received for it. Only the thread that has its place may
    /// ask.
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

    /// Moves the `count` pages at `address` to a place, from page `index` on. Pages that are missing, pinned or shared
    /// with a child stay; [`Staging::here`] tells which came.
    pub fn take(&self, address: u64, place: usize, index: u32, count: u32) {
        let into = self.pages(place, index, count);
        let (mut done, mut step) = (0, into.len());
        into.like_paged_memory(|| {
            while done < into.len() {
                step = step.min(into.len() - done);
                match self.uffd.shift_some(into.base() as u64 + done as u64, address + done as u64, step) {
                    Ok(()) => done += step,
                    // One call covers one mapping of the kernel, and only one that is writable and not locked.
                    Err(Halt { done: 0, why: Why::Failed(_) | Why::Unregistered }) if step > PAGE => step = PAGE,
                    // This page cannot move; the next may. (A kernel that reports fewer pages than it moved says that the
                    // next one is present here.)
                    Err(halt) => done += halt.done + PAGE,
                }
            }
        });
    }

    /// The pages that are here, as bits.
    ///
    /// # Errors
    /// The kernel's.
    pub fn here(&self, pagemap: &Pagemap, place: usize) -> io::Result<u64> {
        let span = self.pages(place, 0, BLOCK_PAGES as u32);
        let start = span.base() as u64;
        let mut bits = 0;
        pagemap.resident(start, start + span.len() as u64, |from, to| {
            bits |= bits_between((from - start) / PAGE as u64, (to - start) / PAGE as u64);
        })?;
        Ok(bits)
    }
}

/// Tries it with the first two pages of empty memory.
fn moves_zeros(uffd: &Uffd, memory: Span) -> io::Result<bool> {
    let first = memory.base() as u64;
    let moves = uffd.zero(first, PAGE).is_ok() && uffd.shift(first + PAGE as u64, first, PAGE).is_ok();
    memory.part(0, 2 * PAGE).expect("there are more").unlock_and_discard()?;
    Ok(moves)
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_sys::skipped_tests::or_skip;

    #[test]
    fn landings_leave_places_for_pages_on_their_way() {
        let Some(staging) = or_skip(Staging::new()).map(Arc::new) else { return };
        let take_all = || (0..2 * STAGED_BLOCKS).map(|_| staging.place().expect("a place")).collect::<Vec<_>>();
        for _ in 0..2 {
            let rest = take_all().into_iter().filter(|&place| !staging.keep(place));
            staging.free(rest.map(|place| 1 << place).sum()).expect("freed");
            let landings: Vec<_> = std::iter::from_fn(|| staging.landing()).collect();
            assert_eq!(landings.len(), LANDINGS_MAX);
            staging.free(take_all().into_iter().map(|place| 1 << place).sum()).expect("freed");
        }
    }

    #[test]
    fn freeing_spares_the_places_in_between() {
        let Some(staging) = or_skip(Staging::new()) else { return };
        let places = [(); 5].map(|()| staging.place().expect("a place"));
        for place in places {
            let memory = staging.pages(place, 0, BLOCK_PAGES as u32);
            staging.uffd.zero(memory.base() as u64, memory.len()).expect("missing pages");
        }
        staging.free(1 << places[0] | 1 << places[1] | 1 << places[3]).expect("freed");
        let pagemap = Pagemap::open().expect("page map");
        assert_eq!(places.map(|place| staging.here(&pagemap, place).expect("scan")), [0, 0, u64::MAX, 0, u64::MAX]);
    }

    #[test]
    fn page_of_zeros_moves_or_is_known_to_stay() {
        let Some(staging) = or_skip(Staging::new()) else { return };
        assert_eq!(staging.here(&Pagemap::open().expect("page map"), 0).expect("scan"), 0, "the probe left a page");
        let (from, into) = (staging.page(0, 5), staging.page(1, 5));
        staging.uffd.zero(from.base() as u64, PAGE).expect("a missing page");
        assert_eq!(staging.uffd.shift(into.base() as u64, from.base() as u64, PAGE).is_ok(), staging.moves_zeros);
    }
}
