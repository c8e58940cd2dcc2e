//! Properties that the kernel keeps with a mapping: permissions, locks, and advice about forks and core files.
//!
//! The room is never unmapped or moved, and the kernel reports none of them to the pager. So they are reset before memory is
//! reused. All but locks are also recorded, to carry them along in `mremap`, and to apply them to evicted pages in a forked child.
//!
//! Each has one bit for each page, and no lock: programs call `mprotect` in signal handlers, and fork at any time.

use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, AtomicU64, Ordering};

use libc::{MAP_ANONYMOUS, MAP_FIXED, MAP_NORESERVE, MAP_PRIVATE, PROT_EXEC, PROT_NONE, PROT_READ, PROT_WRITE};
use weft_sys::memory::PAGE_BYTES;

use crate::{announced_forks, own_mappings, replaced, reserved_range, set_errno, threads};

/// From this size on, the C library's `free` unmaps an allocation.
const UNMAPPED_BYTES_MIN: usize = 128 << 10;
const READ_WRITE: c_int = PROT_READ | PROT_WRITE;

static WIPED: PageSet = PageSet::new();
static NOT_INHERITED: PageSet = PageSet::new();
/// Each with the advice that gives it, and that which undoes it.
static ADVICE: [(&PageSet, c_int, c_int); 3] = [
    (&WIPED, libc::MADV_WIPEONFORK, libc::MADV_KEEPONFORK),
    (&NOT_INHERITED, libc::MADV_DONTFORK, libc::MADV_DOFORK),
    (&NOT_DUMPED, libc::MADV_DONTDUMP, libc::MADV_DODUMP),
];
static NOT_DUMPED: PageSet = PageSet::new();
/// The pages in which a permission differs from that of a new mapping.
static PERMISSIONS: [(PageSet, c_int); 3] =
    [(PageSet::new(), PROT_READ), (PageSet::new(), PROT_WRITE), (PageSet::new(), PROT_EXEC)];

/// Pages of the room. It takes no memory until it has one.
struct PageSet(AtomicPtr<AtomicU64>);

impl PageSet {
    const fn new() -> Self {
        Self(AtomicPtr::new(null_mut()))
    }

    fn word_count() -> usize {
        (reserved_range::span().1 / PAGE_BYTES).div_ceil(64)
    }

    fn words(&self) -> &'static [AtomicU64] {
        let at = self.0.load(Ordering::Acquire);
        // SAFETY: it is null, or a mapping of this length that is never unmapped.
        if at.is_null() { &[] } else { unsafe { std::slice::from_raw_parts(at, Self::word_count()) } }
    }

    /// Adds or removes pages. Returns `false` if there is no memory for that.
    fn set(&self, pages: Range<usize>, is_member: bool) -> bool {
        if is_member && self.words().is_empty() {
            let len = Self::word_count() * size_of::<u64>();
            let Some(new) = own_mappings::map(len) else { return false };
            own_mappings::keep_small(new, len);
            if self.0.compare_exchange(null_mut(), new.cast(), Ordering::AcqRel, Ordering::Acquire).is_err() {
                own_mappings::unmap(new, len);
            }
        }
        for (word, bits) in self.masks(pages).map(|(_, word, bits)| (word, bits)) {
            if is_member {
                word.fetch_or(bits, Ordering::SeqCst);
            } else if word.load(Ordering::SeqCst) & bits != 0 {
                word.fetch_and(!bits, Ordering::SeqCst);
            }
        }
        true
    }

    /// The words that cover some pages, each with its first page and the bits of those pages.
    fn masks(&self, pages: Range<usize>) -> impl Iterator<Item = (usize, &'static AtomicU64, u64)> {
        let words = self.words().iter().enumerate().take(pages.end.div_ceil(64)).skip(pages.start / 64);
        let below = |page: usize, first: usize| u64::MAX.unbounded_shr(64 - page.saturating_sub(first).min(64) as u32);
        words.map(move |(index, word)| {
            (index * 64, word, below(pages.end, index * 64) & !below(pages.start, index * 64))
        })
    }

    /// The first of some pages that `is_member`, or is not.
    fn find(&self, pages: Range<usize>, is_member: bool) -> Option<usize> {
        self.masks(pages).find_map(|(first, word, bits)| {
            let found = (word.load(Ordering::SeqCst) ^ if is_member { 0 } else { u64::MAX }) & bits;
            (found != 0).then(|| first + found.trailing_zeros() as usize)
        })
    }

    fn has(&self, page: usize) -> bool {
        self.find(page..page + 1, true).is_some()
    }

    /// Calls `visit` with the address and length of each run of members in the part of the room that was ever used.
    fn for_each_run(&self, mut visit: impl FnMut(*mut c_void, usize)) {
        let (mut next, end) = (0, reserved_range::used_until() as usize / PAGE_BYTES);
        while let Some(first) = self.find(next..end, true) {
            next = self.find(first..end, false).unwrap_or(end);
            visit(reserved_range::at((first * PAGE_BYTES) as u64).cast(), (next - first) * PAGE_BYTES);
        }
    }
}

/// The pages of the room that a range touches.
fn pages_of(at: *const c_void, len: usize) -> Range<usize> {
    let first = reserved_range::offset_of(at.cast()) as usize / PAGE_BYTES;
    first..first.saturating_add(len.div_ceil(PAGE_BYTES)).min(reserved_range::span().1 / PAGE_BYTES)
}

/// Gives advice for memory of the room, if it is one of those that are recorded.
pub fn advise(at: *mut c_void, len: usize, advice: c_int) -> Option<c_int> {
    let &(set, giving, _) = ADVICE.iter().find(|(_, giving, undoing)| [*giving, *undoing].contains(&advice))?;
    // SAFETY: none of these changes any content.
    let call = |at: *mut c_void, len: usize| unsafe { own_mappings::madvise(at, len, advice) };
    if !(at as usize).is_multiple_of(PAGE_BYTES) || len > reserved_range::span().1 {
        return Some(call(at, len));
    }
    let _no_fork = announced_forks::exclude();
    for part in reserved_range::parts(at.cast(), len) {
        let (at, len) = (reserved_range::at(part.from).cast::<c_void>(), (part.to - part.from) as usize);
        // In this order, so that a child that is forked meanwhile finds at least what the kernel has applied.
        if advice == giving && part.is_ours && !set.set(pages_of(at, len), true) {
            set_errno(libc::ENOMEM);
            return Some(-1);
        }
        // The pager has given this advice too, so that a child of a raw `clone` cannot read evicted pages as zeros.
        let is_overruled = advice == libc::MADV_DOFORK && part.is_ours;
        let kept = if is_overruled { announced_forks::kept_bytes().saturating_sub(part.from) as usize } else { 0 };
        let failed = if kept >= len { 0 } else { call(at.wrapping_byte_add(kept), len - kept) };
        if (advice == giving) == (failed != 0) {
            set.set(pages_of(at, len), false);
        }
        if failed != 0 {
            return Some(failed);
        }
    }
    Some(0)
}

/// As `mprotect`.
///
/// # Safety
/// As in C.
pub unsafe fn protect(at: *mut c_void, len: usize, protection: c_int) -> c_int {
    // SAFETY: the caller's promise.
    protect_by(at, len, protection, || unsafe { libc::syscall(libc::SYS_mprotect, at, len, protection) } as c_int)
}

/// Makes a `call` that gives a range this protection, and records that.
pub fn protect_by(at: *mut c_void, len: usize, protection: c_int, call: impl FnOnce() -> c_int) -> c_int {
    let failed = if protection & PROT_WRITE == 0 && reserved_range::has(at.cast()) {
        // A handler that jumps away would hold eviction back for ever.
        let signals = threads::block_signals();
        let failed = weft_pager::CLEAN_PAGES.while_none(call);
        threads::restore_signals(&signals);
        failed
    } else {
        call()
    };
    if failed == 0 && reserved_range::has(at.cast()) {
        // Without memory for the record, `mremap` gives the permissions of a new mapping.
        for (set, permission) in &PERMISSIONS {
            set.set(pages_of(at, len), (protection ^ READ_WRITE) & permission != 0);
        }
    }
    failed
}

/// The properties of one page of the room.
#[derive(Clone, Copy)]
pub struct Properties {
    pub protection: c_int,
    advice: [bool; ADVICE.len()],
}

impl Properties {
    pub fn at(at: *const c_void) -> Self {
        let page = pages_of(at, 1).start;
        let changed = PERMISSIONS.iter().filter(|(set, _)| set.has(page)).map(|(_, permission)| permission);
        Self { protection: READ_WRITE ^ changed.sum::<c_int>(), advice: ADVICE.map(|(set, ..)| set.has(page)) }
    }

    /// The advice that gives them to a new mapping.
    pub fn advice(self) -> impl Iterator<Item = c_int> {
        ADVICE.into_iter().zip(self.advice).filter_map(|((_, giving, _), is_given)| is_given.then_some(giving))
    }
}

/// Gives whole pages of the room the properties of a new mapping with these permissions. Returns whether that worked.
pub fn reset(at: *mut c_void, len: usize, protection: c_int) -> bool {
    // SAFETY: none of these changes any content, and the callers' memory is not in use.
    unsafe {
        libc::syscall(libc::SYS_munlock, at, len);
        for (.., undoing) in ADVICE {
            advise(at, len, undoing);
        }
        protect(at, len, protection) == 0
    }
}

/// Forgets the properties of memory in whose place the program has mapped something else.
pub fn forget(at: *mut c_void, len: usize) {
    let sets = ADVICE.iter().map(|(set, ..)| *set).chain(PERMISSIONS.iter().map(|(set, _)| set));
    sets.for_each(|set| _ = set.set(pages_of(at, len), false));
}

/// Resets a large allocation, if the program has ever given such advice. Returns whether its memory can be used again: in a forked
/// child it may have gaps.
///
/// # Safety
/// It is from the program's heap.
#[inline]
pub unsafe fn before_free(at: *mut c_void) -> bool {
    if ADVICE.iter().all(|(set, ..)| set.words().is_empty()) || !reserved_range::has(at.cast()) {
        return true;
    }
    // SAFETY: the caller's promise.
    let len = unsafe { tikv_jemalloc_sys::malloc_usable_size(at) };
    // No two large allocations share a page.
    let lead = at as usize % PAGE_BYTES;
    len < UNMAPPED_BYTES_MIN
        || reserved_range::parts(at.cast(), len).iter().all(|part| part.is_ours)
            && reset(at.wrapping_byte_sub(lead), len + lead, READ_WRITE)
}

/// In a forked child: calls `visit` with the address and length of each gap that `MADV_DONTFORK` has left in the room.
pub fn for_each_gap(visit: impl FnMut(*mut c_void, usize)) {
    NOT_INHERITED.for_each_run(visit);
}

/// In a forked child: keeps the gaps free while this library starts its threads. The program may unmap them next.
pub fn reserve_gaps() {
    let flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_FIXED;
    // SAFETY: the program has asked that this child does not get what was there.
    for_each_gap(|at, len| _ = unsafe { own_mappings::mmap(at, len, PROT_NONE, flags, -1, 0) });
}

/// Ends that. The kernel may map anything there from now on, so the room never uses these addresses again. Of hundreds of
/// gaps, the later ones stay reserved.
pub fn open_gaps() {
    for_each_gap(|at, len| {
        let from = reserved_range::offset_of(at.cast());
        forget(at, len);
        if replaced::has_spare_room() {
            // SAFETY: it is the reservation.
            replaced::replace(from, from + len as u64, || unsafe { own_mappings::munmap(at, len) });
        }
    });
}

/// In a forked child: drops the evicted pages of memory that the kernel has wiped. The pager that serves it learns of that.
pub fn wipe_evicted_pages() {
    // SAFETY: the program has asked for zeros there.
    WIPED.for_each_run(|at, len| _ = unsafe { own_mappings::madvise(at, len, libc::MADV_DONTNEED) });
}
