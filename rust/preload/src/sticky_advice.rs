//! Properties that the kernel keeps with a mapping: locks, and advice about forks and core files.
//!
//! They end when memory is unmapped. The room is never unmapped, so they are reset before its memory is reused.

use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicBool, Ordering};

use weft_sys::memory::PAGE_BYTES;

use crate::own_mappings;

/// Each with the advice that undoes it.
const STICKY: [(c_int, c_int); 3] = [
    (libc::MADV_WIPEONFORK, libc::MADV_KEEPONFORK),
    (libc::MADV_DONTFORK, libc::MADV_DOFORK),
    (libc::MADV_DONTDUMP, libc::MADV_DODUMP),
];
/// From this size on, the C library's `free` unmaps an allocation.
const UNMAPPED_BYTES_MIN: usize = 128 << 10;

static WAS_GIVEN: AtomicBool = AtomicBool::new(false);

/// Notes advice that the program gives for memory of the room.
pub fn note(advice: c_int) {
    if STICKY.iter().any(|(sticky, _)| *sticky == advice) {
        WAS_GIVEN.store(true, Ordering::Relaxed);
    }
}

/// Gives whole pages of the room the properties of a new mapping.
pub fn reset(at: *mut c_void, len: usize) {
    // SAFETY: none of these changes any content.
    unsafe {
        libc::syscall(libc::SYS_munlock, at, len);
        for (_, undoing) in STICKY {
            own_mappings::madvise(at, len, undoing);
        }
        // The pager has given this advice too, so that a child of a raw `clone` cannot read evicted pages as zeros.
        if weft_pager::FORKS.have_ended() {
            own_mappings::madvise(at, len, libc::MADV_DONTFORK);
        }
    }
}

/// Resets a large allocation, if the program has ever given such advice.
///
/// # Safety
/// It is from the program's heap.
#[inline]
pub unsafe fn before_free(at: *mut c_void) {
    if WAS_GIVEN.load(Ordering::Relaxed) {
        // SAFETY: the caller's promise.
        let len = unsafe { tikv_jemalloc_sys::malloc_usable_size(at) };
        // No two large allocations share a page.
        let lead = at as usize % PAGE_BYTES;
        if len >= UNMAPPED_BYTES_MIN {
            reset(at.wrapping_byte_sub(lead), len + lead);
        }
    }
}
