//! Passes signals for the whole process on to its main thread.
//!
//! The kernel wakes the main thread for them, and programs rely on that: Python runs handlers only there. But any thread takes a
//! pending signal when it returns from a handler, which inside the gate it does for every system call.

use std::ffi::c_int;

use libc::{SI_KERNEL, SI_TKILL, SI_USER};

use crate::assembly::system_call;
use crate::frame::{Info, bit};
use crate::thread::Thread;

/// The kernel sends these to one thread, or prefers the running one, with the same codes as for the process.
const OF_ONE_THREAD: u64 = {
    use libc::*;
    let faults = bit(SIGSEGV) | bit(SIGBUS) | bit(SIGILL) | bit(SIGFPE) | bit(SIGTRAP) | bit(SIGSYS);
    faults | bit(SIGPIPE) | bit(SIGXFSZ) | bit(SIGPROF) | bit(SIGVTALRM) | bit(SIGXCPU) | bit(SIGIO) | bit(SIGURG)
};
/// Later signals are queued, and the kernel's codes do not tell whom they are for.
const STANDARD_MAX: c_int = 31;

/// Returns the signal that this thread is to handle; `None` if it has gone to the main thread.
pub fn route(thread: &Thread, info: Info) -> Option<Info> {
    let (leader, signal) = (thread.leader(), info.signal);
    if signal > STANDARD_MAX || bit(signal) & OF_ONE_THREAD != 0 {
        return Some(info);
    }
    // A thread cannot send another one the kernel's information, so that waits in the leader's record.
    let take_forwarded = || leader.forwarded.with(|each| std::mem::take(&mut each[signal as usize]));
    if std::ptr::eq(thread, leader) {
        return Some((info.code == SI_TKILL).then(take_forwarded).filter(|it| it.signal != 0).unwrap_or(info));
    }
    // SIGCHLD is for the thread that has started the child.
    let is_for_process = match signal {
        libc::SIGCHLD if info.code > 0 => !thread.has_children.get(),
        _ => matches!(info.code, SI_USER | SI_KERNEL),
    };
    if !is_for_process || leader.blocks(signal) {
        return Some(info);
    }
    leader.forwarded.with(|each| each[signal as usize] = info);
    // SAFETY: these calls take no pointers. The main thread has the id of the process.
    unsafe {
        let process = system_call(libc::SYS_getpid, []) as u64;
        system_call(libc::SYS_tgkill, [process, process, signal as u64]);
    }
    None
}
