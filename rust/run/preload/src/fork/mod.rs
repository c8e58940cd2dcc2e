//! Has the pager serve forked children.
//!
//! With `CAP_SYS_PTRACE`, the kernel hands the pager the child's userfaultfd. Otherwise the fork is *announced*: the pager takes
//! its snapshot beforehand, and the child's missing pages read as zeros until it has joined, in its first fork handler. What the
//! C library touches before that is [made resident](libc_footprint), and the pager verifies that it has touched nothing else.

mod calls;
mod child_start;
mod deferred_signals;
mod file_limit;
mod libc_footprint;

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::io;
use std::mem::ManuallyDrop;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, Ordering};

use weft_run_protocol::Request;
use weft_sys::call_pins;

use crate::evictor::joining::Welcome;
use crate::evictor::{self, Origin};
use crate::job::mappings::Flags;
use crate::job::state::{Access, Membership, Phase, Process, STATE, job};
use crate::job::{room, thread_count};
use crate::next_function::{ForkHandler as Handler, REGISTER_ATFORK};
use crate::runtime::heap_locks::{self, HeapLocks};
use crate::runtime::threads::BlockedSignals;
use crate::runtime::{kernel_maps, obstacles, own_heap, threads};
use crate::tracking;
use file_limit::beyond_file_limit;

/// A fork in progress.
struct Fork {
    heap: HeapLocks,
    /// Blocked until the heap is unlocked.
    signals: BlockedSignals,
    announcement: Option<io::Result<Welcome>>,
    access: Option<Access>,
}

thread_local! {
    static FORK: Cell<Option<ManuallyDrop<Fork>>> = const { Cell::new(None) };
}

static HAS_PROGRAM_HANDLERS: AtomicBool = AtomicBool::new(false);

/// Whether the program has ever registered a fork handler.
fn has_program_handlers() -> bool {
    HAS_PROGRAM_HANDLERS.load(Ordering::Relaxed)
}

/// Registers this library's handlers, unless they are.
///
/// They must run last before a fork, and first after it. Handlers run in the order of their registration, and a library's
/// constructor may precede this one's, so the first registration of any handler registers these.
pub fn register_handlers() {
    static IS_REGISTERED: AtomicBool = AtomicBool::new(false);
    if !IS_REGISTERED.swap(true, Ordering::Relaxed) {
        // SAFETY: the last handler does only what a child with one thread may do. This library is never unloaded.
        unsafe { register(Some(prepare), Some(resume_parent), Some(begin_child), null_mut()) };
    }
}

/// The list of handlers must not be paged, because a child reads it before any has run.
unsafe fn register(before: Handler, parent: Handler, child: Handler, object: *mut c_void) -> c_int {
    // SAFETY: the caller's promise.
    threads::as_ours(|| unsafe { REGISTER_ATFORK.get()(before, parent, child, object) })
}

/// What `pthread_atfork` calls.
#[unsafe(no_mangle)]
unsafe extern "C" fn __register_atfork(before: Handler, parent: Handler, child: Handler, object: *mut c_void) -> c_int {
    register_handlers();
    HAS_PROGRAM_HANDLERS.store(true, Ordering::Relaxed);
    // SAFETY: the caller's promise.
    unsafe { register(before, parent, child, object) }
}

/// This library's own `pthread_atfork` (`build.rs`). Only jemalloc has all three handlers, which those below call.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_pthread_atfork(before: Handler, parent: Handler, child: Handler) -> c_int {
    register_handlers();
    if let (Some(lock), Some(unlock), Some(reset)) = (before, parent, child) {
        heap_locks::HANDLERS.get_or_init(|| heap_locks::Handlers { lock, unlock, reset });
        return 0;
    }
    // SAFETY: the caller's promise.
    unsafe { register(before, parent, child, null_mut()) }
}

extern "C" fn prepare() {
    room::before_fork();
    let heap = HeapLocks::take();
    deferred_signals::begin();
    let (signals, access) = (BlockedSignals::new(), Access::exclusive());
    access.iter().for_each(|access| access.process(find_wiped_mappings));
    let announcement = access.as_ref().and_then(|access| access.process(announce));
    FORK.set(Some(ManuallyDrop::new(Fork { heap, signals, announcement, access })));
}

/// The pager must know what a fork wipes, and a raw `madvise` has not told it.
fn find_wiped_mappings(process: &mut Process) {
    if process.phase == Phase::Evicted && STATE.may_have_raw_advice.swap(!call_pins::are_in_use(), Ordering::Relaxed) {
        for (range, is_wiped) in kernel_maps::with_wiping() {
            if process.mappings.within(range.clone()).any(|(_, flags)| flags.is_wiped != is_wiped) {
                tracking::note_alteration(&range);
                process.change(range, |flags| Flags { is_wiped, ..flags });
            }
        }
    }
}

fn announce(process: &mut Process) -> Option<io::Result<Welcome>> {
    let parent = process.active_membership().filter(|it| !it.reports_forks)?;
    if process.phase == Phase::Evicted {
        libc_footprint::make_resident(process);
    }
    process.advise_forks(0..u64::MAX, libc::MADV_DOFORK);
    Some(beyond_file_limit(|| Welcome::request(Some(parent.space))))
}

/// Also called after a fork has failed. The pager drops its snapshot when the connection closes.
extern "C" fn resume_parent() {
    let Some(Fork { heap, signals, announcement, access }) = FORK.take().map(ManuallyDrop::into_inner) else { return };
    if let Some(access) = access {
        access.process(|process| {
            if announcement.is_some_and(|welcome| welcome.is_ok()) {
                job().call(Request::Forked);
            }
            process.advise_forks(0..u64::MAX, libc::MADV_DONTFORK);
        });
    }
    heap.release_in_parent();
    drop(signals);
}

unsafe extern "C" fn begin_child() {
    own_heap::recover_from_fork();
    let Some(Fork { heap, signals, announcement, access }) = FORK.take().map(ManuallyDrop::into_inner) else { return };
    if let Some(access) = access {
        // SAFETY: the child has only this thread, which has closed it in `prepare`.
        unsafe { STATE.barrier.forget_other_threads() };
        access.process(|process| take_over(process, announcement));
    }
    heap.release_in_child();
    child_start::meet_parent();
    drop(signals);
}

/// Makes the parent's state that of the child.
fn take_over(process: &mut Process, announcement: Option<io::Result<Welcome>>) {
    let gaps: Vec<_> = process.mappings.all().filter(|(_, flags)| flags.is_not_inherited).collect();
    gaps.into_iter().for_each(|(gap, _)| drop(process.mappings.remove(gap)));
    let parent = process.active_membership();
    thread_count::forget_other_threads();
    (process.evictor, process.membership, process.locks_future) = (None, None, false);
    if STATE.job.get().is_some() && parent.is_none_or(|parent| join(process, parent, announcement)) {
        job().claim();
        thread_count::count_only_this_thread();
    }
    process.advise_forks(0..u64::MAX, libc::MADV_DONTFORK);
}

/// Returns `false` if the child is served without its own doing, like that of a raw `clone`.
fn join(process: &mut Process, parent: Membership, announcement: Option<io::Result<Welcome>>) -> bool {
    let reported =
        parent.reports_forks.then(|| job().served_space()).flatten().map(|space| Membership { space, ..parent });
    let welcome = announcement.unwrap_or_else(|| beyond_file_limit(Welcome::request_as_known));
    let welcome = welcome.map_err(|error| obstacles::explain(&error));
    let joined = welcome.and_then(|welcome| match reported {
        Some(membership) => evictor::start(process, Origin::Known(&welcome, membership)),
        None if parent.reports_forks => Err("`weft run` has exited".to_owned()),
        None => evictor::start(process, Origin::Announced(&welcome)),
    });
    match joined {
        Ok(true) => process.start_paging(),
        Ok(false) => {}
        Err(_) if reported.is_some() && process.phase != Phase::Evicted => {
            process.membership = reported;
            return false;
        }
        Err(cause) if process.phase == Phase::Evicted => obstacles::kill(&format!("a forked child is killed: {cause}")),
        Err(cause) => process.stay_local(cause),
    }
    true
}
