//! Lets operations in while a window is open; closing waits until all have left.

use std::sync::{Condvar, Mutex};
use std::time::Instant;

use crate::error_messages::PagerError;
use weft_sys::lock::{MutexExt, wait_until};

#[derive(Debug, Default)]
struct Occupancy {
    inside: usize,
    closed: bool,
}

/// Counts the operations inside.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    state: Mutex<Occupancy>,
    left: Condvar,
}

/// An operation inside the gate; leaves when dropped.
#[derive(Debug)]
pub(crate) struct Inside<'a>(&'a Gate);

impl Gate {
    /// Enters the gate.
    ///
    /// # Errors
    /// The gate is closed.
    pub fn enter(&self) -> Result<Inside<'_>, PagerError> {
        let mut state = self.state.lock_unpoisoned();
        if state.closed {
            return Err(PagerError::Closed);
        }
        state.inside += 1;
        Ok(Inside(self))
    }

    /// For an operation inside that may take long: whether it may go on.
    ///
    /// # Errors
    /// The gate is closed.
    pub fn check(&self) -> Result<(), PagerError> {
        if self.state.lock_unpoisoned().closed { Err(PagerError::Closed) } else { Ok(()) }
    }

    /// Admits no more operations and waits until all have left; returns `false` if the deadline passed first.
    pub fn close(&self, deadline: Instant) -> bool {
        let mut state = self.state.lock_unpoisoned();
        state.closed = true;
        wait_until(&self.left, state, deadline, |state| state.inside == 0).inside == 0
    }
}

impl Drop for Inside<'_> {
    fn drop(&mut self) {
        self.0.state.lock_unpoisoned().inside -= 1;
        self.0.left.notify_all();
    }
}
