//! The heaps of this library, which are never paged.
//!
//! Its code runs while the program's heap is locked: when that grows, and during a fork.
//!
//! * Why two? A thread of the program can fault at any instruction, if its stack is paged or a signal handler runs. So what it
//!   allocates in this library's code comes from a second heap, whose lock the eviction thread never takes.
//! * What if memory is freed on the other side? It is put on a list, without a lock, and its own side frees it later.
//! * What if the process forks while a thread holds a lock? The child begins that heap anew, and keeps what it finds in the old one
//!   for ever.

use std::alloc::{GlobalAlloc, Layout};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};

use dlmalloc::{Allocator, Dlmalloc};
use weft_sys::memory::PAGE_BYTES;
use weft_sys::spin_lock::Lock;

use crate::runtime::barrier::Barrier;
use crate::runtime::own_mappings::{self, Zone};
use crate::runtime::threads;

/// Up to this size, each heap also takes allocations that could be made elsewhere.
const SPARE_BYTES: [usize; 2] = [4 << 20, 32 << 20];
/// Larger allocations are mapped one by one: the kernel clears them, and only when they are touched.
const LARGE_BYTES: usize = 256 << 10;

/// That of this library's threads, and that of the program's.
static HEAPS: [Heap; 2] = [Heap::new(0), Heap::new(1)];

struct Heap {
    index: usize,
    /// Where its space begins; 0 before its first use.
    base: AtomicUsize,
    /// How much of that was handed to the allocator.
    used: AtomicUsize,
    /// Up to here it belongs to the heap of a parent process.
    parents: AtomicUsize,
    allocator: Lock<Dlmalloc<Space>>,
    /// What the other side has freed. Each allocation begins with the address of the next.
    returned: AtomicPtr<u8>,
}

impl Heap {
    const fn new(index: usize) -> Self {
        Self {
            index,
            base: AtomicUsize::new(0),
            used: AtomicUsize::new(0),
            parents: AtomicUsize::new(0),
            allocator: Lock::new(Dlmalloc::new_with_allocator(Space(index))),
            returned: AtomicPtr::new(null_mut()),
        }
    }

    fn of_this_thread() -> &'static Self {
        &HEAPS[usize::from(!threads::is_own())]
    }

    /// The heap that an allocation is from, and its offset there.
    fn of(at: *const u8) -> Option<(&'static Self, usize)> {
        HEAPS.iter().find_map(|heap| {
            let base = heap.base.load(Ordering::Relaxed);
            let offset = (at as usize).wrapping_sub(base);
            (base != 0 && offset < heap.used.load(Ordering::Relaxed)).then_some((heap, offset))
        })
    }

    /// Calls `body` with its allocator. Only its own side may.
    fn with<T>(&self, body: impl FnOnce(&mut Dlmalloc<Space>) -> T) -> T {
        // A garbage collector may suspend this thread with a signal, and then call `mmap`, which allocates.
        let _signals = (!threads::is_without_signals() && !Barrier::is_held()).then(threads::BlockedSignals::new);
        self.allocator.with(|allocator| {
            if !self.returned.load(Ordering::Relaxed).is_null() {
                let mut at = self.returned.swap(null_mut(), Ordering::Acquire);
                while !at.is_null() {
                    // SAFETY: `free` has put it on the list, which this thread has taken whole.
                    unsafe {
                        let next = at.cast::<*mut u8>().read();
                        allocator.c_free(std::mem::replace(&mut at, next));
                    }
                }
            }
            body(allocator)
        })
    }
}

/// Hands the space of the heap with this index out from its beginning, and takes nothing back.
struct Space(usize);

// SAFETY: every part of the mapping is handed out once.
unsafe impl Allocator for Space {
    fn alloc(&self, size: usize) -> (*mut u8, usize, u32) {
        let (heap, size) = (&HEAPS[self.0], size.next_multiple_of(PAGE_BYTES));
        let Some(at) = [Zone::EvictorHeap, Zone::GuestHeap][self.0].extend(size) else { return (null_mut(), 0, 0) };
        if heap.base.load(Ordering::Relaxed) == 0 {
            heap.base.store(at as usize, Ordering::Release);
        }
        // A debugger finds the program's libraries through the loader's records, which are in the second.
        if self.0 == 0 {
            own_mappings::leave_out_of_core_files(at, size);
        }
        own_mappings::keep_small(at, size);
        heap.used.store(at as usize + size - heap.base.load(Ordering::Relaxed), Ordering::Release);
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

/// Whether an allocation is from one of these heaps.
pub fn has(at: *const u8) -> bool {
    Heap::of(at).is_some()
}

/// Whether this thread's heap takes allocations that could be made elsewhere. Rust's cannot.
pub fn has_spare_space() -> bool {
    let heap = Heap::of_this_thread();
    heap.used.load(Ordering::Relaxed) < SPARE_BYTES[heap.index]
}

/// As the functions of C: the C library allocates too, for the threads that it starts.
pub fn allocate(align: usize, size: usize) -> *mut u8 {
    // SAFETY: any size is valid, and callers give a power of two.
    Heap::of_this_thread().with(|heap| unsafe { heap.c_memalign(align, size) })
}

/// As [`allocate`], filled with zeros.
pub fn allocate_zeros(size: usize) -> *mut u8 {
    // SAFETY: any size is valid.
    Heap::of_this_thread().with(|heap| unsafe { heap.calloc(size, 1) })
}

/// Makes an allocation of these heaps longer or shorter.
///
/// # Safety
/// It is from one of them, and is not used afterwards.
pub unsafe fn reallocate(at: *mut u8, size: usize) -> *mut u8 {
    let (heap, offset) = Heap::of(at).expect("the caller's promise");
    if std::ptr::eq(heap, Heap::of_this_thread()) && offset >= heap.parents.load(Ordering::Relaxed) {
        // SAFETY: the caller's promise.
        return heap.with(|heap| unsafe { heap.c_realloc(at, size) });
    }
    let moved = allocate(1, size);
    if !moved.is_null() {
        // SAFETY: its old size is unknown, but all that follows it in its heap can be read.
        unsafe {
            moved.copy_from(at, size.min(heap.used.load(Ordering::Acquire) - offset));
            free(at);
        }
    }
    moved
}

/// Frees an allocation of these heaps.
///
/// # Safety
/// It is from one of them, and is not used afterwards.
pub unsafe fn free(at: *mut u8) {
    let Some((heap, _)) = Heap::of(at).filter(|(heap, offset)| *offset >= heap.parents.load(Ordering::Relaxed)) else {
        return;
    };
    if std::ptr::eq(heap, Heap::of_this_thread()) {
        // SAFETY: the caller's promise.
        return heap.with(|heap| unsafe { heap.c_free(at) });
    }
    let _ = heap.returned.try_update(Ordering::Release, Ordering::Relaxed, |next| {
        // SAFETY: the caller's promise. The smallest allocation has space for an address, and is aligned for one.
        unsafe { at.cast::<*mut u8>().write(next) };
        Some(at)
    });
}

/// In a forked child: begins a heap anew if a thread that exists only in the parent was using it.
pub fn recover_from_fork() {
    for heap in HEAPS.iter().filter(|heap| heap.allocator.is_held()) {
        heap.parents.store(heap.used.load(Ordering::Relaxed), Ordering::Relaxed);
        heap.returned.store(null_mut(), Ordering::Relaxed);
        // SAFETY: the child has one thread, this one.
        unsafe { heap.allocator.renew(Dlmalloc::new_with_allocator(Space(heap.index))) };
    }
}

/// The allocator of all Rust code in this library.
pub struct OwnHeap;

fn is_large(layout: Layout) -> bool {
    layout.size() >= LARGE_BYTES && layout.align() <= PAGE_BYTES
}

/// A mapping for one large allocation.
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
        Heap::of_this_thread().with(|heap| unsafe { heap.calloc(layout.size(), layout.align()) })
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
