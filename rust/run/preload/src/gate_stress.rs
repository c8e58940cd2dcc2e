//! A test mode that evicts every unpinned page before each system call: `WEFT_RUN_GATE=stress`.
//!
//! Without it, a buffer that the gate has missed is nearly always resident. It applies to all memory that a pager serves.

use std::ffi::c_long;

use weft_run_protocol::Request;
use weft_sys::call_pins;

use crate::job::state::job;
use crate::runtime::barrier::Barrier;
use crate::runtime::threads;

/// Returns the gate's hook, if the mode is asked for.
pub fn begin() -> Option<fn(c_long)> {
    std::env::var_os("WEFT_RUN_GATE").is_some_and(|value| value == "stress").then_some(before_call)
}

fn before_call(_: c_long) {
    let is_paged = call_pins::is_watching() && !call_pins::is_all_pinned() && job().is_owned();
    if is_paged && !(has_thread_locals() && is_in_library()) {
        job().call(Request::EvictAll);
    }
}

/// If this were inlined, the compiler could look up the thread-local data early.
#[inline(never)]
fn is_in_library() -> bool {
    threads::is_ours() || Barrier::is_held()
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
