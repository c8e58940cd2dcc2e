//! The functions of `malloc`, which programs call instead of the C library's.
//!
//! A program may hold memory of the C library's own heap too: a plug-in that is loaded with `RTLD_DEEPBIND` finds the C
//! library's functions first ([`crate::interpose::deep_binding`]). So what is freed goes back to the heap that it came from.
//! A program that is linked with [another allocator](crate::runtime::other_allocator) keeps that one.

use std::ffi::{c_int, c_void};
use std::ptr::null_mut;

use libc::size_t;
use tikv_jemalloc_sys as jemalloc;
use weft_sys::memory::PAGE_BYTES;

use crate::interpose::mapped_blocks::{self, MappedBlock};
use crate::interpose::{altered_blocks, program_heap};
use crate::next_function::MALLOC_USABLE_SIZE;
use crate::runtime::other_allocator::{self, Allocator};
use crate::runtime::{heap_locks, own_heap, threads};
use crate::{set_errno, start};

unsafe extern "C" {
    fn __libc_free(at: *mut c_void);
    fn __libc_realloc(at: *mut c_void, size: size_t) -> *mut c_void;
}

/// Where an allocation is from.
enum Heap {
    /// That of this library's threads.
    Own,
    Program,
    Mapped(MappedBlock),
    Other(&'static Allocator),
    /// The one that a program without `weft run` has.
    CLibrary,
}

impl Heap {
    /// # Safety
    /// It is allocated.
    unsafe fn of(at: *mut c_void) -> Self {
        if own_heap::has(at.cast()) {
            Self::Own
        } else if let Some(other) = other_allocator::next() {
            Self::Other(other)
        } else if program_heap::has(at.cast()) {
            Self::Program
        } else {
            // SAFETY: the caller's promise.
            unsafe { MappedBlock::at(at) }.map_or(Self::CLibrary, Self::Mapped)
        }
    }
}

/// Calls `own` in this library's threads and `program` in all others, with the program's own allocator if it has one.
fn allocate(own: impl FnOnce() -> *mut u8, program: impl FnOnce(Option<&Allocator>) -> *mut c_void) -> *mut c_void {
    if threads::is_ours() {
        return or_no_memory(own().cast());
    }
    or_no_memory(match other_allocator::next() {
        None => in_heap(|| program(None)),
        other => program(other),
    })
}

/// A block with its own mapping, if it is that large and the program has no allocator of its own.
#[inline]
fn allocate_mapped(size: usize, size_min: usize) -> Option<*mut c_void> {
    (size >= size_min && other_allocator::next().is_none()).then(|| MappedBlock::allocate(size))?
}

/// Makes a call that allocates from the program's heap.
#[inline]
fn in_heap(call: impl FnOnce() -> *mut c_void) -> *mut c_void {
    let found = heap_locks::inside(|| {
        program_heap::serve_this_thread();
        call()
    });
    start::if_grown();
    found
}

/// Programs print the reason of a failure, which jemalloc does not always set.
fn or_no_memory(found: *mut c_void) -> *mut c_void {
    if found.is_null() {
        set_errno(libc::ENOMEM);
    }
    found
}

#[unsafe(no_mangle)]
unsafe extern "C" fn malloc(size: size_t) -> *mut c_void {
    if let Some(block) = allocate_mapped(size, mapped_blocks::NEW_BYTES_MIN) {
        return block;
    }
    allocate(
        || own_heap::allocate(1, size),
        // SAFETY: any size is valid.
        |other| unsafe { other.map_or_else(|| jemalloc::malloc(size), |other| (other.malloc)(size)) },
    )
}

#[unsafe(no_mangle)]
extern "C" fn calloc(count: size_t, each: size_t) -> *mut c_void {
    if let Some(block) = allocate_mapped(count.saturating_mul(each), mapped_blocks::NEW_BYTES_MIN) {
        return block;
    }
    allocate(
        || own_heap::allocate_zeros(count.saturating_mul(each)),
        // SAFETY: any size is valid.
        |other| unsafe { other.map_or_else(|| jemalloc::calloc(count, each), |other| (other.calloc)(count, each)) },
    )
}

#[unsafe(no_mangle)]
unsafe extern "C" fn realloc(at: *mut c_void, size: size_t) -> *mut c_void {
    if at.is_null() {
        // SAFETY: any size is valid.
        return unsafe { malloc(size) };
    }
    // SAFETY: the caller's promise, as for `free`.
    let moved = unsafe {
        match Heap::of(at) {
            Heap::Own => own_heap::reallocate(at.cast(), size).cast(),
            Heap::Program => reallocate_in_heap(at, size),
            Heap::Mapped(block) => {
                let resized = (size >= mapped_blocks::GROWN_BYTES_MIN).then(|| block.resize(size));
                resized.flatten().unwrap_or_else(|| copy_and_free(at, block.usable_bytes(), size))
            }
            Heap::Other(other) => (other.realloc)(at, size),
            Heap::CLibrary => __libc_realloc(at, size),
        }
    };
    if size == 0 { moved } else { or_no_memory(moved) }
}

unsafe fn reallocate_in_heap(at: *mut c_void, size: size_t) -> *mut c_void {
    // SAFETY: the caller's promise, as for `realloc`.
    unsafe {
        // jemalloc would put pages of an altered block to other uses, so that is only freed whole.
        let is_altered = altered_blocks::find(at).is_some();
        if is_altered || size >= mapped_blocks::grown_bytes_min() {
            let len = jemalloc::malloc_usable_size(at);
            if size > len || size == 0 {
                return copy_and_free(at, len, size);
            } else if is_altered {
                return at;
            }
        }
        in_heap(|| jemalloc::realloc(at, size))
    }
}

/// As `realloc`, for a block of `len` bytes.
unsafe fn copy_and_free(at: *mut c_void, len: usize, size: size_t) -> *mut c_void {
    // SAFETY: the caller's promise, as for `realloc`.
    unsafe {
        let moved = match size {
            0 => null_mut(),
            _ => allocate_mapped(size, mapped_blocks::grown_bytes_min()).unwrap_or_else(|| malloc(size)),
        };
        if !moved.is_null() {
            moved.copy_from_nonoverlapping(at, len.min(size));
        }
        if size == 0 || !moved.is_null() {
            free(at);
        }
        moved
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn reallocarray(at: *mut c_void, count: size_t, each: size_t) -> *mut c_void {
    let Some(size) = count.checked_mul(each) else {
        set_errno(libc::ENOMEM);
        return null_mut();
    };
    // SAFETY: the caller's promise.
    unsafe { realloc(at, size) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn free(at: *mut c_void) {
    if at.is_null() {
        return;
    }
    // SAFETY: the caller's promise: it is allocated, and not used afterwards.
    unsafe {
        match Heap::of(at) {
            Heap::Own => own_heap::free(at.cast()),
            Heap::Program => {
                if altered_blocks::find(at).is_none_or(|pages| altered_blocks::renew(&pages)) {
                    heap_locks::inside(|| jemalloc::free(at));
                }
            }
            Heap::Mapped(block) => block.free(),
            Heap::Other(other) => (other.free)(at),
            Heap::CLibrary => __libc_free(at),
        }
    }
}

#[unsafe(no_mangle)]
extern "C" fn memalign(align: size_t, size: size_t) -> *mut c_void {
    aligned_alloc(align, size)
}

#[unsafe(no_mangle)]
extern "C" fn aligned_alloc(align: size_t, size: size_t) -> *mut c_void {
    // As the C library does, for callers that do not give a power of two.
    let Some(align) = align.max(1).checked_next_power_of_two() else {
        set_errno(libc::EINVAL);
        return null_mut();
    };
    // SAFETY: the alignment is valid.
    let program = |other: Option<&Allocator>| unsafe {
        let Some(other) = other else { return jemalloc::aligned_alloc(align, size) };
        let mut found = null_mut();
        if (other.posix_memalign)(&raw mut found, align.max(size_of::<usize>()), size) == 0 {
            found
        } else {
            null_mut()
        }
    };
    allocate(|| own_heap::allocate(align, size), program)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn posix_memalign(into: *mut *mut c_void, align: size_t, size: size_t) -> c_int {
    if !align.is_power_of_two() || !align.is_multiple_of(size_of::<usize>()) {
        return libc::EINVAL;
    }
    let found = aligned_alloc(align, size);
    if found.is_null() {
        return libc::ENOMEM;
    }
    // SAFETY: the caller gives a place for the pointer.
    unsafe { *into = found };
    0
}

#[unsafe(no_mangle)]
extern "C" fn valloc(size: size_t) -> *mut c_void {
    aligned_alloc(PAGE_BYTES, size)
}

#[unsafe(no_mangle)]
extern "C" fn pvalloc(size: size_t) -> *mut c_void {
    aligned_alloc(PAGE_BYTES, size.checked_next_multiple_of(PAGE_BYTES).unwrap_or(usize::MAX))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn malloc_usable_size(at: *mut c_void) -> size_t {
    if at.is_null() {
        return 0;
    }
    // SAFETY: the caller's promise: it is allocated.
    unsafe {
        match Heap::of(at) {
            // The caller may use no more than it asked for.
            Heap::Own => 0,
            Heap::Program => jemalloc::malloc_usable_size(at),
            Heap::Mapped(block) => block.usable_bytes(),
            Heap::Other(other) => (other.usable_size)(at),
            Heap::CLibrary => MALLOC_USABLE_SIZE.get()(at),
        }
    }
}

/// The memory of freed objects is given back by itself.
#[unsafe(no_mangle)]
extern "C" fn malloc_trim(_: size_t) -> c_int {
    0
}
