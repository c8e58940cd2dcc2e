//! Keeps a program from making pages read-only while [eviction by copying](super::copying_out) has marked them as clean.
//!
//! A clean page that stays must become dirty again, and the kernel does that atomically only for a writable one. Each side counts
//! itself and then reads the other's count. Evictors have priority.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use rustix::process::getpid;
use weft_sys::clock;

const PAUSE: Duration = Duration::from_micros(20);
/// An evictor waits no longer: the program's thread may itself wait for a page of its stack.
const PATIENCE: Duration = Duration::from_millis(100);

/// Those of this process.
pub static CLEAN_PAGES: CleanPages = CleanPages::new();

/// Admits either evictions, or changes of protection.
#[derive(Debug)]
pub struct CleanPages {
    evictions: AtomicU32,
    changes: AtomicU32,
    /// The process of the evictions. The child of a raw `clone` inherits their count, but not their threads.
    process: AtomicU64,
}

/// An eviction in progress.
pub(super) struct Marking<'a>(&'a CleanPages);

impl CleanPages {
    const fn new() -> Self {
        Self { evictions: AtomicU32::new(0), changes: AtomicU32::new(0), process: AtomicU64::new(0) }
    }

    /// Calls `change` while no page is marked. Like a page fault, it waits until the pager has done its step.
    pub fn while_none<T>(&self, change: impl FnOnce() -> T) -> T {
        self.changes.fetch_add(1, SeqCst);
        while self.evictions.load(SeqCst) > 0 && self.process.load(SeqCst) == own_process() {
            self.changes.fetch_sub(1, SeqCst);
            // Not the C library's function, which is a cancellation point.
            let _ = rustix::thread::nanosleep(&PAUSE.try_into().expect("microseconds"));
            self.changes.fetch_add(1, SeqCst);
        }
        let result = change();
        self.changes.fetch_sub(1, SeqCst);
        result
    }

    /// Begins an eviction. `None` if a change takes too long.
    pub(super) fn begin_marking(&self) -> Option<Marking<'_>> {
        self.process.store(own_process(), SeqCst);
        self.evictions.fetch_add(1, SeqCst);
        let (marking, began) = (Marking(self), clock::now());
        while self.changes.load(SeqCst) > 0 {
            if clock::since(began) > PATIENCE {
                return None;
            }
            std::thread::sleep(PAUSE);
        }
        Some(marking)
    }

    /// Called in each forked child, which has one thread.
    pub fn begin_anew(&self) {
        self.evictions.store(0, SeqCst);
        self.changes.store(0, SeqCst);
    }
}

fn own_process() -> u64 {
    getpid().as_raw_pid() as u64
}

impl Drop for Marking<'_> {
    fn drop(&mut self) {
        self.0.evictions.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_and_evictions_exclude_each_other() {
        let pages = CleanPages::new();
        assert!(pages.while_none(|| pages.begin_marking().is_none()));
        let marking = pages.begin_marking().expect("no change is in progress");
        std::thread::scope(|scope| {
            let changer = scope.spawn(|| pages.while_none(|| pages.evictions.load(SeqCst)));
            std::thread::sleep(100 * PAUSE);
            drop(marking);
            assert_eq!(changer.join().expect("no panic"), 0);
        });
    }
}
