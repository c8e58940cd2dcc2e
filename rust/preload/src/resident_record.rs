//! The pages that a parent has right after a fork, in memory that it shares with that child. The child answers there
//! once it is served.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use libc::{MAP_ANONYMOUS, MAP_FAILED, MAP_SHARED, PROT_READ, PROT_WRITE};
use rustix::thread::futex;
use weft_sys::clock;
use weft_sys::memory::{PAGE_BYTES, Span};

use crate::{own_mappings, reserved_range};

/// How long each side waits for the other. That takes milliseconds, unless it is stopped or killed.
const PATIENCE: Duration = Duration::from_secs(2);

const PENDING: u32 = 0;
const COMPLETE: u32 = 1;
const FAILED: u32 = 2;
const SERVED: u32 = 3;

/// A word with its state, and then one bit for each page of the room.
#[derive(Clone, Copy)]
pub struct ResidentRecord {
    at: *mut AtomicU64,
    word_count: usize,
}

impl ResidentRecord {
    /// Maps one for the first `bytes` of the room.
    pub fn map(bytes: u64) -> Option<Self> {
        let word_count = 1 + (bytes as usize / PAGE_BYTES).div_ceil(64);
        let (len, flags) = (word_count * size_of::<u64>(), MAP_SHARED | MAP_ANONYMOUS);
        // SAFETY: a new mapping at an address of the kernel's choice replaces nothing.
        let at = unsafe { own_mappings::mmap(std::ptr::null_mut(), len, PROT_READ | PROT_WRITE, flags, -1, 0) };
        (at != MAP_FAILED).then_some(Self { at: at.cast(), word_count })
    }

    /// In the parent: records the pages of these parts of the room.
    pub fn write(self, parts: &[Span]) {
        let written = self
            .for_each_present(parts, |word, bit, _| word.store(word.load(Ordering::Relaxed) | bit, Ordering::Relaxed));
        // A child that has stopped waiting may have answered already.
        let _ = self.state().compare_exchange(
            PENDING,
            if written { COMPLETE } else { FAILED },
            Ordering::AcqRel,
            Ordering::Relaxed,
        );
        let _ = futex::wake(self.state(), futex::Flags::empty(), 1);
    }

    /// In the parent: waits for [`note_served`](Self::note_served).
    pub fn await_served(self) {
        self.await_state(|state| state == SERVED);
    }

    /// In the child: tells the parent that it has reached its pagers, or has given up.
    pub fn note_served(self) {
        self.state().store(SERVED, Ordering::Release);
        let _ = futex::wake(self.state(), futex::Flags::empty(), 1);
    }

    /// In the child: the address of a page of these parts that the parent lacks, if that can be told.
    pub fn first_extra_page(self, parts: &[Span]) -> Option<usize> {
        self.await_state(|state| state != PENDING);
        let mut extra = None;
        if self.state().load(Ordering::Acquire) == COMPLETE {
            self.for_each_present(parts, |word, bit, at| {
                extra = extra.or((word.load(Ordering::Relaxed) & bit == 0).then_some(at))
            });
        }
        extra
    }

    fn await_state(self, is_awaited: impl Fn(u32) -> bool) {
        let (began, limit) = (clock::now(), rustix::time::Timespec::try_from(PATIENCE).expect("a few seconds"));
        loop {
            let state = self.state().load(Ordering::Acquire);
            if is_awaited(state) || clock::since(began) >= PATIENCE {
                return;
            }
            let _ = futex::wait(self.state(), futex::Flags::empty(), state, Some(&limit));
        }
    }

    /// Calls `visit` with the word, the bit and the address of each page that is present. Returns whether the kernel has told all.
    fn for_each_present(self, parts: &[Span], mut visit: impl FnMut(&AtomicU64, u64, usize)) -> bool {
        // SAFETY: the mapping has this length, and is accessed only through atomics.
        let words = unsafe { std::slice::from_raw_parts(self.at.add(1), self.word_count - 1) };
        parts.iter().all(|part| {
            let first = reserved_range::offset_of(part.base()) as usize / PAGE_BYTES;
            let each = |index: usize| {
                visit(
                    &words[(first + index) / 64],
                    1 << ((first + index) % 64),
                    part.base() as usize + index * PAGE_BYTES,
                );
            };
            part.each_present_page(each).is_ok()
        })
    }

    fn state(&self) -> &AtomicU32 {
        // SAFETY: the first word of the mapping is used only in this way.
        unsafe { &*self.at.cast() }
    }

    /// Ends its use in this process.
    pub fn unmap(self) {
        own_mappings::unmap(self.at.cast(), self.word_count * size_of::<u64>());
    }
}
