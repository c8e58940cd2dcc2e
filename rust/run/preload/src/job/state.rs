//! All that this process knows about its paging.

use std::collections::BTreeSet;
use std::ffi::c_int;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};

use weft_run_protocol::{Content, ControlArea, Mailbox, ROUND_BLOCKS, Request, Token};
use weft_sys::call_pins;
use weft_sys::lock::MutexExt;
use weft_sys::memory::PAGE_BYTES;

use super::mappings::{Flags, Mappings};
use crate::runtime::barrier::{Barrier, Guard};
use crate::runtime::threads::{self, Stack, Thread};
use crate::runtime::{obstacles, own_mappings};
use crate::set_errno;

pub static STATE: State = State {
    barrier: Barrier::new(),
    job: OnceLock::new(),
    has_altered_heap: AtomicBool::new(false),
    may_have_raw_advice: AtomicBool::new(true),
    has_writable_code: AtomicBool::new(false),
    process: Mutex::new(Process {
        phase: Phase::Small,
        mappings: Mappings::new(),
        membership: None,
        evictor: None,
        stacks: None,
        paged_threads: BTreeSet::new(),
        locks_future: false,
    }),
};

pub struct State {
    pub barrier: Barrier,
    /// Set by the constructor, under `weft run`.
    pub job: OnceLock<Job>,
    /// Whether the program has ever changed the mappings of its heap.
    pub has_altered_heap: AtomicBool,
    /// Whether a raw `madvise` may have changed what a fork wipes, since the kernel was last asked. Only the gate sees those.
    pub may_have_raw_advice: AtomicBool,
    /// Whether the program has ever had memory that is both writable and executable, so that its sandbox allows that.
    pub has_writable_code: AtomicBool,
    process: Mutex<Process>,
}

/// What does not change after the start.
pub struct Job {
    /// The name of the pager's socket.
    pub socket: String,
    /// The path of its socket for other network namespaces.
    pub socket_path: Option<String>,
    pub token: Token,
    /// What the pager answers with.
    pub proof: Token,
    pub local_bytes: u64,
    /// What lenders and the disk could take at the start.
    pub outside_bytes: u64,
    /// Whether that lacks the lenders, because `weft run` had not asked yet.
    pub is_pool_uncounted: bool,
    pub control_area: ControlArea,
    /// The addresses of the stacks of an eviction thread's helpers, for the next eviction thread and for children.
    pub evictor_stacks: [AtomicUsize; ROUND_BLOCKS - 1],
    /// The process whose state this is. The kernel wipes it in a child, so it stays 0 if no fork handler runs.
    pub owner: &'static AtomicI32,
    /// The size of the program's thread-local data, which the C library puts on each stack.
    pub thread_local_bytes: usize,
    /// Its destructor runs when a thread of the program exits.
    pub exit_key: libc::pthread_key_t,
}

/// A process passes through these in order, and may become `Unpaged` at any time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The pager does not know it.
    Small,
    /// It has joined the job, which fits its limit. It may map this much without asking.
    Native { reserved_bytes: u64 },
    /// Its mappings are registered. A missing page is still a page of zeros.
    Registered,
    /// Pages may have been evicted.
    Evicted,
    /// It cannot be paged. The cause is kept until it has been printed.
    Unpaged(Option<String>),
}

/// How the pager knows this process.
#[derive(Clone, Copy, Debug)]
pub struct Membership {
    pub space: u64,
    /// Whether the kernel reports its forks. Otherwise they are announced.
    pub reports_forks: bool,
}

pub struct Process {
    pub phase: Phase,
    pub mappings: Mappings,
    pub membership: Option<Membership>,
    pub evictor: Option<Thread>,
    /// For the eviction thread, and the thread that purges the heap.
    pub stacks: Option<[Stack; 2]>,
    /// The C library's records of threads whose stacks are paged.
    pub paged_threads: BTreeSet<u64>,
    /// `mlockall(MCL_FUTURE)`
    pub locks_future: bool,
}

/// A thread's permission to use [`Process`]. Its signals are blocked meanwhile.
pub struct Access {
    _guard: Guard<'static>,
    _signals: threads::BlockedSignals,
}

impl Access {
    /// For a change of mappings. `None` in the child of a raw `clone`, whose locks may be held for ever.
    pub fn shared() -> Option<Self> {
        Self::with(Barrier::enter)
    }

    /// Also keeps other threads from changing mappings.
    pub fn exclusive() -> Option<Self> {
        Self::with(Barrier::close)
    }

    fn with(acquire: fn(&'static Barrier) -> Guard<'static>) -> Option<Self> {
        let _signals = STATE.job.get().is_none_or(Job::is_owned).then(threads::BlockedSignals::new)?;
        if let Some(job) = STATE.job.get().filter(|_| !Barrier::is_held()) {
            job.mailbox().yield_to_faults();
        }
        Some(Self { _guard: keeping_errno(|| acquire(&STATE.barrier)), _signals })
    }

    /// Calls `body` as code of this library. The program's code, such as a memory hook, must not run there.
    pub fn process<T>(&self, body: impl FnOnce(&mut Process) -> T) -> T {
        keeping_errno(|| threads::as_ours(|| body(&mut STATE.process(&self._guard))))
    }
}

fn keeping_errno<T>(body: impl FnOnce() -> T) -> T {
    let error = io::Error::last_os_error().raw_os_error();
    let result = body();
    error.into_iter().for_each(set_errno);
    result
}

impl State {
    /// The guard ensures that no other thread holds this lock during a fork.
    pub fn process(&self, _: &Guard<'_>) -> MutexGuard<'_, Process> {
        self.process.lock_unpoisoned()
    }
}

/// The job of a process that has joined one, or is about to.
pub fn job() -> &'static Job {
    STATE.job.get().expect("only a process under `weft run` joins a job")
}

impl Job {
    pub fn is_owned(&self) -> bool {
        self.owner.load(Ordering::Relaxed) != 0
    }

    /// Whether the caller is no child of `vfork` or a raw `clone`.
    pub fn is_owner(&self) -> bool {
        self.owner.load(Ordering::Relaxed) == rustix::process::getpid().as_raw_pid()
    }

    /// Makes the caller the owner.
    pub fn claim(&self) {
        self.owner.store(rustix::process::getpid().as_raw_pid(), Ordering::Relaxed);
    }

    pub fn mailbox(&self) -> &'static Mailbox {
        // SAFETY: the area is never unmapped. It has zeros until the pager's memory is mapped over them.
        unsafe { &*(self.control_area.mailbox() as *const Mailbox) }
    }

    /// Asks the pager. This process must have joined.
    pub fn call(&self, request: Request) -> u64 {
        let check_pager = || {
            if self.served_space().is_none() {
                obstacles::stop("`weft run` has exited, and its paged memory is lost");
            }
        };
        self.mailbox().call(request, || self.ring(), check_pager)
    }

    fn ring(&self) {
        let doorbell =
            own_mappings::span(&(self.control_area.doorbell()..self.control_area.doorbell() + PAGE_BYTES as u64));
        if let Err(error) = doorbell.discard().or_else(|_| doorbell.unlock_and_discard()) {
            obstacles::stop(&format!("it cannot reach its pager (MADV_DONTNEED: {error}); allow that call"));
        }
    }

    /// The number under which the pager serves the caller's address space.
    pub fn served_space(&self) -> Option<u64> {
        self.ring();
        // SAFETY: the page is mapped and readable.
        Some(unsafe { (self.control_area.doorbell() as *const u64).read_volatile() }).filter(|space| *space != 0)
    }
}

impl Process {
    pub fn is_paged(&self) -> bool {
        matches!(self.phase, Phase::Registered | Phase::Evicted)
    }

    /// Its membership, unless paging has ended.
    pub fn active_membership(&self) -> Option<Membership> {
        self.membership.filter(|_| !matches!(self.phase, Phase::Unpaged(_)))
    }

    /// Has the pager register all mappings.
    pub fn start_paging(&mut self) {
        if matches!(self.phase, Phase::Native { .. }) {
            call_pins::watch(self.mappings.all().map(|(range, _)| range));
            let is_heap = |(range, _): &(Range<u64>, Flags)| {
                own_mappings::Zone::Heap.addresses().contains(&(range.start as usize))
            };
            let heap = self.mappings.all().filter(is_heap).map(|it| (it, Content::OldestBelow));
            let others = self.mappings.all().rev().filter(|it| !is_heap(it)).map(|it| (it, Content::OldestAbove));
            let mut oldest_first = heap.chain(others).peekable();
            while let Some(((Range { start, end }, flags), content)) = oldest_first.next() {
                let content = if flags.may_have_content { content } else { Content::Empty };
                job().call(Request::Adopt { start, end, content, is_last: oldest_first.peek().is_none() });
            }
            self.phase = Phase::Registered;
            self.mappings.all().for_each(|(range, flags)| self.describe(&range, Flags::default(), flags));
        }
    }

    /// Tells the pager of a range's new flags, if they concern it.
    pub fn describe(&self, range: &Range<u64>, old: Flags, new: Flags) {
        if self.is_paged() && old.for_pager() != new.for_pager() {
            let (is_read_only, is_wiped) = new.for_pager();
            job().call(Request::Describe { start: range.start, end: range.end, is_read_only, is_wiped });
        }
    }

    /// Changes the flags of the mappings in a range.
    pub fn change(&mut self, range: Range<u64>, change: impl Fn(Flags) -> Flags) {
        for (part, flags) in self.mappings.remove(range) {
            self.describe(&part, flags, change(flags));
            self.mappings.insert(part, change(flags));
        }
    }

    /// Gives `MADV_DONTFORK` or `MADV_DOFORK` for the mappings in a range, if the child of a raw `clone` would read their evicted
    /// pages as zeros. It gets SIGSEGV instead. With fork events or the gate, no fork goes unnoticed.
    pub fn advise_forks(&self, range: Range<u64>, advice: c_int) {
        let is_noticed = self.membership.is_some_and(|it| it.reports_forks) || call_pins::are_in_use();
        if self.phase != Phase::Evicted || is_noticed {
            return;
        }
        for (part, _) in self.mappings.within(range).filter(|(_, flags)| !flags.is_not_inherited) {
            let span = own_mappings::span(&part);
            let advised = if advice == libc::MADV_DOFORK { span.pass_to_children() } else { span.keep_from_children() };
            // `ENOMEM` means that the range has a hole, and the rest was advised.
            if let Some(error) = advised.err().filter(|error| error.raw_os_error() != Some(libc::ENOMEM)) {
                obstacles::stop(&format!(
                    "its evicted memory cannot be withheld from forked children (MADV_DONTFORK: {error}); raise \
                     vm.max_map_count, or allow that call"
                ));
            }
        }
    }

    /// Gives up on paging. No page may be evicted.
    pub fn stay_local(&mut self, cause: String) {
        call_pins::pin_all();
        if self.phase == Phase::Evicted {
            obstacles::report(&cause);
            self.phase = Phase::Unpaged(None);
        } else if !matches!(self.phase, Phase::Unpaged(_)) {
            self.phase = Phase::Unpaged(Some(cause));
            self.report_if_large();
        }
    }

    /// Fetches all pages, because the job ends and this process continues. Its eviction thread is the caller, and exits next.
    pub fn leave_job(&mut self) {
        call_pins::pin_all();
        if self.is_paged() {
            job().call(Request::Release);
        }
        self.advise_forks(0..u64::MAX, libc::MADV_DOFORK);
        (self.phase, self.membership) = (Phase::Unpaged(None), None);
    }

    /// Prints why it is not paged, once that matters.
    pub fn report_if_large(&mut self) {
        if let Phase::Unpaged(cause) = &mut self.phase
            && STATE.job.get().is_some_and(|job| self.mappings.content_bytes() > job.local_bytes)
        {
            cause.take().inspect(|cause| obstacles::report(cause));
        }
    }
}
