//! The functions that start threads, and those that need a process to have only one.
//!
//! The eviction thread must not change what the program observes. It exits with the program's last thread, so that the process
//! does, and it is absent while the program enters a namespace.

use std::ffi::{c_int, c_void};

use crate::evictor::joining::Welcome;
use crate::evictor::{self, Origin};
use crate::job::state::{Access, Phase, STATE};
use crate::job::thread_count;
use crate::next_function::{Body, PTHREAD_CREATE, SETNS, THRD_CREATE, UNSHARE};
use crate::runtime::obstacles;
use crate::{gate, start};

/// `pthread_exit` may unwind through this.
extern "C-unwind" fn begin_thread(start: *mut c_void) -> *mut c_void {
    // SAFETY: `start_counted` has made it for this thread.
    let (body, argument) = *unsafe { Box::from_raw(start.cast::<(Body, *mut c_void)>()) };
    thread_count::subtract_at_exit();
    // SAFETY: this has no conditions.
    let record = unsafe { libc::pthread_self() };
    if let Some(access) = Access::shared() {
        access.process(|process| process.mappings.has(record) && process.paged_threads.insert(record));
    }
    body(argument)
}

/// Starts a thread with `create`, which returns 0 if it succeeds.
fn start_counted(body: Body, argument: *mut c_void, create: impl FnOnce(Body, *mut c_void) -> c_int) -> c_int {
    start::once();
    gate::arm_early();
    if STATE.job.get().is_none() {
        return create(body, argument);
    }
    thread_count::add();
    let start = Box::into_raw(Box::new((body, argument)));
    let failed = create(begin_thread, start.cast());
    if failed != 0 {
        // SAFETY: no thread has taken it.
        drop(unsafe { Box::from_raw(start) });
        thread_count::subtract();
    }
    failed
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    id: *mut libc::pthread_t,
    attributes: *const libc::pthread_attr_t,
    body: Body,
    argument: *mut c_void,
) -> c_int {
    // SAFETY: the caller's promise.
    start_counted(body, argument, |body, argument| unsafe { PTHREAD_CREATE.get()(id, attributes, body, argument) })
}

/// The body returns an `int`, in the register in which others return a pointer.
#[unsafe(no_mangle)]
unsafe extern "C" fn thrd_create(id: *mut libc::pthread_t, body: Body, argument: *mut c_void) -> c_int {
    // SAFETY: the caller's promise.
    start_counted(body, argument, |body, argument| unsafe { THRD_CREATE.get()(id, body, argument) })
}

fn without_evictor(is_needed: bool, call: impl FnOnce() -> c_int) -> c_int {
    let Some(access) = (is_needed && thread_count::is_one() && evictor::dismiss()).then(Access::shared).flatten()
    else {
        return call();
    };
    // Afterwards, the pager's socket may be in another network namespace.
    let welcome = access.process(|_| Welcome::request_as_known());
    let result = call();
    access.process(|process| {
        let Some(membership) = process.membership else { return };
        let welcome = welcome.map_err(|error| obstacles::explain(&error));
        match welcome.and_then(|welcome| evictor::start(process, Origin::Known(&welcome, membership))) {
            Ok(true) => process.start_paging(),
            // Its evicted pages would read as zeros if the pager is killed.
            Err(cause) if process.phase == Phase::Evicted => {
                obstacles::stop(&format!(
                    "it has evicted memory, and cannot rejoin its job in a new namespace: {cause}"
                ));
            }
            Ok(false) | Err(_) => {}
        }
    });
    result
}

#[unsafe(no_mangle)]
extern "C" fn unshare(flags: c_int) -> c_int {
    let unshare = UNSHARE.get();
    without_evictor(
        flags & (libc::CLONE_NEWUSER | libc::CLONE_THREAD | libc::CLONE_SIGHAND | libc::CLONE_VM) != 0,
        || unshare(flags),
    )
}

#[unsafe(no_mangle)]
extern "C" fn setns(file: c_int, kinds: c_int) -> c_int {
    let setns = SETNS.get();
    without_evictor(kinds == 0 || kinds & (libc::CLONE_NEWUSER | libc::CLONE_NEWNS | libc::CLONE_NEWTIME) != 0, || {
        setns(file, kinds)
    })
}
