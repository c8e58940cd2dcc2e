//! The functions that fork. They fail where a child could not be served.

use std::ffi::{c_char, c_int};
use std::io::ErrorKind::{ConnectionRefused, PermissionDenied};

use super::deferred_signals;
use super::libc_footprint::{_IO_list_lock, _IO_list_unlock};
use crate::agent::joining::Welcome;
use crate::job::state::{Access, Phase, Process};
use crate::runtime::obstacles;
use crate::{next_function, set_errno};

unsafe extern "C" {
    fn _IO_list_resetlock();
}

/// Tries what the child will have to do, because a fork handler cannot fail. Returns the cause and the error number.
fn rehearse(process: &mut Process) -> Result<(), (String, c_int)> {
    let Some(parent) = process.active_membership().filter(|it| it.reports_forks || process.phase == Phase::Evicted)
    else {
        return Ok(());
    };
    if !parent.reports_forks {
        obstacles::check_file_limit().map_err(|cause| (cause, libc::EAGAIN))?;
    }
    let needs_privilege = !parent.reports_forks && !weft_sys::call_pins::are_in_use();
    match Welcome::request(None).and_then(|welcome| needs_privilege.then(|| welcome.open_uffd()).transpose()) {
        // Only a refusal by the pager keeps it from serving a reported child.
        Err(error) if !parent.reports_forks || error.kind() == std::io::ErrorKind::Other => {
            let number =
                if matches!(error.kind(), ConnectionRefused | PermissionDenied) { libc::EPERM } else { libc::EAGAIN };
            Err((obstacles::explain(&error), number))
        }
        _ => Ok(()),
    }
}

/// A fork holds the locks of all open streams and of the heap. The C library takes them in this order only for its own heap;
/// in the other order, a thread that reads a line while another one flushes all streams would wait for ever.
fn fork_if_served(fork: impl FnOnce() -> c_int) -> c_int {
    if let Some(Err((cause, number))) = Access::shared().map(|access| access.process(rehearse)) {
        obstacles::warn(&format!("the program cannot fork, because its child could not be paged: {cause}"));
        set_errno(number);
        return -1;
    }
    deferred_signals::around(|| {
        // SAFETY: the lock can be taken again by the thread that has it.
        unsafe { _IO_list_lock() };
        let child = fork();
        // SAFETY: this thread has it. The C library resets it in the child only if the parent had several threads.
        unsafe { if child == 0 { _IO_list_resetlock() } else { _IO_list_unlock() } };
        child
    })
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
    fork_if_served(|| daemon(stays_in_folder, keeps_streams))
}
