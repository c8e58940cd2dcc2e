//! Forks of a process whose pager the kernel does not tell of them: without `CAP_SYS_PTRACE`, or on an older kernel.
//!
//! A child's missing pages read as zeros until it has registered a userfaultfd of its own, which [`crate::child_threads`] does in
//! the first fork handler. Three things make that safe:
//!
//! * Evicted memory is kept from children, except between the handlers here. The child of a raw `clone` gets SIGSEGV.
//! * What the C library touches before that handler is [made resident](crate::fork_footprint), and no page goes missing meanwhile.
//! * The child checks that it has no page that its parent lacks. If it has, the C library has read zeros, and it exits.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use weft_pager::{Change, FORKS};
use weft_sys::granted_files::USERFAULTFD;
use weft_sys::memory::Span;
use weft_sys::uffd::{Features, Uffd};

use crate::child_threads::Announcements;
use crate::obstacles::{self, warn};
use crate::resident_record::ResidentRecord;
use crate::{child_threads, fork_footprint, growth, page_properties, reserved_range, set_errno, threads};

/// How long a fork waits for the changes in progress. Each takes microseconds, unless a signal handler has jumped out of it.
const GATE_PATIENCE: Duration = Duration::from_secs(30);

/// Whether this process or an ancestor has a pager that needs announcements.
static ARE_NEEDED: AtomicBool = AtomicBool::new(false);
/// How much of the room, from its beginning on, this process's parent has kept from children.
static INHERITED_KEPT: AtomicU64 = AtomicU64::new(0);
/// The network namespace in which the first such pager listens for children; 0 if that is unknown.
static NETWORK: AtomicU64 = AtomicU64::new(0);

/// A fork in progress.
#[derive(Clone, Copy)]
struct Fork {
    kept: u64,
    signals: libc::sigset_t,
    record: Option<ResidentRecord>,
    announcements: Announcements,
}

thread_local! {
    static FORK: Cell<Option<Fork>> = const { Cell::new(None) };
    /// In the parent: the last fork, until [`conclude`].
    static LAST_FORK: Cell<Option<Fork>> = const { Cell::new(None) };
}

/// This process has such a pager from now on.
pub fn begin() {
    if !ARE_NEEDED.swap(true, Ordering::SeqCst) {
        NETWORK.store(network_namespace().unwrap_or(0), Ordering::Relaxed);
    }
}

fn network_namespace() -> Option<u64> {
    rustix::fs::stat(c"/proc/thread-self/ns/net").ok().map(|found| found.st_ino)
}

/// Keeps other threads from forking while the caller changes which pages of the room a child would get.
pub fn exclude() -> Option<Change<'static>> {
    ARE_NEEDED.load(Ordering::SeqCst).then(|| FORKS.enter())
}

/// How much of the room, from its beginning on, is kept from children that are not announced.
pub fn kept_bytes() -> u64 {
    if FORKS.is_keeping() { growth::handed_over_bytes() } else { INHERITED_KEPT.load(Ordering::Relaxed) }
}

/// Checks that a child could register its memory.
///
/// # Errors
/// Why not, for people.
pub fn admit() -> Result<(), &'static str> {
    if kept_bytes() == 0 {
        return Ok(());
    }
    if !growth::announced_pages().is_none_or(child_threads::add_ancestor) {
        return Err("too many of its ancestors have paged memory of their own; raise --local");
    }
    if network_namespace().is_some_and(|now| ![0, now].contains(&NETWORK.load(Ordering::Relaxed))) {
        return Err(
            "part of its memory is compressed or remote, and a child cannot reach that from another network namespace; \
            fork before entering the namespace, or raise --local",
        );
    }
    let is_allowed = || match Uffd::open(Features::NONE) {
        Ok(uffd) => uffd.kernel_faults(),
        Err(error) => error.kind() != std::io::ErrorKind::PermissionDenied,
    };
    if weft_sys::call_pins::are_in_use() || USERFAULTFD.was_granted() || is_allowed() {
        return Ok(());
    }
    Err(
        "part of its memory is compressed or remote, and it has dropped the permission to use userfaultfd, which a child needs; \
        set vm.unprivileged_userfaultfd=1, or raise --local",
    )
}

/// Called before each fork, after the handlers of the program and its libraries.
pub fn prepare() {
    let is_quiet = FORKS.close(GATE_PATIENCE);
    let kept = kept_bytes();
    if kept == 0 {
        return;
    }
    if !is_quiet || !growth::announced_pages().is_none_or(child_threads::add_ancestor) {
        return warn("a forked child does not get the paged memory of its parent, and crashes if it touches that");
    }
    // A handler that ran in the child before it has registered its memory would read zeros.
    let signals = threads::block_signals();
    fork_footprint::make_resident();
    let announcements = child_threads::announce_fork();
    own_parts(kept).into_iter().for_each(|part| drop(part.pass_to_children()));
    // SAFETY: the program has given this advice for these pages, which are mapped.
    page_properties::for_each_gap(|at, len| keep_from_children(unsafe { Span::from_raw(at.cast(), len) }));
    FORK.set(Some(Fork { kept, signals, record: ResidentRecord::map(kept), announcements }));
}

/// Called first in the parent after each fork, also after one that has failed.
pub fn end_in_parent() {
    let fork = FORK.take();
    if let Some(Fork { kept, record, .. }) = fork {
        let parts = own_parts(kept);
        record.into_iter().for_each(|record| record.write(&parts));
        LAST_FORK.replace(fork).and_then(|earlier| earlier.record).into_iter().for_each(ResidentRecord::unmap);
        parts.into_iter().for_each(keep_from_children);
    }
    FORKS.open();
    fork.inspect(|fork| threads::restore_signals(&fork.signals));
}

/// Called with the result of `fork`. In the parent, it returns once the child is served, because the program may stop it next, and
/// the pager would not wait for it for ever.
pub fn conclude(result: libc::pid_t) {
    let Some(Fork { record, announcements, .. }) = LAST_FORK.take() else { return };
    if result > 0 {
        record.into_iter().for_each(ResidentRecord::await_served);
    } else if result < 0 {
        let cause = std::io::Error::last_os_error().raw_os_error();
        announcements.into_iter().flatten().for_each(|announcement| drop(announcement.withdraw()));
        cause.into_iter().for_each(set_errno);
    }
    record.into_iter().for_each(ResidentRecord::unmap);
}

/// Called in each child, around `connect`, which registers its memory. It runs no signal handler until then.
pub fn end_in_child(connect: impl FnOnce()) {
    let Some(Fork { kept, signals, record, .. }) = FORK.take() else { return connect() };
    let parts = own_parts(kept);
    // First, because a pager may install pages at any time. The child connects all the same, or the pager would wait for it.
    let extra = record.and_then(|record| record.first_extra_page(&parts));
    connect();
    record.inspect(|record| record.note_served()).into_iter().for_each(ResidentRecord::unmap);
    if let Some(address) = extra {
        warn(&format!(
            "a forked child is killed: the C library has touched its evicted memory at {address:#x} before that could be served. \
             Run `weft run` as root on Linux 6.8 or newer, or raise --local"
        ));
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    }
    parts.into_iter().for_each(keep_from_children);
    INHERITED_KEPT.store(kept, Ordering::Relaxed);
    threads::restore_signals(&signals);
}

/// Makes a fork that the [gate](crate::gate) has intercepted. No handler runs for `_Fork` or a raw `clone`, so nobody could serve that
/// child: it gets all memory, once `end_paging` has fetched that.
#[cfg(target_arch = "x86_64")]
pub fn intercepted(end_paging: &dyn Fn(), fork: &dyn Fn() -> i64) -> i64 {
    if FORKS.is_closed_by_this_thread() {
        return fork();
    }
    FORKS.close(GATE_PATIENCE);
    if kept_bytes() > 0 {
        // A hand-over in progress may wait for the gate, and must learn that paging ends.
        FORKS.open();
        end_paging();
        FORKS.close(GATE_PATIENCE);
    }
    let parts = own_parts(kept_bytes());
    for part in &parts {
        // What cannot be read has not come back, and must not become zeros.
        let missing = part.missing_parts().unwrap_or_else(|_| vec![*part]);
        let _ = part.pass_to_children();
        missing.into_iter().for_each(keep_from_children);
    }
    // SAFETY: the program has given this advice for these pages, which are mapped.
    page_properties::for_each_gap(|at, len| keep_from_children(unsafe { Span::from_raw(at.cast(), len) }));
    let result = fork();
    if result == 0 {
        // Another thread may have held the lock of this library's heap.
        std::mem::forget(parts);
        FORKS.begin_anew();
        INHERITED_KEPT.store(0, Ordering::Relaxed);
        child_threads::forget_ancestors();
    } else {
        parts.into_iter().for_each(keep_from_children);
        FORKS.open();
    }
    result
}

/// Stops the process if that fails, because a child would read the evicted pages as zeros.
fn keep_from_children(part: Span) {
    // `madvise` also fails for a range with a hole, after it has advised the rest.
    // SAFETY: this only looks the range up.
    let has_hole = || unsafe { libc::syscall(libc::SYS_msync, part.base(), part.len(), libc::MS_ASYNC) } != 0;
    if let Err(error) = part.keep_from_children()
        && !(error.raw_os_error() == Some(libc::ENOMEM) && has_hole())
    {
        obstacles::stop(&format!(
            "its evicted memory cannot be withheld from forked children (MADV_DONTFORK: {error}); raise vm.max_map_count, \
             or allow that call"
        ));
    }
}

fn own_parts(until: u64) -> Vec<Span> {
    // SAFETY: the room is never unmapped.
    reserved_range::own_parts(unsafe { Span::from_raw(reserved_range::at(0), until as usize) })
}
