//! A flag in shared memory, for which threads of another process can wait.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use rustix::thread::futex::{self, Flags, Timespec};

const OPEN: u32 = 0;
const CLOSED: u32 = 1;
const AWAITED: u32 = 2;

/// Takes a system call only if a thread waits.
#[repr(transparent)]
pub struct Latch(AtomicU32);

impl Latch {
    /// Makes threads wait.
    pub fn close(&self) {
        self.0.fetch_max(CLOSED, SeqCst);
    }

    /// Lets them continue.
    pub fn open(&self) {
        if self.0.load(SeqCst) != OPEN && self.0.swap(OPEN, SeqCst) == AWAITED {
            let _ = futex::wake(&self.0, Flags::empty(), i32::MAX.cast_unsigned());
        }
    }

    /// Returns whether it was closed. It may then be closed still, or again.
    pub fn wait(&self, timeout: &Timespec) -> bool {
        let is_closed = self.0.try_update(SeqCst, SeqCst, |state| (state != OPEN).then_some(AWAITED)).is_ok();
        if is_closed {
            let _ = futex::wait(&self.0, Flags::empty(), AWAITED, Some(timeout));
        }
        is_closed
    }
}
