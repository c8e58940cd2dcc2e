//! Turns SIGSEGV into messages, as a userfaultfd does with page faults.
//!
//! The handler links a record on its own stack into the queue of the touched range, and sleeps until another thread gives
//! its verdict. It takes no lock and allocates nothing, so any code may fault, also on a small alternate stack.

use std::ffi::{c_int, c_void};
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::ptr::{NonNull, null_mut};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, AtomicU32, AtomicU64, AtomicUsize};

use rustix::fs::fstat;
use rustix::thread::futex;

use super::chaining;
use crate::fork::Process;
use crate::memory::{PAGE_BYTES, Span};
use crate::readiness::Waker;

/// Each range takes several threads and descriptors, so a process runs out of those first.
const RANGES_MAX: usize = 1024;
/// How many seconds a fault may stay unread. Once it is read, the pager's deadline applies.
const UNREAD_SECONDS_MAX: u32 = 60;
/// How many faults outside all ranges are repeated after a range was closed: more than a process has threads that could have
/// faulted there just before. A real crash is delayed by milliseconds.
const LATE_FAULTS_MAX: u32 = 4096;
/// `SEGV_ACCERR`, and `SEGV_MAPERR`, which gVisor reports in its place.
const FAULT_CODES: [c_int; 2] = [2, 1];
/// The states of a record before its [`Verdict`].
const UNREAD: u32 = 0;
const READ: u32 = 1;

// SAFETY: an entry has only atomics, and all zeros make it free.
static ENTRIES: [Entry; RANGES_MAX] = unsafe { std::mem::zeroed() };
static ENTRIES_USED: AtomicUsize = AtomicUsize::new(0);
static LATE_FAULTS: AtomicU32 = AtomicU32::new(0);

/// One range. The table is static, so that the handler needs no lock.
#[derive(Debug)]
struct Entry {
    /// The process that has taken the entry, and the one that it is open in, or 0. A forked child has neither.
    owner: AtomicU64,
    open_in: AtomicU64,
    start: AtomicU64,
    end: AtomicU64,
    eventfd: AtomicI32,
    /// If the program closes the eventfd, its number may become a file that must not be written.
    eventfd_inode: AtomicU64,
    /// How many threads are about to use the eventfd.
    visitors: AtomicUsize,
    newest: AtomicPtr<Record>,
    mappings: AtomicUsize,
    must_shrink: AtomicBool,
    refuses_discard: AtomicBool,
}

#[derive(Debug)]
struct Record {
    page: u64,
    write: bool,
    thread: u32,
    state: AtomicU32,
    older: AtomicPtr<Record>,
}

/// How a thread continues after its fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Verdict {
    /// It repeats the access.
    Retry = 2,
    /// It gets SIGBUS.
    Lost,
    /// The access is the program's error, and its own action for SIGSEGV is taken.
    Violation,
}

/// A thread that sleeps until [`resume`](Self::resume) is called.
#[derive(Debug)]
#[must_use]
pub struct Waiter {
    /// The address of the touched page.
    pub page: u64,
    /// Whether the access is known to be a write.
    pub write: bool,
    /// The kernel's id of the thread.
    pub thread: u32,
    state: NonNull<AtomicU32>,
}

// SAFETY: the state is atomic, and exists until the one `resume`.
unsafe impl Send for Waiter {}

impl Waiter {
    /// Wakes the thread.
    pub fn resume(self, verdict: Verdict) {
        // SAFETY: the record exists until this store. The kernel only uses its address, and futexes allow spurious wake-ups.
        unsafe {
            self.state.as_ref().store(verdict as u32, SeqCst);
            libc::syscall(libc::SYS_futex, self.state.as_ptr(), libc::FUTEX_WAKE | libc::FUTEX_PRIVATE_FLAG, 1);
        }
    }
}

/// The faults in one range. It holds at most one for each thread, and its descriptor is readable while it has any.
#[derive(Debug)]
pub struct FaultQueue {
    entry: &'static Entry,
    waker: Waker,
    process: Process,
}

impl FaultQueue {
    /// Receives the faults in `span` from now on.
    ///
    /// # Errors
    /// `ResourceBusy` if another queue has some of it; the process has too many ranges or descriptors.
    pub fn open(span: Span) -> io::Result<Self> {
        let (range, waker) = (span.base() as u64..span.base() as u64 + span.len() as u64, Waker::new()?);
        if is_paged(range.clone()) {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        let (process, inode) = (this_process(), fstat(&waker)?.st_ino);
        let index = ENTRIES.iter().position(|entry| entry.owner.swap(process, SeqCst) != process);
        let index = index.ok_or_else(|| io::Error::other(format!("{RANGES_MAX} are open already; close some")))?;
        let entry = &ENTRIES[index];
        if entry.open_in.swap(0, SeqCst) != 0 {
            // These were threads of the parent.
            entry.visitors.store(0, SeqCst);
        }
        entry.newest.store(null_mut(), SeqCst);
        entry.start.store(range.start, SeqCst);
        entry.end.store(range.end, SeqCst);
        entry.eventfd.store(waker.as_fd().as_raw_fd(), SeqCst);
        entry.eventfd_inode.store(inode, SeqCst);
        entry.mappings.store(0, SeqCst);
        entry.refuses_discard.store(false, SeqCst);
        entry.open_in.store(process, SeqCst);
        ENTRIES_USED.fetch_max(index + 1, SeqCst);
        chaining::install(handle, is_paged, refuses_discard);
        Ok(Self { entry, waker, process: Process::this() })
    }

    /// Makes the C library's `madvise` fail instead of discarding pages of the range.
    pub fn refuse_discard(&self) {
        self.entry.refuses_discard.store(true, SeqCst);
    }

    /// Takes the threads that have faulted since the last call, oldest first.
    pub fn take(&self) -> Vec<Waiter> {
        self.waker.clear();
        let (mut next, mut waiters) = (self.entry.newest.swap(null_mut(), SeqCst), Vec::new());
        // SAFETY: a record exists until its waiter is resumed.
        while let Some(Record { page, write, thread, state, older }) = unsafe { next.as_ref() } {
            state.store(READ, SeqCst);
            waiters.push(Waiter { page: *page, write: *write, thread: *thread, state: state.into() });
            next = older.load(SeqCst);
        }
        waiters.reverse();
        waiters
    }

    /// Records how many kernel mappings the range consists of. If all ranges together have more than `most`, the one with
    /// the most becomes readable and [must shrink](Self::must_shrink).
    pub fn count_mappings(&self, mappings: usize, most: usize) {
        self.entry.mappings.store(mappings, SeqCst);
        let count = |entry: &Entry| entry.mappings.load(SeqCst);
        if open_entries().map(count).sum::<usize>() > most
            && let Some(largest) = open_entries().max_by_key(|entry| count(entry))
        {
            largest.notify(|| !largest.must_shrink.swap(true, SeqCst));
        }
    }

    /// Whether the range was asked to use fewer mappings since the last call.
    pub fn must_shrink(&self) -> bool {
        self.entry.must_shrink.swap(false, SeqCst)
    }

    /// Stops receiving faults. The threads in the queue repeat their accesses.
    pub fn close(&self) {
        LATE_FAULTS.store(LATE_FAULTS_MAX, SeqCst);
        // Not 0 yet: a child that is forked now must reset the visitors.
        self.entry.open_in.store(u64::MAX, SeqCst);
        while self.entry.visitors.load(SeqCst) > 0 {
            std::thread::yield_now();
        }
        self.entry.open_in.store(0, SeqCst);
        self.take().into_iter().for_each(|waiter| waiter.resume(Verdict::Retry));
    }
}

impl AsFd for FaultQueue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.waker.as_fd()
    }
}

impl Drop for FaultQueue {
    fn drop(&mut self) {
        if self.process.is_this() {
            self.close();
            self.entry.owner.store(0, SeqCst);
        }
    }
}

impl Entry {
    fn overlaps(&self, range: &Range<u64>) -> bool {
        self.start.load(SeqCst) < range.end && range.start < self.end.load(SeqCst)
    }

    /// Calls `change` unless the entry is closed, and wakes its reader if that returns `true`. Returns whether it did.
    fn notify(&self, change: impl FnOnce() -> bool) -> bool {
        self.visitors.fetch_add(1, SeqCst);
        let has_changed = self.open_in.load(SeqCst) == this_process() && change();
        if has_changed {
            // SAFETY: closing waits for the visitors.
            let eventfd = unsafe { BorrowedFd::borrow_raw(self.eventfd.load(SeqCst)) };
            let is_ours = fstat(eventfd).is_ok_and(|found| found.st_ino == self.eventfd_inode.load(SeqCst));
            if !is_ours || rustix::io::write(eventfd, &1u64.to_ne_bytes()).is_err() {
                abort_unserved();
            }
        }
        self.visitors.fetch_sub(1, SeqCst);
        has_changed
    }

    fn push(&self, record: &Record) -> bool {
        let link = |older| {
            record.older.store(older, SeqCst);
            Some(std::ptr::from_ref(record).cast_mut())
        };
        // The entry may have been given to another range since it was found.
        self.notify(|| {
            self.overlaps(&(record.page..record.page + 1)) && self.newest.try_update(SeqCst, SeqCst, link).is_ok()
        })
    }
}

/// A child of a raw `clone` has its parent's number, and one in a new namespace may have its id.
fn this_process() -> u64 {
    Process::this().number() << 32 | u64::from(std::process::id())
}

fn open_entries() -> impl Iterator<Item = &'static Entry> {
    let process = this_process();
    ENTRIES[..ENTRIES_USED.load(SeqCst)].iter().filter(move |entry| entry.open_in.load(SeqCst) == process)
}

fn is_paged(range: Range<u64>) -> bool {
    open_entries().any(|entry| entry.overlaps(&range))
}

fn refuses_discard(range: Range<u64>) -> bool {
    // An allocator may call this often, and finding the open entries takes a system call.
    let refuses = |entry: &Entry| entry.refuses_discard.load(SeqCst) && entry.overlaps(&range);
    ENTRIES[..ENTRIES_USED.load(SeqCst)].iter().any(refuses) && open_entries().any(refuses)
}

extern "C" fn handle(_: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: the kernel passes valid pointers. Waiting makes only raw system calls, which leave errno alone.
    unsafe {
        let interrupted = context.cast::<libc::ucontext_t>();
        #[cfg(target_arch = "x86_64")]
        let write = (*interrupted).uc_mcontext.gregs[libc::REG_ERR as usize] & 2 != 0;
        #[cfg(not(target_arch = "x86_64"))]
        let write = false;
        match FAULT_CODES.contains(&(*info).si_code).then(|| await_verdict((*info).si_addr() as u64, write)) {
            Some(Verdict::Retry) => {}
            Some(Verdict::Lost) => raise_bus_error(*info, &mut (*interrupted).uc_sigmask),
            Some(Verdict::Violation) | None => chaining::pass_on(info, context),
        }
    }
}

fn await_verdict(address: u64, write: bool) -> Verdict {
    let (page, thread) = (address & !(PAGE_BYTES as u64 - 1), rustix::thread::gettid().as_raw_pid().cast_unsigned());
    let record = Record { page, write, thread, state: AtomicU32::new(UNREAD), older: AtomicPtr::default() };
    if !open_entries().any(|entry| entry.overlaps(&(page..page + 1)) && entry.push(&record)) {
        let may_be_late = LATE_FAULTS.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok();
        return if may_be_late { Verdict::Retry } else { Verdict::Violation };
    }
    // Waits are counted instead of time, so that a suspended process does not run out of it.
    let (second, mut waits) = (futex::Timespec { tv_sec: 1, tv_nsec: 0 }, 0);
    loop {
        match record.state.load(SeqCst) {
            UNREAD if waits >= UNREAD_SECONDS_MAX => abort_unserved(),
            state @ (UNREAD | READ) => {
                let woken = futex::wait(&record.state, futex::Flags::PRIVATE, state, Some(&second));
                waits += u32::from(woken == Err(rustix::io::Errno::TIMEDOUT));
            }
            state if state == Verdict::Retry as u32 => return Verdict::Retry,
            state if state == Verdict::Lost as u32 => return Verdict::Lost,
            _ => return Verdict::Violation,
        }
    }
}

/// Has SIGBUS delivered at the interrupted instruction. Like a real one, it is fatal if the thread blocks or ignores it.
fn raise_bus_error(mut info: libc::siginfo_t, blocked: &mut libc::sigset_t) {
    (info.si_signo, info.si_code) = (libc::SIGBUS, libc::BUS_ADRERR);
    let is_ignored = crate::signal::bus_error_action().is_ok_and(|action| action.sa_sigaction == libc::SIG_IGN);
    let thread = rustix::thread::gettid().as_raw_pid();
    // SAFETY: the set and the information are valid, and a thread may send itself any code.
    unsafe {
        if is_ignored || libc::sigismember(blocked, libc::SIGBUS) == 1 {
            libc::signal(libc::SIGBUS, libc::SIG_DFL);
            libc::sigdelset(blocked, libc::SIGBUS);
        }
        if libc::syscall(libc::SYS_rt_tgsigqueueinfo, libc::getpid(), thread, libc::SIGBUS, &raw const info) != 0 {
            libc::raise(libc::SIGBUS);
        }
    }
}

fn abort_unserved() -> ! {
    let message =
        b"weft: a page is missing, and faults cannot be read: did the program close files that it did not open?\n";
    // SAFETY: the message is readable.
    unsafe { libc::write(libc::STDERR_FILENO, message.as_ptr().cast(), message.len()) };
    std::process::abort()
}
