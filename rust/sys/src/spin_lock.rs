//! A lock that neither allocates nor stays locked in a forked child.

use std::cell::UnsafeCell;
use std::sync::atomic::{AtomicBool, Ordering};

/// Guards a value that is used for a moment. With all zeros, it is free.
pub struct Lock<T> {
    is_held: AtomicBool,
    value: UnsafeCell<T>,
}

// SAFETY: one thread at a time uses the value.
unsafe impl<T: Send> Sync for Lock<T> {}

impl<T> Lock<T> {
    /// A free lock.
    pub const fn new(value: T) -> Self {
        Self { is_held: AtomicBool::new(false), value: UnsafeCell::new(value) }
    }

    /// Calls `body` with the value. It must not use the same lock.
    pub fn with<R>(&self, body: impl FnOnce(&mut T) -> R) -> R {
        while self.is_held.swap(true, Ordering::Acquire) {
            std::thread::yield_now();
        }
        // SAFETY: this thread holds the lock.
        let result = body(unsafe { &mut *self.value.get() });
        self.is_held.store(false, Ordering::Release);
        result
    }

    /// Replaces the value without looking at the old one, and unlocks.
    ///
    /// # Safety
    /// No other thread uses the lock: for a forked child, whose parent's threads may have held it.
    pub unsafe fn renew(&self, value: T) {
        // SAFETY: the caller's promise. The old value may be incomplete, so it is not dropped.
        unsafe { self.value.get().write(value) };
        self.is_held.store(false, Ordering::Release);
    }

    /// Whether a thread holds it.
    pub fn is_held(&self) -> bool {
        self.is_held.load(Ordering::Relaxed)
    }
}
