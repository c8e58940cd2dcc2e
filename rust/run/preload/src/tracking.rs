//! Tells the pager about new memory before the program can touch it.
//!
//! While the job fits, a process reserves what it maps. So paging begins before the limit can be exceeded, and nothing polls.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use weft_run_protocol::Request;

use crate::job::mappings::Flags;
use crate::job::state::{Phase, Process, STATE};
use crate::runtime::own_mappings;
use crate::{agent, gate};

/// A process joins the job above this size. Shells and small tools stay below, and get neither a thread nor the gate.
const JOINS_ABOVE_BYTES: u64 = 8 << 20;
/// It reserves this part more than it has mapped, so that it rarely asks.
const SPARE_PART: u64 = 16;

/// Whether the process has reached that size before this library has started.
pub static HAS_GROWN_EARLY: AtomicBool = AtomicBool::new(false);

/// Records a mapping that has no content yet.
pub fn add(process: &mut Process, range: Range<u64>, flags: Flags) {
    record(process, range, flags, true);
}

/// Records the result of `mremap`.
pub fn add_moved(process: &mut Process, range: Range<u64>, flags: Flags) {
    record(process, range, flags, false);
}

fn record(process: &mut Process, range: Range<u64>, flags: Flags, is_empty: bool) {
    process.mappings.insert(range.clone(), flags);
    if process.locks_future {
        own_mappings::unlock(&range);
    }
    if let Some(job) = STATE.job.get().filter(|_| process.is_paged() && !range.is_empty()) {
        job.call(Request::Register { start: range.start, end: range.end, is_empty });
        process.advise_forks(range, libc::MADV_DONTFORK);
    }
    note_size(process);
}

/// Called after the mappings have grown or shrunk.
pub fn note_size(process: &mut Process) {
    let bytes = process.mappings.content_bytes();
    let Some(job) = STATE.job.get() else { return HAS_GROWN_EARLY.store(bytes > JOINS_ABOVE_BYTES, Ordering::Relaxed) };
    if process.phase == Phase::Small && bytes > JOINS_ABOVE_BYTES && job.is_owner() {
        match gate::arm().and_then(|()| agent::start(process, agent::Origin::New)) {
            Ok(_) => process.phase = Phase::Native { reserved_bytes: 0 },
            Err(cause) => process.stay_local(cause),
        }
    }
    if let Phase::Native { reserved_bytes } = &mut process.phase
        && !(*reserved_bytes / 2..=*reserved_bytes).contains(&bytes)
    {
        *reserved_bytes = bytes + bytes / SPARE_PART;
        if job.call(Request::Reserve { bytes: *reserved_bytes }) == 0 {
            process.start_paging();
        }
    }
    process.report_if_large();
}
