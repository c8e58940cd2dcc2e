//! Counts the program's threads. The eviction thread exits with the last of them, so that the process does.

use std::ffi::c_void;
use std::sync::atomic::{AtomicU32, Ordering};

use super::state::job;

static COUNT: AtomicU32 = AtomicU32::new(1);

/// Creates the key whose destructor runs when a counted thread exits. That must call [`subtract`].
pub fn create_exit_key(at_exit: extern "C" fn(*mut c_void)) -> Option<libc::pthread_key_t> {
    let mut key = 0;
    // SAFETY: the key is a live value, and the destructor lives as long as the process.
    (unsafe { libc::pthread_key_create(&raw mut key, Some(at_exit)) } == 0).then_some(key)
}

/// Called at the start, and in each forked child.
pub fn count_only_this_thread() {
    forget_other_threads();
    subtract_at_exit();
}

pub fn forget_other_threads() {
    COUNT.store(1, Ordering::SeqCst);
}

/// Counts a thread that is about to be started.
pub fn add() {
    COUNT.fetch_add(1, Ordering::SeqCst);
}

/// Returns whether that was the last thread.
pub fn subtract() -> bool {
    COUNT.fetch_sub(1, Ordering::SeqCst) == 1
}

/// Called by a thread that was counted.
pub fn subtract_at_exit() {
    // SAFETY: the key exists, and any value but null has its destructor called.
    unsafe { libc::pthread_setspecific(job().exit_key, (&raw const COUNT).cast()) };
}

pub fn is_one() -> bool {
    COUNT.load(Ordering::SeqCst) == 1
}
