//! Takes pages out on kernels that cannot move them: it copies them, and lets the kernel [reclaim](weft_sys::reclaim) those that
//! nothing has written to or refers to.
//!
//! 1. Hold the pages in a pipe, so that none is reclaimed before it is copied.
//! 2. Mark them as clean.
//! 3. Release and copy them.
//! 4. Reclaim them. A page that is gone now was not written since step 2, so its copy is right.
//! 5. Mark the others as dirty, or the kernel could still free them later.
//!
//! The awkward questions:
//! * Why are the pages not write-protected? From Linux 5.9 to 5.18, that separates a pinned page from the program.
//! * What if a page is replaced by a copy-on-write after step 1? The pipe then has the old one, so step 3 reads the mapping too.
//! * What if a device writes after step 3, and unpins the page before step 4? That marks it as dirty, except in io_uring: see
//!   [`super::ring_buffers`].
//! * What if step 5 fails, because the program has protected or moved the page meanwhile? It counts as evicted. Either it is
//!   clean and equals its copy, or it is dirty and stays for ever.
//! * What if the program drops a page meanwhile? It [stays](crate::own_events), and so it must become dirty even if it is protected.
//!   Under `weft run`, the preload library's barrier blocks `mprotect` during an eviction.
//! * What if the program maps other memory in their place? That is marked as dirty again, and none of it is reclaimed.
//! * What if the process forks meanwhile? The child would get clean pages. The same barrier blocks forks, and a
//!   child does not inherit the mapping of a window.

use std::io::{self, IoSliceMut};
use std::sync::Mutex;

use weft_paging::residency::BLOCK_PAGES;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{OwnMemory, PAGE_BYTES as PAGE, Span};
use weft_sys::pagemap::Pagemap;
use weft_sys::reclaim::{self, HeldPages};

use crate::announcer;
use crate::residency::removal::{Pages, Remover, Source, Taken};
use crate::residency::ring_buffers::RingBuffers;
use weft_paging::page_bits::{bits_between, bits_of, runs_of, where_possible};

/// Removes pages of this process by copying.
pub struct Copier {
    memory: OwnMemory,
    /// An error tells why this kernel cannot do it safely.
    state: Result<Mutex<State>, String>,
}

struct State {
    /// Made at the first eviction, because the kernel limits the size of all pipes of a user.
    pipe: Option<HeldPages>,
    held: Pages,
    rings: RingBuffers,
    /// Where the mapping is read to.
    mapped: Vec<u8>,
}

impl Copier {
    /// Opens `/proc/self/mem`.
    ///
    /// # Errors
    /// That fails.
    pub fn new() -> io::Result<Self> {
        let state =
            || Mutex::new(State { pipe: None, held: Pages::default(), rings: RingBuffers::new(), mapped: Vec::new() });
        Ok(Self { memory: OwnMemory::open()?, state: reclaim::probe().map(|()| state()) })
    }

    /// Marks a clean page as dirty again, or aborts: the kernel could otherwise replace it with zeros at any time.
    fn keep(&self, pages: Pages, index: u32, source: Source<'_>) {
        let page = pages.span(index, 1);
        let is_resident = || source.pagemap.resident_bits(pages.base).is_ok_and(|bits| bits >> index & 1 == 1);
        if let Err(error) = page.mark_dirty().or_else(|_| self.memory.force_dirty(page.base() as u64))
            && is_resident()
            && !(source.has_moved)()
            && page.mark_dirty().is_err()
        {
            announcer::print(&format!(
                "the program is aborted: it has protected a page during its eviction, and /proc/self/mem is not writable ({error}). \
                 Raise the local memory limit, or use Linux 6.14 or newer"
            ));
            std::process::abort();
        }
    }

    /// Step 3 for the mapping: replaces what the pipe had of `pages`. Returns `false` if they are not there any more.
    fn copy_mapped(&self, pages: Pages, content: &mut [u8], mapped: &mut Vec<u8>, source: Source<'_>) -> bool {
        mapped.resize(content.len(), 0);
        let bytes = |index: u32, count: u32| index as usize * PAGE..(index + count) as usize * PAGE;
        // A page that cannot be read is gone already, and the pipe had its last content.
        let read = where_possible(pages.bits, |index, count| {
            self.memory.read(pages.span(index, count).base() as u64, &mut mapped[bytes(index, count)]).is_ok()
        });
        if (source.has_moved)() {
            return false;
        }
        for (index, count) in runs_of(read) {
            content[bytes(index, count)].copy_from_slice(&mapped[bytes(index, count)]);
        }
        true
    }
}

impl Remover for Copier {
    fn prepare(&self, pages: Pages, pagemap: &Pagemap) {
        let Ok(state) = &self.state else { return };
        let State { pipe, held, .. } = &mut *state.lock_unpoisoned();
        if pipe.is_none() {
            *pipe = HeldPages::new(BLOCK_PAGES as usize * PAGE).ok();
        }
        let Some(pipe) = pipe else { return };
        if std::mem::replace(held, pages.with(0)).bits != 0 {
            pipe.clear();
        }
        // Writing makes them exclusive and writable, so that the pipe's reference causes no copy-on-write.
        let usable = where_possible(pages.bits & pagemap.resident_bits(pages.base).unwrap_or(0), |index, count| {
            !pages.span(index, count).is_locked_or_unmapped() && pages.span(index, count).unshare().is_ok()
        });
        for (index, count) in runs_of(usable) {
            let count = pipe.hold(pages.span(index, count)) / PAGE;
            held.bits |= bits_between(index.into(), u64::from(index) + count as u64);
        }
    }

    fn take(&self, pages: Pages, place: Span, source: Source<'_>) -> io::Result<Taken> {
        let state = self.state.as_ref().map_err(|cause| io::Error::other(cause.clone()))?;
        let State { pipe, held, rings, mapped } = &mut *state.lock_unpoisoned();
        let pipe = pipe.as_ref().ok_or_else(|| io::Error::other("no pipe can be opened; raise `ulimit -n`"))?;
        let is_ready = held.base == pages.base;
        let mut guarded = rings.guard(pages.with(if is_ready { held.bits & pages.bits } else { 0 }), source.uffd)?;
        let (held, clean) = (std::mem::take(held), guarded.unpinned());
        // Even a call that fails may have marked some.
        clean.spans().for_each(|span| drop(span.mark_clean()));
        let leaving = clean.with(clean.bits & !(source.repeated)(clean));
        // No copy of the others is kept, so they must be dirty before the pipe releases them.
        guarded.release(clean.bits & !leaving.bits);
        bits_of(clean.bits & !leaving.bits).for_each(|index| self.keep(clean, index, source));

        #[expect(unsafe_code, reason = "the kernel copies straight into the staging memory")]
        // SAFETY: only the thread that has a place uses it, and the program cannot reach it.
        let content = unsafe { std::slice::from_raw_parts_mut(place.base(), place.len()) };
        let copies = content.chunks_exact_mut(PAGE).enumerate().filter(|(index, _)| held.bits >> index & 1 == 1);
        let released = pipe.release(&mut copies.map(|(_, page)| IoSliceMut::new(page)).collect::<Vec<_>>());
        // From here on there is no way back: a clean page may be gone at any time.
        released.expect("the held pages are in the pipe: did the program close files that it did not open?");
        let mut gone = 0;
        if self.copy_mapped(leaving, content, mapped, source) {
            leaving.spans().for_each(|span| drop(span.reclaim()));
            // Step 5 finds the pages that this misses.
            gone = leaving.bits & !source.pagemap.resident_bits(clean.base).unwrap_or(u64::MAX);
        }
        drop(guarded);
        for index in bits_of(leaving.bits & !gone) {
            gone |= u64::from(leaving.span(index, 1).mark_dirty().is_err()) << index;
        }
        Ok(Taken { pages: if (source.has_moved)() { leaving.bits } else { gone }, reported: clean.bits })
    }

    fn takes_zeros(&self) -> bool {
        true
    }
}
