//! The heap of this library's own threads.
//!
//! They bring the program's pages back, so they must never touch the program's heap. They must not wait for its locks
//! either: `fork` holds those until one of these threads has read the kernel's message.
//!
//! What if the process forks while a thread holds this heap's lock? The child begins a new heap, and keeps what it finds in
//! the old one for ever.

use std::alloc::{GlobalAlloc, Layout};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicUsize, Ordering};

use dlmalloc::{Allocator, Dlmalloc};
use weft_sys::memory::PAGE_BYTES;

use crate::lock::Lock;
use crate::own_mappings;

/// Address space for small allocations. Only what is used takes memory.
pub const SPACE_BYTES: usize = 1 << 30;
/// Larger allocations are mapped one by one: the kernel clears them, and only when they are touched.
const LARGE_BYTES: usize = 256 << 10;

/// Where the space begins; 0 before its first use.
static BASE: AtomicUsize = AtomicUsize::new(0);
/// How much of it was handed to the heap.
static USED: AtomicUsize = AtomicUsize::new(0);
/// Up to here it belongs to the heap of a parent process.
static PARENTS: AtomicUsize = AtomicUsize::new(0);
static HEAP: Lock<Dlmalloc<Space>> = Lock::new(Dlmalloc::new_with_allocator(Space));

/// Hands the space out from its beginning, and takes nothing back.
struct Space;

// SAFETY: every part of the mapping is handed out once.
unsafe impl Allocator for Space {
    fn alloc(&self, size: usize) -> (*mut u8, usize, u32) {
        let size = size.next_multiple_of(PAGE_BYTES);
        if BASE.load(Ordering::Relaxed) == 0 {
            let Some(base) = own_mappings::reserve(SPACE_BYTES) else { return (null_mut(), 0, 0) };
            own_mappings::leave_out_of_core_files(base, SPACE_BYTES);
            own_mappings::keep_small(base, SPACE_BYTES);
            BASE.store(base as usize, Ordering::Release);
        }
        let offset = USED.fetch_add(size, Ordering::Relaxed);
        let at = (BASE.load(Ordering::Relaxed) + offset) as *mut u8;
        if offset + size > SPACE_BYTES || !own_mappings::open(at, size) {
            return (null_mut(), 0, 0);
        }
        (at, size, 0)
    }

    fn remap(&self, _: *mut u8, _: usize, _: usize, _: bool) -> *mut u8 {
        null_mut()
    }

    fn free_part(&self, _: *mut u8, _: usize, _: usize) -> bool {
        false
    }

    fn free(&self, _: *mut u8, _: usize) -> bool {
        false
    }

    fn can_release_part(&self, _: u32) -> bool {
        false
    }

    fn allocates_zeros(&self) -> bool {
        true
    }

    fn page_size(&self) -> usize {
        PAGE_BYTES
    }
}

/// Whether an allocation is from this heap.
pub fn has(at: *const u8) -> bool {
    let base = BASE.load(Ordering::Relaxed);
    base != 0 && (at as usize).wrapping_sub(base) < SPACE_BYTES
}

/// As the functions of C: the C library allocates too, for the threads that it starts.
pub fn allocate(align: usize, size: usize) -> *mut u8 {
    // SAFETY: any size is valid, and callers give a power of two.
    HEAP.with(|heap| unsafe { heap.c_memalign(align, size) })
}

/// As [`allocate`], filled with zeros.
pub fn allocate_zeros(size: usize) -> *mut u8 {
    // SAFETY: any size is valid.
    HEAP.with(|heap| unsafe { heap.calloc(size, 1) })
}

/// Makes an allocation of this heap longer or shorter.
///
/// # Safety
/// It is from this heap, and is not used afterwards.
pub unsafe fn reallocate(at: *mut u8, size: usize) -> *mut u8 {
    // SAFETY: the caller's promise.
    HEAP.with(|heap| unsafe { heap.c_realloc(at, size) })
}

/// Frees an allocation of this heap.
///
/// # Safety
/// It is from this heap, and is not used afterwards.
pub unsafe fn free(at: *mut u8) {
    if at as usize - BASE.load(Ordering::Relaxed) >= PARENTS.load(Ordering::Relaxed) {
        // SAFETY: the caller's promise.
        HEAP.with(|heap| unsafe { heap.c_free(at) });
    }
}

/// In a forked child: begins a new heap, because a thread that exists only in the parent may have used this one.
pub fn begin_anew() {
    PARENTS.store(USED.load(Ordering::Relaxed), Ordering::Relaxed);
    // SAFETY: the child has one thread, this one.
    unsafe { HEAP.renew(Dlmalloc::new_with_allocator(Space)) };
}

/// The allocator of all Rust code in this library.
pub struct OwnHeap;

fn is_large(layout: Layout) -> bool {
    layout.size() >= LARGE_BYTES && layout.align() <= PAGE_BYTES
}

/// A mapping for one large allocation: the pager's tables, for example, which are as long as the room needs.
fn map_large(len: usize) -> *mut u8 {
    let Some(at) = own_mappings::map(len) else { return null_mut() };
    own_mappings::leave_out_of_core_files(at, len);
    own_mappings::keep_small(at, len);
    at
}

// SAFETY: allocations come from the heap or from mappings of their own, and go back where their layout says.
unsafe impl GlobalAlloc for OwnHeap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_large(layout) {
            return map_large(layout.size());
        }
        allocate(layout.align(), layout.size())
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if is_large(layout) {
            return map_large(layout.size());
        }
        // SAFETY: as the layout says.
        HEAP.with(|heap| unsafe { heap.calloc(layout.size(), layout.align()) })
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        if is_large(layout) {
            own_mappings::unmap(at, layout.size());
        } else {
            // SAFETY: small allocations are from the heap.
            unsafe { free(at) };
        }
    }
}
