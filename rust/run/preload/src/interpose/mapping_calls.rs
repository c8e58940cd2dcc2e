//! `mmap` and its relatives, which programs call instead of the C library's. The kernel performs each call, and this
//! records the result.
//!
//! The exported functions never call each other: the linker redirects calls of `mmap`, `munmap` and `madvise` in this
//! library to those of jemalloc (`build.rs`).

use std::ffi::{c_int, c_void};
use std::ops::Range;

use libc::{MAP_ANONYMOUS, MAP_FAILED, MAP_FIXED, MAP_PRIVATE, PROT_WRITE, off_t, size_t};
use weft_sys::memory::PAGE_BYTES;

use crate::job::mappings::Flags;
use crate::job::room;
use crate::job::state::Access;
use crate::next_function::BRK;
use crate::runtime::releasing_calls::functions;
use crate::runtime::{own_mappings, threads};
use crate::{start, tracking};

/// A mapping is paged if it has the first two of these flags, and none of the others.
const KIND: c_int =
    MAP_PRIVATE | MAP_ANONYMOUS | libc::MAP_SHARED | libc::MAP_GROWSDOWN | libc::MAP_HUGETLB | libc::MAP_LOCKED;
/// A smaller fixed mapping over unknown memory is not paged. The JVM puts such guards into stacks that the C library unmaps.
const FIXED_BYTES_MIN: usize = 64 << 10;
/// From this size on, `MAP_POPULATE` is ignored: the kernel would populate faster than pages can be evicted.
const UNPOPULATED_BYTES_MIN: usize = 256 << 10;
/// The gate pins all that one call populates.
const POPULATED_BYTES_MAX: usize = 2 << 20;
/// Linux 6.13. It drops the content without an event.
const MADV_GUARD_INSTALL: c_int = 102;

unsafe extern "C" {
    fn __sbrk(increment: isize) -> *mut c_void;
}

/// `None` where a call goes straight to the kernel.
pub fn access(acquire: fn() -> Option<Access>) -> Option<Access> {
    (!threads::is_ours()).then(acquire).flatten()
}

/// The addresses of the pages that a call applies to.
pub fn pages_at(at: *const c_void, len: usize) -> Range<u64> {
    let end = (at as usize).checked_add(len).and_then(|end| end.checked_next_multiple_of(PAGE_BYTES));
    end.filter(|_| (at as usize).is_multiple_of(PAGE_BYTES)).map_or(0..0, |end| at as u64..end as u64)
}

/// Makes a call that unmaps a range unless it returns `failure`. The range is forgotten first, because another thread may map
/// something there as soon as it is free. Also returns whether any of it was known.
fn unmapping<T: PartialEq>(access: &Access, range: Range<u64>, failure: T, call: impl FnOnce() -> T) -> (T, bool) {
    tracking::note_alteration(&range);
    let parts = access.process(|process| process.mappings.remove(range));
    let (result, was_known) = (call(), !parts.is_empty());
    if result == failure {
        access.process(|process| parts.into_iter().for_each(|(part, flags)| process.mappings.insert(part, flags)));
    }
    (result, was_known)
}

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

/// As `mmap`.
///
/// # Safety
/// As in C.
pub unsafe fn map(
    at: *mut c_void,
    len: size_t,
    protection: c_int,
    flags: c_int,
    file: c_int,
    offset: off_t,
) -> *mut c_void {
    // SAFETY: the caller's promise.
    let call = |flags| unsafe { (functions().mmap)(at, len, protection, flags, file, offset) };
    if flags & libc::MAP_SHARED != 0 && protection & PROT_WRITE != 0 {
        room::before_shared_mapping(len);
    }
    // Reading a read-only mapping takes no memory natively, and the pager could not evict what it had installed there.
    let is_read_only = protection != libc::PROT_NONE && protection & PROT_WRITE == 0;
    let (is_pageable, is_fixed) =
        (flags & KIND == MAP_PRIVATE | MAP_ANONYMOUS && !is_read_only, flags & MAP_FIXED != 0);
    // Without `MAP_NORESERVE`, the kernel refuses more than the machine has. This may wait, so it holds no lock.
    let is_granted = protection == libc::PROT_NONE || flags & libc::MAP_NORESERVE != 0 || !is_pageable;
    let reserving = if is_granted || tracking::may_hold(len) { libc::MAP_NORESERVE } else { 0 };
    let Some(access) = (is_pageable || is_fixed).then(|| access(Access::shared)).flatten() else { return call(flags) };
    let adjusted = if is_pageable { flags & !libc::MAP_POPULATE | reserving } else { flags };
    let replaced = if is_fixed { pages_at(at, len) } else { 0..0 };
    let (mapped, was_known) = unmapping(&access, replaced, MAP_FAILED, || call(adjusted));
    if is_pageable && mapped != MAP_FAILED {
        tracking::note_protection(protection);
        if !is_fixed || was_known || len >= FIXED_BYTES_MIN {
            let flags = Flags { may_have_content: protection & PROT_WRITE != 0, ..Flags::default() };
            access.process(|process| tracking::add(process, pages_at(mapped, len), flags));
        }
        drop(access);
        start::if_grown();
        if flags & libc::MAP_POPULATE != 0 && protection & libc::PROT_READ != 0 && len < UNPOPULATED_BYTES_MIN {
            // SAFETY: the new mapping is readable.
            (0..len).step_by(PAGE_BYTES).for_each(|at| _ = unsafe { mapped.cast::<u8>().add(at).read_volatile() });
        }
    }
    mapped
}

#[unsafe(no_mangle)]
unsafe extern "C" fn munmap(at: *mut c_void, len: size_t) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { unmap(at, len) }
}

/// As `munmap`.
///
/// # Safety
/// As in C.
pub unsafe fn unmap(at: *mut c_void, len: size_t) -> c_int {
    // SAFETY: the caller's promise.
    let call = || unsafe { (functions().munmap)(at, len) };
    let Some(access) = access(Access::shared) else { return call() };
    let (result, _) = unmapping(&access, pages_at(at, len), -1, call);
    access.process(tracking::note_size);
    result
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sbrk(increment: isize) -> *mut c_void {
    // SAFETY: the caller's promise.
    moving_break(|| unsafe { __sbrk(increment) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn brk(end: *mut c_void) -> c_int {
    let brk = BRK.get();
    // SAFETY: the caller's promise.
    moving_break(|| unsafe { brk(end) })
}

fn moving_break<T>(call: impl FnOnce() -> T) -> T {
    let Some(access) = access(Access::exclusive) else { return call() };
    // SAFETY: for this argument, the kernel only returns the break.
    let end = || (unsafe { libc::syscall(libc::SYS_brk, 0_usize) } as u64).next_multiple_of(PAGE_BYTES as u64);
    let (from, result, to) = (end(), call(), end());
    access.process(|process| {
        process.mappings.remove(to.min(from)..from);
        tracking::add(process, from..to.max(from), Flags::WRITABLE);
    });
    result
}

#[unsafe(no_mangle)]
unsafe extern "C" fn madvise(at: *mut c_void, len: size_t, advice: c_int) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { advise(at, len, advice) }
}

unsafe fn advise(at: *mut c_void, len: size_t, advice: c_int) -> c_int {
    use libc::{MADV_DOFORK, MADV_DONTFORK, MADV_DONTNEED, MADV_FREE, MADV_KEEPONFORK, MADV_WIPEONFORK};
    // SAFETY: the caller's promise.
    let call = |advice| unsafe { (functions().madvise)(at, len, advice) };
    if matches!(advice, libc::MADV_POPULATE_READ | libc::MADV_POPULATE_WRITE) && len > POPULATED_BYTES_MAX {
        // SAFETY: these change no content.
        let piece = |done| unsafe { advise(at.wrapping_byte_add(done), POPULATED_BYTES_MAX.min(len - done), advice) };
        return (0..len).step_by(POPULATED_BYTES_MAX).map(piece).find(|result| *result != 0).unwrap_or(0);
    }
    let drops = matches!(advice, MADV_DONTNEED | libc::MADV_DONTNEED_LOCKED | MADV_FREE | MADV_GUARD_INSTALL);
    let is_for_forks = matches!(advice, MADV_DOFORK | MADV_DONTFORK | MADV_KEEPONFORK | MADV_WIPEONFORK);
    let Some(access) = (drops || is_for_forks).then(|| access(Access::shared)).flatten() else { return call(advice) };
    let result = call(advice);
    // For a range with a hole, the kernel advises the rest and then fails.
    if result != 0 && std::io::Error::last_os_error().raw_os_error() != Some(libc::ENOMEM) {
        return result;
    }
    if advice == MADV_GUARD_INSTALL {
        access.process(|process| tracking::alter(process, pages_at(at, len)));
    }
    access.process(|process| match advice {
        // The pager has forgotten these pages, so they would stay resident if the program used them again.
        MADV_FREE | MADV_GUARD_INSTALL if process.is_paged() => {
            process.mappings.within(pages_at(at, len)).for_each(|(part, _)| drop(own_mappings::span(&part).discard()));
        }
        _ if is_for_forks => {
            tracking::note_alteration(&pages_at(at, len));
            process.change(pages_at(at, len), |flags| match advice {
                MADV_DOFORK | MADV_DONTFORK => Flags { is_not_inherited: advice == MADV_DONTFORK, ..flags },
                _ => Flags { is_wiped: advice == MADV_WIPEONFORK, ..flags },
            });
            process.advise_forks(pages_at(at, len), MADV_DONTFORK);
        }
        _ => {}
    });
    result
}
