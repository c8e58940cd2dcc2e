//! What the program's heap has outside the [room](crate::reserved_range): its records, what is allocated before there is a
//! room, and everything once the room is full.
//!
//! All of it lies in a few reserved ranges, so that `free` can tell this heap's memory from that of the C library.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use weft_sys::memory::PAGE_BYTES;
use weft_sys::spin_lock::Lock;

use crate::own_mappings;

/// Addresses that are reserved at a time. Only what is taken becomes memory.
const RANGE_BYTES: usize = 16 << 30;
/// Enough for a heap of a terabyte.
const RANGES_MAX: usize = 64;

/// Where each range begins and ends. Read without the lock.
static RANGES: [(AtomicUsize, AtomicUsize); RANGES_MAX] =
    [const { (AtomicUsize::new(0), AtomicUsize::new(0)) }; RANGES_MAX];
static COUNT: AtomicUsize = AtomicUsize::new(0);
/// Whether some of this heap's memory is in no range, because the address space is limited.
static IS_INCOMPLETE: AtomicBool = AtomicBool::new(false);
/// The part of the newest range that is free.
static FREE: Lock<(usize, usize)> = Lock::new((0, 0));

/// Whether an address may be this heap's.
pub fn has(at: *const u8) -> bool {
    let at = at as usize;
    let is_between =
        |(from, to): &(AtomicUsize, AtomicUsize)| at >= from.load(Ordering::Relaxed) && at < to.load(Ordering::Relaxed);
    RANGES[..COUNT.load(Ordering::Acquire)].iter().any(is_between) || IS_INCOMPLETE.load(Ordering::Relaxed)
}

/// How many bytes of addresses are reserved.
pub fn reserved_bytes() -> usize {
    let length = |(from, to): &(AtomicUsize, AtomicUsize)| to.load(Ordering::Relaxed) - from.load(Ordering::Relaxed);
    RANGES[..COUNT.load(Ordering::Acquire)].iter().map(length).sum()
}

/// Takes whole pages that read as zeros. `None` if there is no memory.
pub fn take(len: usize) -> Option<*mut u8> {
    let len = len.checked_next_multiple_of(PAGE_BYTES)?;
    let taken = FREE.with(|(from, to)| {
        if *to - *from < len {
            (*from, *to) = reserve(len.max(RANGE_BYTES))?;
        }
        let at = *from as *mut u8;
        own_mappings::open(at, len).then(|| {
            *from += len;
            at
        })
    });
    taken.or_else(|| {
        IS_INCOMPLETE.store(true, Ordering::Relaxed);
        own_mappings::map(len)
    })
}

/// Reserves one more range; returns where it begins and ends.
fn reserve(len: usize) -> Option<(usize, usize)> {
    let count = COUNT.load(Ordering::Relaxed);
    let (start, end) = RANGES.get(count)?;
    let from = own_mappings::reserve(len)? as usize;
    own_mappings::keep_small(from as *mut u8, len);
    start.store(from, Ordering::Relaxed);
    end.store(from + len, Ordering::Relaxed);
    COUNT.store(count + 1, Ordering::Release);
    Some((from, from + len))
}

/// In a forked child: goes on in a new range if a thread of the parent was about to change this one.
pub fn begin_anew() {
    if FREE.is_held() {
        // SAFETY: the child has one thread, this one.
        unsafe { FREE.renew((0, 0)) };
    }
}
