//! Takes pages out on kernels that cannot move them: it copies them, and lets the kernel [reclaim](weft_sys::reclaim) those that
//! nothing has written to or refers to.
//!
//! 1. Hold the pages in a pipe, so that none is reclaimed before it is copied.
//! 2. Mark them as clean.
//! 3. Copy and release them.
//! 4. Reclaim them. A page that is gone now was not written since step 2, so its copy is right.
//! 5. Mark the others as dirty, or the kernel could still free them later.
//!
//! The awkward questions:
//! * Why are the pages not write-protected? From Linux 5.9 to 5.18, that separates a pinned page from the program.
//! * What if a page is replaced by a copy-on-write after step 1? The pipe then has the old one, so step 3 reads the mapping, and
//!   the pipe only for pages that are no longer there.
//! * What if a device writes after step 3, and unpins the page before step 4? That marks it as dirty, except in io_uring: see
//!   [`super::ring_buffers`].
//! * What if step 5 fails, because the program has protected or moved the page meanwhile? It counts as evicted. Either it is
//!   clean and equals its copy, or it is dirty and stays for ever.
//! * What if the program drops a page meanwhile? It [stays](crate::own_events), without a copy. If it is protected too, it cannot
//!   be dirtied atomically, and is [kept](crate::kept_pages). Under `weft run`, a barrier blocks the C library's `mprotect` instead.
//! * What if the program maps other memory in their place? That is marked as dirty again, and none of it is reclaimed.
//! * What if the process forks meanwhile? The child would get clean pages. The same barrier blocks forks, and a
//!   child does not inherit the mapping of a window.

use std::io::{self, IoSliceMut};
use std::sync::{Arc, Mutex};

use weft_paging::residency::BLOCK_PAGES;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{OwnMemory, PAGE_BYTES as PAGE, Span};
use weft_sys::pagemap::Pagemap;
use weft_sys::reclaim::{self, HeldPages};

use crate::kept_pages::KeptPages;
use crate::removal::{Pages, Remover, Source, Taken};
use crate::ring_buffers::RingBuffers;
use weft_paging::page_bits::{bits_between, bits_of, bridged, runs_of, where_possible};

/// The size of a pipe that has not been enlarged.
const READ_BYTES: usize = 16 * PAGE;
const CLOSED_PIPE: &str = "the held pages are in the pipe: did the program close files that it did not open?";

/// Removes pages of this process by copying.
pub struct Copier {
    memory: Arc<OwnMemory>,
    /// Whether a system call fails on a missing page. Only then may a pipe read pages that the program could have dropped.
    calls_never_wait: bool,
    rings: Arc<Mutex<RingBuffers>>,
    /// `None` for memory that a child inherits, because a reference does not protect the child's page.
    kept: Option<Arc<Mutex<KeptPages>>>,
    /// An error tells why this kernel cannot do it safely.
    state: Result<Mutex<State>, String>,
}

#[derive(Default)]
struct State {
    /// Made at the first eviction, because the kernel limits the size of all pipes of a user.
    pipe: Option<HeldPages>,
    /// Reads pages with one copy, where `/proc/self/mem` makes two.
    reader: Option<HeldPages>,
    held: Pages,
}

impl Copier {
    /// For memory that no child inherits. Opens `/proc/self/mem`.
    ///
    /// # Errors
    /// That fails.
    pub fn new() -> io::Result<Self> {
        let (memory, rings) = (Arc::new(OwnMemory::open()?), Arc::new(Mutex::new(RingBuffers::new())));
        let state = reclaim::probe().map(|()| Mutex::default());
        Ok(Self { memory, calls_never_wait: false, rings, kept: Some(Arc::default()), state })
    }

    /// For memory that children inherit. The caller blocks forks and `mprotect` during an eviction.
    ///
    /// # Errors
    /// As for [`new`](Self::new).
    pub fn for_inherited_memory(calls_never_wait: bool) -> io::Result<Self> {
        Ok(Self { kept: None, calls_never_wait, ..Self::new()? })
    }

    /// One for another thread.
    pub fn sibling(&self) -> Self {
        let state = self.state.as_ref().map(|_| Mutex::default()).map_err(String::clone);
        Self {
            memory: Arc::clone(&self.memory),
            rings: Arc::clone(&self.rings),
            kept: self.kept.clone(),
            state,
            ..*self
        }
    }

    /// Marks clean pages as dirty again: the kernel could otherwise free them at any time. Returns those that must be kept instead.
    fn mark_dirty(&self, pages: Pages, source: Source<'_>) -> u64 {
        let mut to_keep = 0;
        for index in bits_of(pages.bits) {
            let page = pages.span(index, 1);
            if page.mark_dirty().is_ok() {
                continue;
            }
            let is_resident = || source.pagemap.resident_bits(pages.base).is_ok_and(|bits| bits >> index & 1 == 1);
            if self.kept.is_some() {
                to_keep |= u64::from(is_resident() || (source.has_moved)()) << index;
            } else if let Err(error) = self.memory.force_dirty(page.base() as u64)
                && is_resident()
                && !(source.has_moved)()
                && page.mark_dirty().is_err()
            {
                abort(&format!("/proc/self/mem is not writable ({error})"));
            }
        }
        to_keep
    }

    /// Copies the pages that are mapped now. Returns whether all could be read.
    fn read(&self, reader: Option<&HeldPages>, pages: Span, into: &mut [u8]) -> bool {
        let mut done = 0;
        while let Some(reader) = reader.filter(|_| done < into.len())
            && let len @ 1.. =
                reader.hold(pages.part(done, READ_BYTES.min(into.len() - done)).expect("it is in the span"))
        {
            reader.release(&mut [IoSliceMut::new(&mut into[done..][..len])]).expect(CLOSED_PIPE);
            done += len;
        }
        // Only that can read a page without permissions.
        done == into.len() || self.memory.read(pages.base() as u64 + done as u64, &mut into[done..]).is_ok()
    }

    /// Step 3, for those of the `held` pages that are `evicting`. Returns `false` if they are not at their addresses any more.
    fn copy_and_release(
        &self,
        (pipe, reader): (&HeldPages, Option<&HeldPages>),
        held: Pages,
        evicting: u64,
        to_keep: u64,
        slot: Span,
        source: Source<'_>,
    ) -> bool {
        #[expect(unsafe_code, reason = "the kernel copies straight into the staging memory")]
        // SAFETY: only the thread that has a slot uses it, and the program cannot reach it.
        let (content, _) = unsafe { std::slice::from_raw_parts_mut(slot.base(), slot.len()) }.as_chunks_mut::<PAGE>();
        let read = where_possible(evicting, |index, count| {
            let into = content[index as usize..][..count as usize].as_flattened_mut();
            self.read(reader, held.span(index, count), into)
        });
        let has_moved = (source.has_moved)();
        let unread = if has_moved { evicting } else { evicting & !read };
        for index in bits_of(if unread | to_keep == 0 { 0 } else { held.bits }) {
            if let Some(kept) = self.kept.as_ref().filter(|_| to_keep >> index & 1 == 1) {
                kept.lock_unpoisoned().take_over(pipe).unwrap_or_else(|cause| abort(&cause));
                continue;
            }
            let into = if unread >> index & 1 == 1 { &mut content[index as usize] } else { &mut [0; PAGE] };
            pipe.release(&mut [IoSliceMut::new(into)]).expect(CLOSED_PIPE);
        }
        pipe.clear();
        !has_moved
    }
}

/// Ends a process in which the kernel could free a page that has no copy.
fn abort(cause: &str) -> ! {
    let message = format!(
        "weft: the program is aborted: it has protected or moved a page during its eviction, and {cause}. \
         Raise the local memory limit, or use Linux 6.16 or newer\n"
    );
    let _ = rustix::io::write(rustix::stdio::stderr(), message.as_bytes());
    std::process::abort();
}

/// `pages` and the missing ones between them, so that few calls cover them all. Each call waits for the pager, and flushes TLBs.
fn with_gaps(pages: Pages, source: Source<'_>) -> Pages {
    if bridged(pages.bits, source.gaps) == pages.bits {
        return pages;
    }
    let missing = source.gaps & !source.pagemap.resident_bits(pages.base).unwrap_or(u64::MAX);
    let joined = pages.with(bridged(pages.bits, missing));
    if joined.spans().any(Span::is_locked_or_unmapped) { pages } else { joined }
}

impl Remover for Copier {
    fn prepare(&self, pages: Pages, pagemap: &Pagemap) {
        let Ok(state) = &self.state else { return };
        let State { pipe, reader, held } = &mut *state.lock_unpoisoned();
        if pipe.is_none() {
            *pipe = HeldPages::new(BLOCK_PAGES as usize * PAGE).ok();
            *reader = self.calls_never_wait.then(|| HeldPages::new(READ_BYTES).ok()).flatten();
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

    fn take(&self, pages: Pages, slot: Span, source: Source<'_>) -> io::Result<Taken> {
        let state = self.state.as_ref().map_err(|cause| io::Error::other(cause.clone()))?;
        let State { pipe, reader, held } = &mut *state.lock_unpoisoned();
        let pipe = pipe.as_ref().ok_or_else(|| io::Error::other("no pipe can be opened; raise `ulimit -n`"))?;
        let is_ready = held.base == pages.base;
        let prepared = pages.with(if is_ready { held.bits & pages.bits } else { 0 });
        let mut guarded = self.rings.lock_unpoisoned().guard(prepared, source.uffd)?;
        let (held, clean) = (std::mem::take(held), guarded.unpinned());
        let marked = with_gaps(clean, source);
        let gaps = marked.bits & !clean.bits;
        // Even a call that fails may have marked some.
        marked.spans().for_each(|span| drop(span.mark_clean()));
        let evicting = clean.with(clean.bits & !(source.repeated)(clean));
        // No copy of the others is kept, so they must be dirty before the pipe releases them.
        guarded.release(clean.bits & !evicting.bits);
        let to_keep = self.mark_dirty(clean.with(clean.bits & !evicting.bits), source);

        // From here on there is no way back: a clean page may be gone at any time.
        let mut gone = 0;
        if self.copy_and_release((pipe, reader.as_ref()), held, evicting.bits, to_keep, slot, source) {
            evicting.with(bridged(evicting.bits, gaps)).spans().for_each(|span| drop(span.reclaim()));
            // Step 5 finds the pages that this misses.
            gone = evicting.bits & !source.pagemap.resident_bits(clean.base).unwrap_or(u64::MAX);
        } else {
            bits_of(gaps).for_each(|index| drop(marked.span(index, 1).mark_dirty()));
        }
        drop(guarded);
        for index in bits_of(evicting.bits & !gone) {
            gone |= u64::from(evicting.span(index, 1).mark_dirty().is_err()) << index;
        }
        Ok(Taken { pages: if (source.has_moved)() { evicting.bits } else { gone }, reported: marked.bits })
    }

    fn takes_zeros(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use weft_sys::memory::Mapping;
    use weft_sys::skipped_tests::skip;

    use super::*;

    /// Fewer than can be kept.
    const RACES: usize = 3000;

    fn copier() -> Option<Copier> {
        let is_usable = reclaim::probe().is_ok() && reclaim::hiding_keeps_pins();
        if !is_usable {
            skip("this kernel cannot keep a protected page");
        }
        is_usable.then(|| Copier::new().expect("/proc is mounted"))
    }

    /// Evicts pages, and calls `repeated` while they are clean.
    fn evict(copier: &Copier, pages: Pages, repeated: &dyn Fn(Pages) -> u64) -> u64 {
        let (pagemap, slot) = (Pagemap::open().expect("page map"), Mapping::anonymous(64 * PAGE, true).expect("slot"));
        copier.prepare(pages, &pagemap);
        let source = Source { uffd: None, pagemap: &pagemap, has_moved: &|| false, repeated, gaps: 0 };
        copier.take(pages, slot.span(), source).expect("a pipe").pages
    }

    fn first_byte(page: Span) -> u8 {
        let mut byte = [0];
        page.copy_to(&mut byte);
        byte[0]
    }

    #[test]
    fn page_that_is_protected_while_it_is_clean_survives_reclaim() {
        let Some(copier) = copier() else { return };
        let memory = Mapping::anonymous(3 * PAGE, true).expect("mapping");
        let pages = Pages { base: memory.base() as u64, bits: 0b111 };
        (0..3).for_each(|index| pages.span(index, 1).copy_from(&[7]));
        reclaim::collect_new_pages();
        let protected = pages.span(1, 1);
        let protect = |_| {
            protected.forbid().expect("it is ours");
            0b010
        };
        assert_eq!(evict(&copier, pages, &protect) & 0b010, 0);
        protected.allow_reading().expect("it is ours");
        protected.reclaim().expect("the probe has passed");
        assert_eq!(first_byte(protected), 7);
    }

    #[test]
    fn mprotect_that_races_an_eviction_loses_no_write() {
        let Some(copier) = copier() else { return };
        let memory = Mapping::anonymous(PAGE, true).expect("mapping");
        let (pages, is_over) = (Pages { base: memory.base() as u64, bits: 1 }, AtomicBool::new(false));
        let write = || {
            let (page, mut count) = (pages.span(0, 1), 0_u8);
            while !is_over.load(Ordering::Relaxed) {
                page.allow_writing().expect("it is ours");
                assert_eq!(first_byte(page), count, "a write is lost");
                count = count.wrapping_add(1);
                page.copy_from(&[count]);
                page.make_read_only().expect("it is ours");
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(write);
            let evicted = (0..RACES).fold(0, |bits, _| bits | evict(&copier, pages, &|clean| clean.bits));
            is_over.store(true, Ordering::Relaxed);
            assert_eq!(evicted, 0);
        });
    }
}
