//! Admits either any number of changes of mappings, or one of: a batch of evictions, a fork, an `mremap`.
//!
//! The kernel reports an unmapping only afterwards, and the events of different threads in any order. Without this, an
//! eviction thread could remove pages from whatever is mapped there next, and a late event could drop what `mremap` has just
//! moved there.
//!
//! Callers block signals, so that no handler jumps away from inside.

use std::cell::{Cell, UnsafeCell};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use weft_sys::lock::MutexExt;

/// A thread that cannot close it for this long reopens it first. A memory hook in a change may wait for a thread at its entry.
const REOPENED: Duration = Duration::from_millis(50);

thread_local! {
    /// How often this thread has entered or closed it.
    static DEPTH: Cell<u32> = const { Cell::new(0) };
}

struct Counts {
    is_closed: bool,
    inside: u32,
    /// These enter when it opens, before it can close again.
    waiting: u32,
    openings: u32,
    /// Threads of the program that want to close it. They go before the eviction thread.
    closers: u32,
}

pub struct Barrier(UnsafeCell<(Mutex<Counts>, Condvar)>);

// SAFETY: the cell is written only in a process with one thread.
unsafe impl Sync for Barrier {}

/// Leaves or opens the barrier when its thread drops it.
pub struct Guard<'a>(&'a Barrier, Role);

enum Role {
    Entered,
    Closed,
    Nested,
}

impl Barrier {
    pub const fn new() -> Self {
        let counts = Counts { is_closed: false, inside: 0, waiting: 0, openings: 0, closers: 0 };
        Self(UnsafeCell::new((Mutex::new(counts), Condvar::new())))
    }

    fn lock(&self) -> (MutexGuard<'_, Counts>, &Condvar) {
        // SAFETY: see `Sync`.
        let (counts, changed) = unsafe { &*self.0.get() };
        (counts.lock_unpoisoned(), changed)
    }

    /// Whether the calling thread has entered or closed it.
    pub fn is_held() -> bool {
        DEPTH.get() > 0
    }

    /// Begins a change. Like a page fault, this waits as long as the pager exists.
    pub fn enter(&self) -> Guard<'_> {
        if DEPTH.replace(DEPTH.get() + 1) > 0 {
            return Guard(self, Role::Nested);
        }
        let (mut counts, changed) = self.lock();
        if counts.is_closed {
            counts.waiting += 1;
            let openings = counts.openings;
            drop(changed.wait_while(counts, |counts| counts.openings == openings));
        } else {
            counts.inside += 1;
        }
        Guard(self, Role::Entered)
    }

    /// Closes it for a thread of the program.
    pub fn close(&self) -> Guard<'_> {
        if DEPTH.replace(DEPTH.get() + 1) > 0 {
            return Guard(self, Role::Nested);
        }
        self.lock().0.closers += 1;
        while !self.attempt(REOPENED, u32::MAX) {}
        self.lock().0.closers -= 1;
        Guard(self, Role::Closed)
    }

    /// Closes it for the eviction thread, unless that takes too long.
    pub fn try_close(&self, timeout: Duration) -> Option<Guard<'_>> {
        self.attempt(timeout, 0).then(|| {
            DEPTH.set(1);
            Guard(self, Role::Closed)
        })
    }

    fn attempt(&self, timeout: Duration, closers_max: u32) -> bool {
        let (counts, changed) = self.lock();
        let is_taken = |counts: &mut Counts| counts.is_closed || counts.closers > closers_max;
        let (mut counts, wait) =
            changed.wait_timeout_while(counts, timeout, is_taken).unwrap_or_else(PoisonError::into_inner);
        if wait.timed_out() {
            return false;
        }
        counts.is_closed = true;
        let is_empty =
            changed.wait_timeout_while(counts, timeout, |it| it.inside > 0).is_ok_and(|(it, _)| it.inside == 0);
        if !is_empty {
            self.open();
        }
        is_empty
    }

    fn open(&self) {
        let (mut counts, changed) = self.lock();
        counts.inside += std::mem::take(&mut counts.waiting);
        (counts.is_closed, counts.openings) = (false, counts.openings.wrapping_add(1));
        changed.notify_all();
    }

    /// Forgets the threads of the parent. It stays closed.
    ///
    /// # Safety
    /// This is the only thread of a forked child, and has closed it.
    pub unsafe fn forget_other_threads(&self) {
        // SAFETY: the caller's promise.
        unsafe { self.0.get().write(Self::new().0.into_inner()) };
        self.lock().0.is_closed = true;
    }
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        match self.1 {
            Role::Entered => {
                let (mut counts, changed) = self.0.lock();
                counts.inside -= 1;
                if counts.inside == 0 && counts.is_closed {
                    changed.notify_all();
                }
            }
            Role::Closed => self.0.open(),
            Role::Nested => {}
        }
        DEPTH.set(DEPTH.get() - 1);
    }
}
