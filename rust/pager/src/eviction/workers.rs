//! Threads that take jobs off the evictor while CPUs are idle.
//!
//! The evictor runs every job that no worker has begun by the time that it needs the result. So a busy machine, or a pool
//! without threads, loses only the hand-over. The channels of `std` are not used: a thread's first wait on one takes the
//! dynamic loader's lock, which a thread that waits for a page may hold.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;

use weft_page_io::spawn;
use weft_sys::lock::MutexExt;

use crate::error_messages::PagerError;

/// Work that owns what it needs, and keeps its result. It must end by itself, and never touch the window.
pub(super) trait Job: Send + 'static {
    fn run(&mut self);
}

/// A pool for one thread, which bounds the jobs that it posts. Dropping the pool ends its threads.
pub(super) struct Workers<J>(Arc<Shared<J>>);

struct Shared<J> {
    jobs: Mutex<Jobs<J>>,
    posted: Condvar,
    finished: Condvar,
}

struct Jobs<J> {
    waiting: VecDeque<J>,
    running: usize,
    done: VecDeque<J>,
    is_closed: bool,
}

impl<J: Job> Workers<J> {
    /// A pool without threads.
    pub fn new() -> Self {
        let jobs = Jobs { waiting: VecDeque::new(), running: 0, done: VecDeque::new(), is_closed: false };
        Self(Arc::new(Shared { jobs: Mutex::new(jobs), posted: Condvar::new(), finished: Condvar::new() }))
    }

    /// Adds a thread.
    ///
    /// # Errors
    /// The kernel's.
    pub fn add_thread(&self, name: &str) -> Result<JoinHandle<()>, PagerError> {
        let shared = Arc::clone(&self.0);
        spawn(name, move || shared.work()).map_err(PagerError::no_thread)
    }

    pub fn post(&self, job: J) {
        let mut jobs = self.0.jobs.lock_unpoisoned();
        jobs.waiting.push_back(job);
    }

    /// Lets the workers begin with what was posted. Not worth it for a job whose result is needed at once.
    pub fn wake(&self) {
        self.0.posted.notify_all();
    }

    /// A job that has run, in any order; `None` if all that were posted are collected.
    pub fn collect(&self) -> Option<J> {
        let mut jobs = self.0.jobs.lock_unpoisoned();
        loop {
            if let Some(job) = jobs.done.pop_front() {
                return Some(job);
            }
            if let Some(mut job) = jobs.waiting.pop_front() {
                drop(jobs);
                job.run();
                return Some(job);
            }
            if jobs.running == 0 {
                return None;
            }
            jobs = self.0.finished.wait(jobs).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl<J: Job> Shared<J> {
    fn work(&self) {
        let mut jobs = self.jobs.lock_unpoisoned();
        while !jobs.is_closed {
            let Some(mut job) = jobs.waiting.pop_front() else {
                jobs = self.posted.wait(jobs).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            jobs.running += 1;
            drop(jobs);
            job.run();
            jobs = self.jobs.lock_unpoisoned();
            jobs.running -= 1;
            jobs.done.push_back(job);
            self.finished.notify_one();
        }
    }
}

impl<J> Drop for Workers<J> {
    fn drop(&mut self) {
        self.0.jobs.lock_unpoisoned().is_closed = true;
        self.0.posted.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    struct Meeting(Arc<Barrier>, u32);

    impl Job for Meeting {
        fn run(&mut self) {
            self.0.wait();
            self.1 += 1;
        }
    }

    #[test]
    fn jobs_run_once_and_at_the_same_time() {
        for threads in [0, 2] {
            let workers = Workers::new();
            let started: Vec<_> = (0..threads).map(|_| workers.add_thread("test").expect("a thread")).collect();
            // No job ends before every thread, this one included, has begun one.
            let barrier = Arc::new(Barrier::new(threads + 1));
            (0..=threads).for_each(|_| workers.post(Meeting(Arc::clone(&barrier), 0)));
            workers.wake();
            let runs: Vec<u32> = std::iter::from_fn(|| workers.collect()).map(|job| job.1).collect();
            assert_eq!(runs, vec![1; threads + 1]);
            drop(workers);
            started.into_iter().for_each(|thread| thread.join().expect("it ends with its pool"));
        }
    }
}
