//! Programs that bring their own allocator, such as jemalloc, tcmalloc or mimalloc.
//!
//! They keep it. It has `operator new` and functions of its own, which programs mix freely with `malloc` and `free`, so it
//! cannot be replaced in part. Its memory is served where it calls `mmap`.
//!
//! This library's threads must never use that allocator: its memory may be remote, and a thread that waits for them may hold
//! its locks. If it is a library that comes after this one, [`crate::interpose::allocation_calls`] sees every call and passes on those of
//! the program. If it comes first, the C library and the loader are [redirected](redirect_c_library) here.

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::sync::OnceLock;

use libc::size_t;
use weft_sys::loaded_objects::{self, base_of};

use crate::runtime::{own_heap, threads};

/// An object that has `malloc` and one of these is an allocator, and not a tracer that wraps the C library's.
const MARKS: [&CStr; 4] = [c"_Znwm", c"mallocx", c"tc_malloc", c"mi_malloc"];

pub type Malloc = extern "C" fn(size_t) -> *mut c_void;
pub type Calloc = extern "C" fn(size_t, size_t) -> *mut c_void;

/// The functions of an allocator.
pub struct Allocator {
    pub malloc: unsafe extern "C" fn(size_t) -> *mut c_void,
    pub calloc: unsafe extern "C" fn(size_t, size_t) -> *mut c_void,
    pub realloc: unsafe extern "C" fn(*mut c_void, size_t) -> *mut c_void,
    pub free: unsafe extern "C" fn(*mut c_void),
    pub posix_memalign: unsafe extern "C" fn(*mut *mut c_void, size_t, size_t) -> c_int,
    pub usable_size: unsafe extern "C" fn(*mut c_void) -> size_t,
}

static NEXT: OnceLock<Option<Allocator>> = OnceLock::new();
static FIRST: OnceLock<Allocator> = OnceLock::new();

thread_local! {
    static IS_LOOKING: Cell<bool> = const { Cell::new(false) };
}

impl Allocator {
    /// The one that `dlsym` finds with this handle. The C library has all of these functions.
    fn find(handle: *mut c_void) -> Self {
        Self {
            malloc: crate::function(handle, c"malloc"),
            calloc: crate::function(handle, c"calloc"),
            realloc: crate::function(handle, c"realloc"),
            free: crate::function(handle, c"free"),
            posix_memalign: crate::function(handle, c"posix_memalign"),
            usable_size: crate::function(handle, c"malloc_usable_size"),
        }
    }
}

/// The allocator library that the program would use without this one, unless that is the C library.
#[inline]
pub fn next() -> Option<&'static Allocator> {
    NEXT.get().map_or_else(look_for_next, Option::as_ref)
}

/// Runs when this library starts, or at an allocation before that.
#[cold]
fn look_for_next() -> Option<&'static Allocator> {
    if IS_LOOKING.replace(true) {
        return None;
    }
    // Before glibc 2.34, `dlsym` allocates.
    let found = threads::as_ours(|| {
        let next = Allocator::find(libc::RTLD_NEXT);
        let base = base_of(next.malloc as *const c_void);
        // No look-up may fail: its message would take the lock of `setlocale`, which may be the caller.
        let mut named = [false; MARKS.len()];
        let c_library = base_of(crate::next_function(c"gnu_get_libc_version"));
        loaded_objects::for_each(|object| {
            if object.base == base && base != c_library {
                named = MARKS.map(|name| object.has_name(name));
            }
        });
        // SAFETY: the names end with a zero.
        let is_its_own = |name: &CStr| base_of(unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) }) == base;
        let has_mark = MARKS.into_iter().zip(named).any(|(name, is_named)| is_named && is_its_own(name));
        has_mark.then_some(next)
    });
    NEXT.get_or_init(|| found).as_ref()
}

/// Whether the program allocates with other functions than this library's.
pub fn is_in_use() -> bool {
    next().is_some() || FIRST.get().is_some_and(|first| loaded_objects::is_definition(first.malloc as *const c_void))
}

/// Whether `malloc` is this library's, and allocates from its heap. It may be called before that has started.
pub fn is_absent() -> bool {
    let first = crate::function(libc::RTLD_DEFAULT, c"malloc");
    next().is_none() && (base_of(first) == base_of(is_absent as *const c_void) || !loaded_objects::is_definition(first))
}

/// If the executable or an earlier library has `malloc`, has the C library and the loader call the functions below instead.
/// They allocate whenever a thread starts. Returns whether this library's threads are safe from that allocator.
pub fn redirect_c_library() -> bool {
    let first = Allocator::find(libc::RTLD_DEFAULT);
    if base_of(first.malloc as *const c_void) == base_of(redirect_c_library as *const c_void) {
        return true;
    }
    let first = FIRST.get_or_init(|| first);
    let redirected = [
        (c"malloc", first.malloc as usize, malloc as *const () as usize),
        (c"calloc", first.calloc as usize, calloc as *const () as usize),
        (c"realloc", first.realloc as usize, realloc as *const () as usize),
        (c"free", first.free as usize, free as *const () as usize),
    ];
    let c_library = base_of(crate::next_function(c"gnu_get_libc_version"));
    let mut loader_count = 0;
    loaded_objects::for_each(|object| {
        for (name, theirs, ours) in redirected.into_iter().filter(|_| object.is_loader() || object.base == c_library) {
            // SAFETY: both functions have the same signature.
            let is_redirected = unsafe { object.redirect(name, theirs, ours) };
            loader_count += usize::from(object.is_loader() && is_redirected);
        }
    });
    loader_count == redirected.len() || !is_in_use()
}

/// The `malloc` and `calloc` that the C library and the loader were redirected to, if they were.
pub fn of_c_library() -> Option<(Malloc, Calloc)> {
    FIRST.get().map(|_| (malloc as Malloc, calloc as Calloc))
}

fn first() -> &'static Allocator {
    FIRST.get().expect("set before anything is redirected")
}

extern "C" fn malloc(size: size_t) -> *mut c_void {
    // SAFETY: any size is valid.
    if threads::is_ours() { own_heap::allocate(1, size).cast() } else { unsafe { (first().malloc)(size) } }
}

extern "C" fn calloc(count: size_t, each: size_t) -> *mut c_void {
    if threads::is_ours() {
        return own_heap::allocate_zeros(count.saturating_mul(each)).cast();
    }
    // SAFETY: any size is valid.
    unsafe { (first().calloc)(count, each) }
}

unsafe extern "C" fn realloc(at: *mut c_void, size: size_t) -> *mut c_void {
    // SAFETY: the caller's promise.
    unsafe {
        match at {
            _ if at.is_null() => malloc(size),
            _ if own_heap::has(at.cast()) => own_heap::reallocate(at.cast(), size).cast(),
            _ => (first().realloc)(at, size),
        }
    }
}

unsafe extern "C" fn free(at: *mut c_void) {
    // SAFETY: the caller's promise.
    unsafe {
        if own_heap::has(at.cast()) {
            own_heap::free(at.cast());
        } else if !at.is_null() {
            (first().free)(at);
        }
    }
}
