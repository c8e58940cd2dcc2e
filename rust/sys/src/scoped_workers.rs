//! A thread pool for blocking jobs that borrow from their caller, such as one call's requests to several lenders.
//!
//! Threads are started on demand, reused, and exit when idle. The caller takes jobs too, so a call completes even if no thread
//! can be started.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::lock::MutexExt;

/// Most threads of one pool. Beyond that, jobs wait for a thread or for their caller.
const THREADS_MAX: usize = 64;
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The pool. It is not usable in a forked child.
#[derive(Default)]
pub struct Workers(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    has_offers: Condvar,
}

#[derive(Default)]
struct State {
    /// One for each thread that a running call could use. A call withdraws its offers before it returns.
    offers: VecDeque<Arc<Offer>>,
    thread_count: usize,
    /// The threads that have taken an offer and not finished it.
    busy_count: usize,
}

/// A call's jobs.
struct Offer {
    /// Runs jobs until none is left. It does not panic, and is valid only until [`Workers::map`] returns.
    run: &'static (dyn Fn() + Sync),
    /// The threads that are in `run`. Raised only while the state is locked.
    helper_count: Mutex<usize>,
    is_done: Condvar,
}

impl Workers {
    /// Does `work` for each job, and returns the results in any order.
    pub fn map<J: Send, T: Send>(&self, jobs: Vec<J>, work: impl Fn(J) -> T + Sync) -> Vec<T> {
        if jobs.len() <= 1 {
            return jobs.into_iter().map(work).collect();
        }
        let wanted = jobs.len() - 1;
        let (jobs, results) = (Mutex::new(jobs), Mutex::new(Vec::new()));
        let next = || jobs.lock_unpoisoned().pop();
        let run = || {
            while let Some(job) = next() {
                let result = catch_unwind(AssertUnwindSafe(|| work(job)));
                results.lock_unpoisoned().push(result);
            }
        };
        // SAFETY: only the lifetime changes. `withdraw` returns when no thread is in `run` and none can enter it, and
        // nothing before that call unwinds.
        let run = unsafe { std::mem::transmute::<&(dyn Fn() + Sync), &'static (dyn Fn() + Sync)>(&run) };
        let offer = Arc::new(Offer { run, helper_count: Mutex::new(0), is_done: Condvar::new() });
        self.offer(&offer, wanted);
        run();
        self.withdraw(&offer);
        let results = std::mem::take(&mut *results.lock_unpoisoned());
        results.into_iter().map(|result| result.unwrap_or_else(|why| resume_unwind(why))).collect()
    }

    fn offer(&self, offer: &Arc<Offer>, count: usize) {
        let mut state = self.0.state.lock_unpoisoned();
        state.offers.extend(std::iter::repeat_n(Arc::clone(offer), count));
        while state.thread_count < THREADS_MAX.min(state.busy_count + state.offers.len()) {
            let shared = Arc::clone(&self.0);
            if std::thread::Builder::new().name("weft-worker".to_owned()).spawn(move || shared.serve()).is_err() {
                break;
            }
            state.thread_count += 1;
        }
        drop(state);
        (0..count).for_each(|_| self.0.has_offers.notify_one());
    }

    fn withdraw(&self, offer: &Arc<Offer>) {
        self.0.state.lock_unpoisoned().offers.retain(|other| !Arc::ptr_eq(other, offer));
        drop(offer.is_done.wait_while(offer.helper_count.lock_unpoisoned(), |count| *count > 0));
    }
}

impl Shared {
    fn serve(&self) {
        let mut state = self.state.lock_unpoisoned();
        loop {
            let waited = self.has_offers.wait_timeout_while(state, IDLE_MAX, |state| state.offers.is_empty());
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            let Some(offer) = state.offers.pop_front() else { break };
            *offer.helper_count.lock_unpoisoned() += 1;
            state.busy_count += 1;
            drop(state);
            (offer.run)();
            // Before the caller returns, so that its next call finds this thread idle.
            self.state.lock_unpoisoned().busy_count -= 1;
            *offer.helper_count.lock_unpoisoned() -= 1;
            offer.is_done.notify_one();
            state = self.state.lock_unpoisoned();
        }
        state.thread_count -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn jobs_run_at_the_same_time_on_threads_that_are_reused() {
        let (workers, all_running) = (Workers::default(), Barrier::new(3));
        let thread_of = |()| {
            all_running.wait();
            std::thread::current().id()
        };
        let threads: HashSet<_> = (0..50).flat_map(|_| workers.map(vec![(); 3], thread_of)).collect();
        assert_eq!(threads.len(), 3);
    }

    #[test]
    fn caller_does_all_jobs_when_no_thread_is_available() {
        let workers = Workers::default();
        workers.0.state.lock_unpoisoned().thread_count = THREADS_MAX;
        assert_eq!(workers.map(vec![1, 2, 3], |job| job * 10).iter().sum::<i32>(), 60);
    }
}
