//! Locks that ignore poisoning.
//!
//! A panic in one thread must not keep others from resolving faults or answering peers. The state under Weft's locks is
//! consistent wherever a panic can happen, so a poisoned lock can be taken like any other.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Instant;

use crate::clock;

/// Takes a mutex, poisoned or not.
pub trait MutexExt<T> {
    /// Like `lock`, without a result to check.
    fn lock_unpoisoned(&self) -> MutexGuard<'_, T>;
}

impl<T> MutexExt<T> for Mutex<T> {
    fn lock_unpoisoned(&self) -> MutexGuard<'_, T> {
        self.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes a read-write lock, poisoned or not.
pub trait RwLockExt<T> {
    /// Like `read`, without a result to check.
    fn read_unpoisoned(&self) -> RwLockReadGuard<'_, T>;
    /// Like `write`, without a result to check.
    fn write_unpoisoned(&self) -> RwLockWriteGuard<'_, T>;
}

impl<T> RwLockExt<T> for RwLock<T> {
    fn read_unpoisoned(&self) -> RwLockReadGuard<'_, T> {
        self.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_unpoisoned(&self) -> RwLockWriteGuard<'_, T> {
        self.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits until `is_done`, or until `deadline` on the [`clock`] for deadlines. The caller checks which it was.
pub fn wait_until<'a, T>(
    changed: &Condvar,
    mut state: MutexGuard<'a, T>,
    deadline: Instant,
    is_done: impl Fn(&T) -> bool,
) -> MutexGuard<'a, T> {
    while !is_done(&state) {
        let left = deadline.saturating_duration_since(clock::now());
        if left.is_zero() {
            break;
        }
        state = clock::asleep(left, || changed.wait_timeout(state, left)).unwrap_or_else(PoisonError::into_inner).0;
    }
    state
}
