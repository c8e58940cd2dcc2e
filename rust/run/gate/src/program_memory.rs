//! Reads, writes and pins the program's memory. A bad pointer gives an error, as it does in the kernel.

use std::cell::Cell;
use std::mem::MaybeUninit;
use std::ops::Range;

use weft_sys::call_pins::CallPins;
use weft_sys::memory::PAGE_BYTES;

use crate::assembly::{weft_gate_copy, weft_gate_touch};
use crate::frame::{bit, change_mask};

pub const PAGE: u64 = PAGE_BYTES as u64;
/// The result of a call with a bad pointer.
pub const BAD_ADDRESS: i64 = -(libc::EFAULT as i64);
const FAULTS: u64 = bit(libc::SIGSEGV) | bit(libc::SIGBUS);
/// The kernel takes no longer string: 32 pages, as an argument of `execve`.
const STRING_BYTES_MAX: u64 = 32 * PAGE;
/// The end of the addresses that programs get.
const USER_END: u64 = 1 << 47;

/// The part of `len` bytes whose pages may be evicted. Any mapping may be paged, but a null pointer is in none.
pub fn paged_part(at: u64, len: u64) -> Range<u64> {
    if at < PAGE { 0..0 } else { at..at.saturating_add(len).min(USER_END) }
}

/// Access to the program's memory, for one run of the signal handler.
pub struct ProgramMemory {
    /// The kernel kills a thread that faults while it blocks the signal.
    blocks_faults: Cell<bool>,
}

impl ProgramMemory {
    /// For a handler that runs with this signal mask.
    pub fn with_mask(mask: u64) -> Self {
        Self { blocks_faults: Cell::new(mask & FAULTS != 0) }
    }

    /// Blocks all signals until the handler returns. A later access unblocks those of faults again.
    pub fn block_signals(&self) {
        change_mask(libc::SIG_SETMASK, u64::MAX);
        self.blocks_faults.set(true);
    }

    fn allow_faults(&self) {
        if self.blocks_faults.take() {
            change_mask(libc::SIG_UNBLOCK, FAULTS);
        }
    }

    /// Copies bytes between the gate and the program.
    ///
    /// # Safety
    /// The destination is a value of the caller, or memory that the program has given for this.
    pub unsafe fn copy(&self, to: u64, from: u64, len: u64) -> Result<(), i64> {
        self.allow_faults();
        // SAFETY: the caller's promise.
        if unsafe { weft_gate_copy(to, from, len) } { Ok(()) } else { Err(BAD_ADDRESS) }
    }

    /// Reads a value that consists of integers.
    pub fn read<T: Copy>(&self, at: u64) -> Result<T, i64> {
        let mut value = MaybeUninit::<T>::uninit();
        // SAFETY: the copy fills the value, and any bytes are valid for it.
        unsafe { self.copy(value.as_mut_ptr() as u64, at, size_of::<T>() as u64).map(|()| value.assume_init()) }
    }

    /// Writes a result where the program has asked for it.
    pub fn write<T: Copy>(&self, at: u64, value: &T) -> Result<(), i64> {
        // SAFETY: the kernel would write there too.
        unsafe { self.copy(at, &raw const *value as u64, size_of::<T>() as u64) }
    }

    /// The length of a string with its terminator. That of a bad one includes the first byte that cannot be read.
    pub fn string_bytes(&self, at: u64) -> u64 {
        const CHUNK: u64 = 64;
        let mut len = 0;
        while len < STRING_BYTES_MAX {
            // An aligned chunk lies in one page.
            let (next, skipped) = (at.wrapping_add(len), at.wrapping_add(len) % CHUNK);
            let Ok(chunk) = self.read::<[u8; CHUNK as usize]>(next - skipped) else { return len + 1 };
            if let Some(index) = chunk[skipped as usize..].iter().position(|byte| *byte == 0) {
                return len + index as u64 + 1;
            }
            len += CHUNK - skipped;
        }
        len
    }

    /// Faults in the pages of a range, up to the first that cannot be read. Returns whether there is none.
    ///
    /// A write fault spares the pager a page of zeros that the kernel would replace at once.
    pub fn touch(&self, range: Range<u64>, writes: bool) -> bool {
        in_each_page(range).all(|at| writes && self.is_writable(at..at + 1) || self.read::<u8>(at).is_ok())
    }

    /// Whether all pages of a range can be written. They are faulted in.
    pub fn is_writable(&self, range: Range<u64>) -> bool {
        self.allow_faults();
        // SAFETY: this changes no byte.
        in_each_page(range).all(|at| unsafe { weft_gate_touch(at) })
    }

    /// Keeps `len` bytes resident until the pins are released.
    pub fn pin(&self, pins: &CallPins, at: u64, len: u64, writes: bool) {
        let range = paged_part(at, len);
        if !range.is_empty() {
            self.touch(pins.pin(range), writes);
        }
    }

    /// Keeps memory resident that the kernel touches between a thread's calls.
    pub fn keep(&self, pins: &CallPins, what: Lasting, at: u64, len: u64) {
        let range = paged_part(at, len);
        self.touch(pins.keep(what as usize, if range.is_empty() { 0..0 } else { range }), false);
    }
}

/// One address of a range in each of its pages.
fn in_each_page(range: Range<u64>) -> impl Iterator<Item = u64> {
    let next = |at: &u64| (at / PAGE * PAGE).checked_add(PAGE);
    std::iter::successors(Some(range.start), next).take_while(move |at| *at < range.end)
}

/// Memory that the kernel touches between a thread's calls. It is paged only if the program has put a thread's stack on its heap.
#[derive(Clone, Copy)]
pub enum Lasting {
    /// Cleared when the thread exits.
    ThreadId,
    /// Updated whenever the thread is scheduled.
    RestartableSequences,
}
