//! A handle on one transfer.
//!
//! ```text
//! queued ──► in flight ──► done(bytes)
//!    │            ├──────► failed(reason)
//!    └────────────┴──────► cancelled
//! ```
//!
//! The last three are final. A transfer ends only after the engine has stopped using the caller's memory, so the caller
//! may reuse it, however the transfer ended. There is one exception: if a local peer was stopped in the middle of a
//! copy, the error says so, and the memory must stay mapped ([`Transfer::has_left`]).

use std::collections::VecDeque;
use std::fmt;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::{MutexExt, wait_until};
use weft_sys::readiness::Waker;

use crate::Failure;

/// The time that a transfer of any size may take. `model/constants.py` has the same for objects.
const DEADLINE_BASE: Duration = Duration::from_secs(30);
/// The slowest link that transfers should still work on: ten megabytes a second.
const SLOWEST_BYTES_PER_MS: u64 = 10_000;

/// The deadline of a transfer of `bytes` that begins now, if its caller names none.
pub fn default_deadline(bytes: u64) -> Instant {
    clock::now() + DEADLINE_BASE + Duration::from_millis(bytes / SLOWEST_BYTES_PER_MS)
}

/// The status of a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// Nothing has been sent.
    Queued,
    /// Some of it has been sent.
    InFlight,
    /// Complete, with this many bytes.
    Done(u64),
    /// Failed, wholly or in part.
    Failed(Failure),
    /// Cancelled by the caller.
    Cancelled,
}

impl Status {
    /// Whether the status is final.
    pub const fn is_terminal(&self) -> bool {
        matches!(self, Self::Done(_) | Self::Failed(_) | Self::Cancelled)
    }
}

struct Progress {
    status: Status,
    listeners: Vec<Arc<Notifier>>,
    /// How many threads wait. Without any, the system call that wakes them is saved.
    waiting: usize,
}

/// A handle on one transfer.
pub struct Transfer {
    id: u64,
    deadline: Instant,
    state: Mutex<Progress>,
    changed: Condvar,
    ended: AtomicBool,
    occupied: AtomicBool,
    under_way: Arc<AtomicUsize>,
}

impl Transfer {
    /// A queued transfer, counted in `under_way` until it ends.
    pub(crate) fn new(id: u64, deadline: Instant, under_way: &Arc<AtomicUsize>) -> Arc<Self> {
        under_way.fetch_add(1, Ordering::Relaxed);
        Arc::new(Self {
            id,
            deadline,
            state: Mutex::new(Progress { status: Status::Queued, listeners: Vec::new(), waiting: 0 }),
            changed: Condvar::new(),
            ended: AtomicBool::new(false),
            occupied: AtomicBool::new(false),
            under_way: Arc::clone(under_way),
        })
    }

    /// Its number, unique in its endpoint.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The latest time at which it ends.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// The current status; it no longer changes once the transfer has ended.
    pub fn poll(&self) -> Status {
        self.state.lock_unpoisoned().status.clone()
    }

    /// Whether it has ended, at the cost of one load.
    pub fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Whether its memory may be freed: it has ended, and no peer is inside.
    pub fn has_left(&self) -> bool {
        self.has_ended() && !self.occupied.load(Ordering::Acquire)
    }

    /// Records that it ends while a peer is inside its memory.
    pub(crate) fn occupy(&self) {
        self.occupied.store(true, Ordering::Release);
    }

    /// Records that the peer has left.
    pub(crate) fn vacate(&self) {
        self.occupied.store(false, Ordering::Release);
    }

    /// Waits until it has ended, or until `until`, and returns its status.
    pub fn wait(&self, until: Instant) -> Status {
        let mut state = self.state.lock_unpoisoned();
        state.waiting += 1;
        state = wait_until(&self.changed, state, until, |state| state.status.is_terminal());
        state.waiting -= 1;
        state.status.clone()
    }

    /// Registers `notifier` for the end of the transfer; if it has already ended, notifies at once.
    pub fn notify(&self, notifier: &Arc<Notifier>) {
        let mut state = self.state.lock_unpoisoned();
        if state.status.is_terminal() {
            drop(state);
            notifier.tell(self.id);
        } else {
            state.listeners.push(Arc::clone(notifier));
        }
    }

    pub(crate) fn start(&self) {
        let mut state = self.state.lock_unpoisoned();
        if state.status == Status::Queued {
            state.status = Status::InFlight;
        }
    }

    /// Ends it, unless it has already ended. Returns whether this call ended it.
    pub(crate) fn end(&self, status: Status) -> bool {
        assert!(status.is_terminal(), "a transfer ends done, failed or cancelled");
        let (listeners, waiting) = {
            let mut state = self.state.lock_unpoisoned();
            if state.status.is_terminal() {
                return false;
            }
            state.status = status;
            (std::mem::take(&mut state.listeners), state.waiting > 0)
        };
        self.ended.store(true, Ordering::Release);
        self.under_way.fetch_sub(1, Ordering::Relaxed);
        if waiting {
            self.changed.notify_all();
        }
        for notifier in listeners {
            notifier.tell(self.id);
        }
        true
    }
}

impl fmt::Debug for Transfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transfer").field("id", &self.id).field("status", &self.poll()).finish_non_exhaustive()
    }
}

/// Tells an event loop which transfers have ended, by a descriptor that becomes readable and a list of numbers.
pub struct Notifier {
    waker: Waker,
    ended: Mutex<VecDeque<u64>>,
}

impl Notifier {
    /// A notifier without transfers.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn new() -> std::io::Result<Arc<Self>> {
        Ok(Arc::new(Self { waker: Waker::new()?, ended: Mutex::new(VecDeque::new()) }))
    }

    fn tell(&self, id: u64) {
        self.ended.lock_unpoisoned().push_back(id);
        self.waker.wake();
    }

    /// Takes the transfers that ended since the last call. Bounded by the number of registered transfers.
    pub fn take(&self) -> Vec<u64> {
        self.waker.clear();
        self.ended.lock_unpoisoned().drain(..).collect()
    }
}

impl AsFd for Notifier {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.waker.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_ends_once() {
        let under_way = Arc::new(AtomicUsize::new(0));
        let transfer = Transfer::new(1, clock::now(), &under_way);
        assert_eq!((transfer.poll(), under_way.load(Ordering::Relaxed)), (Status::Queued, 1));
        assert!(transfer.end(Status::Done(7)));
        assert!(!transfer.end(Status::Cancelled) && !transfer.end(Status::Failed(Failure::closed("a"))));
        transfer.start();
        assert_eq!((transfer.poll(), under_way.load(Ordering::Relaxed)), (Status::Done(7), 0));
    }
}
