//! Keeps the pages that system calls use from being evicted, in a process whose system calls cannot wait for missing pages.
//!
//! Each thread publishes the ranges of its call, and each evicting thread the block that it is about to take. Both then read what the
//! other side has published, so at least one of them sees the other: the evictor spares the pages, or the caller waits and then
//! faults them in. The same holds between a caller and the thread that [starts paging](watch).
//!
//! Nothing here allocates or takes a lock, because callers run in a signal handler.

use std::ops::Range;
use std::sync::atomic::Ordering::{Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, AtomicUsize};
use std::time::Duration;

use crate::hidden_features::Feature;
use crate::memory::{PAGE_BYTES, Span};

const PAGE: u64 = PAGE_BYTES as u64;
const BLOCK_BYTES: u64 = 64 * PAGE;
/// Enough for the longest I/O vector. Further ranges widen the last one.
const RANGES_MAX: usize = 1040;
/// How many ranges of a thread can outlast its calls.
const LASTING: usize = 2;
/// A process has one agent; tests have more.
const EVICTORS_MAX: usize = 16;
/// How often a caller checks whether a block has been taken.
const PAUSE: Duration = Duration::from_micros(20);

/// The pins of all threads, as a list that only grows.
static FIRST: AtomicPtr<CallPins> = AtomicPtr::new(std::ptr::null_mut());
/// The blocks that are being taken; 0 in a free entry. The bits below the address tell one eviction of a block from the next.
static EVICTING: [AtomicU64; EVICTORS_MAX] = [const { AtomicU64::new(0) }; EVICTORS_MAX];
static EVICTIONS: AtomicU64 = AtomicU64::new(0);
static IS_WATCHING: AtomicBool = AtomicBool::new(false);
static IS_ALL_PINNED: AtomicBool = AtomicBool::new(false);

/// The pins of one thread, which alone changes them. All zeros is a valid value, with none.
#[repr(C)]
pub struct CallPins {
    /// How many of `ranges` are in use. It comes first, so that one instruction can release them.
    count: AtomicUsize,
    next: AtomicPtr<CallPins>,
    lasting: [Pin; LASTING],
    ranges: [Pin; RANGES_MAX],
}

struct Pin {
    start: AtomicU64,
    end: AtomicU64,
}

impl Pin {
    fn get(&self) -> Range<u64> {
        self.start.load(SeqCst)..self.end.load(SeqCst)
    }

    fn set(&self, range: &Range<u64>) {
        self.start.store(range.start, SeqCst);
        self.end.store(range.end, SeqCst);
    }
}

impl CallPins {
    /// Makes evictors respect these pins. Call it once.
    pub fn enlist(&'static self) {
        let _ = FIRST.try_update(SeqCst, SeqCst, |first| {
            self.next.store(first, Relaxed);
            Some((&raw const *self).cast_mut())
        });
    }

    /// Pins a range until [`release`](Self::release). Returns the part in which pages may be missing, which the caller must touch.
    pub fn pin(&self, range: Range<u64>) -> Range<u64> {
        self.publish(&range);
        await_evictors(range)
    }

    /// As [`pin`](Self::pin), for a caller that can neither wait nor touch. Returns whether it need not, because [`watch`] is
    /// yet to be called.
    pub fn pin_before_paging(&self, range: Range<u64>) -> bool {
        self.publish(&range);
        !is_watching()
    }

    fn publish(&self, range: &Range<u64>) {
        let count = self.count.load(Relaxed);
        let is_near = |last: &Range<u64>| range.start <= last.end.next_multiple_of(PAGE) && last.start <= range.end;
        match self.ranges[..count].last().filter(|last| count == RANGES_MAX || is_near(&last.get())) {
            Some(last) => last.set(&(last.get().start.min(range.start)..last.get().end.max(range.end))),
            None => {
                self.ranges[count].set(range);
                self.count.store(count + 1, SeqCst);
            }
        }
    }

    /// As [`pin`](Self::pin), until the next call with the same `index`, which is 0 or 1.
    pub fn keep(&self, index: usize, range: Range<u64>) -> Range<u64> {
        self.lasting[index].set(&range);
        await_evictors(range)
    }

    /// Releases the pins of a call.
    pub fn release(&self) {
        self.count.store(0, Release);
    }

    /// Releases the lasting pins too.
    pub fn release_all(&self) {
        self.release();
        self.lasting.iter().for_each(|pin| pin.set(&(0..0)));
    }

    fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        self.lasting.iter().chain(&self.ranges[..self.count.load(SeqCst)]).map(Pin::get)
    }
}

/// Waits for the evictions that may have missed a new pin. Returns the part of it in which pages may be missing.
fn await_evictors(range: Range<u64>) -> Range<u64> {
    let watched = if is_watching() { range } else { 0..0 };
    for entry in EVICTING.iter().filter(|_| !watched.is_empty()) {
        let found = entry.load(SeqCst);
        let base = found / PAGE * PAGE;
        // This ends like a page fault: when the pager has done its step.
        while found != 0 && base < watched.end && watched.start < base + BLOCK_BYTES && entry.load(SeqCst) == found {
            let _ = rustix::thread::nanosleep(&PAUSE.try_into().expect("microseconds"));
        }
    }
    watched
}

/// The pins of all threads that were ever enlisted.
pub fn enlisted() -> impl Iterator<Item = &'static CallPins> {
    // SAFETY: the list has only static references.
    let follow = |link: &AtomicPtr<CallPins>| unsafe { link.load(SeqCst).as_ref() };
    std::iter::successors(follow(&FIRST), move |pins| follow(&pins.next))
}

/// Pages of one block are being taken out of memory. Calls that need them wait until this is dropped.
#[derive(Debug)]
pub struct Eviction(Option<&'static AtomicU64>);

impl Eviction {
    /// Announces an eviction from the 64 pages at `base`. Returns those that must stay, as bits.
    pub fn begin(base: u64) -> (Self, u64) {
        if !are_in_use() {
            return (Self(None), 0);
        }
        let announced = base | (EVICTIONS.fetch_add(1, Relaxed) % PAGE);
        let entry = EVICTING.iter().find(|entry| entry.compare_exchange(0, announced, SeqCst, SeqCst).is_ok());
        if entry.is_none() || IS_ALL_PINNED.load(SeqCst) {
            return (Self(entry), u64::MAX);
        }
        let below = |pages: u64| u64::MAX.unbounded_shr(64 - pages.min(64) as u32);
        let bits_of = |range: Range<u64>| {
            below(range.end.saturating_sub(base).div_ceil(PAGE)) & !below(range.start.saturating_sub(base) / PAGE)
        };
        (Self(entry), enlisted().flat_map(CallPins::ranges).fold(0, |bits, range| bits | bits_of(range)))
    }
}

impl Drop for Eviction {
    fn drop(&mut self) {
        self.0.inspect(|entry| entry.store(0, SeqCst));
    }
}

/// Called before these mappings are registered with a userfaultfd. From then on, a page that was never touched is missing too, so
/// this populates those that are pinned already. Later mappings are registered before any call can use them.
pub fn watch(mappings: impl Iterator<Item = Range<u64>>) {
    IS_WATCHING.store(true, SeqCst);
    for Range { start, end } in mappings {
        for range in enlisted().flat_map(CallPins::ranges) {
            for page in (range.start.max(start) / PAGE * PAGE..range.end.min(end)).step_by(PAGE_BYTES) {
                // SAFETY: the span is only passed to the kernel. A page that it refuses would fail the call natively too.
                let _ = unsafe { Span::from_raw(page as *mut u8, PAGE_BYTES) }.fault_in();
            }
        }
    }
}

/// Whether pages can be missing.
pub fn is_watching() -> bool {
    IS_WATCHING.load(SeqCst)
}

/// Ends eviction for ever, in this process and its later children. Returns when no page is on its way out.
pub fn pin_all() {
    IS_ALL_PINNED.store(true, SeqCst);
    await_evictors(0..u64::MAX);
}

/// Whether [`pin_all`] was called.
pub fn is_all_pinned() -> bool {
    IS_ALL_PINNED.load(SeqCst)
}

/// Whether this process's calls are pinned, so that they need not wait for missing pages.
pub fn are_in_use() -> bool {
    !FIRST.load(SeqCst).is_null()
}

/// Checks that system calls can be intercepted here, in order to pin their memory.
///
/// # Errors
/// Why not, for people.
pub fn probe() -> Result<(), &'static str> {
    const PR_SET_SYSCALL_USER_DISPATCH: libc::c_int = 59;
    if !cfg!(target_arch = "x86_64") {
        return Err("that works only on x86-64");
    }
    // SAFETY: this switches off what is off. A gate that has switched it on answers in place of the kernel.
    let is_known = unsafe { libc::prctl(PR_SET_SYSCALL_USER_DISPATCH, 0_u64, 0_u64, 0_u64, 0_u64) } == 0;
    if is_known && !Feature::Dispatch.is_hidden() { Ok(()) } else { Err("that needs Linux 5.11 or newer") }
}

/// Called in a forked child, which has no evicting thread.
pub fn begin_anew() {
    EVICTING.iter().for_each(|entry| entry.store(0, SeqCst));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests share the statics, so each has its own addresses.
    fn new_pins() -> &'static CallPins {
        // SAFETY: all zeros is a valid value.
        let pins: &'static CallPins = Box::leak(Box::new(unsafe { std::mem::zeroed() }));
        pins.enlist();
        pins
    }

    #[test]
    fn evictor_spares_every_page_that_a_range_touches() {
        let (pins, base) = (new_pins(), 1 << 30);
        pins.pin(base - 1..base + 1);
        pins.pin(base + 3 * PAGE - 1..base + 4 * PAGE);
        pins.keep(1, base + 63 * PAGE..base + 70 * PAGE);
        assert_eq!(Eviction::begin(base).1, 1 << 63 | 0b1101);
        pins.release();
        assert_eq!(Eviction::begin(base).1, 1 << 63);
        pins.release_all();
        assert_eq!(Eviction::begin(base).1, 0);
    }

    #[test]
    fn more_ranges_than_fit_stay_pinned() {
        let (pins, base) = (new_pins(), 2 << 30);
        let blocks = (0..2 * RANGES_MAX as u64).rev().map(|index| base + index * BLOCK_BYTES);
        blocks.clone().for_each(|block| _ = pins.pin(block..block + 1));
        assert!(blocks.into_iter().all(|block| Eviction::begin(block).1 & 1 == 1));
    }

    #[test]
    fn caller_waits_for_an_eviction_that_has_missed_its_pin() {
        let (pins, base, has_ended) = (new_pins(), 1 << 20, AtomicBool::new(false));
        watch(std::iter::empty());
        let (eviction, spared) = Eviction::begin(base);
        assert_eq!(spared, 0);
        std::thread::scope(|scope| {
            let caller = scope.spawn(|| (pins.pin(base..base + 2 * PAGE), has_ended.load(SeqCst)));
            while pins.count.load(SeqCst) == 0 {
                std::thread::yield_now();
            }
            std::thread::sleep(100 * PAUSE);
            has_ended.store(true, SeqCst);
            drop(eviction);
            assert_eq!(caller.join().expect("no panic"), (base..base + 2 * PAGE, true));
        });
    }
}
