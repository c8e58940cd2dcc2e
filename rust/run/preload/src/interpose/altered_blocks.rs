//! Large allocations whose pages the program has protected, locked, advised or replaced.
//!
//! The C library's `free` unmaps such a block, and so undoes all that. jemalloc would hand the pages out again as they are.

use std::ffi::c_void;
use std::ops::Range;
use std::sync::atomic::Ordering;

use libc::{MAP_ANONYMOUS, MAP_FAILED, MAP_FIXED, MAP_PRIVATE, PROT_READ, PROT_WRITE};
use tikv_jemalloc_sys as jemalloc;
use weft_sys::memory::PAGE_BYTES;

use super::mapping_calls::{self, pages_at};
use crate::job::mappings::Flags;
use crate::job::state::{Access, STATE};
use crate::runtime::threads;

/// From this size on, the C library's `free` unmaps an allocation.
const UNMAPPED_BYTES_MIN: usize = 128 << 10;

/// The pages of an allocation, if they are altered.
///
/// # Safety
/// It is from the program's heap.
#[inline]
pub unsafe fn find(at: *mut c_void) -> Option<Range<u64>> {
    #[cold]
    fn check(at: *mut c_void, len: usize) -> Option<Range<u64>> {
        // No two large allocations share a page.
        let pages = pages_at(at.wrapping_byte_sub(at as usize % PAGE_BYTES), len + at as usize % PAGE_BYTES);
        let access = (!threads::is_ours()).then(Access::shared).flatten()?;
        let is_plain = access.process(|it| it.mappings.within(pages.clone()).eq([(pages.clone(), Flags::WRITABLE)]));
        (!is_plain).then_some(pages)
    }
    // SAFETY: the caller's promise.
    let len = STATE.has_altered_heap.load(Ordering::Relaxed).then(|| unsafe { jemalloc::malloc_usable_size(at) })?;
    (len >= UNMAPPED_BYTES_MIN).then(|| check(at, len)).flatten()
}

/// Replaces those pages by new ones. Returns whether the kernel allows it.
///
/// # Safety
/// Their allocation is being freed.
pub unsafe fn renew(pages: &Range<u64>) -> bool {
    let (at, len) = (pages.start as *mut c_void, (pages.end - pages.start) as usize);
    let flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED;
    // SAFETY: the caller's promise.
    unsafe { mapping_calls::map(at, len, PROT_READ | PROT_WRITE, flags, -1, 0) != MAP_FAILED }
}
