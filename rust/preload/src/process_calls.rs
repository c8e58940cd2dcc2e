//! The functions with which programs start threads and processes and end themselves.

use std::cell::Cell;
use std::ffi::{c_char, c_int, c_void};

use crate::fork_footprint::{self, _IO_list_lock, _IO_list_unlock};
use crate::threads::{self, Body};
use crate::{
    announced_forks, gate, growth, next_function, obstacles, own_stacks, program_heap, program_threads, reserved_range,
    set_errno,
};

/// What a new thread of the program begins with. (`pthread_exit` may unwind through `begin_thread`.)
struct Begun {
    body: Body,
    argument: *mut c_void,
    is_ours: bool,
}

extern "C-unwind" fn begin_thread(begun: *mut c_void) -> *mut c_void {
    // SAFETY: `pthread_create` below made it for this thread.
    let begun = unsafe { Box::from_raw(begun.cast::<Begun>()) };
    let Begun { body, argument, is_ours } = *begun;
    if is_ours {
        threads::begin_own();
    } else {
        program_heap::serve_this_thread();
        program_threads::remove_at_exit();
        fork_footprint::note_this_thread();
    }
    drop(begun);
    body(argument)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    id: *mut libc::pthread_t,
    attributes: *const libc::pthread_attr_t,
    body: Body,
    argument: *mut c_void,
) -> c_int {
    let create = threads::real().create;
    gate::arm();
    if !reserved_range::is_reserved() {
        // SAFETY: the caller's promise.
        return unsafe { create(id, attributes, body, argument) };
    }
    let is_ours = threads::is_ours();
    if !is_ours {
        program_threads::add();
        growth::hold_back(0);
    }
    let begun = Box::into_raw(Box::new(Begun { body, argument, is_ours }));
    // SAFETY: the caller's promise; the new thread takes the box.
    let failed = unsafe {
        if is_ours {
            threads::with_own_stack(|attributes| create(id, attributes, begin_thread, begun.cast()))
        } else {
            create(id, attributes, begin_thread, begun.cast())
        }
    };
    if failed != 0 {
        // SAFETY: no thread has taken it.
        drop(unsafe { Box::from_raw(begun) });
        if !is_ours {
            program_threads::remove();
        }
    }
    failed
}

/// Rust calls this for threads that nobody waits for, as all of this library's are.
#[unsafe(no_mangle)]
extern "C" fn pthread_detach(id: libc::pthread_t) -> c_int {
    let failed = (threads::real().detach)(id);
    if threads::is_ours() {
        own_stacks::detach(id);
    }
    failed
}

unsafe extern "C" {
    fn _IO_list_resetlock();
}

/// Refuses to fork where a child could not be served.
///
/// A fork holds the locks of all open streams and of the heap. The C library takes them in this order only for its own heap;
/// in the other order, a thread that reads a line while another one flushes all streams would wait for ever.
fn fork_if_served(fork: impl FnOnce() -> c_int) -> c_int {
    let refusal = growth::admit_child().err().map(|cause| (cause, libc::EAGAIN));
    if let Some((cause, number)) = refusal.or_else(|| Some((announced_forks::admit().err()?.to_owned(), libc::EPERM))) {
        obstacles::warn(&format!("the program cannot fork: {cause}"));
        set_errno(number);
        return -1;
    }
    // SAFETY: the lock can be taken again by the thread that has it.
    unsafe { _IO_list_lock() };
    let child = fork();
    // SAFETY: this thread has it. The C library resets it in the child only if the parent had several threads.
    unsafe { if child == 0 { _IO_list_resetlock() } else { _IO_list_unlock() } };
    announced_forks::conclude(child);
    child
}

#[unsafe(no_mangle)]
extern "C" fn fork() -> libc::pid_t {
    let fork: extern "C" fn() -> libc::pid_t = next_function(c"fork");
    fork_if_served(|| fork())
}

/// Forks inside the C library, as `daemon` does.
#[unsafe(no_mangle)]
unsafe extern "C" fn forkpty(
    terminal: *mut c_int,
    name: *mut c_char,
    settings: *const libc::termios,
    size: *const libc::winsize,
) -> libc::pid_t {
    type ForkPty =
        unsafe extern "C" fn(*mut c_int, *mut c_char, *const libc::termios, *const libc::winsize) -> libc::pid_t;
    let forkpty: ForkPty = next_function(c"forkpty");
    // SAFETY: the caller's promise.
    fork_if_served(|| unsafe { forkpty(terminal, name, settings, size) })
}

#[unsafe(no_mangle)]
extern "C" fn daemon(stays_in_folder: c_int, keeps_streams: c_int) -> c_int {
    let daemon: extern "C" fn(c_int, c_int) -> c_int = next_function(c"daemon");
    IS_IN_DAEMON.set(true);
    let failed = fork_if_served(|| daemon(stays_in_folder, keeps_streams));
    IS_IN_DAEMON.set(false);
    failed
}

thread_local! {
    static IS_IN_DAEMON: Cell<bool> = const { Cell::new(false) };
}

/// Called in the parent after each fork. `daemon` then exits inside the C library, past [`_exit`].
pub fn after_fork() {
    if IS_IN_DAEMON.get() {
        growth::end();
    }
}

/// Children need this process until they have their pages.
#[unsafe(no_mangle)]
extern "C" fn _exit(status: c_int) -> ! {
    growth::end();
    // SAFETY: this ends the process.
    unsafe { libc::syscall(libc::SYS_exit_group, status) };
    unreachable!("the process has ended")
}

#[unsafe(no_mangle)]
extern "C" fn _Exit(status: c_int) -> ! {
    _exit(status)
}
