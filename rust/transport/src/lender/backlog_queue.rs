//! The extents of a server whose [backlogs](super::backlog) are to be forwarded, and the writers that wait for that.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::{MutexExt, wait_until};
use weft_wire::Range;

use crate::lender::backlog::Round;
use crate::lender::watched::Watched;
use crate::{Extent, Ticket};

/// How long a writer waits until it is told that its bytes are still on their way. It takes a longer silence for a failure.
const PENDING_AFTER: Duration = Duration::from_millis(500);

/// A writer that waits until an extent's backlog is forwarded up to a mark. A connection has at most one.
pub(crate) struct Waiter {
    extent: Weak<Extent>,
    pub mark: u64,
    pub ticket: Ticket,
    since: Instant,
}

#[derive(Default)]
struct Queues {
    /// Each extent at most once.
    due: VecDeque<Weak<Extent>>,
    waiters: Vec<Waiter>,
}

/// The backlogs of one server. Its lock is taken before that of a backlog.
#[derive(Default)]
pub(crate) struct Backlogs {
    queues: Mutex<Queues>,
    changed: Condvar,
    pub watched: Watched,
}

impl Backlogs {
    /// Notes a range that a writer of this generation has stored. Call it after the bytes are in place.
    pub fn add(&self, extent: &Arc<Extent>, range: Range, generation: u64) {
        let mut backlog = extent.backlog.lock_unpoisoned();
        backlog.add(range);
        backlog.added += 1;
        backlog.generation = backlog.generation.max(generation);
        if !std::mem::replace(&mut backlog.is_scheduled, true) {
            drop(backlog);
            self.watched.add(extent);
            self.schedule(extent);
        }
    }

    fn schedule(&self, extent: &Arc<Extent>) {
        self.queues.lock_unpoisoned().due.push_back(Arc::downgrade(extent));
        self.changed.notify_one();
    }

    /// Whether everything up to `mark`, by default up to now, is forwarded. If not, the ticket waits for that.
    pub fn is_forwarded(&self, extent: &Arc<Extent>, mark: Option<u64>, ticket: Ticket) -> bool {
        let mut queues = self.queues.lock_unpoisoned();
        let backlog = extent.backlog.lock_unpoisoned();
        // A greater mark is from the previous process, which has forwarded everything before it ended.
        let mark = mark.map_or(backlog.added, |mark| mark.min(backlog.added));
        if mark > backlog.forwarded {
            queues.waiters.push(Waiter { extent: Arc::downgrade(extent), mark, ticket, since: clock::now() });
        }
        mark <= backlog.forwarded
    }

    /// The next extent that has a backlog. It is not returned again before [`finish`](Self::finish).
    pub fn next_due(&self, timeout: Duration) -> Option<Arc<Extent>> {
        let deadline = clock::now() + timeout.min(PENDING_AFTER);
        let mut queues = wait_until(&self.changed, self.queues.lock_unpoisoned(), deadline, |it| !it.due.is_empty());
        queues.due.pop_front()?.upgrade()
    }

    /// Ends a round whose ranges every replica has, and returns the writers that have waited for it.
    pub fn finish(&self, extent: &Arc<Extent>, round: &Round) -> Vec<Waiter> {
        let mut backlog = extent.backlog.lock_unpoisoned();
        backlog.forwarded = round.mark;
        backlog.is_scheduled = !backlog.is_empty();
        let is_due = backlog.is_scheduled;
        drop(backlog);
        if is_due {
            self.schedule(extent);
        }
        self.take_waiters(|waiter| waiter.extent.as_ptr() == Arc::as_ptr(extent) && waiter.mark <= round.mark)
    }

    /// Removes the writers that wait for an extent.
    pub fn take_waiters_of(&self, extent: &Arc<Extent>) -> Vec<Waiter> {
        self.take_waiters(|waiter| waiter.extent.as_ptr() == Arc::as_ptr(extent))
    }

    /// Removes the writers that have waited long enough for an answer.
    pub fn take_overdue(&self) -> Vec<Waiter> {
        let now = clock::now();
        self.take_waiters(|waiter| now >= waiter.since + PENDING_AFTER)
    }

    fn take_waiters(&self, is_taken: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        self.queues.lock_unpoisoned().waiters.extract_if(.., |waiter| is_taken(waiter)).collect()
    }
}
