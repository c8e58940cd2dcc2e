//! Counts the program's threads, which bound how much memory it can fill before the follower reacts.
//!
//! Each thread can delay the follower by a time slice, both for a CPU and for the lock of the address space, and fills memory
//! during that slice. A higher priority for the follower does not shorten the wait for the lock.

use std::ffi::c_void;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// What a thread can fill in a time slice: 4 ms at 4 GB/s.
pub const FILLED_BYTES: u64 = 16 << 20;

static COUNT: AtomicU64 = AtomicU64::new(1);
/// Its destructor runs when a counted thread exits.
static EXIT_KEY: OnceLock<libc::pthread_key_t> = OnceLock::new();

/// Called before the program's own code.
pub fn begin() {
    extern "C" fn at_exit(_: *mut c_void) {
        remove();
    }
    let mut key = 0;
    // SAFETY: the key is a live value, and the destructor lives as long as the process.
    if unsafe { libc::pthread_key_create(&raw mut key, Some(at_exit)) } == 0 {
        let _ = EXIT_KEY.set(key);
    }
}

/// Called in each forked child, which has one thread.
pub fn begin_anew() {
    COUNT.store(1, Ordering::SeqCst);
}

/// How many there are, including those that are about to start.
pub fn count() -> u64 {
    COUNT.load(Ordering::SeqCst)
}

/// Counts a thread that is about to start.
pub fn add() {
    COUNT.fetch_add(1, Ordering::SeqCst);
}

/// A counted thread has exited, or has failed to start.
pub fn remove() {
    COUNT.fetch_sub(1, Ordering::SeqCst);
}

/// Called by a counted thread when it starts.
pub fn remove_at_exit() {
    if let Some(&key) = EXIT_KEY.get() {
        // SAFETY: the key exists, and any value but null has its destructor called.
        unsafe { libc::pthread_setspecific(key, (&raw const COUNT).cast()) };
    }
}
