//! Tells the user why a process's memory cannot be served, by the actual cause.

use std::io;

use rustix::process::{Resource, getrlimit};

/// The files that the pager needs, with a few lenders. Its threads have a table of their own, but the process's limit.
pub const FILES_MIN: u64 = 32;

pub fn warn(what: &str) {
    let _ = rustix::io::write(rustix::stdio::stderr(), format!("weft: {what}\n").as_bytes());
}

/// Ends a process that cannot continue correctly.
pub fn stop(cause: &str) {
    const STOPPED: libc::c_int = 125;
    warn(&format!("the program is stopped, because {cause}"));
    // SAFETY: this ends the process.
    unsafe { libc::syscall(libc::SYS_exit_group, STOPPED) };
}

/// Prints that this process's memory stays local.
pub fn report(cause: &str) {
    let name = std::env::args_os().next().unwrap_or_default();
    warn(&format!("the memory of {} stays local: {cause}", name.display()));
}

/// Refuses a limit under which the pager could evict pages, and then fail to connect to their lender.
///
/// # Errors
/// Names the limit.
pub fn check_open_files() -> io::Result<()> {
    match getrlimit(Resource::Nofile).current {
        Some(limit) if limit < FILES_MIN => Err(io::Error::other(format!(
            "it may open only {limit} files (RLIMIT_NOFILE), and paging needs {FILES_MIN}; raise `ulimit -n`"
        ))),
        _ => Ok(()),
    }
}

/// An error from starting the pager, with the limit that caused it.
pub fn explain(error: &io::Error) -> String {
    let text = error.to_string();
    // The pager's errors keep the kernel's only as text.
    let is = |number| text.contains(&io::Error::from_raw_os_error(number).to_string());
    let limit = |resource| getrlimit(resource).current;
    let (name, flag, value) = match () {
        () if is(libc::EMFILE) => ("RLIMIT_NOFILE", 'n', limit(Resource::Nofile)),
        () if is(libc::EAGAIN) => {
            ("RLIMIT_NPROC", 'u', limit(Resource::Nproc).filter(|_| !rustix::process::getuid().is_root()))
        }
        () if is(libc::ENOMEM) => ("RLIMIT_DATA", 'd', limit(Resource::Data)),
        () => return text,
    };
    match value {
        Some(value) => format!("{text}; its {name} is {value}, so raise `ulimit -{flag}`"),
        None if is(libc::EAGAIN) => format!("{text}; raise its cgroup's task limit (pids.max)"),
        None => text,
    }
}
