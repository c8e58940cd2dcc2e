//! Tells the user why a process's memory cannot be served, by the actual cause.

use std::io;

use rustix::process::{Resource, Rlimit, Signal, getpid, getrlimit, kill_process, setrlimit};

/// The descriptors that an eviction thread needs. It has a table of its own, but the process's limit.
const FILES_MIN: u64 = 32;

pub fn warn(what: &str) {
    let line = format!("weft: {what}\n");
    let _ = crate::runtime::threads::outside_gate(|| rustix::io::write(rustix::stdio::stderr(), line.as_bytes()));
}

/// Ends a process that cannot continue correctly.
pub fn stop(cause: &str) {
    const STOPPED: libc::c_int = 125;
    warn(&format!("the program is stopped, because {cause}"));
    // SAFETY: this ends the process.
    unsafe { libc::syscall(libc::SYS_exit_group, STOPPED) };
}

/// Kills a process whose memory is lost.
pub fn kill(message: &str) {
    warn(message);
    let _ = kill_process(getpid(), Signal::KILL);
    // SAFETY: this ends the process. The first of a PID namespace ignores its own signal.
    unsafe { libc::syscall(libc::SYS_exit_group, 128 + libc::SIGKILL) };
}

/// Prints that this process's memory stays local.
pub fn report(cause: &str) {
    let name = std::env::args_os().next().unwrap_or_default();
    warn(&format!("the memory of {} stays local: {cause}", name.display()));
}

/// Fails if an eviction thread could not open its files.
pub fn check_file_limit() -> Result<(), String> {
    getrlimit(Resource::Nofile).maximum.filter(|limit| *limit < FILES_MIN).map_or(Ok(()), |limit| {
        Err(format!("it may open only {limit} files (RLIMIT_NOFILE), and paging needs {FILES_MIN}; raise `ulimit -n`"))
    })
}

/// Raises a soft limit that is too low for that, until it is dropped.
pub struct RaisedFileLimit(Option<Rlimit>);

impl RaisedFileLimit {
    pub fn new() -> Result<Self, String> {
        check_file_limit()?;
        let low = Some(getrlimit(Resource::Nofile)).filter(|limit| limit.current.is_some_and(|it| it < FILES_MIN));
        Ok(Self(low.filter(|low| setrlimit(Resource::Nofile, Rlimit { current: Some(FILES_MIN), ..*low }).is_ok())))
    }

    /// Raises it to the hard limit.
    pub fn to_maximum() -> Self {
        let low = getrlimit(Resource::Nofile);
        Self(setrlimit(Resource::Nofile, Rlimit { current: low.maximum, ..low }).ok().map(|()| low))
    }
}

impl Drop for RaisedFileLimit {
    fn drop(&mut self) {
        self.0.into_iter().for_each(|low| _ = setrlimit(Resource::Nofile, low));
    }
}

/// An error from starting the eviction thread, with the limit that caused it.
pub fn explain(error: &io::Error) -> String {
    let text = error.to_string();
    // Some errors keep the kernel's only as text.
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
