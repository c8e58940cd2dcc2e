//! The kernel's memory calls, past the functions of the same names that this library offers to programs.

use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use libc::{MAP_ANONYMOUS, MAP_FAILED, MAP_NORESERVE, MAP_PRIVATE, PROT_NONE, PROT_READ, PROT_WRITE, off_t, syscall};
use weft_sys::memory::{PAGE_BYTES, Span};

const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Addresses that this library asks the kernel for, in ascending order. Nothing is reserved.
///
/// They lie between a quarter and a half of the library's own address, where the kernel maps nothing unasked. So the heap is
/// contiguous, `free` recognizes it, and nothing of this library lands in a gap that the program expects to be free.
#[derive(Clone, Copy)]
pub enum Zone {
    Library,
    /// The two [heaps of this library](super::own_heap), which grow without gaps.
    EvictorHeap,
    GuestHeap,
    /// jemalloc's metadata, which is not paged.
    Metadata,
    Heap,
}

static USED_BYTES: [AtomicUsize; 5] = [const { AtomicUsize::new(0) }; 5];

impl Zone {
    pub fn addresses(self) -> Range<usize> {
        let unit = &raw const USED_BYTES as usize / 256;
        let [start, end] = [[64, 66], [66, 67], [67, 68], [68, 72], [72, 128]][self as usize]
            .map(|part| (part * unit) & !(HUGE_PAGE_BYTES - 1));
        start..end
    }

    /// Maps zeros after all earlier mappings of the zone.
    pub fn map(self, len: usize, align: usize, protection: c_int) -> Option<*mut u8> {
        self.allocate(len, align, protection, true)
    }

    /// The same, directly after them, so that no memory of the program comes between.
    pub fn extend(self, len: usize) -> Option<*mut u8> {
        self.allocate(len, PAGE_BYTES, PROT_READ | PROT_WRITE, false)
    }

    fn allocate(self, len: usize, align: usize, protection: c_int, may_skip: bool) -> Option<*mut u8> {
        let (used, zone, mut skipped) = (&USED_BYTES[self as usize], self.addresses(), 0);
        loop {
            let before = used.load(Ordering::Relaxed);
            let wanted = (zone.start + before + skipped).checked_next_multiple_of(align.max(PAGE_BYTES))?;
            let after = wanted.checked_add(len).filter(|end| *end <= zone.end)? - zone.start;
            if used.compare_exchange(before, after, Ordering::Relaxed, Ordering::Relaxed).is_err() {
                continue;
            }
            // SAFETY: a hint replaces nothing.
            let at = unsafe {
                mmap(wanted as *mut c_void, len, protection, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0)
            };
            if at as usize == wanted {
                return Some(at.cast());
            }
            let _ = used.compare_exchange(after, before, Ordering::Relaxed, Ordering::Relaxed);
            if at == MAP_FAILED {
                return None;
            }
            // The program has asked for these addresses too.
            unmap(at.cast(), len);
            skipped = (may_skip || before == 0).then(|| (2 * skipped).max(HUGE_PAGE_BYTES))?;
        }
    }
}

/// Maps memory that begins as zeros; `None` if there is no space.
pub fn map(len: usize) -> Option<*mut u8> {
    Zone::Library.map(len, PAGE_BYTES, PROT_READ | PROT_WRITE)
}

/// Reserves addresses for [`open`]. Until then they are in no core file, and `RLIMIT_DATA` does not count them.
pub fn reserve(len: usize) -> Option<*mut u8> {
    Zone::Library.map(len, PAGE_BYTES, PROT_NONE)
}

/// Whether the kernel would give a program so much writable memory at once.
pub fn may_commit(len: usize) -> bool {
    // SAFETY: a new mapping replaces nothing.
    let at = unsafe { mmap(std::ptr::null_mut(), len, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0) };
    (at != MAP_FAILED).then(|| unmap(at.cast(), len)).is_some()
}

/// A range of addresses, to pass to the kernel.
pub fn span(range: &Range<u64>) -> Span {
    // SAFETY: the callers do not dereference it.
    unsafe { Span::from_raw(range.start as *mut u8, (range.end - range.start) as usize) }
}

/// As `munlock`.
pub fn unlock(range: &Range<u64>) {
    // SAFETY: this changes no content.
    unsafe { syscall(libc::SYS_munlock, range.start, range.end - range.start) };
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

/// Keeps memory in small pages. Where the kernel uses huge pages by default, it would take 2 MiB at its first use.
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

/// Makes writable memory of this library executable, or no longer.
pub fn set_executable(range: &Range<u64>, is_executable: bool) -> bool {
    let protection = PROT_READ | PROT_WRITE | if is_executable { libc::PROT_EXEC } else { 0 };
    // SAFETY: it stays readable and writable.
    unsafe { syscall(libc::SYS_mprotect, range.start, range.end - range.start, protection) == 0 }
}
