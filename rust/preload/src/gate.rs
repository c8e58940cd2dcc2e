//! Arms the [gate](weft_gate) for users whose system calls cannot wait for missing pages, and tells them where it ends paging.
//!
//! Only a thread itself can enter the gate, and its children follow. So the gate is armed as late as the process has one thread: when
//! it starts a second, loads a library, or grows. Short commands never pay for it.

#![cfg_attr(not(target_arch = "x86_64"), allow(dead_code, unused_imports, reason = "only x86-64 has a gate"))]

use std::ffi::{CStr, c_int};
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};

use weft_sys::io_rings::IoRings;
use weft_sys::loaded_objects;
use weft_sys::{call_pins, memory_left_for_others};

use crate::{gate_stress, obstacles, reserved_range, set_errno, threads};

/// With these, the C library starts threads past `pthread_create`.
const THREAD_STARTERS: [&[u8]; 7] =
    [b"clone", b"thrd_create", b"timer_create", b"mq_notify", b"getaddrinfo_a", b"aio_", b"lio_listio"];
const REMEDY: &str = "ask an administrator for `sysctl vm.unprivileged_userfaultfd=1`";
/// A program may repeat a refused call for each of its files.
const REPORTED_REFUSALS_MAX: u64 = 5;

static REFUSALS: AtomicU64 = AtomicU64::new(0);
/// Whether it is decided if this process has a gate.
static IS_DECIDED: AtomicBool = AtomicBool::new(false);
/// Why this process cannot be paged, or no longer.
static OBSTACLE: OnceLock<String> = OnceLock::new();
static PAGING: OnceLock<Paging> = OnceLock::new();

/// What the gate must know of this process's paging.
pub struct Paging {
    pub is_own_memory: fn() -> bool,
    pub absent_bytes: fn() -> u64,
    pub pinnable_bytes: fn() -> u64,
    /// The follower must learn of an [`obstacle`], and reports it. A forked child has none until it grows.
    pub has_follower: fn() -> bool,
    pub wake_follower: fn(),
}

/// Called before any page can be evicted.
pub fn tell(paging: Paging) {
    let _ = PAGING.set(paging);
}

/// `weft run` sets this variable. It is read anew, because a library's constructor may start threads before this one's has run.
fn is_wanted() -> bool {
    std::env::var_os("WEFT_RUN_GATE").is_some_and(|value| value == "on" || value == "stress")
}

/// Called before the program's own code, once there is a room.
pub fn begin() {
    if !is_wanted() {
        return;
    }
    let (base, len) = reserved_range::span();
    #[cfg(target_arch = "x86_64")]
    weft_gate::set_paged_range(base as u64..base as u64 + len as u64);
    let own = loaded_objects::base_of(begin as *const _);
    let starts_threads = |name: &CStr| THREAD_STARTERS.iter().any(|each| name.to_bytes().starts_with(each));
    let mut is_needed = false;
    loaded_objects::for_each(|object| {
        is_needed |= object.base != own && object.imports().any(|one| !one.is_defined && starts_threads(one.name));
    });
    if is_needed {
        arm();
    }
}

/// Called before a thread is started, or a library is loaded that may start one.
pub extern "C" fn arm() {
    if IS_DECIDED.load(Ordering::Relaxed) || IS_DECIDED.swap(true, Ordering::Relaxed) {
        return;
    }
    threads::as_ours(|| {
        if is_wanted()
            && let Err(cause) = arm_only_thread()
        {
            let _ = OBSTACLE.set(format!("{cause}; {REMEDY}"));
        }
    });
}

fn arm_only_thread() -> Result<(), String> {
    // A child of `vfork` would arm only itself, and its parent would find the gate's records.
    if PAGING.get().is_some_and(|paging| !(paging.is_own_memory)()) {
        return Err("it has grown in a child that `fork` has not created".to_owned());
    }
    // A folder has a link from itself, from its parent, and from each folder in it.
    match rustix::fs::stat(c"/proc/self/task") {
        Ok(found) if found.st_nlink == 3 => {}
        Ok(_) => return Err("it has a thread whose system calls cannot be intercepted".to_owned()),
        Err(error) => return Err(format!("it cannot read /proc/self/task ({error})")),
    }
    if IoRings::open().are_in_use() {
        return Err("it uses io_uring, whose buffers cannot be pinned".to_owned());
    }
    #[cfg(target_arch = "x86_64")]
    weft_gate::arm(weft_gate::Hooks {
        warn: |what| as_hook(|| obstacles::warn(&what.to_string())),
        refused: |call, error| as_hook(|| refused(call, error)),
        pinnable_bytes: || PAGING.get().map_or(0, |paging| (paging.pinnable_bytes)()),
        is_paged: |at| reserved_range::serves(at as *const u8),
        can_end_paging: |unknown| as_hook(|| can_end_paging(&describe(unknown))),
        end_paging: |unknown| as_hook(|| end_paging(&describe(unknown))),
        fork: crate::announced_forks::intercepted,
        before_call: gate_stress::begin(),
    })
    .map_err(|error| format!("its system calls cannot be intercepted ({error})"))?;
    Ok(())
}

/// Calls `body` in place of a system call, which neither changes `errno` nor acts on a cancellation.
fn as_hook<T>(body: impl FnOnce() -> T) -> T {
    const PTHREAD_CANCEL_DISABLE: c_int = 1;
    unsafe extern "C" {
        fn pthread_setcancelstate(state: c_int, before: *mut c_int) -> c_int;
    }
    let (error, mut state) = (io::Error::last_os_error().raw_os_error(), 0);
    // SAFETY: the state is a live value.
    unsafe { pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, &raw mut state) };
    let result = threads::as_ours(body);
    // SAFETY: as above.
    unsafe { pthread_setcancelstate(state, &raw mut state) };
    error.into_iter().for_each(set_errno);
    result
}

/// Why this process cannot be paged, or no longer, with the remedy.
pub fn obstacle() -> Option<&'static str> {
    // This fence and that in `end_paging` order the follower's hand-over with the end of paging.
    fence(Ordering::SeqCst);
    OBSTACLE.get().map(String::as_str)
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
fn shortage(paging: &Paging) -> Option<String> {
    let absent_bytes = (paging.absent_bytes)();
    let spare_bytes = memory_left_for_others::memory(Path::new("/")).map_or(0, |memory| memory.spare());
    let (absent, spare) = (absent_bytes >> 20, spare_bytes >> 20);
    (absent_bytes > spare_bytes)
        .then(|| format!("its {absent} MiB of evicted memory do not fit into the {spare} MiB that are free"))
}

/// Whether all pages can be fetched, so that the program can use `what`. Warns if not.
fn can_end_paging(what: &str) -> bool {
    let Some(shortage) = PAGING.get().filter(|_| call_pins::watched_until() > 0).and_then(shortage) else {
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

/// The gate is about to fetch all pages, because the program uses `what`. Ends the process if they do not fit.
fn end_paging(what: &str) {
    let cause = format!("it uses {what}, whose memory cannot be pinned without privileges; {REMEDY}");
    OBSTACLE.get_or_init(|| cause.clone());
    fence(Ordering::SeqCst);
    let Some(paging) = PAGING.get().filter(|_| call_pins::watched_until() > 0) else { return };
    if let Some(shortage) = shortage(paging) {
        obstacles::stop(&format!("{shortage}: {cause}"));
    }
    if (paging.has_follower)() { (paging.wake_follower)() } else { obstacles::report(&cause) }
}
