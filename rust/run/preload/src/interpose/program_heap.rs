//! The program's heap: jemalloc, whose extents are paged like any other mapping.
//!
//! The C library's allocator maps memory past this library. jemalloc also keeps its metadata apart, so freeing an object touches
//! no evicted page.

use std::cell::Cell;
use std::ffi::{c_int, c_uint, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use tikv_jemalloc_sys as jemalloc;
use weft_sys::memory::PAGE_BYTES;

use crate::interpose::mapping_calls::pages_at;
use crate::job::mappings::Flags;
use crate::job::state::Access;
use crate::runtime::own_mappings::{self, Zone};
use crate::runtime::releasing_calls;
use crate::runtime::threads;
use crate::tracking;

const READ_WRITE: c_int = libc::PROT_READ | libc::PROT_WRITE;
/// Most arenas: threads that allocate at the same time rarely wait for each other with so many.
const ARENAS_MAX: usize = 8;
/// How much memory an arena asks for at a time, at most. More would start paging earlier.
const GROWN_BYTES_MAX: usize = 4 << 20;
/// How long an arena keeps memory that the program has freed.
const KEPT_MS: isize = 1000;
/// A free range of this size is returned at once, as in the C library. With jemalloc's 8 MiB, a loop that makes a temporary array
/// would get new pages from the pager in every step.
const KEPT_BYTES_MAX: usize = 64 << 20;

static ARENAS: [AtomicU32; ARENAS_MAX] = [const { AtomicU32::new(0) }; ARENAS_MAX];
static NEXT: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static HAS_ARENA: Cell<bool> = const { Cell::new(false) };
}

/// What `experimental.arenas_create_ext` expects.
#[repr(C)]
struct ArenaConfig {
    hooks: *const jemalloc::extent_hooks_t,
    /// Whether the arena's records come from the hooks too.
    takes_records: bool,
}

/// jemalloc reads this table only.
struct Hooks(jemalloc::extent_hooks_t);
// SAFETY: it is never written.
unsafe impl Sync for Hooks {}

static HOOKS: Hooks = Hooks(jemalloc::extent_hooks_t {
    alloc: Some(take_extent),
    // Extents are kept and used again.
    dalloc: None,
    destroy: None,
    commit: None,
    decommit: None,
    purge_lazy: None,
    purge_forced: Some(empty_extent),
    split: Some(split_extent),
    merge: Some(merge_extents),
});

unsafe extern "C" fn take_extent(
    _: *mut jemalloc::extent_hooks_t,
    at: *mut c_void,
    len: usize,
    align: usize,
    is_zero: *mut bool,
    is_committed: *mut bool,
    _: c_uint,
) -> *mut c_void {
    if !at.is_null() || !tracking::may_hold(len) {
        return null_mut();
    }
    let Some(found) = Zone::Heap.map(len, align, READ_WRITE) else { return null_mut() };
    if let Some(access) = Access::shared() {
        access.process(|process| tracking::add(process, pages_at(found.cast(), len), Flags::WRITABLE));
    }
    // SAFETY: jemalloc passes pointers to two values of its own.
    unsafe { (*is_zero, *is_committed) = (true, true) };
    found.cast()
}

/// Whether an allocation is from this heap.
pub fn has(at: *const u8) -> bool {
    (Zone::Metadata.addresses().start..Zone::Heap.addresses().end).contains(&(at as usize))
}

unsafe extern "C" fn empty_extent(
    _: *mut jemalloc::extent_hooks_t,
    at: *mut c_void,
    _: usize,
    offset: usize,
    len: usize,
    _: c_uint,
) -> bool {
    let at = at.wrapping_byte_add(offset);
    // A hook may replace this library's `madvise`, which would do this.
    let _access = Access::shared();
    // SAFETY: jemalloc has no use for the content of this part of its extent.
    unsafe {
        match releasing_calls::programs_madvise() {
            Some(madvise) => madvise(at, len, libc::MADV_DONTNEED) != 0,
            None => releasing_calls::would_bypass_hooks() || own_mappings::madvise(at, len, libc::MADV_DONTNEED) != 0,
        }
    }
}

unsafe extern "C" fn split_extent(
    _: *mut jemalloc::extent_hooks_t,
    _: *mut c_void,
    _: usize,
    _: usize,
    _: usize,
    _: bool,
    _: c_uint,
) -> bool {
    false
}

unsafe extern "C" fn merge_extents(
    _: *mut jemalloc::extent_hooks_t,
    _: *mut c_void,
    _: usize,
    _: *mut c_void,
    _: usize,
    _: bool,
    _: c_uint,
) -> bool {
    false
}

/// Makes this thread allocate paged memory. Called before each allocation, because not every thread starts in this library.
#[inline]
pub fn serve_this_thread() {
    if !HAS_ARENA.replace(true) {
        HAS_ARENA.set(choose_arena());
    }
}

#[cold]
fn choose_arena() -> bool {
    let slot = &ARENAS[NEXT.fetch_add(1, Ordering::Relaxed) % ARENAS_MAX];
    if slot.load(Ordering::Acquire) == 0 {
        // This starts jemalloc, which calls the C library. A library that wraps such a call, and allocates, must not reenter it.
        let Some(made) = threads::as_ours(make_arena) else { return false };
        // Two threads may make one each; the second is not used.
        let _ = slot.compare_exchange(0, made, Ordering::AcqRel, Ordering::Relaxed);
    }
    control(c"thread.arena", &slot.load(Ordering::Acquire))
}

fn make_arena() -> Option<u32> {
    let config = ArenaConfig { hooks: &raw const HOOKS.0, takes_records: false };
    let (mut arena, mut size) = (0u32, size_of::<u32>());
    // SAFETY: the option reads a configuration of this layout, and writes the arena's number.
    let failed = unsafe {
        jemalloc::mallctl(
            c"experimental.arenas_create_ext".as_ptr(),
            (&raw mut arena).cast(),
            &raw mut size,
            (&raw const config).cast_mut().cast(),
            size_of::<ArenaConfig>(),
        )
    };
    if failed != 0 {
        return None;
    }
    for (option, value) in [
        ("retain_grow_limit", GROWN_BYTES_MAX),
        ("dirty_decay_ms", KEPT_MS.cast_unsigned()),
        ("oversize_threshold", KEPT_BYTES_MAX),
    ] {
        let name = std::ffi::CString::new(format!("arena.{arena}.{option}")).expect("no zeros");
        // If jemalloc does not know it, the arena only uses more memory.
        control(&name, &value);
    }
    Some(arena)
}

/// Sets an option of jemalloc.
fn control<T>(name: &std::ffi::CStr, value: &T) -> bool {
    let value = (&raw const *value).cast_mut().cast();
    // SAFETY: the callers give each option a value of its type.
    unsafe { jemalloc::mallctl(name.as_ptr(), null_mut(), null_mut(), value, size_of::<T>()) == 0 }
}

/// jemalloc's own `mmap`.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_mmap(
    at: *mut c_void,
    len: usize,
    protection: c_int,
    flags: c_int,
    file: c_int,
    offset: libc::off_t,
) -> *mut c_void {
    if flags & libc::MAP_FIXED == 0 && file == -1 && protection == READ_WRITE {
        return Zone::Metadata
            .map(len, PAGE_BYTES, protection)
            .inspect(|at| own_mappings::keep_small(*at, len))
            .map_or(libc::MAP_FAILED, <*mut u8>::cast);
    }
    // SAFETY: the caller's promise.
    unsafe { own_mappings::mmap(at, len, protection, flags, file, offset) }
}

/// jemalloc's own `munmap`.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_munmap(at: *mut c_void, len: usize) -> c_int {
    // SAFETY: jemalloc is done with this memory.
    unsafe { own_mappings::munmap(at, len) }
}

/// jemalloc's own `madvise`.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_madvise(at: *mut c_void, len: usize, advice: c_int) -> c_int {
    if advice == libc::MADV_DONTNEED && releasing_calls::would_bypass_hooks() {
        // jemalloc then keeps the pages.
        return -1;
    }
    // SAFETY: the caller's promise.
    unsafe { releasing_calls::programs_madvise().unwrap_or(own_mappings::madvise)(at, len, advice) }
}
