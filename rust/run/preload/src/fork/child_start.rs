//! Makes `fork` return in the parent when the child has joined the job, and then in the child.
//!
//! A child sleeps while it joins. A parent that waits until its child sleeps would mistake that for the child's first blocking call.
//! Nor may the child get ahead: natively the parent continues first, and scripts rely on that.

use std::cell::Cell;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use libc::{MAP_ANONYMOUS, MAP_FAILED, MAP_SHARED, PROT_READ, PROT_WRITE};
use weft_run_protocol::Latch;
use weft_sys::clock;

use crate::runtime::own_mappings;

/// The child may be stopped or killed before it has joined.
const PARENT_PATIENCE: Duration = Duration::from_secs(1);
/// So may the parent. The child must not sleep meanwhile, so it yields.
const CHILD_PATIENCE: Duration = Duration::from_millis(50);

/// Shared by a parent and its child. All zeros is a valid value.
struct Meeting {
    has_joined: Latch,
    has_parent_resumed: AtomicBool,
}

thread_local! {
    static MEETING: Cell<Option<&'static Meeting>> = const { Cell::new(None) };
}

/// Calls `fork`, whose child will join the job.
pub fn around(fork: impl FnOnce() -> libc::pid_t) -> libc::pid_t {
    let (len, flags) = (size_of::<Meeting>(), MAP_SHARED | MAP_ANONYMOUS);
    // SAFETY: a new mapping replaces nothing.
    let at = unsafe { own_mappings::mmap(null_mut(), len, PROT_READ | PROT_WRITE, flags, -1, 0) };
    if at == MAP_FAILED {
        return fork();
    }
    // SAFETY: it has zeros, and stays mapped until its last use.
    let meeting = unsafe { &*at.cast::<Meeting>() };
    meeting.has_joined.close();
    let outer = MEETING.replace(Some(meeting));
    let child = fork();
    MEETING.set(outer);
    if child > 0 {
        let began = clock::now();
        let rest = || PARENT_PATIENCE.checked_sub(clock::since(began))?.try_into().ok();
        while rest().is_some_and(|rest| meeting.has_joined.wait(&rest)) {}
        meeting.has_parent_resumed.store(true, Ordering::Relaxed);
    }
    own_mappings::unmap(at.cast(), len);
    child
}

/// Called by the child when it has joined. It does nothing outside [`around`].
pub fn meet_parent() {
    let Some(meeting) = MEETING.take() else { return };
    meeting.has_joined.open();
    let began = clock::now();
    while !meeting.has_parent_resumed.load(Ordering::Relaxed) && clock::since(began) < CHILD_PATIENCE {
        std::thread::yield_now();
    }
}
