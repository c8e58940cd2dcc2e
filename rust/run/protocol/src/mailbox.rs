//! The memory that a process shares with the pager, and the addresses around it.

use std::cell::UnsafeCell;
use std::ops::Range;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64};

use rustix::thread::futex::{self, Flags, Timespec};
use weft_sys::memory::{PAGE_BYTES, Span};

use crate::latch::Latch;
use crate::messages::Request;

/// The unit of eviction.
pub const BLOCK_BYTES: usize = 64 * PAGE_BYTES;
/// The most blocks in a round, from lock to unlock. The program's `mmap` and `munmap` wait that long: about a millisecond.
pub const ROUND_BLOCKS: usize = 8;
const REQUEST_BYTES_MAX: usize = 32;
/// How often a waiting thread checks that the pager exists.
const CHECKED: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
/// The longest that a change of mappings yields to faults.
const YIELDED: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };

// The states of a request.
const FREE: u32 = 0;
const WRITING: u32 = 1;
const POSTED: u32 = 2;
const TAKEN: u32 = 3;
const ANSWERED: u32 = 4;

/// The library's addresses in a process: a doorbell page, the staging memory for moved pages, and the mailbox.
#[derive(Clone, Copy, Debug)]
pub struct ControlArea(pub u64);

impl ControlArea {
    const PRIVATE_BYTES: usize = PAGE_BYTES + ROUND_BLOCKS * BLOCK_BYTES;
    /// Its size.
    pub const BYTES: usize = Self::PRIVATE_BYTES + size_of::<Mailbox>();

    /// Dropping this page wakes the pager. Reading it gives the number of the address space, or 0 if no pager serves that.
    pub fn doorbell(self) -> u64 {
        self.0
    }

    /// Where the block with this index of a round is moved to.
    pub fn staging(self, index: usize) -> u64 {
        self.0 + (PAGE_BYTES + index * BLOCK_BYTES) as u64
    }

    /// Both of these, which are registered with the userfaultfd.
    pub fn registered(self) -> Range<u64> {
        self.0..self.mailbox()
    }

    /// The address of the mailbox, which is never registered.
    pub fn mailbox(self) -> u64 {
        self.0 + Self::PRIVATE_BYTES as u64
    }
}

/// All zeros is a valid value. The pager trusts none of it.
#[repr(C, align(4096))]
pub struct Mailbox {
    blocks: [UnsafeCell<[u8; BLOCK_BYTES]>; ROUND_BLOCKS],
    changes: [(AtomicU64, AtomicBool); ROUND_BLOCKS],
    state: AtomicU32,
    request: [AtomicU8; REQUEST_BYTES_MAX],
    response: AtomicU64,
    /// Closed while the pager reads events.
    events: Latch,
    /// Closed while the kernel refuses its installs.
    installs: Latch,
    /// Whether a page of this process raises SIGBUS because it is lost.
    pub has_lost_page: AtomicBool,
}

// SAFETY: the blocks are accessed only as spans, and all else is atomic.
unsafe impl Sync for Mailbox {}

impl Mailbox {
    /// Where the eviction thread puts the block with this position in a batch.
    pub fn block(&self, position: usize) -> Span {
        // SAFETY: a mailbox stays mapped while either side uses it.
        unsafe { Span::from_raw(self.blocks[position].get().cast(), BLOCK_BYTES) }
    }

    /// Posts a request, calls `ring`, and returns the response. Like a page fault, it waits as long as the pager exists:
    /// `check_pager` must not return otherwise. The caller blocks signals.
    pub fn call(&self, request: Request, ring: impl FnOnce(), check_pager: impl Fn()) -> u64 {
        let advance = |from, to| {
            while let Err(state) = self.state.compare_exchange(from, to, SeqCst, SeqCst) {
                if futex::wait(&self.state, Flags::empty(), state, Some(&CHECKED)) == Err(rustix::io::Errno::TIMEDOUT) {
                    check_pager();
                }
            }
        };
        let mut bytes = [0; REQUEST_BYTES_MAX];
        postcard::to_slice(&request, &mut bytes).expect("every request fits");
        advance(FREE, WRITING);
        self.request.iter().zip(bytes).for_each(|(slot, byte)| slot.store(byte, SeqCst));
        self.state.store(POSTED, SeqCst);
        ring();
        advance(ANSWERED, WRITING);
        let response = self.response.load(SeqCst);
        self.publish(FREE);
        response
    }

    /// Takes the posted request, which must be answered.
    pub fn take_request(&self) -> Option<Request> {
        self.state.compare_exchange(POSTED, TAKEN, SeqCst, SeqCst).ok()?;
        postcard::from_bytes(&self.request.each_ref().map(|byte| byte.load(SeqCst))).ok()
    }

    /// Answers it.
    pub fn respond(&self, response: u64) {
        self.response.store(response, SeqCst);
        self.publish(ANSWERED);
    }

    fn publish(&self, state: u32) {
        self.state.store(state, SeqCst);
        let _ = futex::wake(&self.state, Flags::empty(), i32::MAX.cast_unsigned());
    }

    /// Called before the pager reads events. That wakes their threads before it knows them.
    pub fn begin_reading(&self) {
        self.events.close();
    }

    /// Called afterwards, with what the program has done to each block that is being removed: the pages that it is dropping, and
    /// whether it has moved or unmapped any.
    pub fn end_reading(&self, changes: impl Iterator<Item = (u64, bool)>) {
        for (shared, (dropped, has_moved)) in self.changes.iter().zip(changes) {
            shared.0.store(dropped, SeqCst);
            shared.1.store(has_moved, SeqCst);
        }
        self.events.open();
    }

    /// The same for one block, once the pager is not reading. If that dies, the kernel kills the calling eviction thread.
    pub fn changes(&self, position: usize) -> (u64, bool) {
        while self.events.wait(&CHECKED) {}
        (self.changes[position].0.load(SeqCst), self.changes[position].1.load(SeqCst))
    }

    /// The kernel refuses installs while any event is pending, so two threads that keep calling `madvise` would starve all faults.
    pub fn set_refused(&self, is_refused: bool) {
        if is_refused { self.installs.close() } else { self.installs.open() }
    }

    /// Called before a change of mappings: waits briefly while installs are refused.
    pub fn yield_to_faults(&self) {
        self.installs.wait(&YIELDED);
    }
}
