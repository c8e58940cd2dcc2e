//! Which fault thread gets a fault: what the fault threads of one window share.
//!
//! Most faults go to the thread that reads them from the kernel. Two kinds wait here instead:
//! * Faults that a thread read while it looked for an event. Any fault thread takes them.
//! * The first touch of pages that another thread has requested ahead. They stay in that thread's socket until then, and
//!   it must serve the touch, so that it recognises the next step of a walk and requests the next batch.

use std::collections::VecDeque;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::MutexExt;

use crate::faults::wait::Doorbell;
use crate::options::BATCHES_MAX;

/// The capacity of an inbox. Each batch of a thread is touched for the first time once.
const INBOX_FAULTS_MAX: usize = BATCHES_MAX;
/// Kept faults for which there is room without allocating.
const BACKLOG_FAULTS: usize = 256;
/// The least time a fault gets, however long it waited to be read: enough for a healthy home node. (A home node that is
/// known not to answer is not asked again by a fault that has used up its time; see [`crate::faults::timed_out_lenders`].)
const FAULT_GRACE: Duration = Duration::from_millis(250);

/// A thread waits for a missing page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub page: u64,
    pub write: bool,
    /// The id of the waiting thread; 0 if the kernel does not report it.
    pub thread: u32,
    /// When the fault was read.
    pub since: Instant,
    /// When it must be resolved or given up.
    pub deadline: Instant,
    /// How many pages had been installed before the fault was read; see `WindowState::has_arrived`.
    pub installed: u64,
    /// Whether the fault may already have waited its whole time before it was read. Its deadline is then a short
    /// extension.
    pub overdue: bool,
}

/// The fault threads of one window, and the faults that wait for them.
pub(crate) struct Dispatch {
    doorbells: Vec<Doorbell>,
    inboxes: Vec<Queue>,
    backlog: Queue,
    /// Fault threads that the next fault may wake.
    watching: AtomicUsize,
    /// Fault threads that are resolving a fault.
    serving: AtomicUsize,
    fault_deadline: Duration,
    born: Instant,
    /// The last time known at which no fault was waiting to be read, since `born`. A fault that is read now began after it.
    quiet_ns: AtomicU64,
}

impl Dispatch {
    /// For `threads` fault threads, which all watch for faults at first.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn new(threads: usize, fault_deadline: Duration) -> io::Result<Self> {
        Ok(Self {
            doorbells: (0..threads).map(|_| Doorbell::new()).collect::<io::Result<_>>()?,
            inboxes: (0..threads).map(|_| Queue::new(INBOX_FAULTS_MAX)).collect(),
            backlog: Queue::new(BACKLOG_FAULTS),
            watching: AtomicUsize::new(threads),
            serving: AtomicUsize::new(0),
            fault_deadline,
            born: clock::now(),
            quiet_ns: AtomicU64::new(0),
        })
    }

    /// The number of fault threads.
    pub fn threads(&self) -> usize {
        self.doorbells.len()
    }

    /// What wakes a fault thread.
    pub fn doorbell(&self, thread: usize) -> &Doorbell {
        &self.doorbells[thread]
    }

    /// Wakes every fault thread.
    pub fn ring_all(&self) {
        self.doorbells.iter().for_each(Doorbell::ring);
    }

    /// Passes a fault to a thread, and wakes it. Returns `false` if its inbox is full.
    pub fn pass(&self, fault: Fault, thread: usize) -> bool {
        let fits = self.inboxes[thread].push(fault, INBOX_FAULTS_MAX);
        self.doorbells[thread].ring();
        fits
    }

    /// The oldest fault that was passed to a thread.
    pub fn passed_to(&self, thread: usize) -> Option<Fault> {
        self.inboxes[thread].pop()
    }

    /// Keeps a fault for any thread. Each thread of the program has one at most.
    pub fn keep(&self, fault: Fault) {
        self.backlog.push(fault, usize::MAX);
    }

    /// The oldest fault that was kept.
    pub fn kept(&self) -> Option<Fault> {
        self.backlog.pop()
    }

    /// A thread begins to resolve a fault.
    pub fn begin_serving(&self) {
        self.serving.fetch_add(1, Ordering::Relaxed);
    }

    /// That thread is ready for the next one.
    pub fn end_serving(&self) {
        self.serving.fetch_sub(1, Ordering::Relaxed);
    }

    /// Whether no thread is resolving a fault.
    pub fn is_idle(&self) -> bool {
        self.serving.load(Ordering::Relaxed) == 0
    }

    /// Lets a thread stop watching for faults, unless it is the last one that does. Returns whether it may.
    pub fn stop_watching(&self) -> bool {
        let others_watch = |count: usize| (count > 1).then(|| count - 1);
        self.watching.fetch_update(Ordering::AcqRel, Ordering::Acquire, others_watch).is_ok()
    }

    /// That thread watches again.
    pub fn watch_again(&self) {
        self.watching.fetch_add(1, Ordering::AcqRel);
    }

    /// Notes that no fault was waiting to be read at `now`.
    pub fn note_quiet(&self, now: Instant) {
        self.quiet_ns.store(now.saturating_duration_since(self.born).as_nanos() as u64, Ordering::Relaxed);
    }

    /// How long a fault may take.
    pub fn fault_deadline(&self) -> Duration {
        self.fault_deadline
    }

    /// The deadline of a fault that is read `now`, and whether it may have waited its whole time already.
    pub fn deadline_at(&self, now: Instant) -> (Instant, bool) {
        let deadline = self.born + Duration::from_nanos(self.quiet_ns.load(Ordering::Relaxed)) + self.fault_deadline;
        (deadline.max(now + FAULT_GRACE.min(self.fault_deadline)), deadline <= now)
    }
}

/// Faults in order. Polling an empty queue takes no lock.
struct Queue {
    faults: Mutex<VecDeque<Fault>>,
    count: AtomicUsize,
}

impl Queue {
    fn new(capacity: usize) -> Self {
        Self { faults: Mutex::new(VecDeque::with_capacity(capacity)), count: AtomicUsize::new(0) }
    }

    /// Adds a fault, unless there are `most` already. Returns whether it did.
    fn push(&self, fault: Fault, most: usize) -> bool {
        let mut faults = self.faults.lock_unpoisoned();
        let fits = faults.len() < most;
        if fits {
            faults.push_back(fault);
            self.count.store(faults.len(), Ordering::Release);
        }
        fits
    }

    fn pop(&self) -> Option<Fault> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let mut faults = self.faults.lock_unpoisoned();
        let fault = faults.pop_front();
        self.count.store(faults.len(), Ordering::Release);
        fault
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inbox_keeps_order_and_refuses_when_full() {
        let dispatch = Dispatch::new(1, Duration::ZERO).expect("a doorbell");
        assert!(dispatch.passed_to(0).is_none());
        let now = Instant::now();
        let fault =
            |page| Fault { page, write: false, thread: 0, since: now, deadline: now, installed: 0, overdue: false };
        for page in 0..INBOX_FAULTS_MAX as u64 {
            assert!(dispatch.pass(fault(page), 0));
        }
        assert!(!dispatch.pass(fault(99), 0));
        let pages: Vec<u64> = std::iter::from_fn(|| dispatch.passed_to(0)).map(|fault| fault.page).collect();
        assert_eq!(pages, (0..INBOX_FAULTS_MAX as u64).collect::<Vec<_>>());
    }
}
