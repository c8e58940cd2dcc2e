//! Starts this library, before the program's own code.
//!
//! The constructors of the program's libraries run before this one's. So it starts earlier if they start a thread, or grow.

use std::ffi::c_void;
use std::sync::atomic::{AtomicBool, Ordering};

use weft_run_protocol::{ControlArea, tokens_of};
use weft_sys::loaded_objects;
use weft_sys::memory::PAGE_BYTES;

use crate::job::mappings::Flags;
use crate::job::state::{Access, Job, STATE};
use crate::job::thread_count;
use crate::runtime::{c_library, obstacles, other_allocator, own_mappings, releasing_calls, threads, variables};
use crate::tracking::HAS_GROWN_EARLY;
use crate::{evictor, exec, fork, gate, next_function, static_memory, tracking};

#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: extern "C" fn() = once;

static HAS_STARTED: AtomicBool = AtomicBool::new(false);

/// Starts it, unless that was done. The process has one thread until then.
pub extern "C" fn once() {
    if !HAS_STARTED.swap(true, Ordering::Relaxed) {
        threads::as_ours(next_function::look_up_all);
        // This needs the loader's lock too, which another thread may hold by the time of the first allocation.
        other_allocator::next();
        variables::hide();
        threads::without_signals(start);
    }
}

/// Called after the program's memory has grown, while this thread holds no lock of this library.
#[inline]
pub fn if_grown() {
    #[cold]
    fn unless_inside_allocator() {
        HAS_GROWN_EARLY.store(false, Ordering::Relaxed);
        // Another allocator calls `mmap` while it starts, and holds its locks.
        if !HAS_STARTED.load(Ordering::Relaxed) && threads::as_ours(other_allocator::is_absent) {
            once();
        }
    }
    if HAS_GROWN_EARLY.load(Ordering::Relaxed) {
        unless_inside_allocator();
    }
}

fn start() {
    let Some(job) = std::env::var("WEFT_RUN").ok().and_then(|setting| read_job(&setting)) else { return };
    c_library::begin();
    releasing_calls::begin();
    exec::environment::begin(job.local_bytes);
    if !other_allocator::redirect_c_library() {
        return obstacles::report("it has its own allocator, which cannot be overridden with this C library");
    }
    c_library::redirect_allocations();
    fork::register_handlers();
    job.claim();
    STATE.job.get_or_init(|| job);
    thread_count::count_only_this_thread();
    gate::begin();
    let ranges = static_memory::find();
    Access::shared().expect("this process has claimed the state").process(|process| {
        ranges.into_iter().for_each(|range| tracking::add(process, range, Flags::WRITABLE));
        // Other constructors may have mapped memory already.
        tracking::note_size(process);
    });
}

/// The setting has the name of the pager's socket, the job's secret, the bytes that it may have in local memory and
/// outside, and the path of its other socket. A `+` follows the bytes outside if the pool is still to be added.
fn read_job(setting: &str) -> Option<Job> {
    let mut words = setting.split(' ');
    let (socket, [token, proof]) = (words.next()?.to_owned(), tokens_of(words.next()?)?);
    let (local_bytes, outside) = (words.next()?.parse().ok()?, words.next()?);
    let outside_bytes = outside.trim_end_matches('+').parse().ok()?;
    let owner = own_mappings::map(PAGE_BYTES + ControlArea::BYTES)?;
    let control_area = ControlArea(owner as u64 + PAGE_BYTES as u64);
    own_mappings::span(&(owner as u64..control_area.0)).wipe_in_children().ok()?;
    own_mappings::keep_small(control_area.0 as *mut u8, ControlArea::BYTES);
    let mut thread_local_bytes = 0;
    loaded_objects::for_each(|object| thread_local_bytes += object.thread_local_bytes.next_multiple_of(PAGE_BYTES));
    // SAFETY: the page has zeros, and is never unmapped.
    let (owner, exit_key) = (unsafe { &*owner.cast() }, thread_count::create_exit_key(end_thread)?);
    Some(Job {
        socket,
        socket_path: words.next().map(str::to_owned),
        token,
        proof,
        local_bytes,
        outside_bytes,
        is_pool_uncounted: outside.ends_with('+'),
        control_area,
        evictor_stacks: Default::default(),
        owner,
        thread_local_bytes,
        exit_key,
    })
}

extern "C" fn end_thread(_: *mut c_void) {
    if thread_count::subtract() {
        evictor::dismiss_for_exit();
    }
}
