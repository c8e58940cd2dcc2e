//! The fault table: the state machine that decides what happens to every page fault. It does no I/O and reads no clock.
//!
//! ```text
//!  add(fault) ──► queue ──request()──► in flight ──complete()──► arrived ──install()──► the thread resumes
//!                   │  ▲                   │                        │ ▲
//!   zero or compressed  └─ retried alone ◄─┤ failed         parked ◄┘ └─ first touch, age, or a full buffer pool
//!     page: restored                       └─► given up
//! ```
//!
//! An event loop feeds it faults, replies and the time, and sends the [`Read`]s that it returns. The table acts on the
//! served memory through [`Memory`], which windows and guests implement.
//!
//! It keeps these invariants, which `tests/fault_simulation.rs` checks after every step:
//! * Every fault ends by its deadline, even if a reply is lost.
//! * Only a failed read of a single touched page gives that page up. Threads that wait for a failed batch retry alone.
//! * Reads in flight never share a buffer, and all buffers together stay within [`Limits::buffer_pages`].
//! * No fault waits for the reply to another page, except for a buffer or for capacity in the budget.
//!
//! Readahead is *parked* when it arrives: it stays in its buffer until its first touch, because that fault is what keeps
//! the stream ahead of the program.

mod buffers;
mod depth;
mod load_split;
mod read_around;
mod replies;
mod requests;

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use crate::inflight::Slot;
use crate::readahead::{Advice, Run};
pub use buffers::BUFFER_PAGES_MIN;
use buffers::Buffers;
use depth::Depth;
pub use load_split::LoadSplit;
use read_around::ReadAround;

/// How often deadlines are checked while anything is pending.
const TICK: Duration = Duration::from_millis(10);

/// A thread waits for a missing page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The page.
    pub page: u64,
    /// Whether the thread wants to write.
    pub write: bool,
    /// The thread's id; 0 if the kernel does not report it.
    pub thread: u32,
    /// When the fault was read.
    pub since: Instant,
}

/// A read that the event loop must send, and report exactly once to [`FaultTable::complete`].
#[derive(Clone, Copy, Debug)]
pub struct Read {
    /// Unique among the reads in flight.
    pub id: u32,
    /// The pages.
    pub run: Run,
    /// Its entry in the record of stale pages, from [`Memory::begin`].
    pub slot: Slot,
    /// Where its buffer begins in the pool, in pages.
    pub buffer: u32,
    /// When it must have ended.
    pub deadline: Instant,
    /// Whether its failure loses no page. Such a read should fail early if its lender is unresponsive, to free its buffer.
    pub is_optional: bool,
}

/// How much a caller needs capacity in the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Readahead, which is dropped if there is none.
    Optional,
    /// This thread waits. If there is none, the memory wakes the event loop when that changes.
    Fault(u32),
    /// A thread has waited too long: the budget is exceeded instead.
    Forced,
}

/// What the table reports for statistics and tuning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A fault joined a read for which another thread already waits.
    Coalesced,
    /// This many pages were requested before any touch.
    ReadAhead(u32),
    /// A fault waited this long for capacity or for a buffer.
    Queued(Duration),
    /// A read brought this many pages of payload, this long after it was sent.
    Arrived(u32, Duration),
    /// This many batches of readahead, over all streams, now cover the link's bandwidth-delay product.
    Depth(usize),
}

/// The memory whose faults a table resolves. No method may wait for the network.
pub trait Memory {
    /// What a lender returned.
    type Reply;
    /// Why a page cannot be had.
    type Error;

    /// Resolves a fault that needs neither capacity nor a read, and returns whether it was one.
    fn resolve_at_once(&mut self, fault: &Fault) -> bool;
    /// Whether the page can be restored without a read: it is compressed, or known to be zero.
    fn is_restorable(&mut self, page: u64) -> bool;
    /// Installs a restorable page, for which capacity was taken, and returns that capacity. The thread is woken in any case.
    fn restore(&mut self, fault: &Fault);
    /// Installs the restorable pages of a run, if there is capacity. Returns the part of the run that needs a read.
    fn restore_ahead(&mut self, run: Run) -> Run;

    /// What to fetch for a fault. Its page is `under_way` if it was requested ahead.
    fn advise(&mut self, fault: &Fault, under_way: bool) -> Advice;
    /// Whether a fault for which only its own page is advised may fetch its neighbours too, if the link is slow to answer.
    fn may_read_around(&mut self) -> bool {
        false
    }
    /// How many pages from `page` on one read may cover.
    fn run_at(&mut self, page: u64) -> u32;
    /// Pages to fetch although no thread waits for them.
    fn next_wanted(&mut self) -> Option<Run> {
        None
    }

    /// Takes capacity in the budget for `pages`, and returns whether there was any.
    fn take_capacity(&mut self, pages: u32, need: Need) -> bool;
    /// Records that a read begins, for which capacity was taken. From now on, changes to its pages make them stale.
    fn begin(&mut self, run: Run) -> Slot;
    /// Whether the content that a read brings for `page` is out of date.
    fn is_stale(&mut self, read: &Read, page: u64) -> bool;
    /// Installs the pages of a reply that are not stale, and wakes every thread that waits for any page of the read.
    ///
    /// # Errors
    /// The kernel did not take the pages.
    fn install(&mut self, read: &Read, reply: Self::Reply, touched: Option<&Fault>) -> Result<(), Self::Error>;
    /// Ends a read, installed or not, and returns its capacity.
    fn end(&mut self, read: &Read);

    /// Wakes the threads that wait for a page. They fault again if it is still missing.
    fn wake(&mut self, page: u64);
    /// Marks a page as lost and wakes its threads. `error` is `None` if its read never ended.
    fn give_up(&mut self, page: u64, error: Option<&Self::Error>);
    /// Reports an event.
    fn note(&mut self, _event: Event) {}
}

/// The limits of one table.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// How long a fault may take before its page is given up.
    pub deadline: Duration,
    /// How much longer it may take while its lenders are unreachable. Readahead and the wait for capacity do not get that time.
    pub outage_timeout: Duration,
    /// The size of the buffer pool; at least [`BUFFER_PAGES_MIN`].
    pub buffer_pages: u32,
    /// How long readahead may stay parked. With zero, it is installed when it arrives.
    pub parked_max: Duration,
    /// If set, a failed read is repeated after this pause until the fault's deadline, whatever the error.
    pub retry_pause: Option<Duration>,
}

impl Limits {
    /// The longest that a fault may take.
    pub fn fault_max(&self) -> Duration {
        self.deadline + self.outage_timeout
    }
}

/// A fault that has no read yet.
#[derive(Clone, Copy, Debug)]
struct Queued {
    fault: Fault,
    /// How many pages to read; 0 until the prefetcher was asked.
    count: u32,
    /// Whether a batch with its page has failed, so that it does not join another.
    is_retry: bool,
    /// When it first found no capacity or no buffer.
    blocked_since: Option<Instant>,
    not_before: Option<Instant>,
}

/// A run that is to be read ahead.
#[derive(Clone, Copy, Debug)]
struct Planned {
    run: Run,
    /// Numbers the fault that caused it; `None` if it is to be installed without waiting for a touch.
    round: Option<u64>,
}

/// A read, from its request to its installation.
struct Fetch<R> {
    read: Read,
    stage: Stage<R>,
    /// The round of readahead that no thread has touched yet.
    untouched: Option<u64>,
    /// The first fault that waits for it, and later ones.
    touched: Option<Fault>,
    joined: Vec<Fault>,
    sent: depth::Sent,
}

enum Stage<R> {
    InFlight,
    /// It has missed its deadline. Its buffer stays taken, because the reply may still land there.
    Abandoned,
    Arrived(R),
}

/// The pending faults and reads of one event loop. `R` is [`Memory::Reply`].
pub struct FaultTable<R> {
    limits: Limits,
    queue: VecDeque<Queued>,
    planned: Vec<Planned>,
    rounds: u64,
    /// By id, with the unused ids.
    fetches: Vec<Option<Fetch<R>>>,
    free_ids: Vec<u32>,
    /// The first page and id of every fetch that a fault can join.
    by_page: BTreeSet<(u64, u32)>,
    /// Arrived fetches, oldest first: those that a thread waits for, others to install, and parked ones with their arrival.
    awaited: VecDeque<u32>,
    unawaited: VecDeque<u32>,
    parked: VecDeque<(u32, Instant)>,
    buffers: Buffers,
    depth: Depth,
    read_around: ReadAround,
    /// How many faults wait for a fetch.
    waiting: usize,
    next_tick: Option<Instant>,
}

impl<R> FaultTable<R> {
    /// An empty table.
    pub fn new(limits: Limits) -> Self {
        let buffers = Buffers::new(limits.buffer_pages);
        Self {
            limits,
            queue: VecDeque::new(),
            planned: Vec::new(),
            rounds: 0,
            fetches: Vec::new(),
            free_ids: Vec::new(),
            by_page: BTreeSet::new(),
            awaited: VecDeque::new(),
            unawaited: VecDeque::new(),
            parked: VecDeque::new(),
            depth: Depth::new(buffers.batches_ahead_max()),
            read_around: ReadAround::new(),
            buffers,
            waiting: 0,
            next_tick: None,
        }
    }

    /// Accepts a fault. The queue is bounded by the program's threads: each has one fault at a time.
    pub fn add(&mut self, fault: Fault) {
        self.queue.push_back(Queued { fault, count: 0, is_retry: false, blocked_since: None, not_before: None });
    }

    /// How many faults are unresolved.
    pub fn waiting(&self) -> usize {
        self.waiting + self.queue.len()
    }

    /// Whether no fault is unresolved and nothing remains to be installed.
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.by_page.is_empty()
    }

    /// How long the event loop may sleep if nothing happens; `None` without limit.
    pub fn sleep_max(&self) -> Option<Duration> {
        (!self.is_idle()).then_some(TICK)
    }

    fn fetch(&mut self, id: u32) -> &mut Fetch<R> {
        self.fetches[id as usize].as_mut().expect("an id is used until its fetch ends")
    }
}
