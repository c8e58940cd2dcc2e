//! A test mode that evicts every unpinned page before each system call: `WEFT_RUN_GATE=stress`.
//!
//! Without it, a buffer that the gate has missed is nearly always resident. It applies to all memory that a pager serves.

use std::ffi::c_long;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, Ordering};
use std::time::Duration;

use rustix::thread::futex;
use weft_sys::clock;

use crate::{child_threads, threads};

/// A call goes ahead after this time: its thread may hold a lock that eviction needs.
const PATIENCE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_micros(100);

static IS_ON: AtomicBool = AtomicBool::new(false);
/// The process that has a thread for it.
static PROCESS: AtomicI32 = AtomicI32::new(0);
/// How many evictions were asked for, and up to which number they are done.
static REQUESTED: AtomicU32 = AtomicU32::new(0);
static DONE: AtomicU32 = AtomicU32::new(0);

/// Returns the gate's hook, if the mode is asked for.
pub fn begin() -> Option<fn(c_long)> {
    IS_ON.store(std::env::var_os("WEFT_RUN_GATE").is_some_and(|value| value == "stress"), Ordering::Relaxed);
    is_on().then_some(before_call)
}

pub fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

fn before_call(number: c_long) {
    // This library makes these calls under its locks. They use no memory.
    let is_under_lock =
        matches!(number, libc::SYS_mmap | libc::SYS_munmap | libc::SYS_mprotect | libc::SYS_sched_yield);
    if is_under_lock || weft_pager::FORKS.is_closed() || has_thread_locals() && !begin_with_thread_locals() {
        return;
    }
    if PROCESS.load(Ordering::Relaxed) == rustix::process::getpid().as_raw_pid() {
        evict_own();
    }
}

/// Returns whether the thread is the program's. If this were inlined, the compiler could look up its thread-local data early.
#[inline(never)]
fn begin_with_thread_locals() -> bool {
    let is_programs = !threads::is_ours();
    if is_programs {
        child_threads::evict_inherited();
    }
    is_programs
}

/// A thread of a raw `clone` may have a control block of the program's making, without the C library's table of them.
fn has_thread_locals() -> bool {
    #[cfg(target_arch = "x86_64")]
    {
        let table: usize;
        // SAFETY: it is the second word of the thread's control block.
        unsafe { std::arch::asm!("mov {}, fs:[8]", out(reg) table, options(nostack, readonly, preserves_flags)) };
        table != 0
    }
    #[cfg(not(target_arch = "x86_64"))]
    true
}

fn evict_own() {
    let (began, wanted) = (clock::now(), REQUESTED.fetch_add(1, Ordering::SeqCst).wrapping_add(1));
    let _ = futex::wake(&REQUESTED, futex::Flags::PRIVATE, 1);
    let limit = rustix::time::Timespec::try_from(PATIENCE).expect("a second");
    loop {
        let done = DONE.load(Ordering::SeqCst);
        if done.wrapping_sub(wanted).cast_signed() >= 0 || clock::since(began) > PATIENCE {
            return;
        }
        let _ = futex::wait(&DONE, futex::Flags::PRIVATE, done, Some(&limit));
    }
}

/// The thread that evicts. `evict_all` returns `false` if it must be called again.
pub fn serve(evict_all: impl Fn() -> bool) {
    PROCESS.store(rustix::process::getpid().as_raw_pid(), Ordering::Relaxed);
    loop {
        let _ = futex::wait(&REQUESTED, futex::Flags::PRIVATE, DONE.load(Ordering::SeqCst), None);
        let (began, requested) = (clock::now(), REQUESTED.load(Ordering::SeqCst));
        while !weft_sys::call_pins::is_all_pinned() && !evict_all() && clock::since(began) < PATIENCE {
            std::thread::sleep(PAUSE);
        }
        DONE.store(requested, Ordering::SeqCst);
        let _ = futex::wake(&DONE, futex::Flags::PRIVATE, i32::MAX.cast_unsigned());
    }
}
