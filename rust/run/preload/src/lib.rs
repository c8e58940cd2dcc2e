//! The library that `weft run` loads into each process of a job. It tells the job's pager about the program's mappings, and
//! removes the pages that the pager evicts.
//!
//! ```text
//!  malloc ──► jemalloc ──┐
//!                        ├──► tracking ──► job: phase, mappings, barrier ──mailbox──► the pager, in `weft run`
//!  mmap, sbrk, BSS ──────┘                  ▲                                              │
//!  fork ───────────────────────────────► evictor ◄──────────────orders────────────────────┘
//! ```
//!
//! A process that stays small has no eviction thread, and a job that fits its limit takes no fault in the pager.

mod evictor;
mod exec;
mod fork;
mod gate;
mod gate_stress;
mod interpose;
mod job;
mod next_function;
mod runtime;
mod start;
mod static_memory;
mod tracking;

use std::ffi::{CStr, c_int, c_void};

#[global_allocator]
static ALLOCATOR: runtime::own_heap::OwnHeap = runtime::own_heap::OwnHeap;

fn set_errno(number: c_int) {
    // SAFETY: the C library keeps this place for each thread.
    unsafe { *libc::__errno_location() = number };
}

/// The function of this name that a program without this library would call. `F` is the type of that function.
fn next_function<F: Copy>(name: &CStr) -> F {
    function(libc::RTLD_NEXT, name)
}

/// A function of the C library, or the one that takes its place for this handle.
fn function<F: Copy>(handle: *mut c_void, name: &CStr) -> F {
    const { assert!(size_of::<F>() == size_of::<*mut c_void>()) };
    // SAFETY: the callers name functions of the C library, with their signatures.
    unsafe {
        let found = libc::dlsym(handle, name.as_ptr());
        assert!(!found.is_null(), "the C library has {name:?}");
        std::mem::transmute_copy(&found)
    }
}
