//! Keeps pages from being evicted or dropped while the process forks, where the kernel does not report forks.
//!
//! The pager takes its snapshot for the child before the fork. That is what the child must find only if no page goes missing
//! until the kernel has copied the page tables. Pages may arrive meanwhile: the child then has them.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use weft_sys::clock;

/// Set in the state while a thread forks. The other bits count the changes in progress.
const CLOSED: u32 = 1 << 31;
/// How often a waiting thread checks. A change takes about as long, and a fork much longer.
const PAUSE: Duration = Duration::from_micros(100);

/// The gate of this process.
pub static FORKS: ForkGate = ForkGate { state: AtomicU32::new(0), is_keeping: AtomicBool::new(false) };

thread_local! {
    /// How many changes this thread is in, and whether it forks. A signal handler must not wait for its own thread.
    static CHANGES: Cell<u32> = const { Cell::new(0) };
    static IS_FORKING: Cell<bool> = const { Cell::new(false) };
}

/// Admits either one fork, or any number of changes.
#[derive(Debug)]
pub struct ForkGate {
    state: AtomicU32,
    is_keeping: AtomicBool,
}

/// A change in progress. It must be dropped by the thread that has begun it.
#[derive(Debug)]
pub struct Change<'a>(&'a ForkGate);

impl ForkGate {
    /// Begins a change, unless another thread forks.
    pub fn try_enter(&self) -> Option<Change<'_>> {
        let passes = CHANGES.replace(CHANGES.get() + 1) > 0 || IS_FORKING.get();
        let change = Change(self);
        (self.state.fetch_add(1, Ordering::SeqCst) & CLOSED == 0 || passes).then_some(change)
    }

    /// Begins a change, after the fork that is in progress.
    pub fn enter(&self) -> Change<'_> {
        loop {
            if let Some(change) = self.try_enter() {
                return change;
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// Whether a thread forks, or is about to.
    pub fn is_closed(&self) -> bool {
        self.state.load(Ordering::SeqCst) & CLOSED != 0
    }

    /// Whether the calling thread has closed it.
    pub fn is_closed_by_this_thread(&self) -> bool {
        IS_FORKING.get()
    }

    /// Admits no more changes until [`open`](Self::open). Returns whether those in progress have ended within `patience`.
    pub fn close(&self, patience: Duration) -> bool {
        while self.state.fetch_or(CLOSED, Ordering::SeqCst) & CLOSED != 0 && !IS_FORKING.get() {
            std::thread::sleep(PAUSE);
        }
        IS_FORKING.set(true);
        let began = clock::now();
        while self.state.load(Ordering::SeqCst) & !CLOSED > CHANGES.get() {
            if clock::since(began) > patience {
                return false;
            }
            std::thread::sleep(PAUSE);
        }
        true
    }

    /// Called in the parent after the fork.
    pub fn open(&self) {
        IS_FORKING.set(false);
        self.state.fetch_and(!CLOSED, Ordering::SeqCst);
    }

    /// Called in each forked child, which has one thread and no pager yet.
    pub fn begin_anew(&self) {
        IS_FORKING.set(false);
        self.state.store(CHANGES.get(), Ordering::SeqCst);
        self.is_keeping.store(false, Ordering::SeqCst);
    }

    /// Whether this process's pager has begun to evict, and keeps its memory from children that it was not told of. Until then
    /// missing pages are zeros, so a child needs no pager.
    pub fn is_keeping(&self) -> bool {
        self.is_keeping.load(Ordering::SeqCst)
    }

    /// Records that, during a change.
    pub(crate) fn begin_keeping(&self) {
        self.is_keeping.store(true, Ordering::SeqCst);
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        self.0.state.fetch_sub(1, Ordering::SeqCst);
        CHANGES.set(CHANGES.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fork_waits_for_changes_and_holds_later_ones_back() {
        let gate = ForkGate { state: AtomicU32::new(0), is_keeping: AtomicBool::new(false) };
        let in_other_thread = |body: &(dyn Fn() -> bool + Sync)| std::thread::scope(|scope| scope.spawn(body).join());
        let change = gate.enter();
        assert!(!in_other_thread(&|| gate.close(Duration::ZERO)).expect("no panic"));
        assert!(gate.try_enter().is_some(), "a signal handler waits for its own thread");
        drop(change);
        assert!(gate.try_enter().is_none());
        gate.open();
        assert!(gate.close(Duration::ZERO) && gate.try_enter().is_some());
        assert!(in_other_thread(&|| gate.try_enter().is_none()).expect("no panic"));
    }
}
