//! The library that `weft run` loads into a program: it gives the program memory whose pages may be on other machines.
//!
//! ```text
//!  allocation_calls ──► program_heap (jemalloc) ──┐
//!                                                 ├─► reserved_range ◄── growth ──► the pager ──► lenders
//!  mapping_calls ─────────────────────────────────┘                            └──► supervisor: `weft run`
//! ```
//!
//! Nothing happens until it must. The room is ordinary memory, and a process that stays small has no thread of ours. When
//! one outgrows its share, `growth` hands the oldest part of the room to the pager.
//!
//! One rule keeps this from waiting for itself: the threads that bring pages back never touch the room, and never wait for
//! a lock of the program's heap. So they have a heap of their own (`own_heap`), and files of their own (`supervisor`), and
//! `c_library` closes the ways in which the C library would lead them there.

mod address_space_limits;
mod allocation_calls;
mod announced_forks;
mod c_library;
mod child_threads;
mod deep_binding;
mod exec_calls;
mod fork_footprint;
mod fork_handlers;
mod gate;
mod gate_stress;
mod growth;
mod library_search;
mod locale_calls;
mod mapping_calls;
mod memory_file_calls;
mod messages;
mod next_function;
mod obstacles;
mod other_allocator;
mod own_heap;
mod own_mappings;
mod own_stacks;
mod page_properties;
mod process_calls;
mod program_heap;
mod program_threads;
mod ranges_outside_room;
mod releasing_calls;
mod replaced;
mod reserved_range;
mod resident_record;
mod resident_size;
mod supervisor;
mod temporary_regions;
mod threads;
mod throttle;
mod use_report;

use std::env;
use std::ffi::{CStr, c_int, c_void};
use std::sync::atomic::{AtomicBool, Ordering};

#[global_allocator]
static ALLOCATOR: own_heap::OwnHeap = own_heap::OwnHeap;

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

/// Called before the program's own code. `WEFT_RUN` has the socket of `weft run`, the token that it expects, how many
/// bytes of the program may be on this machine, and how much address space it may need.
extern "C" fn begin() {
    static HAS_BEGUN: AtomicBool = AtomicBool::new(false);
    if HAS_BEGUN.swap(true, Ordering::Relaxed) {
        return;
    }
    let setting = env::var("WEFT_RUN").unwrap_or_default();
    let [supervisor, token, local, space] = setting.split(' ').collect::<Vec<_>>()[..] else { return };
    let (Ok(local), Ok(space)) = (local.parse(), space.parse()) else { return };
    c_library::begin();
    threads::begin();
    deep_binding::begin();
    releasing_calls::begin();
    exec_calls::begin();
    memory_file_calls::begin();
    own_stacks::measure_thread_local_data();
    if !other_allocator::redirect_c_library() {
        return obstacles::report("it has its own allocator, which cannot be overridden with this C library");
    }
    c_library::redirect_allocations();
    // Where the address space is limited, the program has ordinary memory.
    if reserved_range::reserve(address_space_limits::room_bytes(space)) && program_heap::serve_this_thread() {
        address_space_limits::begin();
        program_threads::begin();
        gate::begin();
        growth::begin(supervisor.to_owned(), token.to_owned(), local);
        fork_handlers::begin();
    }
}

/// Called when the program has returned or called `exit`.
extern "C" fn end() {
    growth::end();
}

#[used]
#[unsafe(link_section = ".init_array")]
static BEGIN: extern "C" fn() = begin;

#[used]
#[unsafe(link_section = ".fini_array")]
static END: extern "C" fn() = end;
