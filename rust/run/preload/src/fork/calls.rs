//! The functions that fork. They fail where a child could not be served.

use std::ffi::{c_char, c_int};
use std::io::ErrorKind::{ConnectionRefused, PermissionDenied};

use super::file_limit::beyond_file_limit;
use super::{child_start, deferred_signals};
use crate::evictor::joining::Welcome;
use crate::job::state::{Access, Phase, Process};
use crate::next_function::{DAEMON, FORK, FORK_WITHOUT_HANDLERS, FORKPTY};
use crate::runtime::obstacles;
use crate::set_errno;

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
    let join = || Welcome::request(None).and_then(|welcome| needs_privilege.then(|| welcome.open_uffd()).transpose());
    match beyond_file_limit(join) {
        // A reported child that cannot reach the pager is served, but its evicted pages would read as zeros if that is killed.
        Err(error) if process.phase == Phase::Evicted || error.kind() == std::io::ErrorKind::Other => {
            let number =
                if matches!(error.kind(), ConnectionRefused | PermissionDenied) { libc::EPERM } else { libc::EAGAIN };
            Err((obstacles::explain(&error), number))
        }
        _ => Ok(()),
    }
}

fn fork_if_served(fork: impl FnOnce() -> c_int) -> c_int {
    if let Some(Err((cause, number))) = Access::shared().map(|access| access.process(rehearse)) {
        obstacles::warn(&format!("the program cannot fork, because its child could not be paged: {cause}"));
        set_errno(number);
        return -1;
    }
    deferred_signals::around(fork)
}

/// The same, for a function that returns the child's id to the parent.
fn fork_and_return(fork: impl FnOnce() -> libc::pid_t) -> libc::pid_t {
    let is_member = Access::shared().is_some_and(|access| access.process(|it| it.active_membership().is_some()));
    if is_member { child_start::around(|| fork_if_served(fork)) } else { fork_if_served(fork) }
}

#[unsafe(no_mangle)]
extern "C" fn fork() -> libc::pid_t {
    fork_and_return(|| FORK.get()())
}

/// Forks without the program's fork handlers.
///
/// A child with evicted pages needs an eviction thread, and only the C library's `fork` leaves it able to start that thread.
#[unsafe(export_name = "_Fork")]
extern "C" fn fork_without_handlers() -> libc::pid_t {
    let Some(original) = FORK_WITHOUT_HANDLERS.if_found() else { return fork() };
    // The gate sees the system call, and ends paging.
    let access = (!weft_sys::call_pins::are_in_use()).then(Access::shared).flatten();
    if access.as_ref().is_none_or(|access| access.process(|process| process.phase != Phase::Evicted)) {
        // The access delays the first eviction.
        return original();
    }
    drop(access);
    if super::has_program_handlers() {
        obstacles::warn(
            "the program cannot call `_Fork`: it has evicted memory, which only `fork` passes on, and fork handlers, which \
             `_Fork` must not run; call `fork`, raise --local, or use `weft run --swap`",
        );
        set_errno(libc::ENOMEM);
        return -1;
    }
    fork()
}

/// Forks inside the C library, as `daemon` does.
#[unsafe(no_mangle)]
unsafe extern "C" fn forkpty(
    terminal: *mut c_int,
    name: *mut c_char,
    settings: *const libc::termios,
    size: *const libc::winsize,
) -> libc::pid_t {
    // SAFETY: the caller's promise.
    fork_and_return(|| unsafe { FORKPTY.get()(terminal, name, settings, size) })
}

#[unsafe(no_mangle)]
extern "C" fn daemon(stays_in_folder: c_int, keeps_streams: c_int) -> c_int {
    fork_if_served(|| DAEMON.get()(stays_in_folder, keeps_streams))
}
