//! Tells the pager about new memory before the program can touch it.
//!
//! While the job fits, a process reserves what it maps. So paging begins before the limit can be exceeded, and nothing polls.

use std::ffi::c_int;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use weft_run_protocol::Request;

use crate::job::mappings::Flags;
use crate::job::pool;
use crate::job::state::{Phase, Process, STATE};
use crate::runtime::own_mappings::{self, Zone};
use crate::{evictor, gate};

/// A process joins the job above this size. Shells and small tools stay below, and get neither a thread nor the gate.
const JOINS_ABOVE_BYTES: u64 = 8 << 20;
/// It reserves this part more than it has mapped, so that it rarely asks.
const SPARE_PART: u64 = 16;
/// Memory may compress so well that one allocation can be this many times the job's limits.
const COMPRESSION_MAX: u64 = 4;
/// The pager is not told of smaller read-only ranges. Compilers that run code keep changing those.
const READ_ONLY_BYTES_MIN: u64 = 256 << 10;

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
        process.describe(&range, Flags::default(), flags);
        process.advise_forks(range, libc::MADV_DONTFORK);
    }
    note_size(process);
}

/// Whether an allocation may succeed. The kernel judges the part that the job's own memory cannot hold.
pub fn may_hold(len: usize) -> bool {
    let Some(job) = STATE.job.get() else { return true };
    let fits_with = |more_bytes: u64| {
        let limits_bytes = job.local_bytes.saturating_add(job.outside_bytes).saturating_add(more_bytes);
        let own_bytes = COMPRESSION_MAX.saturating_mul(limits_bytes);
        len as u64 <= own_bytes || own_mappings::may_commit(len - own_bytes as usize)
    };
    fits_with(0) || fits_with(pool::uncounted_bytes(job))
}

/// Called after memory has got this protection.
pub fn note_protection(protection: c_int) {
    if protection & libc::PROT_WRITE != 0 && protection & libc::PROT_EXEC != 0 {
        STATE.has_writable_code.store(true, Ordering::Relaxed);
    }
}

/// Called before `mprotect`.
pub fn make_writable(process: &mut Process, range: Range<u64>) {
    process.change(range, |flags| Flags { may_have_content: true, is_read_only: false, ..flags });
    note_size(process);
}

/// Called after `mprotect`.
pub fn make_read_only(process: &mut Process, range: Range<u64>) {
    if range.end - range.start >= READ_ONLY_BYTES_MIN {
        process.change(range, |flags| Flags { is_read_only: true, ..flags });
    }
}

/// Called when the mappings in a range change. Returns whether it is in the heap, whose blocks `free` must then check.
pub fn note_alteration(range: &Range<u64>) -> bool {
    let is_heap = Zone::Heap.addresses().contains(&(range.start as usize));
    STATE.has_altered_heap.fetch_or(is_heap, Ordering::Relaxed);
    is_heap
}

/// The same, for a change that no other flag records.
pub fn alter(process: &mut Process, range: Range<u64>) {
    if note_alteration(&range) {
        process.change(range, |flags| Flags { is_altered: true, ..flags });
    }
}

/// Called after the mappings have grown or shrunk.
pub fn note_size(process: &mut Process) {
    let bytes = process.mappings.content_bytes();
    let Some(job) = STATE.job.get() else { return HAS_GROWN_EARLY.store(bytes > JOINS_ABOVE_BYTES, Ordering::Relaxed) };
    if process.phase == Phase::Small && bytes > JOINS_ABOVE_BYTES && job.is_owner() {
        match gate::arm().and_then(|()| evictor::start(process, evictor::Origin::New)) {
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
