//! The paged memory that the C library touches in a child before the first fork handler.
//!
//! | It touches | Which is |
//! |---|---|
//! | every open stream, and its lock | made resident |
//! | the stack and the thread-local data of the thread that forks | made resident, if the program has put them on the heap |
//! | the records of other threads with such stacks | made resident |
//! | the state of the name service | read by the parent just before |
//! | thread-specific values, the fork handlers, the locale, the loader's records | never paged ([`crate::runtime::c_library`]) |

use std::ffi::c_void;

use weft_sys::memory::{PAGE_BYTES, Span};

use crate::job::mappings::Mappings;
use crate::job::state::{Process, job};

/// The stack that the C library and this library may use below the caller's frame, and that `fork` uses above it.
const STACK_BELOW_BYTES: usize = 64 << 10;
const STACK_ABOVE_BYTES: usize = 8 << 10;
/// More than the C library's record of a thread, and than the thread-local data that it reserves for later libraries.
const THREAD_BYTES: usize = PAGE_BYTES;
/// The size of `FILE`, the offset of the pointer to its lock, and the size of that. They are part of the C library's ABI.
const STREAM_BYTES: usize = 216;
const STREAM_LOCK_OFFSET: usize = 136;
const STREAM_LOCK_BYTES: usize = 16;

unsafe extern "C" {
    fn _IO_iter_begin() -> *mut c_void;
    fn _IO_iter_end() -> *mut c_void;
    fn _IO_iter_next(at: *mut c_void) -> *mut c_void;
    fn _IO_iter_file(at: *mut c_void) -> *mut u8;
}

/// Called by the thread that is about to fork, while no page can be evicted. It has locked the list of streams.
pub fn make_resident(Process { mappings, paged_threads, .. }: &mut Process) {
    let touch = |at: usize, before: usize, after: usize| _ = touch_all(mappings, at - before, before + after);
    let frame = 0_u8;
    touch(&raw const frame as usize, STACK_BELOW_BYTES, STACK_ABOVE_BYTES);
    // SAFETY: this has no conditions.
    let record = unsafe { libc::pthread_self() } as usize;
    // Thread-local data precedes the record on x86-64, and follows it on ARM64.
    let thread_local_bytes = job().thread_local_bytes + 2 * THREAD_BYTES;
    touch(record, thread_local_bytes, if cfg!(target_arch = "x86_64") { THREAD_BYTES } else { thread_local_bytes });
    paged_threads.retain(|record| mappings.has(*record));
    paged_threads.iter().for_each(|record| touch(*record as usize, 0, THREAD_BYTES));
    // SAFETY: the lock keeps the streams open.
    unsafe {
        let mut at = _IO_iter_begin();
        // A stream that is lost would raise SIGBUS.
        while at != _IO_iter_end() && touch_all(mappings, _IO_iter_file(at) as usize, STREAM_BYTES) {
            touch(_IO_iter_file(at).add(STREAM_LOCK_OFFSET).cast::<usize>().read(), 0, STREAM_LOCK_BYTES);
            at = _IO_iter_next(at);
        }
    }
}

/// Returns whether all pages of a range could be read, as far as they are paged.
fn touch_all(mappings: &Mappings, at: usize, len: usize) -> bool {
    let pages = (at / PAGE_BYTES * PAGE_BYTES..at + len).step_by(PAGE_BYTES).map(|page| page as *mut u8);
    // SAFETY: the span is only passed to the kernel.
    let is_unreadable = |page: &*mut u8| unsafe { Span::from_raw(*page, PAGE_BYTES) }.fault_in().is_err();
    pages.filter(|page| mappings.has(*page as u64)).filter(is_unreadable).count() == 0
}
