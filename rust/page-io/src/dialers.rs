//! Threads that make connections for a pager's event loops, because the handshakes of TLS and RDMA block.
//!
//! A loop must not start a thread itself: that needs locks of the C library, which a thread of the program may hold while
//! it waits for a page. So one dialer is always there. Another thread starts more while all are busy, so that an
//! unresponsive lender delays no connection to the others.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use weft_sys::lock::MutexExt;

use crate::threads::spawn;

/// Most dialers besides the permanent one.
const EXTRA_MAX: usize = 16;

type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct State {
    /// At most one for each connection.
    jobs: VecDeque<Job>,
    /// Dialers that are about to take a job, or wait for one.
    idle: usize,
    extra: usize,
    is_stopped: bool,
}

/// The dialers of one pager.
#[derive(Default)]
pub struct Dialers {
    state: Mutex<State>,
    changed: Condvar,
}

impl Dialers {
    /// Starts the two permanent threads.
    ///
    /// # Errors
    /// The kernel's.
    pub fn start(self: &Arc<Self>, threads: &mut Vec<JoinHandle<()>>) -> io::Result<()> {
        self.state.lock_unpoisoned().idle = 1;
        let (dialer, starter) = (Arc::clone(self), Arc::clone(self));
        threads.push(spawn("weft-dial", move || dialer.dial(true))?);
        threads.push(spawn("weft-dial-more", move || starter.start_more())?);
        Ok(())
    }

    /// Has a dialer run `job`.
    pub fn run(&self, job: Job) {
        self.state.lock_unpoisoned().jobs.push_back(job);
        self.changed.notify_all();
    }

    /// Ends the threads, each after its current job.
    pub fn stop(&self) {
        self.state.lock_unpoisoned().is_stopped = true;
        self.changed.notify_all();
    }

    fn dial(&self, is_permanent: bool) {
        loop {
            let mut state = self.wait_until(|state| !is_permanent || !state.jobs.is_empty());
            state.idle -= 1;
            let Some(job) = state.jobs.pop_front().filter(|_| !state.is_stopped) else {
                state.extra -= usize::from(!is_permanent);
                return;
            };
            drop(state);
            job();
            self.state.lock_unpoisoned().idle += 1;
        }
    }

    fn start_more(self: Arc<Self>) {
        // After a failure, the next attempt waits for the next job.
        let mut failed_with = None;
        loop {
            let is_short = |state: &State| state.jobs.len() > state.idle && failed_with != Some(state.jobs.len());
            let mut state = self.wait_until(|state| is_short(state) && state.extra < EXTRA_MAX);
            if state.is_stopped {
                return;
            }
            (state.idle, state.extra) = (state.idle + 1, state.extra + 1);
            drop(state);
            let dialer = Arc::clone(&self);
            failed_with = spawn("weft-dial", move || dialer.dial(false)).err().map(|_| {
                let mut state = self.state.lock_unpoisoned();
                (state.idle, state.extra) = (state.idle - 1, state.extra - 1);
                state.jobs.len()
            });
        }
    }

    fn wait_until(&self, holds: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        let waited = self.changed.wait_while(self.state.lock_unpoisoned(), |state| !state.is_stopped && !holds(state));
        waited.unwrap_or_else(PoisonError::into_inner)
    }
}
