//! Forked children that the pager has not begun to serve yet.
//!
//! `fork` returns as soon as the pager has read the kernel's message, which is before it counts the child. If the parent exited
//! in between, the child's missing pages would read as zeros.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use weft_sys::clock;

/// A fork that has failed is never served.
const WAIT_MAX: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(1);

/// The children that the pager has begun to serve, which include those of children.
static SERVED: AtomicU64 = AtomicU64::new(0);
/// What that count reaches with this process's last fork.
static EXPECTED: AtomicU64 = AtomicU64::new(0);

/// Called before a fork whose child the pager will serve.
pub fn expect() {
    EXPECTED.fetch_max(SERVED.load(Ordering::SeqCst), Ordering::SeqCst);
    EXPECTED.fetch_add(1, Ordering::SeqCst);
}

/// Called when the pager serves another child.
pub fn note_served() {
    SERVED.fetch_add(1, Ordering::SeqCst);
}

/// Returns when the pager knows every child.
pub fn await_served() {
    let until = clock::now() + WAIT_MAX;
    while SERVED.load(Ordering::SeqCst) < EXPECTED.load(Ordering::SeqCst) && clock::now() < until {
        std::thread::sleep(PAUSE);
    }
    forget();
}

/// In a forked child, which has no children yet.
pub fn forget() {
    EXPECTED.store(0, Ordering::SeqCst);
}
