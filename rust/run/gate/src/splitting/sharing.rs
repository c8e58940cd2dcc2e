//! Knows the descriptors whose position no other process can share: those that were opened since the last fork.
//!
//! Time is divided into *periods* by the calls that can pass descriptors on.

use std::ffi::c_int;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use crate::frame::Call;

/// Higher descriptors count as shared.
const DESCRIPTORS: usize = 1024;

static PERIOD: AtomicU64 = AtomicU64::new(1);
/// The period in which each was opened for writing, or 0.
static OPENED_IN: [AtomicU64; DESCRIPTORS] = [const { AtomicU64::new(0) }; DESCRIPTORS];

pub fn is_private(file: c_int) -> bool {
    OPENED_IN.get(file as usize).is_some_and(|opened| opened.load(SeqCst) == PERIOD.load(SeqCst))
}

/// Called before and after a fork.
pub fn share_all() {
    PERIOD.fetch_add(1, SeqCst);
}

/// Called before any other call. Returns the period if it opens a file for writing, and otherwise 0.
#[expect(non_upper_case_globals, reason = "the C library's names")]
pub fn note_call(call: &Call) -> u64 {
    use libc::*;
    let [first, second, third, ..] = call.arguments.map(|argument| argument as c_int);
    let opens = |flags: c_int| if flags & O_ACCMODE == O_RDONLY { 0 } else { PERIOD.load(SeqCst) };
    match call.number {
        SYS_open => return opens(second),
        SYS_openat => return opens(third),
        SYS_creat => return opens(O_WRONLY),
        SYS_close => forget(first),
        SYS_dup2 | SYS_dup3 => forget(second),
        SYS_close_range | SYS_sendmsg | SYS_sendmmsg | SYS_unshare => share_all(),
        _ => {}
    }
    0
}

/// Called with the result of a call, and what [`note_call`] has returned for it.
pub fn note_opened(file: i64, period: u64) {
    OPENED_IN.get(file as usize).filter(|_| period != 0).inspect(|opened| opened.store(period, SeqCst));
}

fn forget(file: c_int) {
    OPENED_IN.get(file as usize).inspect(|opened| opened.store(0, SeqCst));
}
