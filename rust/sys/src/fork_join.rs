//! Runs the parts of one task on several threads, and waits for all of them.
//!
//! Unlike Rayon, this never spins and has no thread-local or global state, so it also works inside a program that forks.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use crate::lock::MutexExt;

type Part<'a> = Box<dyn FnOnce() + Send + 'a>;

enum State {
    Idle,
    Assigned(Part<'static>),
    Running,
    Closed,
}

struct Worker(Mutex<State>, Condvar);

impl Worker {
    fn set(&self, state: State) {
        *self.0.lock_unpoisoned() = state;
        self.1.notify_all();
    }

    fn wait_until(&self, is_due: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        self.1.wait_while(self.0.lock_unpoisoned(), |state| !is_due(state)).unwrap_or_else(PoisonError::into_inner)
    }

    fn next_part(&self) -> Option<Part<'static>> {
        let mut state = self.wait_until(|state| !matches!(state, State::Idle));
        if let State::Assigned(part) = std::mem::replace(&mut *state, State::Running) { Some(part) } else { None }
    }
}

/// Waits for a worker's part when it is dropped.
struct Join<'a>(&'a Worker);

impl Drop for Join<'_> {
    fn drop(&mut self) {
        drop(self.0.wait_until(|state| matches!(state, State::Idle)));
    }
}

/// The calling thread and its workers, which exit when this is dropped.
#[derive(Default)]
pub struct ForkJoin(Vec<Arc<Worker>>);

impl ForkJoin {
    /// Adds a worker. `spawn` starts a thread with the given body, and must abort the process if that panics.
    ///
    /// # Errors
    /// That of `spawn`.
    pub fn add<T, E>(&mut self, spawn: impl FnOnce(Part<'static>) -> Result<T, E>) -> Result<T, E> {
        let worker = Arc::new(Worker(Mutex::new(State::Idle), Condvar::new()));
        let own = Arc::clone(&worker);
        let serve = move || {
            while let Some(part) = own.next_part() {
                part();
                own.set(State::Idle);
            }
        };
        spawn(Box::new(serve)).inspect(|_| self.0.push(worker))
    }

    /// How many threads it has, including the caller's.
    pub fn thread_count(&self) -> usize {
        self.0.len() + 1
    }

    /// Calls `work` for every item. Each thread gets consecutive ones.
    pub fn for_each<T: Send>(&mut self, items: &mut [T], work: impl Fn(&mut T) + Sync) {
        let mut parts = items.chunks_mut(items.len().div_ceil(self.thread_count()).max(1));
        let (own, work, mut joins) = (parts.next_back(), &work, Vec::new());
        for (worker, items) in self.0.iter().zip(parts) {
            let part: Part<'_> = Box::new(move || items.iter_mut().for_each(work));
            joins.push(Join(worker));
            // SAFETY: `joins` keeps this function from returning or unwinding until the part has ended.
            worker.set(State::Assigned(unsafe { std::mem::transmute::<Part<'_>, Part<'static>>(part) }));
        }
        own.into_iter().flatten().for_each(work);
    }
}

impl Drop for ForkJoin {
    fn drop(&mut self) {
        self.0.iter().for_each(|worker| worker.set(State::Closed));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::thread::{Builder, current};

    use super::*;

    #[test]
    fn each_item_is_visited_once_and_all_threads_take_part() {
        let mut pool = ForkJoin::default();
        let threads = [(); 3].map(|()| pool.add(|body| Builder::new().spawn(body)).unwrap());
        assert_eq!(pool.add(|_| Err::<(), _>("no thread")), Err("no thread"));
        for count in 0..40 {
            let mut items = vec![Vec::new(); count];
            pool.for_each(&mut items, |visitors| visitors.push(current().id()));
            assert!(items.iter().all(|visitors| visitors.len() == 1));
            if count % 4 == 0 {
                assert_eq!(items.iter().collect::<HashSet<_>>().len(), count.min(4));
            }
        }
        drop(pool);
        threads.into_iter().for_each(|thread| thread.join().unwrap());
    }
}
