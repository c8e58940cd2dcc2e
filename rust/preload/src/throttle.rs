//! Makes a thread of the program wait when it takes memory faster than other pages leave.
//!
//! The kernel fills new memory several times as fast as pages are compressed or sent, and no fault of ours slows that down.
//! So the thread that follows the growth says how much of the room may be used, and a thread that takes more waits for it.
//! While the program has much untouched ordinary memory, the follower also says how many threads it may have, and how much it
//! may populate with `madvise`.
//!
//! * Why is polling not enough for that? A thread that populates takes the lock of the address space again before a waiting
//!   writer wakes. The follower needs that lock several times for a hand-over, and would wait about 10 ms each time.
//! * What if the waiting thread holds the loader's lock, as OpenBLAS does? The follower needs that lock to start threads, so
//!   the wait is short while it does.
//! * What if the follower is stuck, or a child of a raw `clone` has none? A wait ends when the follower has been silent for too
//!   long, and no thread waits again until it is back.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use rustix::thread::futex;
use rustix::time::Timespec;
use weft_sys::{access_check, clock};

use crate::program_threads;

/// How long a thread sleeps before it checks whether waiting still makes sense.
const SLICE: Duration = Duration::from_millis(100);
/// How long the follower may be silent. It answers several times a second while it waits for pages to leave.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// How much of the room may be used.
static ALLOWED_UNTIL: AtomicU64 = AtomicU64::new(u64::MAX);
static ALLOWED_THREADS: AtomicU64 = AtomicU64::new(u64::MAX);
/// The total that the program has populated or is about to, and how far that may rise.
static POPULATED_BYTES: AtomicU64 = AtomicU64::new(0);
static ALLOWED_POPULATED_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);
/// Changes whenever the program may have more.
static VERSION: AtomicU32 = AtomicU32::new(0);
static STARTS_THREADS: AtomicBool = AtomicBool::new(false);

/// Lets the program use the room up to `until`.
pub fn allow(until: u64) {
    ALLOWED_UNTIL.store(until, Ordering::SeqCst);
    VERSION.fetch_add(1, Ordering::SeqCst);
    let _ = futex::wake(&VERSION, futex::Flags::PRIVATE, i32::MAX.cast_unsigned());
}

/// Limits the program's threads, and its total of [`populated_bytes`]. Threads that wait learn of it with the next [`allow`].
pub fn limit_filling(threads: u64, populated_bytes: u64) {
    ALLOWED_THREADS.store(threads, Ordering::SeqCst);
    ALLOWED_POPULATED_BYTES.store(populated_bytes, Ordering::SeqCst);
}

/// Undoes [`limit_filling`].
pub fn allow_filling() {
    limit_filling(u64::MAX, u64::MAX);
}

/// Counts memory that the caller is about to populate.
pub fn add_populated(bytes: u64) {
    POPULATED_BYTES.fetch_add(bytes, Ordering::SeqCst);
}

/// The sum of all [`add_populated`].
pub fn populated_bytes() -> u64 {
    POPULATED_BYTES.load(Ordering::SeqCst)
}

/// Removes all limits.
pub fn lift() {
    allow_filling();
    allow(u64::MAX);
}

/// Whether the room may be used up to `until`, and the program is within [`limit_filling`].
pub fn allows(until: u64) -> bool {
    until <= ALLOWED_UNTIL.load(Ordering::SeqCst)
        && program_threads::count() <= ALLOWED_THREADS.load(Ordering::SeqCst)
        && populated_bytes() <= ALLOWED_POPULATED_BYTES.load(Ordering::SeqCst)
}

/// Tells waiting threads that the follower is at work, although it allows no more yet.
pub fn keep_waiting() {
    VERSION.fetch_add(1, Ordering::SeqCst);
}

/// Calls `body`, which starts threads and may wait for the loader's lock. No page of this process was evicted yet.
pub fn starting_threads<T>(body: impl FnOnce() -> T) -> T {
    STARTS_THREADS.store(true, Ordering::Relaxed);
    let result = access_check::with_access(body);
    STARTS_THREADS.store(false, Ordering::Relaxed);
    result
}

/// Returns when the room may be used up to `until`. Calls `wake_follower` before each sleep. Allocates nothing.
pub fn await_allowed(until: u64, wake_follower: impl Fn()) {
    let slice = Timespec::try_from(SLICE).expect("less than a second");
    let mut waited = Duration::ZERO;
    loop {
        let version = VERSION.load(Ordering::SeqCst);
        if allows(until) {
            return;
        }
        wake_follower();
        let began = clock::now();
        let _ = futex::wait(&VERSION, futex::Flags::PRIVATE, version, Some(&slice));
        let is_silent = VERSION.load(Ordering::SeqCst) == version;
        waited = if is_silent { waited + clock::since(began).min(SLICE) } else { Duration::ZERO };
        if waited >= if STARTS_THREADS.load(Ordering::Relaxed) { SLICE } else { SILENCE_MAX } {
            return lift();
        }
    }
}
