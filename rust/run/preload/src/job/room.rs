//! Has the pager make room for memory that it cannot throttle, in a job that fills its cgroup.

use std::time::Duration;

use weft_run_protocol::{DECLINED, Request};
use weft_sys::clock;

use crate::job::state::{Access, Process, job};
use crate::runtime::threads;

/// A call waits at most this long for evictions, which then continue beside it.
const TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(2);
/// The cgroup's margin holds smaller shared mappings.
const SHARED_BYTES_MIN: usize = 8 << 20;

/// For a child's copies on write.
pub fn before_fork() {
    await_room(|process| process.mappings.content_bytes(), false);
}

/// Another program may start any number of processes that are too small to join.
pub fn before_spawn() {
    await_room(|_| u64::MAX, false);
}

/// Shared memory is not paged, and may be filled at any later time.
pub fn before_shared_mapping(len: usize) {
    if len >= SHARED_BYTES_MIN {
        await_room(|_| len as u64, true);
    }
}

/// This holds no lock while it sleeps, because the eviction thread needs them.
fn await_room(bytes: impl Fn(&Process) -> u64, mut is_lasting: bool) {
    let mut is_free = |process: &mut Process| {
        let request = Request::MakeRoom { bytes: bytes(process), is_lasting: std::mem::take(&mut is_lasting) };
        process.active_membership().is_none() || !job().is_owner() || job().call(request) != DECLINED
    };
    let mut began = None;
    while !threads::is_ours()
        && Access::shared().is_some_and(|access| !access.process(&mut is_free))
        && clock::since(*began.get_or_insert_with(clock::now)) < TIMEOUT
    {
        // The C library's function is a cancellation point.
        let _ = rustix::thread::nanosleep(&PAUSE.try_into().expect("milliseconds"));
    }
}
