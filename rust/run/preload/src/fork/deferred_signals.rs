//! Defers signals from this library's fork handlers until the C library holds no lock.
//!
//! These handlers block signals for milliseconds. Before glibc 2.36, the list of handlers is still locked when they end, so a signal
//! handler that then called `fork` or `exit` would deadlock.
//!
//! Signals are not deferred earlier: a garbage collector may have suspended the holder of a lock that the fork waits for, and
//! then waits until the forking thread has handled its signal too.

use std::cell::Cell;
use std::ffi::{CStr, c_int};
use std::ptr::null_mut;

/// The kernel kills a thread that causes one of these while it is blocked.
const SYNCHRONOUS: [c_int; 6] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGTRAP, libc::SIGSYS];

thread_local! {
    /// Inside [`around`], the signals to unblock at its end.
    static DEFERRED: Cell<Option<libc::sigset_t>> = const { Cell::new(None) };
}

/// Calls `fork`, and then delivers the signals that [`begin`] has deferred.
pub fn around<T>(fork: impl FnOnce() -> T) -> T {
    if !locks_handlers() {
        return fork();
    }
    // SAFETY: zeros are the empty set.
    let outer = DEFERRED.replace(Some(unsafe { std::mem::zeroed() }));
    let result = fork();
    if let Some(deferred) = DEFERRED.replace(outer) {
        // SAFETY: the set is a live value.
        unsafe { libc::pthread_sigmask(libc::SIG_UNBLOCK, &raw const deferred, null_mut()) };
    }
    result
}

fn locks_handlers() -> bool {
    // SAFETY: the version is a constant string.
    let version = unsafe { CStr::from_ptr(libc::gnu_get_libc_version()) }.to_str().unwrap_or_default();
    version.split('.').map(|part| part.parse().unwrap_or(0)).lt([2_u32, 36])
}

/// Called by the last handler before a fork. It does nothing outside [`around`].
pub fn begin() {
    let Some(mut deferred) = DEFERRED.get() else { return };
    // SAFETY: the sets are live values, and zeros are the empty set.
    unsafe {
        let mut before = std::mem::zeroed();
        libc::sigfillset(&raw mut deferred);
        SYNCHRONOUS.into_iter().for_each(|signal| _ = libc::sigdelset(&raw mut deferred, signal));
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const deferred, &raw mut before);
        for signal in (1..=libc::SIGRTMAX()).filter(|signal| libc::sigismember(&raw const before, *signal) == 1) {
            libc::sigdelset(&raw mut deferred, signal);
        }
    }
    DEFERRED.set(Some(deferred));
}
