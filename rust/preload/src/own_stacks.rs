//! Stacks for this library's threads.
//!
//! The C library gives a new thread the stack of one that has ended, and with it a table that lies in the program's heap.
//! If that table is on another machine, the thread that should bring it back waits for itself. A thread with a stack of its
//! own gets a new table, from the heap of this library.

use std::ffi::c_void;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering};

use weft_sys::loaded_objects;
use weft_sys::memory::PAGE_BYTES;

use crate::own_mappings;

/// What the pager's threads need.
const OWN_BYTES: usize = 1 << 20;
/// With the thread-local data of the program and its libraries, which the C library puts on each stack.
static STACK_BYTES: AtomicUsize = AtomicUsize::new(OWN_BYTES);
/// A few threads serve the process, and one serves each forked child that needs pages.
const STACKS_MAX: usize = 1024;

struct Stack {
    /// The address of the guard page below it; 0 until it is mapped.
    base: AtomicUsize,
    /// The kernel's number of the thread that runs on it; 0 before it has begun.
    thread: AtomicI32,
    /// Whether the C library has no more use for it once the thread has ended.
    is_detached: AtomicBool,
}

static STACKS: [Stack; STACKS_MAX] =
    [const { Stack { base: AtomicUsize::new(0), thread: AtomicI32::new(0), is_detached: AtomicBool::new(false) } };
        STACKS_MAX];

impl Stack {
    /// Takes it for a new thread, if no other has it.
    fn take(&self) -> bool {
        if self.base.load(Ordering::Acquire) == 0 {
            let Some(base) = own_mappings::reserve(stack_bytes()) else { return false };
            let at = base.wrapping_add(PAGE_BYTES);
            let is_taken = own_mappings::open(at, stack_bytes() - PAGE_BYTES)
                && self.base.compare_exchange(0, base as usize, Ordering::AcqRel, Ordering::Relaxed).is_ok();
            if !is_taken {
                own_mappings::unmap(base, stack_bytes());
            }
            return is_taken;
        }
        let has_ended = has_ended(self.thread.load(Ordering::Acquire));
        let is_taken = has_ended && self.is_detached.swap(false, Ordering::AcqRel);
        if is_taken {
            self.thread.store(0, Ordering::Release);
        }
        is_taken
    }
}

/// Makes the stacks large enough for the program's thread-local data. Called before any is used.
pub fn measure_thread_local_data() {
    loaded_objects::for_each(|object| {
        STACK_BYTES.fetch_add(object.thread_local_bytes.next_multiple_of(PAGE_BYTES), Ordering::Relaxed);
    });
}

/// At least the size of that data.
pub fn thread_local_bytes() -> usize {
    stack_bytes() - OWN_BYTES
}

fn stack_bytes() -> usize {
    STACK_BYTES.load(Ordering::Relaxed)
}

/// Whether a thread of this process, by the kernel's number, is gone.
pub fn has_ended(thread: i32) -> bool {
    // SAFETY: signal 0 is never delivered.
    thread != 0 && unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), thread, 0) } != 0
}

/// Puts a stack into the attributes of a new thread. Leaves them if there is none: the thread then gets one of the C
/// library's.
///
/// # Safety
/// The attributes are initialised, and are used for one thread.
pub unsafe fn give(attributes: *mut libc::pthread_attr_t) {
    if let Some(stack) = STACKS.iter().find(|stack| stack.take()) {
        let at = (stack.base.load(Ordering::Relaxed) + PAGE_BYTES) as *mut c_void;
        // SAFETY: the caller's promise; nothing else uses this memory.
        unsafe { libc::pthread_attr_setstack(attributes, at, stack_bytes() - PAGE_BYTES) };
    }
}

fn stack_at(address: usize) -> Option<&'static Stack> {
    STACKS.iter().find(|stack| address.wrapping_sub(stack.base.load(Ordering::Relaxed)) < stack_bytes())
}

/// Called by a new thread of this library.
pub fn begin() {
    let here = 0_u8;
    if let Some(stack) = stack_at(&raw const here as usize) {
        stack.thread.store(rustix::thread::gettid().as_raw_pid(), Ordering::Release);
        let end = stack.base.load(Ordering::Relaxed) + stack_bytes();
        drop_zero_pages(end - (stack_bytes() - OWN_BYTES), end, &raw const here as usize);
    }
}

/// Frees the program's thread-local data, which the C library has filled with zeros and this thread never uses.
fn drop_zero_pages(from: usize, to: usize, frame: usize) {
    // The last two pages have the C library's record of the thread, which other threads write.
    for page in (from.max(frame.next_multiple_of(PAGE_BYTES))..to - 2 * PAGE_BYTES).step_by(PAGE_BYTES) {
        // SAFETY: only this thread uses the page, and it reads as zeros afterwards too.
        unsafe {
            if (*(page as *const [u64; PAGE_BYTES / 8])).iter().all(|word| *word == 0) {
                own_mappings::madvise(page as *mut c_void, PAGE_BYTES, libc::MADV_DONTNEED);
            }
        }
    }
}

/// Notes that nobody waits for the end of a thread. The C library keeps what it knows of a thread on its stack.
pub fn detach(id: libc::pthread_t) {
    if let Some(stack) = stack_at(id as usize) {
        stack.is_detached.store(true, Ordering::Release);
    }
}
