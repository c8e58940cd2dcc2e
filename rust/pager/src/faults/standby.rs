//! Keeps fault threads asleep that a program's faults do not need.
//!
//! A thread that resolved a fault is ready for the next a few microseconds later. If the program faults again before
//! that, the kernel wakes another fault thread. The two then take turns, each with a wake-up, and take the CPUs from
//! the program and the lender: on two busy CPUs a fault took 68 µs, and 17 with a single fault thread. So a thread
//! *stands by* when several faults in a row did not need it, because no other thread was serving one. It sleeps without
//! watching for faults, and looks for one now and then.
//!
//! * What if the other thread then waits for a slow home node? The next look finds the fault that waits, and this
//!   thread watches again.
//! * What if all threads stand by? One always watches.
//! * What if there are no more faults? After some looks it watches again, so that an idle window uses no CPU.

use std::time::Duration;

use crate::faults::wait::{Waiter, Woken};
use crate::window::window_state::WindowState;

/// Faults in a row that did not need a thread, after which it stands by.
const UNNEEDED_MAX: u32 = 8;
/// How long a thread that stands by sleeps between two looks: the longest that a fault waits for it, and long enough to
/// cost next to nothing.
const PAUSE: Duration = Duration::from_millis(2);
/// Looks in a row with no page installed in between, after which the program is taken to be idle.
const QUIET_LOOKS: u32 = 8;

/// Whether one fault thread watches for faults.
pub(crate) struct Standby<'a> {
    target: &'a WindowState,
    waiter: &'a Waiter,
    stands_by: bool,
    /// Faults in a row that did not need this thread.
    unneeded: u32,
    /// Pages installed at the last look.
    installed: u64,
    /// Looks in a row at which that number was the same.
    quiet_looks: u32,
}

impl<'a> Standby<'a> {
    /// For a thread that watches for faults with `waiter`.
    pub fn new(target: &'a WindowState, waiter: &'a Waiter) -> Self {
        Self { target, waiter, stands_by: false, unneeded: 0, installed: 0, quiet_looks: 0 }
    }

    /// Records that this thread found a fault, and is about to serve it.
    pub fn found_fault(&mut self) {
        if self.target.dispatch().is_idle() {
            self.unneeded += 1;
        } else {
            self.unneeded = 0;
            self.watch_again();
        }
    }

    /// Records that another thread passed a fault to this one, which follows a walk. The next fault of the walk should come
    /// here at once, so this thread watches.
    pub fn got_fault(&mut self) {
        self.unneeded = 0;
        self.watch_again();
    }

    /// Records that this thread passed a fault on. The thread that follows the walk watches from now on.
    pub fn passed_fault_on(&mut self) {
        self.unneeded = UNNEEDED_MAX;
    }

    /// Whether this thread may poll for the next fault.
    pub fn polls(&self) -> bool {
        !self.stands_by
    }

    /// Records that it found none after it was `woken`. Returns how long it may sleep now, if there is a limit.
    pub fn found_nothing(&mut self, woken: Woken) -> Option<Duration> {
        let installed = self.target.installed();
        if self.stands_by {
            self.quiet_looks = if installed == self.installed { self.quiet_looks + 1 } else { 0 };
            if self.quiet_looks >= QUIET_LOOKS {
                self.watch_again();
            }
        } else {
            self.unneeded += u32::from(woken.fault);
            if self.unneeded >= UNNEEDED_MAX {
                self.stand_by();
            }
        }
        self.installed = installed;
        self.stands_by.then_some(PAUSE)
    }

    fn stand_by(&mut self) {
        if self.target.dispatch().stop_watching() {
            self.waiter.ignore_faults(self.target.uffd());
            self.stands_by = true;
        }
    }

    fn watch_again(&mut self) {
        // Without the memory for it, this thread goes on looking now and then.
        if self.stands_by && self.waiter.watch_faults(self.target.uffd()).is_ok() {
            self.target.dispatch().watch_again();
            (self.stands_by, self.unneeded, self.quiet_looks) = (false, 0, 0);
        }
    }
}
