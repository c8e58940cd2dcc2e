//! The memory that the program's heap and its large mappings come from: one mapping, in which the pager finds them.
//!
//! It is reserved at the start, and takes memory where it is used. The program's `munmap` only empties it.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use weft_paging::PAGE_BYTES;
use weft_paging::holes::Holes;
use weft_sys::access_check;
use weft_sys::memory::Span;
use weft_sys::spin_lock::Lock;

use crate::obstacles::warn;
use crate::own_mappings;
use crate::replaced::{self, Part};

/// Where it begins; 0 if there is none, and then the program has ordinary memory.
static BASE: AtomicUsize = AtomicUsize::new(0);
static LEN: AtomicUsize = AtomicUsize::new(0);
/// One past the last byte that was ever used.
static USED_UNTIL: AtomicU64 = AtomicU64::new(0);
/// Up to here the room is memory; after it, only addresses are reserved. Changed while `HOLES` is locked.
static OPEN_UNTIL: AtomicU64 = AtomicU64::new(0);
/// How much the program has taken, and may take at most. The kernel's limit of addresses cannot tell: the room has had all
/// of its own from the start.
static TAKEN: AtomicU64 = AtomicU64::new(0);
static LIMIT: AtomicU64 = AtomicU64::new(u64::MAX);
/// How much of the room becomes memory at a time.
const OPENED_BYTES: u64 = 16 << 20;
/// Called with `USED_UNTIL` whenever memory is taken.
static TOLD: OnceLock<fn(u64)> = OnceLock::new();
static HOLES: Lock<Holes> = Lock::new(Holes::new(0, 0));

/// Reserves the room, a whole number of pages. Returns whether the kernel allows it.
pub fn reserve(len: usize) -> bool {
    let Some(base) = own_mappings::reserve(len) else { return false };
    if std::env::var_os("WEFT_RUN_CHECK_ACCESS").is_some_and(|value| value == "on") {
        // SAFETY: it was reserved just now.
        if let Err(error) = unsafe { access_check::begin(base, len) } {
            warn(&format!("WEFT_RUN_CHECK_ACCESS is ignored: this machine has no memory protection keys ({error})"));
        }
    }
    HOLES.with(|holes| *holes = Holes::new(len as u64, 0));
    LEN.store(len, Ordering::Relaxed);
    BASE.store(base as usize, Ordering::Release);
    true
}

/// Has `told` called with [`used_until`] whenever memory is taken, while the program's heap is locked.
pub fn tell(told: fn(u64)) {
    let _ = TOLD.set(told);
}

/// Limits what the program may take of it.
pub fn limit(bytes: u64) {
    LIMIT.store(bytes, Ordering::Relaxed);
}

/// Whether the program may have so many bytes more.
pub fn may_take(bytes: u64) -> bool {
    TAKEN.load(Ordering::Relaxed).saturating_add(bytes) <= LIMIT.load(Ordering::Relaxed)
}

/// Whether there is a room.
pub fn is_reserved() -> bool {
    BASE.load(Ordering::Relaxed) != 0
}

/// Where the room begins, and its length.
pub fn span() -> (*mut u8, usize) {
    (BASE.load(Ordering::Acquire) as *mut u8, LEN.load(Ordering::Relaxed))
}

/// Whether an address is in the room.
pub fn has(at: *const u8) -> bool {
    let base = BASE.load(Ordering::Relaxed);
    base != 0 && (at as usize).wrapping_sub(base) < LEN.load(Ordering::Relaxed)
}

/// Whether an address is in a part of the room in which the program has mapped nothing else.
pub fn serves(at: *const u8) -> bool {
    has(at) && parts(at, 1).first().is_some_and(|part| part.is_ours)
}

/// Divides memory in the room into what is the room's own and what the program has replaced.
pub fn parts(at: *const u8, len: usize) -> Vec<Part> {
    let offset = offset_of(at);
    replaced::parts(offset, offset + len as u64)
}

/// The parts of a range of the room that the program has not replaced.
pub fn own_parts(span: Span) -> Vec<Span> {
    let (first, own) = (offset_of(span.base()), parts(span.base(), span.len()).into_iter().filter(|part| part.is_ours));
    own.filter_map(|part| span.part((part.from - first) as usize, (part.to - part.from) as usize)).collect()
}

/// How far an address is from the beginning of the room, which has it.
pub fn offset_of(at: *const u8) -> u64 {
    (at as usize - BASE.load(Ordering::Relaxed)) as u64
}

/// The address that is so far from the beginning of the room.
pub fn at(offset: u64) -> *mut u8 {
    (BASE.load(Ordering::Relaxed) + offset as usize) as *mut u8
}

/// One past the last byte that was ever used.
pub fn used_until() -> u64 {
    USED_UNTIL.load(Ordering::Relaxed)
}

/// Takes memory of `len` bytes, whole pages that read as zeros. `None` if there is no room.
pub fn take(len: usize, align: usize) -> Option<*mut u8> {
    let base = BASE.load(Ordering::Acquire);
    if base == 0 {
        return None;
    }
    let (len, slack) = (len as u64, (align as u64).saturating_sub(PAGE_BYTES));
    if !may_take(len) {
        return None;
    }
    let (offset, used_until) = HOLES.with(|holes| {
        let found = holes.take(len.checked_add(slack)?)?;
        let offset = (base as u64 + found).next_multiple_of(align.max(1) as u64) - base as u64;
        let end = offset + len;
        if offset > found {
            holes.give_back(found, offset - found);
        }
        if found + len + slack > end {
            holes.give_back(end, found + len + slack - end);
        }
        if !open_until(base, end) {
            holes.give_back(offset, len);
            return None;
        }
        Some((offset, holes.used_until()))
    })?;
    TAKEN.fetch_add(len, Ordering::Relaxed);
    USED_UNTIL.fetch_max(used_until, Ordering::Relaxed);
    if let Some(told) = TOLD.get() {
        told(used_until);
    }
    Some(at(offset))
}

/// Makes the room memory up to `end`, and somewhat further. Returns whether the kernel allows it.
fn open_until(base: usize, end: u64) -> bool {
    let from = OPEN_UNTIL.load(Ordering::Relaxed);
    if end <= from {
        return true;
    }
    let until = end.next_multiple_of(OPENED_BYTES).min(LEN.load(Ordering::Relaxed) as u64);
    let is_open = own_mappings::open((base + from as usize) as *mut u8, (until - from) as usize);
    if is_open {
        OPEN_UNTIL.store(until, Ordering::Relaxed);
    }
    is_open
}

/// Takes whatever the program has given back of these whole pages. After `munmap`, it may map something at the same address,
/// or unmap it again.
pub fn take_again(at: *const u8, len: usize) {
    let from = offset_of(at);
    TAKEN.fetch_add(HOLES.with(|holes| holes.take_again(from, from + len as u64)), Ordering::Relaxed);
}

/// Takes the free pages directly below an address, and returns the offset of the first. They do not count as the program's.
pub fn take_below(at: *const u8) -> u64 {
    let offset = offset_of(at);
    HOLES.with(|holes| if offset <= holes.used_until() { holes.take_below(offset) } else { offset })
}

/// Gives whole pages back, which must be empty.
pub fn give_back(at: *mut u8, len: usize) {
    TAKEN.fetch_sub(len as u64, Ordering::Relaxed);
    HOLES.with(|holes| holes.give_back(offset_of(at), len as u64));
}

/// In a forked child: forgets the holes if a thread of the parent was about to change them. Their addresses are not used
/// again.
pub fn begin_anew() {
    if HOLES.is_held() {
        // SAFETY: the child has one thread, this one.
        unsafe { HOLES.renew(Holes::new(LEN.load(Ordering::Relaxed) as u64, used_until())) };
    }
}
