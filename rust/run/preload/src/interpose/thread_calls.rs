//! The functions that start threads, and those that need a process to have only one.
//!
//! The agent must not change what the program observes. It exits with the program's last thread, so that the process does, and
//! it is absent while the program enters a namespace.

use std::ffi::{c_int, c_void};
use std::sync::atomic::Ordering;

use crate::agent::joining::Welcome;
use crate::agent::{self, Origin};
use crate::interpose::program_heap;
use crate::job::state::{Access, STATE, job};
use crate::runtime::threads::{self, Body};
use crate::{gate, next_function};

/// Creates the key whose destructor runs when a counted thread exits.
pub fn create_exit_key() -> Option<libc::pthread_key_t> {
    extern "C" fn at_exit(_: *mut c_void) {
        if STATE.thread_count.fetch_sub(1, Ordering::SeqCst) == 1 {
            agent::dismiss();
        }
    }
    let mut key = 0;
    // SAFETY: the key is a live value, and the destructor lives as long as the process.
    (unsafe { libc::pthread_key_create(&raw mut key, Some(at_exit)) } == 0).then_some(key)
}

/// Called at the start, and in each forked child.
pub fn count_only_this_thread() {
    STATE.thread_count.store(1, Ordering::SeqCst);
    uncount_at_exit();
}

fn uncount_at_exit() {
    // SAFETY: the key exists, and any value but null has its destructor called.
    unsafe { libc::pthread_setspecific(job().exit_key, (&raw const STATE).cast()) };
}

/// `pthread_exit` may unwind through this.
extern "C-unwind" fn begin_thread(start: *mut c_void) -> *mut c_void {
    // SAFETY: `pthread_create` below has made it for this thread.
    let (body, argument) = *unsafe { Box::from_raw(start.cast::<(Body, *mut c_void)>()) };
    program_heap::serve_this_thread();
    uncount_at_exit();
    // SAFETY: this has no conditions.
    let record = unsafe { libc::pthread_self() };
    if let Some(access) = Access::shared() {
        access.process(|process| process.mappings.has(record) && process.paged_threads.insert(record));
    }
    body(argument)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    id: *mut libc::pthread_t,
    attributes: *const libc::pthread_attr_t,
    body: Body,
    argument: *mut c_void,
) -> c_int {
    let create = threads::CREATE.get();
    gate::arm_early();
    if STATE.job.get().is_none() {
        // SAFETY: the caller's promise.
        return unsafe { create(id, attributes, body, argument) };
    }
    STATE.thread_count.fetch_add(1, Ordering::SeqCst);
    let start = Box::into_raw(Box::new((body, argument)));
    // SAFETY: the caller's promise; the new thread takes the box.
    let failed = unsafe { create(id, attributes, begin_thread, start.cast()) };
    if failed != 0 {
        // SAFETY: no thread has taken it.
        drop(unsafe { Box::from_raw(start) });
        STATE.thread_count.fetch_sub(1, Ordering::SeqCst);
    }
    failed
}

fn without_agent(is_needed: bool, call: impl FnOnce() -> c_int) -> c_int {
    let is_alone = STATE.thread_count.load(Ordering::SeqCst) == 1;
    let Some(access) = (is_needed && is_alone && agent::dismiss()).then(Access::shared).flatten() else {
        return call();
    };
    // Afterwards, the pager's socket may be in another network namespace.
    let welcome = access.process(|_| Welcome::request(None));
    let result = call();
    access.process(|process| {
        if let (Ok(welcome), Some(membership)) = (welcome, process.membership)
            && agent::start(process, Origin::Known(&welcome, membership)) == Ok(true)
        {
            process.start_paging();
        }
    });
    result
}

#[unsafe(no_mangle)]
extern "C" fn unshare(flags: c_int) -> c_int {
    let unshare: extern "C" fn(c_int) -> c_int = next_function(c"unshare");
    without_agent(
        flags & (libc::CLONE_NEWUSER | libc::CLONE_THREAD | libc::CLONE_SIGHAND | libc::CLONE_VM) != 0,
        || unshare(flags),
    )
}

#[unsafe(no_mangle)]
extern "C" fn setns(file: c_int, kinds: c_int) -> c_int {
    let setns: extern "C" fn(c_int, c_int) -> c_int = next_function(c"setns");
    without_agent(kinds == 0 || kinds & (libc::CLONE_NEWUSER | libc::CLONE_NEWNS | libc::CLONE_NEWTIME) != 0, || {
        setns(file, kinds)
    })
}
