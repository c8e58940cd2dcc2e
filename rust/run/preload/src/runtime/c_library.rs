//! Keeps this library's threads from reaching paged memory through the C library and the loader. An eviction thread must not fault while it
//! removes pages, and that of a forked child starts before its faults are served.
//!
//! | They would touch | When | Instead |
//! |---|---|---|
//! | the loader's records of libraries and threads | a thread starts, or uses thread-local data after a `dlopen` | the loader allocates from [`own_heap`] |
//! | the environment, after `setenv` | a setting is read | a copy from the start |
//! | the locale | a thread starts | it is never paged ([`crate::interpose::locale_calls`]) |
//! | the locale's translations | an error is described | the texts from the start |
//! | the data of a tracer that wraps `read` and the like | any call | this library calls the C library directly |

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr::null_mut;
use std::sync::OnceLock;

use libc::{pthread_key_t, size_t};
use weft_sys::loaded_objects::{self, base_of};

use crate::runtime::other_allocator::{self, Calloc, Malloc};
use crate::runtime::variables::{self, Environment};
use crate::runtime::{own_heap, threads};
use crate::{function, next_function};

/// The loader's records are smaller. Larger allocations are a library's thread-local data, which may be paged.
const LOADER_BYTES_MAX: usize = 256 << 10;
/// The arguments of `calloc` for a block of thread-specific values: 32 of them, each with a sequence number.
const SPECIFIC_BLOCK: (size_t, size_t) = (32, 16);
/// One more than the highest error number of Linux.
const ERRORS: usize = 134;
const UNKNOWN_ERROR: &CStr = c"Unknown error";

/// The variables that the pager and Rust read.
static VARIABLES: OnceLock<Vec<CString>> = OnceLock::new();
static ERROR_TEXTS: OnceLock<[&'static CStr; ERRORS]> = OnceLock::new();
/// The functions with which the loader allocated before.
static LOADERS: OnceLock<Loaders> = OnceLock::new();

struct Loaders {
    malloc: Malloc,
    calloc: Calloc,
}

/// Called before the program's own code.
pub fn begin() {
    // The program's allocator must not start before this library has.
    threads::as_ours(bypass_wrappers);
    let entries = Environment::of_process().entries().chain(variables::carried().iter().map(CString::as_c_str));
    let is_read = |entry: &&CStr| [b"WEFT_", b"RUST_"].iter().any(|prefix| entry.to_bytes().starts_with(*prefix));
    let _ = VARIABLES.set(entries.filter(is_read).map(CStr::to_owned).collect());
    let _ = ERROR_TEXTS.set(std::array::from_fn(|number| match number {
        // Linux does not use these, and the C library would allocate their text.
        41 | 58 => UNKNOWN_ERROR,
        // SAFETY: the text of a known error is constant.
        _ => unsafe { CStr::from_ptr(libc::strerror(number as c_int)) },
    }));
}

/// This library's own `getenv` (`build.rs`).
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_getenv(name: *const c_char) -> *mut c_char {
    // SAFETY: the caller gives a string.
    let name = unsafe { CStr::from_ptr(name) }.to_bytes();
    let in_copy = |entries: &'static Vec<CString>| entries.iter().find_map(|entry| variables::value_in(entry, name));
    VARIABLES.get().map_or_else(|| variables::find(name), in_copy).map_or(null_mut(), |value| value.as_ptr().cast_mut())
}

/// This library's own `strerror_r` (`build.rs`).
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap___xpg_strerror_r(number: c_int, into: *mut c_char, len: size_t) -> c_int {
    let text = ERROR_TEXTS.get().and_then(|texts| texts.get(number as usize)).map_or(UNKNOWN_ERROR, |text| text);
    if text.count_bytes() >= len {
        return libc::ERANGE;
    }
    // SAFETY: the caller gives space for `len` bytes.
    unsafe { into.copy_from_nonoverlapping(text.as_ptr(), text.count_bytes() + 1) };
    0
}

/// This library's own `readlink` (`build.rs`). jemalloc calls it while it starts, which may be before [`begin`], and a wrapper that
/// allocates would wait for that start for ever.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_readlink(path: *const c_char, into: *mut c_char, len: size_t) -> libc::ssize_t {
    // SAFETY: the caller's promise.
    unsafe { libc::syscall(libc::SYS_readlinkat, libc::AT_FDCWD, path, into, len) as libc::ssize_t }
}

/// This library's own `clock_gettime` (`build.rs`), which jemalloc calls while it holds locks. After [`begin`], that of the C
/// library is not wrapped, and needs no system call.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    unsafe extern "C" {
        fn __real_clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int;
    }
    let has_bypassed_wrappers = VARIABLES.get().is_some();
    // SAFETY: the caller's promise.
    unsafe {
        if has_bypassed_wrappers {
            __real_clock_gettime(clock, time)
        } else {
            libc::syscall(libc::SYS_clock_gettime, clock, time) as c_int
        }
    }
}

/// This library's own `pthread_key_create` (`build.rs`). It skips key 0, which programs use by mistake before they create theirs.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_pthread_key_create(key: *mut pthread_key_t, destructor: *const c_void) -> c_int {
    unsafe extern "C" {
        fn __real_pthread_key_create(key: *mut pthread_key_t, destructor: *const c_void) -> c_int;
    }
    // SAFETY: the caller's promise. Nobody has used the first key.
    unsafe {
        match __real_pthread_key_create(key, destructor) {
            0 if key.read() == 0 => {
                let failed = __real_pthread_key_create(key, destructor);
                libc::pthread_key_delete(0);
                failed
            }
            failed => failed,
        }
    }
}

/// Binds this library's calls of the C library to that, where the program or another library has a function of the same name.
fn bypass_wrappers() {
    let (own, c_library) = (base_of(begin as *const c_void), base_of(next_function(c"gnu_get_libc_version")));
    // SAFETY: this has no conditions.
    let kernels = unsafe { libc::getauxval(libc::AT_SYSINFO_EHDR) } as usize;
    let (mut inside, mut imports) = (Vec::new(), Vec::new());
    loaded_objects::for_each(|object| {
        if [c_library, kernels].contains(&object.base) {
            inside.push(object.base..object.end);
        } else if object.base == own {
            let functions = object.imports().filter(|import| import.is_function && !import.is_defined);
            // The names with an underscore are those of the loader and the unwinder.
            let named = functions.filter(|import| !import.name.to_bytes().starts_with(b"_"));
            imports.extend(named.map(|import| (import.name.as_ptr(), import.slot)));
        }
    });
    // SAFETY: the slots and names are this library's, and a slot gets the function of its name.
    unsafe {
        imports.retain(|(_, slot)| slot.read() != 0 && !inside.iter().any(|range| range.contains(&slot.read())));
        if imports.is_empty() {
            return;
        }
        let open: unsafe extern "C" fn(*const c_char, c_int) -> *mut c_void = next_function(c"dlopen");
        let handle = open(c"libc.so.6".as_ptr(), libc::RTLD_NOW | libc::RTLD_NOLOAD);
        // `dlsym` takes a lock that must not be taken while the objects are listed.
        let found = imports.iter().filter(|_| !handle.is_null()).map(|&(name, slot)| (slot, libc::dlsym(handle, name)));
        let found: Vec<_> = found.filter(|(slot, right)| !right.is_null() && *right as usize != slot.read()).collect();
        // Before glibc 2.34, some functions are in other libraries, and the program must not find that error.
        libc::dlerror();
        loaded_objects::for_each(|object| {
            for &(slot, right) in found.iter().filter(|_| object.base == own) {
                object.write(slot, right as usize);
            }
        });
    }
}

/// Has the loader allocate from [`own_heap`], and the C library its blocks of thread-specific values, which it clears in a forked
/// child. Their `free` and `realloc` already tell the heaps apart by address.
pub fn redirect_allocations() {
    // Before glibc 2.34, libdl and libpthread would free the loader's memory with an allocator that comes before this library.
    let threads_library = base_of(next_function(c"pthread_create"));
    let is_split = threads_library != base_of(next_function(c"gnu_get_libc_version"));
    if is_split && other_allocator::of_c_library().is_some() {
        return;
    }
    let (malloc, calloc) = other_allocator::of_c_library()
        .unwrap_or_else(|| (function(libc::RTLD_DEFAULT, c"malloc"), function(libc::RTLD_DEFAULT, c"calloc")));
    LOADERS.get_or_init(|| Loaders { malloc, calloc });
    let redirected = [
        (c"malloc", malloc as usize, malloc_for_loader as *const () as usize),
        (c"calloc", calloc as usize, calloc_for_loader as *const () as usize),
    ];
    loaded_objects::for_each(|object| {
        for (name, theirs, ours) in redirected.into_iter().filter(|_| object.is_loader()) {
            // SAFETY: both functions have the same signature.
            unsafe { object.redirect(name, theirs, ours) };
        }
        if object.base == threads_library {
            // SAFETY: as above.
            unsafe { object.redirect(c"calloc", calloc as usize, calloc_for_threads as *const () as usize) };
        }
    });
}

fn for_loader(size: usize, own: impl FnOnce() -> *mut u8, other: impl FnOnce(&Loaders) -> *mut c_void) -> *mut c_void {
    let found = if size <= LOADER_BYTES_MAX && own_heap::has_spare_space() { own() } else { null_mut() };
    if found.is_null() { other(LOADERS.get().expect("set before the loader is redirected")) } else { found.cast() }
}

extern "C" fn malloc_for_loader(size: size_t) -> *mut c_void {
    for_loader(size, || own_heap::allocate(1, size), |other| (other.malloc)(size))
}

extern "C" fn calloc_for_loader(count: size_t, each: size_t) -> *mut c_void {
    let size = count.saturating_mul(each);
    for_loader(size, || own_heap::allocate_zeros(size), |other| (other.calloc)(count, each))
}

extern "C" fn calloc_for_threads(count: size_t, each: size_t) -> *mut c_void {
    match (count, each) {
        SPECIFIC_BLOCK => calloc_for_loader(count, each),
        _ => (LOADERS.get().expect("set before the C library is redirected").calloc)(count, each),
    }
}
