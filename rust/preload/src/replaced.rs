//! Parts of the room in which the program has mapped something else, as audio programs do for their ring buffers.
//!
//! The room never uses them again, and the pager leaves them alone. When the program unmaps them, the kernel may put
//! something else there.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

pub use weft_paging::replaced_ranges::Part;
use weft_paging::replaced_ranges::divide;
use weft_sys::spin_lock::Lock;

const PARTS_MAX: usize = 1024;

/// Where each part begins and ends in the room. Read without a lock, by threads that hold others.
static PARTS: [(AtomicU64, AtomicU64); PARTS_MAX] = [const { (AtomicU64::new(0), AtomicU64::new(0)) }; PARTS_MAX];
static COUNT: AtomicUsize = AtomicUsize::new(0);
static CHANGING: Lock<()> = Lock::new(());

/// Notes that the program maps something else into a part, and calls `map`, which does so. `None` if there are too many.
pub fn replace<T>(from: u64, to: u64, map: impl FnOnce() -> T) -> Option<T> {
    hold(|| {
        let count = COUNT.load(Ordering::Relaxed);
        let (start, end) = PARTS.get(count)?;
        start.store(from, Ordering::Relaxed);
        end.store(to, Ordering::Relaxed);
        COUNT.store(count + 1, Ordering::Release);
        Some(map())
    })
}

/// Whether there is room for parts that need not be replaced.
pub fn has_spare_room() -> bool {
    COUNT.load(Ordering::Relaxed) < PARTS_MAX / 2
}

/// Calls `body` while no part is replaced.
pub fn hold<T>(body: impl FnOnce() -> T) -> T {
    CHANGING.with(|()| body())
}

/// Divides a range of the room into what is its own and what was replaced, in order.
pub fn parts(from: u64, to: u64) -> Vec<Part> {
    let noted = PARTS.iter().take(COUNT.load(Ordering::Acquire));
    let noted = noted.map(|(start, end)| (start.load(Ordering::Relaxed), end.load(Ordering::Relaxed)));
    divide(from, to, noted.filter(|(start, end)| *start < to && *end > from).collect())
}

/// In a forked child, which has one thread: nobody holds the lock any more.
pub fn begin_anew() {
    // SAFETY: the child has one thread, this one.
    unsafe { CHANGING.renew(()) };
}
