//! The program's heap: jemalloc, with memory from the [room](crate::reserved_range).
//!
//! jemalloc's records stay outside the room. So freeing an object touches no page that is away, and this library's threads
//! never meet a page that they would have to bring themselves.

use std::ffi::{c_int, c_uint, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use tikv_jemalloc_sys as jemalloc;

use crate::{announced_forks, mapping_calls, own_mappings, ranges_outside_room, releasing_calls, reserved_range};

/// Most arenas: threads that allocate at the same time rarely wait for each other with so many.
const ARENAS_MAX: usize = 8;
/// How much memory an arena asks for at a time, at most. More would leave holes in what the pager watches.
const GROWN_BYTES_MAX: usize = 4 << 20;
/// How long an arena keeps memory that the program has freed.
const KEPT_MS: isize = 1000;

static ARENAS: [AtomicU32; ARENAS_MAX] = [const { AtomicU32::new(0) }; ARENAS_MAX];
static NEXT: AtomicUsize = AtomicUsize::new(0);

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
    if !at.is_null() {
        return null_mut();
    }
    let Some(found) = reserved_range::take(len, align).or_else(|| take_outside(len, align)) else { return null_mut() };
    // SAFETY: jemalloc passes pointers to two values of its own.
    unsafe { (*is_zero, *is_committed) = (true, true) };
    found.cast()
}

/// Ordinary memory, for when the room is full.
fn take_outside(len: usize, align: usize) -> Option<*mut u8> {
    if !reserved_range::may_take(len as u64) {
        return None;
    }
    let at = ranges_outside_room::take(len.checked_add(align)?)? as usize;
    Some(at.next_multiple_of(align) as *mut u8)
}

/// Whether an address is in the memory of this heap.
pub fn has(at: *const u8) -> bool {
    reserved_range::has(at) || ranges_outside_room::has(at)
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
    let _no_fork = announced_forks::exclude();
    // SAFETY: jemalloc has no use for the content of this part of its extent.
    unsafe {
        match releasing_calls::programs_madvise() {
            Some(madvise) => madvise(at, len, libc::MADV_DONTNEED) != 0,
            None => releasing_calls::would_bypass_hooks() || mapping_calls::discard(at, len, libc::MADV_DONTNEED) != 0,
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
    one: *mut c_void,
    _: usize,
    other: *mut c_void,
    _: usize,
    _: bool,
    _: c_uint,
) -> bool {
    // Both are in the room, or in one mapping outside.
    reserved_range::has(one.cast()) != reserved_range::has(other.cast())
}

/// Gives this thread's allocations memory from the room. Returns whether that worked.
pub fn serve_this_thread() -> bool {
    let place = &ARENAS[NEXT.fetch_add(1, Ordering::Relaxed) % ARENAS_MAX];
    if place.load(Ordering::Acquire) == 0 {
        let Some(made) = make_arena() else { return false };
        // Two threads may make one each; the second is used by its thread alone.
        let _ = place.compare_exchange(0, made, Ordering::AcqRel, Ordering::Relaxed);
    }
    control(c"thread.arena", &place.load(Ordering::Acquire))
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
    for (option, value) in [("retain_grow_limit", GROWN_BYTES_MAX), ("dirty_decay_ms", KEPT_MS.cast_unsigned())] {
        let name = std::ffi::CString::new(format!("arena.{arena}.{option}")).expect("no zeros");
        // If jemalloc does not know it, the arena only uses more memory.
        control(&name, &value);
    }
    Some(arena)
}

/// Gives back what the program has freed, again and again. jemalloc does that only while the program allocates, so the garbage
/// of an idle one would stay compressed or at lenders. This waits for locks of the heap, so it needs a thread of its own.
pub fn purge_for_ever() {
    loop {
        std::thread::sleep(Duration::from_millis(KEPT_MS.cast_unsigned() as u64));
        if releasing_calls::would_bypass_hooks() {
            continue;
        }
        // SAFETY: this option takes no value. 4096 stands for all arenas.
        unsafe { jemalloc::mallctl(c"arena.4096.decay".as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
    }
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
    if flags & libc::MAP_FIXED == 0 && file == -1 && protection == libc::PROT_READ | libc::PROT_WRITE {
        return ranges_outside_room::take(len).map_or(libc::MAP_FAILED, <*mut u8>::cast);
    }
    // SAFETY: the caller's promise.
    unsafe { own_mappings::mmap(at, len, protection, flags, file, offset) }
}

/// jemalloc's own `munmap`. The addresses stay reserved: nothing of another heap may lie between those of this one.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_munmap(at: *mut c_void, len: usize) -> c_int {
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | libc::MAP_FIXED;
    // SAFETY: jemalloc is done with this memory.
    let emptied = unsafe { own_mappings::mmap(at, len, libc::PROT_NONE, flags, -1, 0) };
    if emptied == libc::MAP_FAILED { -1 } else { 0 }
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
