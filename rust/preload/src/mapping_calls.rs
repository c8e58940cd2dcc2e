//! `mmap` and its relatives, which programs call instead of the C library's.
//!
//! The exported functions never call each other: the linker redirects calls of `mmap`, `munmap` and `madvise` in this
//! library to those of jemalloc (`build.rs`).

use std::ffi::{c_int, c_void};

use libc::{MAP_ANONYMOUS, MAP_FAILED, MAP_FIXED, MAP_GROWSDOWN, MAP_PRIVATE, PROT_READ, PROT_WRITE, off_t, size_t};
use weft_sys::memory::PAGE_BYTES;
use weft_sys::{access_check, call_pins};

use crate::page_properties::{self, Properties};
use crate::releasing_calls::functions;
use crate::{announced_forks, growth, own_mappings, replaced, reserved_range, set_errno, threads, throttle};

/// The smallest mapping that comes from the room: CPython's arenas have this size.
const MAPPED_BYTES_MIN: usize = 256 << 10;
/// Flags that promise nothing, and are ignored. The kernel would populate a mapping faster than its pages can be evicted.
const ADVISORY_FLAGS: c_int = libc::MAP_NORESERVE
    | libc::MAP_STACK
    | libc::MAP_POPULATE
    | libc::MAP_NONBLOCK
    | libc::MAP_DENYWRITE
    | libc::MAP_EXECUTABLE;
/// The most that one system call populates.
const POPULATED_BYTES_MAX: usize = 2 << 20;
/// Linux 6.13. It drops the content without telling the pager.
const MADV_GUARD_INSTALL: c_int = 102;
/// The addresses that mimalloc suggests for its memory. It takes any other.
const MIMALLOC_HINTS: std::ops::Range<usize> = 2 << 40..30 << 40;

#[unsafe(no_mangle)]
unsafe extern "C" fn mmap(
    at: *mut c_void,
    len: size_t,
    protection: c_int,
    flags: c_int,
    file: c_int,
    offset: off_t,
) -> *mut c_void {
    // SAFETY: the caller's promise.
    unsafe { map(at, len, protection, flags, file, offset) }
}

/// What programs built for large files call instead of `mmap`.
#[unsafe(no_mangle)]
unsafe extern "C" fn mmap64(
    at: *mut c_void,
    len: size_t,
    protection: c_int,
    flags: c_int,
    file: c_int,
    offset: off_t,
) -> *mut c_void {
    // SAFETY: the caller's promise.
    unsafe { map(at, len, protection, flags, file, offset) }
}

/// Maps memory: from the room where the program leaves the place to the kernel, and wants to read and write it.
unsafe fn map(
    at: *mut c_void,
    len: size_t,
    protection: c_int,
    flags: c_int,
    file: c_int,
    offset: off_t,
) -> *mut c_void {
    let is_of_mimalloc = MIMALLOC_HINTS.contains(&(at as usize)) && (at as usize).is_multiple_of(4 << 20);
    let is_plain = flags & !ADVISORY_FLAGS == MAP_PRIVATE | MAP_ANONYMOUS
        && protection == PROT_READ | PROT_WRITE
        && (at.is_null() || is_of_mimalloc);
    if is_plain && is_of_mimalloc && !reserved_range::is_reserved() {
        // It takes its first 32 MiB or more before this library's constructor has run.
        threads::as_ours(|| crate::begin());
    }
    if is_plain
        && len >= MAPPED_BYTES_MIN
        && !threads::is_ours()
        && let Some(found) =
            len.checked_next_multiple_of(PAGE_BYTES).and_then(|len| reserved_range::take(len, PAGE_BYTES))
    {
        return found.cast();
    }
    // SAFETY: the caller's promise.
    let map = || unsafe { (functions().mmap)(at, len, protection, flags, file, offset) };
    if flags & MAP_FIXED != 0 && reserved_range::has(at.cast()) {
        let is_private = flags & (MAP_PRIVATE | MAP_ANONYMOUS | MAP_GROWSDOWN) == MAP_PRIVATE | MAP_ANONYMOUS;
        if flags & MAP_GROWSDOWN != 0 && (at as usize).is_multiple_of(PAGE_BYTES) {
            unmap_free_pages_below(at);
        }
        // SAFETY: the caller's promise.
        return unsafe { map_over(at, len.next_multiple_of(PAGE_BYTES), is_private.then_some(protection), map) };
    }
    map()
}

/// Returns free pages to the kernel, which grows a stack only into unmapped addresses, and keeps its guard gap there.
fn unmap_free_pages_below(stack: *mut c_void) {
    let (from, to) = (reserved_range::take_below(stack.cast()), reserved_range::offset_of(stack.cast()));
    if from < to {
        let _no_fork = announced_forks::exclude();
        // SAFETY: these pages are free.
        let unmap = || unsafe { own_mappings::munmap(reserved_range::at(from).cast(), (to - from) as usize) };
        replaced::replace(from, to, unmap);
    }
}

/// Replaces memory of the room: by private memory with these permissions, or by whatever `map` maps there.
unsafe fn map_over(
    at: *mut c_void,
    len: size_t,
    private: Option<c_int>,
    map: impl FnOnce() -> *mut c_void,
) -> *mut c_void {
    let parts = reserved_range::parts(at.cast(), len);
    if !(at as usize).is_multiple_of(PAGE_BYTES) || parts.iter().all(|part| !part.is_ours) {
        return map();
    }
    reserved_range::take_again(at.cast(), len);
    if let Some(protection) = private
        && parts.iter().all(|part| part.is_ours)
    {
        // SAFETY: the caller's promise: what is there may be replaced by zeros.
        return if unsafe { empty(at, len, protection) } { at } else { MAP_FAILED };
    }
    let (from, _no_fork) = (reserved_range::offset_of(at.cast()), announced_forks::exclude());
    page_properties::forget(at, len);
    replaced::replace(from, from + len as u64, map).unwrap_or_else(|| {
        set_errno(libc::ENOMEM);
        MAP_FAILED
    })
}

/// Makes memory of the room read as zeros, with these permissions. Returns whether that worked.
unsafe fn empty(at: *mut c_void, len: size_t, protection: c_int) -> bool {
    // SAFETY: the callers' promise: nobody needs the content.
    page_properties::reset(at, len, protection) && unsafe { discard(at, len, libc::MADV_DONTNEED) } == 0
}

/// Gives an advice that drops pages of the room.
///
/// # Safety
/// As in C.
pub unsafe fn discard(at: *mut c_void, len: size_t, advice: c_int) -> c_int {
    let _no_fork = announced_forks::exclude();
    // SAFETY: the caller's promise.
    let failed = unsafe { (functions().madvise)(at, len, advice) };
    // Once the gate has ended paging, no page may be missing. It sees to that only in the program's threads.
    if failed == 0 && call_pins::is_all_pinned() && threads::is_own() && reserved_range::has(at.cast()) {
        // SAFETY: only the heap is purged by a thread of this library, which serves no faults.
        let touch = |offset| _ = unsafe { at.cast::<u8>().add(offset).read_volatile() };
        access_check::with_access(|| (0..len).step_by(PAGE_BYTES).for_each(touch));
    }
    failed
}

#[unsafe(no_mangle)]
unsafe extern "C" fn munmap(at: *mut c_void, len: size_t) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { unmap(at, len) }
}

unsafe fn unmap(at: *mut c_void, len: size_t) -> c_int {
    if !reserved_range::has(at.cast()) {
        // SAFETY: the caller's promise.
        return unsafe { (functions().munmap)(at, len) };
    }
    let is_done = reserved_range::parts(at.cast(), len.next_multiple_of(PAGE_BYTES)).iter().all(|part| {
        let (len, at) = ((part.to - part.from) as usize, reserved_range::at(part.from));
        // SAFETY: the program is done with this memory. It may have changed the permissions.
        unsafe {
            if !part.is_ours {
                return (functions().munmap)(at.cast(), len) == 0;
            }
            let is_empty = empty(at.cast(), len, PROT_READ | PROT_WRITE);
            if is_empty {
                reserved_range::take_again(at, len);
                reserved_range::give_back(at, len);
            }
            is_empty
        }
    });
    if is_done { 0 } else { -1 }
}

/// Declared with `...` in C; the last argument counts only with `MREMAP_FIXED`.
#[unsafe(no_mangle)]
unsafe extern "C" fn mremap(at: *mut c_void, from: size_t, to: size_t, flags: c_int, new: *mut c_void) -> *mut c_void {
    if !reserved_range::serves(at.cast()) {
        // SAFETY: the caller's promise.
        let remap = || unsafe { (functions().mremap)(at, from, to, flags, new) };
        if flags & libc::MREMAP_FIXED != 0 && reserved_range::has(new.cast()) {
            // SAFETY: the caller's promise.
            return unsafe { map_over(new, to.next_multiple_of(PAGE_BYTES), None, remap) };
        }
        return remap();
    }
    let (from, to) = (from.next_multiple_of(PAGE_BYTES), to.next_multiple_of(PAGE_BYTES));
    if flags & (libc::MREMAP_FIXED | libc::MREMAP_DONTUNMAP) == 0 && to <= from {
        if to < from {
            // SAFETY: the caller is done with the end of its memory.
            unsafe { unmap(at.byte_add(to), from - to) };
        }
        return at;
    }
    let found = match flags & (libc::MREMAP_FIXED | libc::MREMAP_MAYMOVE) {
        libc::MREMAP_MAYMOVE => reserved_range::take(to, PAGE_BYTES).map_or(MAP_FAILED, <*mut u8>::cast),
        0 => MAP_FAILED,
        // SAFETY: the caller says that what is at the new place may be replaced.
        _ => unsafe { map(new, to, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) },
    };
    if found == MAP_FAILED {
        set_errno(libc::ENOMEM);
        return MAP_FAILED;
    }
    let properties = Properties::at(at);
    // SAFETY: both are mapped, and the caller is done with the old place.
    unsafe {
        if properties.protection & PROT_READ == 0 {
            page_properties::protect(at, from, PROT_READ);
        }
        std::ptr::copy_nonoverlapping(at.cast::<u8>(), found.cast(), from.min(to));
        page_properties::protect(found, to, properties.protection);
        properties.advice().for_each(|advice| _ = advise(found, to, advice));
        if flags & libc::MREMAP_DONTUNMAP == 0 {
            unmap(at, from);
        } else {
            page_properties::protect(at, from, properties.protection);
            discard(at, from, libc::MADV_DONTNEED);
        }
    }
    found
}

#[unsafe(no_mangle)]
unsafe extern "C" fn mprotect(at: *mut c_void, len: size_t, protection: c_int) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { page_properties::protect(at, len, protection) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pkey_mprotect(at: *mut c_void, len: size_t, protection: c_int, key: c_int) -> c_int {
    // As in the C library, -1 works on a kernel without keys too.
    let number = if key == -1 { libc::SYS_mprotect } else { libc::SYS_pkey_mprotect };
    // SAFETY: the caller's promise.
    page_properties::protect_by(at, len, protection, || unsafe { libc::syscall(number, at, len, protection, key) }
        as c_int)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn madvise(at: *mut c_void, len: size_t, advice: c_int) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { advise(at, len, advice) }
}

unsafe fn advise(at: *mut c_void, len: size_t, advice: c_int) -> c_int {
    // SAFETY: the caller's promise.
    let call = |advice| unsafe { (functions().madvise)(at, len, advice) };
    if !reserved_range::has(at.cast()) {
        return call(advice);
    }
    // SAFETY: the caller's promise.
    let drop_pages = |advice| unsafe { discard(at, len, advice) };
    match advice {
        libc::MADV_DONTNEED | libc::MADV_DONTNEED_LOCKED => drop_pages(advice),
        libc::MADV_POPULATE_WRITE if len > 0 => populate(at, len),
        // A page that the kernel drops later would come back with what a lender has of it.
        libc::MADV_FREE if reserved_range::serves(at.cast()) => drop_pages(libc::MADV_DONTNEED),
        MADV_GUARD_INSTALL if drop_pages(advice) == 0 => drop_pages(libc::MADV_DONTNEED),
        _ => page_properties::advise(at, len, advice).unwrap_or_else(|| call(advice)),
    }
}

/// Populates in throttled pieces. The kernel holds the lock of the address space during each, and the pager needs that to begin
/// evicting.
fn populate(at: *mut c_void, len: size_t) -> c_int {
    let is_done = (0..len).step_by(POPULATED_BYTES_MAX).all(|offset| {
        let piece = POPULATED_BYTES_MAX.min(len - offset);
        throttle::add_populated(piece.next_multiple_of(PAGE_BYTES) as u64);
        growth::hold_back(0);
        // SAFETY: this advice changes no content.
        unsafe { own_mappings::madvise(at.wrapping_byte_add(offset), piece, libc::MADV_POPULATE_WRITE) == 0 }
    });
    if is_done { 0 } else { -1 }
}
