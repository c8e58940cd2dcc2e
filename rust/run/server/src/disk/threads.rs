//! Threads for blocking calls. They start when they are needed, so a job that never uses the disk has none.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use weft_sys::lock::MutexExt;

type Job = Box<dyn FnOnce() + Send>;

/// The callers' buffers bound its queue. The threads exit after this is dropped, and what has not started then never does.
pub struct Threads {
    name: &'static str,
    count_max: usize,
    shared: Arc<(Mutex<State>, Condvar)>,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Job>,
    count: usize,
    idle: usize,
    is_closed: bool,
}

impl Threads {
    pub fn new(name: &'static str, count_max: usize) -> Self {
        Self { name, count_max, shared: Arc::default() }
    }

    pub fn run(&self, job: impl FnOnce() + Send + 'static) {
        let mut state = self.shared.0.lock_unpoisoned();
        state.queue.push_back(Box::new(job));
        self.dispatch(state);
    }

    /// Runs it ahead of the jobs that wait.
    pub fn run_first(&self, job: impl FnOnce() + Send + 'static) {
        let mut state = self.shared.0.lock_unpoisoned();
        state.queue.push_front(Box::new(job));
        self.dispatch(state);
    }

    /// If `ulimit -u` allows no thread at all, the caller runs the job.
    fn dispatch(&self, mut state: MutexGuard<'_, State>) {
        if state.queue.len() > state.idle && state.count < self.count_max {
            let shared = Arc::clone(&self.shared);
            state.count += usize::from(weft_page_io::spawn(self.name, move || work(&shared)).is_ok());
        }
        let own = if state.count == 0 { state.queue.pop_front() } else { None };
        drop(state);
        match own {
            Some(job) => job(),
            None => self.shared.1.notify_one(),
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.shared.0.lock_unpoisoned().is_closed = true;
        self.shared.1.notify_all();
    }
}

fn work((mutex, changed): &(Mutex<State>, Condvar)) {
    let mut state = mutex.lock_unpoisoned();
    while !state.is_closed {
        if let Some(job) = state.queue.pop_front() {
            drop(state);
            job();
            state = mutex.lock_unpoisoned();
        } else {
            state.idle += 1;
            state = changed.wait(state).unwrap_or_else(PoisonError::into_inner);
            state.idle -= 1;
        }
    }
}
