//! Parts of the room in which the program has mapped something else, as audio programs do for their ring buffers.
//!
//! The room never uses them again, and the pager leaves them alone. When the program unmaps them, the kernel may put
//! something else there.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use weft_sys::spin_lock::Lock;

const PARTS_MAX: usize = 1024;

/// Where each part begins and ends in the room. Read without a lock, by threads that hold others.
static PARTS: [(AtomicU64, AtomicU64); PARTS_MAX] = [const { (AtomicU64::new(0), AtomicU64::new(0)) }; PARTS_MAX];
static COUNT: AtomicUsize = AtomicUsize::new(0);
static CHANGING: Lock<()> = Lock::new(());

/// A part of the room, and whether it still is the room's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    pub from: u64,
    pub to: u64,
    pub is_ours: bool,
}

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

fn divide(from: u64, to: u64, mut replaced: Vec<(u64, u64)>) -> Vec<Part> {
    replaced.sort_unstable();
    let (mut parts, mut at) = (Vec::new(), from);
    for (start, end) in replaced {
        let (start, end) = (start.max(at), end.min(to));
        if at < start {
            parts.push(Part { from: at, to: start, is_ours: true });
        }
        if start < end {
            parts.push(Part { from: start, to: end, is_ours: false });
            at = end;
        }
    }
    if at < to {
        parts.push(Part { from: at, to, is_ours: true });
    }
    parts
}

/// In a forked child, which has one thread: nobody holds the lock any more.
pub fn begin_anew() {
    // SAFETY: the child has one thread, this one.
    unsafe { CHANGING.renew(()) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_divided_at_replaced_parts() {
        let divided = |from, to, replaced: &[(u64, u64)]| {
            divide(from, to, replaced.to_vec())
                .iter()
                .map(|part| (part.from, part.to, part.is_ours))
                .collect::<Vec<_>>()
        };
        assert_eq!(divided(0, 9, &[]), [(0, 9, true)]);
        assert_eq!(divided(2, 9, &[(6, 8), (0, 3)]), [(2, 3, false), (3, 6, true), (6, 8, false), (8, 9, true)]);
        assert_eq!(divided(0, 9, &[(0, 5), (5, 12), (2, 4)]), [(0, 5, false), (5, 9, false)]);
    }
}
