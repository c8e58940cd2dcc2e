//! The functions that load locales. What they allocate is never paged, because the C library reads it for each new thread.
//!
//! The thread that a forked child starts has all signals blocked. If it met a lost page, the kernel would kill the child before
//! the program has touched anything. `newlocale` counts too, because `setlocale` reuses what it has loaded.

use std::ffi::{c_char, c_int};

use libc::locale_t;

use crate::next_function::{NEWLOCALE, SETLOCALE};
use crate::runtime::{own_heap, threads};

/// Calls `body`, which allocates outside paged memory as long as there is space.
fn unpaged<T>(body: impl FnOnce() -> T) -> T {
    if own_heap::has_spare_space() { threads::as_ours(body) } else { body() }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn setlocale(category: c_int, name: *const c_char) -> *mut c_char {
    // SAFETY: the caller's promise.
    unpaged(|| unsafe { SETLOCALE.get()(category, name) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn newlocale(categories: c_int, name: *const c_char, base: locale_t) -> locale_t {
    // SAFETY: the caller's promise.
    unpaged(|| unsafe { NEWLOCALE.get()(categories, name, base) })
}

/// What libstdc++ calls.
#[unsafe(no_mangle)]
unsafe extern "C" fn __newlocale(categories: c_int, name: *const c_char, base: locale_t) -> locale_t {
    // SAFETY: the caller's promise.
    unsafe { newlocale(categories, name, base) }
}
