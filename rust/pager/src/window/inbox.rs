//! Faults that one thread has read for an event loop: the first loop for another, or any thread that looked for an event.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use weft_paging::faults::Fault;
use weft_sys::lock::MutexExt;
use weft_sys::readiness::Waker;

/// The inbox of one loop. It holds at most one fault for each thread of the program.
pub(crate) struct Inbox {
    faults: Mutex<Vec<Fault>>,
    /// Lets the loop check an empty inbox without the lock.
    is_filled: AtomicBool,
    pub waker: Arc<Waker>,
}

impl Inbox {
    pub fn new() -> io::Result<Self> {
        Ok(Self { faults: Mutex::default(), is_filled: AtomicBool::new(false), waker: Arc::new(Waker::new()?) })
    }

    /// Adds a fault, and wakes the loop if it is the first.
    pub fn push(&self, fault: Fault) {
        let mut faults = self.faults.lock_unpoisoned();
        faults.push(fault);
        let was_filled = self.is_filled.swap(true, Ordering::AcqRel);
        drop(faults);
        if !was_filled {
            self.waker.wake();
        }
    }

    /// Moves all faults to `into`.
    pub fn take(&self, into: &mut Vec<Fault>) {
        if self.is_filled.load(Ordering::Acquire) {
            let mut faults = self.faults.lock_unpoisoned();
            into.append(&mut faults);
            self.is_filled.store(false, Ordering::Release);
        }
    }
}
