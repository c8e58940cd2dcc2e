//! Arms the [gate](weft_gate) for users whose system calls cannot wait for missing pages, and tells them where it ends paging.
//!
//! Only a thread itself can enter the gate, and its children follow. So the gate is armed as late as the process has one thread: when
//! it starts a second, loads a library, or grows. Short commands never pay for it.

#![cfg_attr(not(target_arch = "x86_64"), allow(dead_code, unused_imports, reason = "only x86-64 has a gate"))]

use std::ffi::{CStr, c_int};
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use weft_run_protocol::Request;
use weft_sys::io_rings::IoRings;
use weft_sys::{loaded_objects, memory_left_for_others};

use crate::job::state::{Access, Phase, Process, STATE, job};
use crate::runtime::barrier::Barrier;
use crate::runtime::{obstacles, threads, variables};
use crate::{gate_stress, set_errno};

/// The buffers of one process's calls may pin this part of the job's limit.
const PINNABLE_PART: u64 = 32;
/// With these, the C library starts threads past `pthread_create`.
const THREAD_STARTERS: [&[u8]; 6] = [b"clone", b"timer_create", b"mq_notify", b"getaddrinfo_a", b"aio_", b"lio_listio"];
const DEBUGGERS: [&[u8]; 3] = [b"gdb", b"lldb", b"dlv"];
const REMEDY: &str = "ask an administrator for `sysctl vm.unprivileged_userfaultfd=1`";
/// A program may repeat a refused call for each of its files.
const REPORTED_REFUSALS_MAX: u64 = 5;

static REFUSALS: AtomicU64 = AtomicU64::new(0);
/// Whether this process has a gate, or needs none; otherwise why it cannot be paged.
static ARMED: OnceLock<Result<(), String>> = OnceLock::new();

/// `weft run` sets this variable. It is read anew, because a library's constructor may start threads before this one's has run.
fn is_wanted() -> bool {
    std::env::var_os("WEFT_RUN_GATE").is_some_and(|value| value == "on" || value == "stress")
}

/// Called before the program's own code.
pub fn begin() {
    if !is_wanted() {
        return;
    }
    #[cfg(target_arch = "x86_64")]
    threads::as_ours(crate::interpose::file_calls::look_up);
    let own = loaded_objects::base_of(begin as *const _);
    let starts_threads = |name: &CStr| THREAD_STARTERS.iter().any(|each| name.to_bytes().starts_with(each));
    let mut is_needed = false;
    loaded_objects::for_each(|object| {
        is_needed |= object.base != own && object.imports().any(|one| !one.is_defined && starts_threads(one.name));
    });
    if is_needed {
        arm_early();
    }
}

/// Called before a thread is started, or a library is loaded that may start one.
pub extern "C" fn arm_early() {
    if ARMED.get().is_none() {
        let _signals = threads::BlockedSignals::new();
        let _ = arm();
    }
}

/// Arms the gate if this user needs it, unless that was tried. Returns why the process cannot be paged, with the remedy.
pub fn arm() -> Result<(), String> {
    let arm = || if is_wanted() { arm_only_thread().map_err(|cause| format!("{cause}; {REMEDY}")) } else { Ok(()) };
    threads::as_ours(|| ARMED.get_or_init(arm).clone())
}

fn arm_only_thread() -> Result<(), String> {
    // A child of `vfork` would arm only itself, and its parent would find the gate's records.
    if STATE.job.get().is_some_and(|job| !job.is_owner()) {
        return Err("it has grown in a child that `fork` has not created".to_owned());
    }
    // A folder has a link from itself, from its parent, and from each folder in it.
    match rustix::fs::stat(c"/proc/self/task") {
        Ok(found) if found.st_nlink == 3 => {}
        Ok(_) => return Err("it has a thread whose system calls cannot be intercepted".to_owned()),
        Err(error) => return Err(format!("it cannot read /proc/self/task ({error})")),
    }
    if is_debugged() {
        return Err("it runs in a debugger, which would stop at each intercepted system call".to_owned());
    }
    if IoRings::open().are_in_use() {
        return Err("it uses io_uring, whose buffers cannot be pinned".to_owned());
    }
    #[cfg(target_arch = "x86_64")]
    if !crate::exec::filters::are_likely() {
        crate::interpose::file_calls::redirect();
    }
    #[cfg(target_arch = "x86_64")]
    weft_gate::arm(weft_gate::Hooks {
        warn: |what| as_hook(|| obstacles::warn(&what.to_string())),
        refused: |call, error| as_hook(|| refused(call, error)),
        pinnable_bytes: || STATE.job.get().map_or(0, |job| job.local_bytes / PINNABLE_PART),
        has_lost_page: || STATE.job.get().is_some_and(|job| job.mailbox().has_lost_page.load(Ordering::SeqCst)),
        can_end_paging: |unknown| as_hook(|| can_end_paging(&describe(unknown))),
        end_paging: |unknown| as_hook(|| end_paging(&describe(unknown))),
        fork: intercept_fork,
        change_mappings: intercept_change,
        avoids_refusals: !variables::carried().is_empty(),
        before_call: gate_stress::begin(),
    })
    .map_err(|error| format!("its system calls cannot be intercepted ({error})"))?;
    Ok(())
}

/// Calls `body` in place of a system call, which neither changes `errno` nor acts on a cancellation.
fn as_hook<T>(body: impl FnOnce() -> T) -> T {
    let error = io::Error::last_os_error().raw_os_error();
    let result = threads::as_ours(body);
    error.into_iter().for_each(set_errno);
    result
}

/// No handler runs for `_Fork` or a raw `clone`, so nobody could serve that child. It gets all memory, once that is resident.
fn intercept_fork(end_paging: &dyn Fn(), fork: &dyn Fn() -> i64) -> i64 {
    let Some(access) = (!Barrier::is_held()).then(Access::exclusive).flatten() else { return fork() };
    if access.process(|process| process.phase == Phase::Evicted) {
        end_paging();
    }
    let result = fork();
    if result == 0 {
        // SAFETY: the child has only this thread, which has closed it.
        unsafe { STATE.barrier.forget_other_threads() };
    }
    result
}

/// A raw `mprotect` or `madvise` waits for evictions and forks, as the C library's does.
fn intercept_change(may_wipe: bool, call: &dyn Fn() -> i64) -> i64 {
    let access = (!Barrier::is_held() && !threads::is_ours()).then(Access::shared).flatten();
    STATE.may_have_raw_advice.fetch_or(may_wipe && access.is_some(), Ordering::Relaxed);
    call()
}

/// A debugger stops at each SIGSYS, and cannot read evicted pages.
fn is_debugged() -> bool {
    let status = std::fs::read("/proc/self/status").unwrap_or_default();
    let tracer =
        String::from_utf8_lossy(&status).lines().find_map(|it| it.strip_prefix("TracerPid:")?.trim().parse().ok());
    let name = tracer.filter(|tracer: &u32| *tracer != 0).and_then(|it| std::fs::read(format!("/proc/{it}/comm")).ok());
    name.is_some_and(|name| DEBUGGERS.iter().any(|prefix| name.starts_with(prefix)))
}

fn refused(call: &str, error: c_int) {
    let error = io::Error::from_raw_os_error(error);
    obstacles::warn(&format!("paging without privileges refuses {call}: {error}. If the program needs it, {REMEDY}"));
}

#[cfg(target_arch = "x86_64")]
fn describe(unknown: weft_gate::Unknown) -> String {
    use weft_gate::Unknown;
    let name_of = |file: c_int| {
        std::fs::read_link(format!("/proc/thread-self/fd/{file}"))
            .map_or_else(|_| format!("file descriptor {file}"), |path| path.display().to_string())
    };
    match unknown {
        Unknown::Call(libc::SYS_ptrace, _) => "ptrace (a tracer sees SIGSYS at each system call)".to_owned(),
        Unknown::Call(_, Some(name)) => format!("the system call {name}"),
        Unknown::Call(number, None) => format!("system call {number}"),
        Unknown::Command(call, command, None) => format!("{call} {command:#x}"),
        Unknown::Command(call, command, Some(file)) => format!("{call} {command:#x} on {}", name_of(file)),
        Unknown::Fork => "`clone` or `_Fork` instead of `fork`".to_owned(),
        Unknown::Write(file) => format!("the device {}", name_of(file)),
    }
}

/// Why the evicted pages cannot all be fetched, if they cannot.
fn shortage(process: &mut Process) -> Option<String> {
    let absent_bytes = (process.phase == Phase::Evicted).then(|| job().call(Request::CountEvicted))?;
    let spare_bytes = memory_left_for_others::memory(Path::new("/")).map_or(0, |memory| memory.spare());
    let (absent, spare) = (absent_bytes >> 20, spare_bytes >> 20);
    (absent_bytes > spare_bytes)
        .then(|| format!("its {absent} MiB of evicted memory do not fit into the {spare} MiB that are free"))
}

/// Whether all pages can be fetched, so that the program can use `what`. Warns if not.
fn can_end_paging(what: &str) -> bool {
    let Some(shortage) = Access::shared().and_then(|access| access.process(shortage)) else {
        return true;
    };
    if REFUSALS.fetch_add(1, Ordering::Relaxed) < REPORTED_REFUSALS_MAX {
        obstacles::warn(&format!(
            "paging without privileges refuses {what}, which needs the whole process resident: {shortage}. If the program \
             needs it, {REMEDY}"
        ));
    }
    false
}

/// Fetches all pages for good, because the program uses `what`. Ends the process if they do not fit.
fn end_paging(what: &str) {
    let cause = format!("it uses {what}, whose memory cannot be pinned without privileges; {REMEDY}");
    let Some(access) = Access::exclusive() else { return };
    access.process(|process| {
        if let Some(shortage) = shortage(process) {
            obstacles::stop(&format!("{shortage}: {cause}"));
        }
        if process.is_paged() {
            job().call(Request::Release);
        }
        process.stay_local(cause);
    });
}
