//! Takes pages out with `UFFDIO_MOVE` (Linux 6.8), which is atomic and refuses pinned pages.
//!
//! The kernel moves pages only into memory registered with the userfaultfd of the call. The staging memory has one of its own,
//! without events: emptying it would otherwise wait for a fault thread each time. No thread serves its faults, so a touch
//! of a missing page fails at once: `mlockall` touches all memory, and passes over pages that fail.

use std::io;

use weft_sys::memory::{PAGE_BYTES as PAGE, Span};
use weft_sys::pagemap::Pagemap;
use weft_sys::uffd::{Features, Halt, Uffd, Why};

use crate::removal::{Pages, Remover, Source, Taken};
use weft_paging::page_bits::runs_of;

/// Evicts pages with `UFFDIO_MOVE`.
pub struct Mover {
    uffd: Uffd,
    /// Linux 6.8 does not move the shared page of zeros, and such pages would stay for ever.
    moves_zeros: bool,
}

impl Mover {
    /// Moves pages into `staging`, which must be empty.
    pub fn new(staging: Span) -> io::Result<Self> {
        let uffd = Uffd::open(Features::MOVE.with(Features::SIGBUS))?;
        uffd.register(staging, false)?;
        let first = staging.base() as u64;
        let moves_zeros = uffd.zero(first, PAGE).is_ok() && uffd.shift(first + PAGE as u64, first, PAGE).is_ok();
        staging.part(0, 2 * PAGE).expect("there are more").unlock_and_discard()?;
        Ok(Self { uffd, moves_zeros })
    }

    /// Takes one page to an empty `slot` in the staging memory. Returns `false` if it is missing, or has to stay.
    pub fn take_one(&self, address: u64, slot: Span, pagemap: &Pagemap) -> bool {
        // A call that fails may have moved the page all the same.
        self.uffd.shift(slot.base() as u64, address, PAGE).is_ok()
            || pagemap.resident_bits(slot.base() as u64).expect("the page map is open, so it can be read") & 1 == 1
    }

    fn move_run(&self, address: u64, into: Span) {
        let (mut done, mut step) = (0, into.len());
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
    }
}

impl Remover for Mover {
    fn take(&self, pages: Pages, slot: Span, source: Source<'_>) -> io::Result<Taken> {
        for (index, count) in runs_of(pages.bits) {
            let into = slot.part(index as usize * PAGE, count as usize * PAGE).expect("a slot has a block");
            self.move_run(pages.span(index, count).base() as u64, into);
        }
        // Without this record their content would be lost, and the program would read stale data.
        let moved = source.pagemap.resident_bits(slot.base() as u64).expect("the page map is open, so it can be read");
        Ok(Taken { pages: moved & pages.bits, reported: 0 })
    }

    fn takes_zeros(&self) -> bool {
        self.moves_zeros
    }
}

#[cfg(test)]
mod tests {
    use weft_sys::memory::Mapping;
    use weft_sys::skipped_tests::with_features;

    use super::*;

    #[test]
    fn page_of_zeros_moves_or_is_known_to_stay() {
        let Some(_) = with_features(Features::MOVE) else { return };
        let memory = Mapping::missing(64 * PAGE, true).expect("mapping");
        let (mover, first) = (Mover::new(memory.span()).expect("the kernel moves pages"), memory.base() as u64);
        assert_eq!(Pagemap::open().expect("page map").resident_bits(first).expect("scan"), 0, "the probe left a page");
        mover.uffd.zero(first + 5 * PAGE as u64, PAGE).expect("a missing page");
        assert_eq!(mover.uffd.shift(first, first + 5 * PAGE as u64, PAGE).is_ok(), mover.takes_zeros());
    }
}
