//! How many pages may be in local memory, and who waits for capacity.
//!
//! A thread takes capacity before it fetches pages. The evictor gives the capacity back when pages have been evicted. The evictor
//! starts before all capacity is taken, so that a fault seldom has to wait. A fault that finds no capacity waits until there is
//! some. It never evicts pages itself.
//!
//! [`weft_paging::eviction`] decides which pages are evicted.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::readiness::Waker;

/// The evictor starts when less than this part of the budget is free, and stops at twice as much. The free part holds no
/// pages, so it is small: with a sixteenth, a sort in three quarters of its memory moved 1.4 times as many pages.
const FREE_PART: u64 = 64;
/// Fewest free pages it aims at: 2 MiB, which a fast network fills in a millisecond.
const FREE_PAGES_MIN: u64 = 512;
/// The same in a crowded budget: two batches of readahead. With 512, GNU sort in a quarter of its memory faults three times as often.
const CROWDED_FREE_PAGES_MIN: u64 = 128;
/// A small budget keeps fewer free than that, but this part.
const SMALL_CAPACITY_FREE_PART: u64 = 16;
/// Most free pages it aims at.
const FREE_PAGES_MAX: u64 = 8192;

type Loops = Vec<Arc<Waker>>;

/// The capacity for pages of one window.
#[derive(Debug)]
pub(crate) struct Budget {
    limit: AtomicU64,
    /// Pages that are here, on their way here, or on their way out.
    used: AtomicU64,
    /// How many pages there may be while none can be evicted; 0 otherwise.
    stuck_limit: AtomicU64,
    /// Orders waiting for capacity with announcing it, and holds the event loops that wait.
    waiting: Mutex<Loops>,
    /// How many threads and loops wait for capacity, so that giving it back costs nothing if there are none.
    waiters: AtomicUsize,
    /// Capacity was given back.
    freed: Condvar,
    /// Capacity runs short.
    short: Condvar,
    evictor_asleep: AtomicBool,
    is_crowded: AtomicBool,
}

impl Budget {
    /// Capacity for `limit` pages; [`u64::MAX`] for as many as come.
    pub fn new(limit: u64) -> Self {
        Self {
            limit: AtomicU64::new(limit),
            used: AtomicU64::new(0),
            stuck_limit: AtomicU64::new(0),
            waiting: Mutex::default(),
            waiters: AtomicUsize::new(0),
            freed: Condvar::new(),
            short: Condvar::new(),
            evictor_asleep: AtomicBool::new(false),
            is_crowded: AtomicBool::new(false),
        }
    }

    /// The limit in pages.
    pub fn limit(&self) -> u64 {
        self.limit.load(Ordering::Relaxed)
    }

    /// Changes the limit. If more pages are here, the evictor begins at once.
    pub fn set_limit(&self, limit: u64) {
        if self.limit.swap(limit, Ordering::AcqRel) != limit {
            self.announce_capacity();
            self.wake_evictor();
        }
    }

    /// Records whether most resident pages refault as soon as they are evicted. Each free page then costs faults, and those
    /// are for single pages, which need little free capacity.
    pub fn set_crowded(&self, is_crowded: bool) {
        self.is_crowded.store(is_crowded, Ordering::Relaxed);
    }

    /// How many pages there may be now.
    fn most(&self) -> u64 {
        self.limit().max(self.stuck_limit.load(Ordering::Acquire))
    }

    /// Pages that are here or under way.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Takes capacity for `pages` if there is enough.
    pub fn try_take(&self, pages: u64) -> bool {
        let fits = |used: u64| (used + pages <= self.most()).then_some(used + pages);
        let taken = self.used.try_update(Ordering::AcqRel, Ordering::Acquire, fits).is_ok();
        self.wake_evictor_if_short();
        taken
    }

    /// Takes capacity for `pages`, and waits for it until the deadline. Returns whether it got any.
    pub fn take(&self, pages: u64, deadline: Instant) -> bool {
        while !self.try_take(pages) {
            let _counted = Waiting::new(&self.waiters);
            let guard = self.waiting.lock_unpoisoned();
            // Checked again under the lock, because capacity is given back and announced under it.
            if self.used.load(Ordering::SeqCst) + pages <= self.most() {
                continue;
            }
            let Some(left) = deadline.checked_duration_since(clock::now()).filter(|left| !left.is_zero()) else {
                return false;
            };
            drop(wait(&self.freed, guard, left));
        }
        true
    }

    /// Takes capacity for `pages` if there is enough. If not, `waker` is woken when there may be.
    pub fn take_or_wake(&self, pages: u64, waker: &Arc<Waker>) -> bool {
        if self.try_take(pages) {
            return true;
        }
        let mut loops = self.waiting.lock_unpoisoned();
        if !loops.iter().any(|known| Arc::ptr_eq(known, waker)) {
            loops.push(Arc::clone(waker));
            self.waiters.fetch_add(1, Ordering::SeqCst);
        }
        drop(loops);
        // Capacity that was given back before the loop was counted is found now.
        self.try_take(pages)
    }

    fn announce_capacity(&self) {
        let mut loops = self.waiting.lock_unpoisoned();
        self.waiters.fetch_sub(loops.len(), Ordering::SeqCst);
        loops.drain(..).for_each(|waker| waker.wake());
        self.freed.notify_all();
    }

    /// Takes capacity whether there is any or not: for pages that are already resident, and for threads that eviction itself
    /// waits for.
    pub fn take_always(&self, pages: u64) {
        self.used.fetch_add(pages, Ordering::AcqRel);
        self.wake_evictor_if_short();
    }

    /// Gives capacity back.
    pub fn give_back(&self, pages: u64) {
        if pages == 0 {
            return;
        }
        // Sequentially consistent on both sides: a thread that waits either finds this capacity or is counted here.
        self.used.fetch_sub(pages, Ordering::SeqCst);
        if self.waiters.load(Ordering::SeqCst) > 0 {
            self.announce_capacity();
        }
    }

    /// Allows `spare` pages more than there are now, because none can be evicted: what the machine can do without. When that is
    /// used up too, faults wait.
    pub fn exceed(&self, spare: u64) {
        self.set_stuck_limit(self.used().saturating_add(spare));
    }

    /// Ends [`exceed`](Self::exceed): pages can be evicted again.
    pub fn enforce(&self) {
        self.set_stuck_limit(0);
    }

    fn set_stuck_limit(&self, pages: u64) {
        if self.stuck_limit.swap(pages, Ordering::AcqRel) != pages {
            self.announce_capacity();
        }
    }

    /// How many pages should be evicted now; 0 while there is enough capacity.
    pub fn excess(&self) -> u64 {
        (self.used() + 2 * self.low_mark()).saturating_sub(self.limit())
    }

    /// Returns when capacity runs short or [`Budget::wake_evictor`] was called, at the latest after `limit`; at once if
    /// `stopped`. For the evictor.
    pub fn await_shortage(&self, limit: Duration, stopped: impl FnOnce() -> bool) {
        let guard = self.waiting.lock_unpoisoned();
        self.evictor_asleep.store(true, Ordering::SeqCst);
        if !self.is_short() && !stopped() {
            drop(wait(&self.short, guard, limit));
        }
        self.evictor_asleep.store(false, Ordering::SeqCst);
    }

    /// Sleeps for `limit`, or until [`Budget::wake_evictor`] is called; not at all if `stopped`. For the evictor.
    pub fn pause(&self, limit: Duration, stopped: impl FnOnce() -> bool) {
        let guard = self.waiting.lock_unpoisoned();
        if !stopped() {
            drop(wait(&self.short, guard, limit));
        }
    }

    /// Wakes the evictor, whether capacity is short or not.
    pub fn wake_evictor(&self) {
        let _guard = self.waiting.lock_unpoisoned();
        self.short.notify_all();
    }

    fn wake_evictor_if_short(&self) {
        if self.evictor_asleep.load(Ordering::SeqCst) && self.is_short() {
            self.wake_evictor();
        }
    }

    fn is_short(&self) -> bool {
        self.used().saturating_add(self.low_mark()) > self.limit()
    }

    fn low_mark(&self) -> u64 {
        let limit = self.limit();
        let least = if self.is_crowded.load(Ordering::Relaxed) { CROWDED_FREE_PAGES_MIN } else { FREE_PAGES_MIN };
        let least = least.min(limit / SMALL_CAPACITY_FREE_PART);
        (limit / FREE_PART).clamp(least, FREE_PAGES_MAX)
    }
}

/// Counts a waiting thread until it is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn new(waiters: &'a AtomicUsize) -> Self {
        waiters.fetch_add(1, Ordering::SeqCst);
        Self(waiters)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

fn wait<'a>(condition: &Condvar, guard: MutexGuard<'a, Loops>, limit: Duration) -> MutexGuard<'a, Loops> {
    clock::asleep(limit, || condition.wait_timeout(guard, limit)).unwrap_or_else(PoisonError::into_inner).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_is_bounded_and_waited_for() {
        let budget = Budget::new(100);
        assert!(budget.try_take(100) && !budget.try_take(1));
        assert!(!budget.take(1, clock::now()));
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| budget.take(30, clock::now() + Duration::from_secs(20)));
            budget.give_back(30);
            assert!(waiting.join().expect("no panic"));
        });
        assert_eq!(budget.used(), 100);
    }

    #[test]
    fn limit_may_be_exceeded_while_no_page_can_be_evicted() {
        let budget = Budget::new(10);
        budget.exceed(25);
        assert!(budget.take(25, clock::now()) && !budget.try_take(1));
        budget.enforce();
        assert!(!budget.try_take(1));
        assert_eq!(budget.excess(), 15);
    }

    #[test]
    fn limit_can_change() {
        let budget = Budget::new(u64::MAX);
        budget.take_always(100);
        std::thread::scope(|scope| {
            let evictor = scope.spawn(|| budget.await_shortage(Duration::from_secs(60), || false));
            budget.set_limit(60);
            evictor.join().expect("no panic");
        });
        assert_eq!((budget.excess(), budget.try_take(1)), (46, false));
        budget.set_limit(101);
        assert!(budget.try_take(1));
    }

    #[test]
    fn crowded_capacity_keeps_fewer_pages_free_unless_it_is_large() {
        let free_pages = |limit| {
            let budget = Budget::new(limit);
            budget.take_always(limit);
            [false, true].map(|is_crowded| {
                budget.set_crowded(is_crowded);
                budget.excess()
            })
        };
        assert_eq!([2048, 8192, 65_536].map(free_pages), [[256, 256], [1024, 256], [2048, 2048]]);
    }

    #[test]
    fn evictor_wakes_before_capacity_runs_out() {
        let budget = Budget::new(160);
        assert_eq!(budget.excess(), 0);
        std::thread::scope(|scope| {
            let evictor = scope.spawn(|| budget.await_shortage(Duration::from_secs(60), || false));
            budget.take_always(155);
            evictor.join().expect("no panic");
        });
        assert_eq!(budget.excess(), 15);
    }
}
