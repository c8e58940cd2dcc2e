//! The kernel's memory calls, past the functions of the same names that this library offers to programs.

use std::ffi::{c_int, c_void};

use libc::{MAP_ANONYMOUS, MAP_FAILED, MAP_NORESERVE, MAP_PRIVATE, PROT_NONE, PROT_READ, PROT_WRITE, off_t, syscall};

/// Maps memory that begins as zeros; `None` if there is no room.
pub fn map(len: usize) -> Option<*mut u8> {
    map_with(len, PROT_READ | PROT_WRITE)
}

/// Reserves addresses for [`open`]. Until then they are in no core file, and `RLIMIT_DATA` does not count them.
pub fn reserve(len: usize) -> Option<*mut u8> {
    map_with(len, PROT_NONE)
}

fn map_with(len: usize, protection: c_int) -> Option<*mut u8> {
    let flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE;
    // SAFETY: a new mapping at an address of the kernel's choice replaces nothing.
    let at = unsafe { mmap(std::ptr::null_mut(), len, protection, flags, -1, 0) };
    (at != MAP_FAILED).then_some(at.cast())
}

/// Makes reserved addresses memory that begins as zeros. Returns whether the kernel allows it.
pub fn open(at: *mut u8, len: usize) -> bool {
    // SAFETY: the callers reserved these addresses, and nothing is there yet.
    unsafe { syscall(libc::SYS_mprotect, at, len, PROT_READ | PROT_WRITE) == 0 }
}

/// Keeps memory of this library out of core files, which are about the program's.
pub fn leave_out_of_core_files(at: *mut u8, len: usize) {
    // SAFETY: this changes no content.
    unsafe { madvise(at.cast(), len, libc::MADV_DONTDUMP) };
}

/// Keeps memory in small pages. The pager's tables are long and nearly empty, and where the kernel uses huge pages by default,
/// each would take 2 MiB at its first entry.
pub fn keep_small(at: *mut u8, len: usize) {
    // SAFETY: this changes no content.
    unsafe { madvise(at.cast(), len, libc::MADV_NOHUGEPAGE) };
}

/// Unmaps what [`map`] returned.
pub fn unmap(at: *mut u8, len: usize) {
    // SAFETY: the caller owns the mapping and is done with it.
    unsafe { munmap(at.cast(), len) };
}

/// As in C.
///
/// # Safety
/// As in C.
pub unsafe extern "C" fn mmap(
    at: *mut c_void,
    len: usize,
    protection: c_int,
    flags: c_int,
    file: c_int,
    offset: off_t,
) -> *mut c_void {
    // SAFETY: the caller's promise.
    unsafe { syscall(libc::SYS_mmap, at, len, protection, flags, file, offset) as *mut c_void }
}

/// As in C.
///
/// # Safety
/// As in C.
pub unsafe extern "C" fn munmap(at: *mut c_void, len: usize) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { syscall(libc::SYS_munmap, at, len) as c_int }
}

/// As in C.
///
/// # Safety
/// As in C.
pub unsafe extern "C" fn madvise(at: *mut c_void, len: usize, advice: c_int) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { syscall(libc::SYS_madvise, at, len, advice) as c_int }
}

/// As in C.
///
/// # Safety
/// As in C.
pub unsafe extern "C" fn mremap(
    at: *mut c_void,
    from: usize,
    to: usize,
    flags: c_int,
    new: *mut c_void,
) -> *mut c_void {
    // SAFETY: the caller's promise.
    unsafe { syscall(libc::SYS_mremap, at, from, to, flags, new) as *mut c_void }
}
