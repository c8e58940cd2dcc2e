//! The watchdog: ends faults at their deadline even if the thread that serves them is stuck.
//!
//! Fault threads normally keep the deadlines themselves. The watchdog covers a thread that does not return (a channel
//! that breaks its promise, a machine that starves it). It gives the page up on that thread's behalf and cancels its
//! fetch. If every fault thread is stuck, it also gives up the faults that wait to be read.
//!
//! While there are faults it checks a few times per deadline. Some ticks after the last fault it sleeps until a fault
//! thread wakes it, so that an idle window uses no CPU.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant};

use crate::FetchError;
use crate::faults::dispatch::Fault;
use crate::window::window_state::{Role, WindowState};
use weft_sys::clock;

/// Checks in the time of one deadline.
const TICKS_PER_DEADLINE: u32 = 8;
/// Bounds of one tick: short enough for short deadlines, long enough to cost nothing noticeable.
const TICK_MIN: Duration = Duration::from_millis(10);
const TICK_MAX: Duration = Duration::from_millis(500);
/// How long past the deadline a fault thread may still give the page up itself: this takes some system calls and a line
/// on standard error.
const SLACK: Duration = Duration::from_millis(100);
/// Ticks without any fault before the watchdog sleeps.
const QUIET_TICKS: u32 = 16;

/// What one fault thread is doing, shared with the watchdog.
#[derive(Debug)]
pub(crate) struct Watch {
    born: Instant,
    page: AtomicU64,
    /// The current fault's deadline, in ns since `born`; 0 if there is no fault.
    deadline_ns: AtomicU64,
    /// Faults begun, so that the watchdog notices activity between its checks.
    begun: AtomicU64,
    wake: Arc<Wake>,
}

/// Wakes the watchdog from its long sleep.
#[derive(Debug, Default)]
pub(crate) struct Wake {
    asleep: AtomicBool,
    thread: OnceLock<Thread>,
}

impl Wake {
    /// Wakes the watchdog if it sleeps.
    pub fn up(&self) {
        self.asleep.store(false, Ordering::SeqCst);
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }
}

impl Watch {
    pub fn new(wake: Arc<Wake>) -> Self {
        Self {
            born: clock::now(),
            page: AtomicU64::new(0),
            deadline_ns: AtomicU64::new(0),
            begun: AtomicU64::new(0),
            wake,
        }
    }

    /// Records that a fault begins.
    pub fn begin(&self, fault: &Fault) {
        let deadline_ns = fault.deadline.saturating_duration_since(self.born).as_nanos() as u64;
        self.page.store(fault.page, Ordering::Relaxed);
        self.begun.fetch_add(1, Ordering::Relaxed);
        // Sequentially consistent on both sides: either the watchdog sees this fault before it sleeps, or this thread
        // sees that it sleeps.
        self.deadline_ns.store(deadline_ns.max(1), Ordering::SeqCst);
        if self.wake.asleep.load(Ordering::SeqCst) {
            self.wake.up();
        }
    }

    /// Records that the fault ended.
    pub fn end(&self) {
        self.deadline_ns.store(0, Ordering::Release);
    }

    /// The overdue fault, if there is one: its number and page.
    fn overdue(&self) -> Option<(u64, u64)> {
        let deadline_ns = self.deadline_ns.load(Ordering::SeqCst);
        let now_ns = clock::since(self.born).as_nanos() as u64;
        (deadline_ns != 0 && now_ns > deadline_ns + SLACK.as_nanos() as u64)
            .then(|| (self.begun.load(Ordering::Relaxed), self.page.load(Ordering::Relaxed)))
    }
}

/// Watches until the target is stopped.
pub(crate) fn watch(target: &WindowState, watches: &[Arc<Watch>], wake: &Wake) {
    let _ = wake.thread.set(std::thread::current());
    let tick = (target.fault_deadline() / TICKS_PER_DEADLINE).clamp(TICK_MIN, TICK_MAX);
    // For each fault thread, the last fault that was given up on its behalf.
    let mut rescued = vec![0u64; watches.len()];
    let mut begun_before = 0;
    let mut quiet_ticks = 0;
    while !target.stopped() {
        let mut stuck = 0;
        for (owner, watch) in watches.iter().enumerate() {
            let Some((fault, page)) = watch.overdue() else { continue };
            stuck += 1;
            if rescued[owner] != fault {
                rescued[owner] = fault;
                rescue(target, owner, page);
            }
        }
        if stuck == watches.len() {
            give_up_unread(target);
        }
        let begun = watches.iter().map(|watch| watch.begun.load(Ordering::Relaxed)).sum();
        quiet_ticks = if begun == begun_before && stuck == 0 { quiet_ticks + 1 } else { 0 };
        begun_before = begun;
        if quiet_ticks < QUIET_TICKS {
            clock::asleep(tick, || std::thread::park_timeout(tick));
            continue;
        }
        wake.asleep.store(true, Ordering::SeqCst);
        let busy = watches.iter().any(|watch| watch.deadline_ns.load(Ordering::SeqCst) != 0);
        while wake.asleep.load(Ordering::SeqCst) && !busy && !target.stopped() {
            std::thread::park();
        }
        wake.asleep.store(false, Ordering::SeqCst);
        quiet_ticks = 0;
    }
}

/// Gives up the page that the stuck thread `owner` fetches, and those pages of the same fetch that other threads wait
/// for.
fn rescue(target: &WindowState, owner: usize, page: u64) {
    let error = Arc::new(stuck(target, page));
    let mut pages = vec![page];
    target.in_flight().abandon(owner, page, |waiting| pages.push(waiting));
    for page in pages {
        target.counters().watchdog_rescues.add(1);
        target.give_up(page, &error, Role::FaultThread);
    }
}

/// With every fault thread stuck, reads the waiting faults and gives them up.
fn give_up_unread(target: &WindowState) {
    while let Ok(Some(fault)) = target.next_fault() {
        target.counters().watchdog_rescues.add(1);
        target.give_up(fault.page, &Arc::new(stuck(target, fault.page)), Role::FaultThread);
    }
}

fn stuck(target: &WindowState, page: u64) -> FetchError {
    FetchError {
        node: target.home(page).to_string(),
        code: "timed_out",
        detail: "the thread that fetches it is stuck".to_owned(),
        temporary: true,
    }
}
