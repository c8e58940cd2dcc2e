//! Where pages are between the window and their home nodes.
//!
//! A [`Remover`] takes pages out of the window. They keep their content here until their home nodes have it.
//!
//! Where pages are copied out, a slot keeps its memory for the next ones, so the kernel need not allocate it again. Moved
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

/// Blocks that are evicted together: 4 MiB, so that the round trip to a home node hardly counts.
pub(crate) const STAGED_BLOCKS: usize = 16;
/// One batch is being written while the next is taken out.
const SLOTS: usize = 2 * STAGED_BLOCKS;
const _: () = assert!(SLOTS <= u64::BITS as usize, "sets of slots are bits");
/// Spare slots take at most this part of a window's budget, on top of it.
const SPARE_PART: u64 = 32;
const SLOT_BYTES: usize = BLOCK_PAGES as usize * PAGE;

/// Memory for pages that are being evicted, in slots of one block each.
pub(crate) struct Staging {
    method: EvictionMethod,
    /// `None` where [protected pages](super::protected_pages) are taken out by their owner.
    remover: Option<Box<dyn Remover>>,
    memory: Mapping,
    slots: Mutex<Slots>,
    /// The checksum of a page of zeros.
    pub zeros_checksum: u64,
}

/// The slots that hold no page on its way.
struct Slots {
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
        let memory = Mapping::missing(SLOTS * SLOT_BYTES, true)?;
        memory.keep_from_children()?;
        memory.span().keep_small()?;
        let remover: Option<Box<dyn Remover>> = match method {
            EvictionMethod::Move => Some(Box::new(Mover::new(memory.span())?)),
            EvictionMethod::Copy => Some(Box::new(Copier::new()?)),
            EvictionMethod::Protect => None,
        };
        let slots = Slots { empty: low_bits(SLOTS as u32), spare: 0 };
        Ok(Self { method, remover, memory, slots: Mutex::new(slots), zeros_checksum: checksum(&[0; PAGE]) })
    }

    /// Takes a slot for pages that are evicted. There are enough for twice [`STAGED_BLOCKS`].
    ///
    /// # Errors
    /// None is left, because earlier ones could not be freed.
    pub fn slot(&self) -> io::Result<usize> {
        let slots = &mut *self.slots.lock_unpoisoned();
        let unused = if slots.spare == 0 { &mut slots.empty } else { &mut slots.spare };
        let slot = bits_of(*unused).next().ok_or_else(|| io::Error::other("their memory could not be freed"))?;
        *unused &= !(1 << slot);
        Ok(slot as usize)
    }

    /// As [`free`](Self::free), but where pages are copied, as many slots stay spare as a budget of `limit_pages` allows.
    ///
    /// # Errors
    /// As there.
    pub fn recycle(&self, slots: u64, limit_pages: u64) -> io::Result<()> {
        if self.method == EvictionMethod::Move {
            return self.free(slots);
        }
        let mut all = self.slots.lock_unpoisoned();
        let (unused, count) = (all.spare | slots, limit_pages / SPARE_PART / BLOCK_PAGES);
        all.spare = bits_of(unused).take(count as usize).fold(0, |bits, slot| bits | 1 << slot);
        let rest = unused & !all.spare;
        drop(all);
        self.free(rest)
    }

    /// Ends the use of `slots`, given as bits, whose pages have been evicted. Neighbours are freed by one call, because
    /// each call interrupts the other CPUs to flush their TLBs.
    ///
    /// # Errors
    /// The kernel's. Slots that it could not free are not used again.
    pub fn free(&self, slots: u64) -> io::Result<()> {
        let mut result = Ok(());
        for (first, count) in runs_of(slots) {
            match self.pages(first as usize, 0, count * BLOCK_PAGES as u32).unlock_and_discard() {
                Ok(()) => self.slots.lock_unpoisoned().empty |= low_bits(count) << first,
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// The memory of one page.
    pub fn page(&self, slot: usize, index: u32) -> Span {
        self.pages(slot, index, 1)
    }

    /// The memory of some pages of one slot.
    pub fn pages(&self, slot: usize, index: u32, count: u32) -> Span {
        let start = slot * SLOT_BYTES + index as usize * PAGE;
        self.memory.span().part(start, count as usize * PAGE).expect("within its slot")
    }

    /// The checksum of a page that has been evicted from the window. Only the thread that has its slot may ask.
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
        // SAFETY: the program cannot reach this memory. Only the kernel writes to it, for the thread that has the slot.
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
    pub fn take(&self, pages: Pages, slot: usize, source: Source<'_>) -> io::Result<Taken> {
        let (_eviction, pinned) = Eviction::begin(pages.base);
        let remover = self.remover.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        remover.take(pages.with(pages.bits & !pinned), self.pages(slot, 0, BLOCK_PAGES as u32), source)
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
    fn recycled_slots_keep_their_pages_within_a_part_of_the_budget() {
        let Some(staging) = or_skip(Staging::new(EvictionMethod::Copy)) else { return };
        let slots = [(); 3].map(|()| staging.slot().expect("a slot"));
        let (memory, pagemap) = (|slot| staging.pages(slot, 0, BLOCK_PAGES as u32), Pagemap::open().expect("page map"));
        let is_resident = |slot| pagemap.resident_bits(memory(slot).base() as u64).expect("scan") != 0;
        slots.into_iter().for_each(|slot| memory(slot).unshare().expect("writable"));
        staging.recycle(slots.iter().map(|slot| 1 << slot).sum(), 2 * SPARE_PART * BLOCK_PAGES).expect("freed");
        assert_eq!(slots.map(is_resident), [true, true, false]);
        assert_eq!(staging.slot().expect("a slot"), slots[0]);
        staging.recycle(0, 0).expect("freed");
        assert_eq!(slots.map(is_resident), [true, false, false], "only the one in use keeps its pages");
    }

    #[test]
    fn freeing_spares_the_slots_in_between() {
        let Some(staging) = or_skip(Staging::new(EvictionMethod::Copy)) else { return };
        let slots = [(); 5].map(|()| staging.slot().expect("a slot"));
        let memory = |slot| staging.pages(slot, 0, BLOCK_PAGES as u32);
        slots.into_iter().for_each(|slot| memory(slot).unshare().expect("writable"));
        staging.free(1 << slots[0] | 1 << slots[1] | 1 << slots[3]).expect("freed");
        let pagemap = Pagemap::open().expect("page map");
        let resident = slots.map(|slot| pagemap.resident_bits(memory(slot).base() as u64).expect("scan"));
        assert_eq!(resident, [0, 0, u64::MAX, 0, u64::MAX]);
    }
}
