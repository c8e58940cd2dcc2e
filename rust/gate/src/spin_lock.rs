//! A lock for the signal handler. A signal that interrupts the handler is only postponed, so no thread waits for itself.

use std::cell::UnsafeCell;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::assembly::system_call;

/// Guards a value that is used for a moment. With all zeros, it is free.
pub struct SpinLock<T> {
    is_held: AtomicBool,
    value: UnsafeCell<T>,
}

// SAFETY: one thread at a time uses the value.
unsafe impl<T: Send> Sync for SpinLock<T> {}

impl<T> SpinLock<T> {
    pub const fn new(value: T) -> Self {
        Self { is_held: AtomicBool::new(false), value: UnsafeCell::new(value) }
    }

    /// Calls `body` with the value. It must not use the same lock.
    pub fn with<R>(&self, body: impl FnOnce(&mut T) -> R) -> R {
        while self.is_held.swap(true, Ordering::Acquire) {
            // SAFETY: this has no conditions.
            unsafe { system_call(libc::SYS_sched_yield, []) };
        }
        // SAFETY: this thread holds the lock.
        let result = body(unsafe { &mut *self.value.get() });
        self.is_held.store(false, Ordering::Release);
        result
    }

    /// Replaces the value and frees the lock, which a thread may have held that a fork has left behind.
    ///
    /// # Safety
    /// No other thread uses it.
    pub unsafe fn renew(&self, value: T) {
        // SAFETY: the caller's promise.
        unsafe { self.value.get().write(value) };
        self.is_held.store(false, Ordering::Release);
    }
}
