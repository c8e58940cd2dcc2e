//! A test mode in which a pager's thread gets SIGSEGV as soon as it touches paged memory, resident or not.
//!
//! Otherwise such an access hangs the process only when that page happens to be evicted. Paged memory gets a protection key
//! (`pkeys(7)`), whose rights belong to each thread. The kernel resets them for signal handlers, so in this mode those must not
//! touch paged memory either. While the mode is off, these functions do nothing.

use std::ffi::{c_int, c_uint, c_void};
use std::io;
use std::sync::atomic::{AtomicI32, Ordering};

unsafe extern "C" {
    fn pkey_alloc(flags: c_uint, rights: c_uint) -> c_int;
    fn pkey_mprotect(at: *mut c_void, len: usize, protection: c_int, key: c_int) -> c_int;
    fn pkey_get(key: c_int) -> c_int;
    fn pkey_set(key: c_int, rights: c_uint) -> c_int;
}

const PKEY_DISABLE_ACCESS: c_uint = 1;

/// 0, which all other memory has, while the mode is off.
static KEY: AtomicI32 = AtomicI32::new(0);

/// Switches the mode on for reserved addresses, which have no permissions yet. This thread and those that it starts have access.
///
/// # Errors
/// The CPU or the kernel has no protection keys.
///
/// # Safety
/// The addresses are the caller's reservation.
pub unsafe fn begin(at: *mut u8, len: usize) -> io::Result<()> {
    // SAFETY: the caller's promise.
    let key = unsafe {
        let key = pkey_alloc(0, 0);
        if key < 0 || pkey_mprotect(at.cast(), len, libc::PROT_NONE, key) != 0 {
            return Err(io::Error::last_os_error());
        }
        key
    };
    KEY.store(key, Ordering::Relaxed);
    Ok(())
}

/// Takes access away from this thread, and from those that it starts without [`with_access`].
pub fn deny_this_thread() {
    if let key @ 1.. = KEY.load(Ordering::Relaxed) {
        // SAFETY: the key is allocated.
        unsafe { pkey_set(key, PKEY_DISABLE_ACCESS) };
    }
}

/// Calls `body`, which touches paged memory on purpose and holds no lock that a fault needs.
pub fn with_access<T>(body: impl FnOnce() -> T) -> T {
    let key @ 1.. = KEY.load(Ordering::Relaxed) else { return body() };
    // SAFETY: the key is allocated, and only this thread's rights change.
    unsafe {
        let rights = pkey_get(key);
        pkey_set(key, 0);
        let result = body();
        pkey_set(key, rights.cast_unsigned());
        result
    }
}

/// Calls `body` while writable memory has the key too: the kernel moves pages only between mappings with equal keys.
pub(crate) fn like_paged_memory(at: *mut u8, len: usize, body: impl FnOnce()) {
    let key @ 1.. = KEY.load(Ordering::Relaxed) else { return body() };
    // SAFETY: the span is mapped, and keeps its permissions.
    let set = |key| unsafe { pkey_mprotect(at.cast(), len, libc::PROT_READ | libc::PROT_WRITE, key) };
    set(key);
    body();
    set(0);
}
