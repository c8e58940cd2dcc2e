//! The pager's handles on one process, and the state of its eviction thread.

use std::io::{self, Write};
use std::ops::{Deref, Range};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::Instant;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::process::{Pid, Signal, kill_process};
use weft_run_policy::{Pages, Removal, SpaceId};
use weft_run_protocol::{BLOCK_BYTES, Connection, ControlArea, Mailbox, Order};
use weft_sys::clock;
use weft_sys::memory::Mapping;
use weft_sys::uffd::{Uffd, Why};

use crate::procfs::Procfs;
use crate::watched::Watched;

/// The faults that are admitted for a new process, and each time that its eviction thread finds it busy. A fork needs a
/// few dozen.
pub const OVERDRAFT: u32 = 32;

pub struct Process {
    pub uffd: Watched<Uffd>,
    pub control_area: ControlArea,
    pub name: String,
    /// The address space that it was forked from.
    pub parent: Option<SpaceId>,
    /// These three are absent in the child of a raw `clone`. Its faults are served, but nothing is evicted from it.
    pub mailbox: Option<SharedMailbox>,
    pub procfs: Option<Procfs>,
    pub evictor: Option<Evictor>,
    pub step: Step,
    /// The most threads that it was told to remove pages with.
    pub evictors: usize,
    /// Since when its eviction thread has owed a response, or has been absent.
    pub silent_since: Option<Instant>,
    /// The request for which one of its threads waits.
    pub task: Option<Task>,
    /// How many of its faults may exceed the budget, because the faulting thread may be what its eviction thread waits
    /// for.
    pub overdraft: u32,
    /// Whether the kernel has refused an install in this turn.
    pub must_retry: bool,
    /// Its mappings, during a series of requests to adopt them.
    pub mappings: Option<Vec<Range<u64>>>,
    /// The source of its last move, until that is unmapped or the library has registered the target.
    pub moved: Option<Range<u64>>,
    /// Its count of minor faults when its shared pages were last checked.
    pub checked_faults: u64,
    pub evicted_pages: u64,
}

pub struct Evictor {
    /// `None` once it has closed that, and is about to close the lifeline.
    pub connection: Option<Watched<Connection>>,
    /// Dropping this before the eviction thread has closed its end kills the process.
    pub lifeline: Watched<OwnedFd>,
    pub thread: u32,
}

/// Where an eviction thread is in a round of evictions.
#[derive(Debug)]
pub enum Step {
    Idle,
    Locking,
    /// With a batch of victims, and the number of blocks that this round had before them.
    Preparing(Vec<Pages>, usize),
    Removing(Removal, Vec<Pages>, usize),
}

/// A request that takes more than one turn of the event loop.
#[derive(Debug)]
pub enum Task {
    /// Register a new mapping, as requested at this time.
    Register(Range<u64>, Instant),
    /// Evict these pages.
    EvictAll(Vec<Pages>),
    /// Fetch all evicted pages, from this one on.
    Release(u64),
    DismissEvictor,
}

impl Process {
    pub fn new(uffd: Watched<Uffd>, control_area: ControlArea, name: String, parent: Option<SpaceId>) -> Self {
        Self {
            uffd,
            control_area,
            name,
            parent,
            mailbox: None,
            procfs: None,
            evictor: None,
            step: Step::Idle,
            evictors: 1,
            silent_since: Some(clock::now()),
            task: None,
            overdraft: OVERDRAFT,
            must_retry: false,
            mappings: None,
            moved: None,
            checked_faults: 0,
            evicted_pages: 0,
        }
    }

    pub fn connection(&self) -> Option<&Watched<Connection>> {
        self.evictor.as_ref()?.connection.as_ref()
    }

    /// Returns whether it was sent. An eviction thread that is gone is noticed by its lifeline.
    pub fn order(&self, order: Order) -> bool {
        self.connection().is_some_and(|connection| connection.send(order, &[]).is_ok())
    }

    /// Gives its eviction thread no more orders.
    pub fn disconnect(&mut self) {
        self.evictor.iter_mut().for_each(|evictor| evictor.connection = None);
        self.silent_since.get_or_insert_with(clock::now);
    }

    /// Answers its request.
    pub fn respond(&mut self, response: u64) {
        self.task = None;
        self.mailbox.iter().for_each(|mailbox| mailbox.respond(response));
    }

    pub fn can_evict(&self) -> bool {
        self.connection().is_some() && self.procfs.is_some()
    }

    pub fn is_idle(&self) -> bool {
        matches!(self.step, Step::Idle)
    }

    pub fn removal(&self) -> Option<&Removal> {
        if let Step::Removing(removal, ..) = &self.step { Some(removal) } else { None }
    }

    /// Whether pages may be installed in a block now.
    pub fn accepts(&self, block: u32) -> bool {
        !self.removal().is_some_and(|removal| removal.blocks(block))
    }

    /// Tells its eviction thread what the kernel has reported during the current removal.
    pub fn publish_events(&self) {
        self.mailbox
            .iter()
            .for_each(|mailbox| mailbox.end_reading(self.removal().into_iter().flat_map(Removal::changes)));
    }

    pub fn has_pending_event(&self) -> bool {
        matches!(self.uffd.probe(self.control_area.mailbox()), Why::Changing)
    }

    /// Kills it, because it could otherwise read wrong data.
    pub fn kill(&mut self, cause: &str) {
        if self.evictor.is_some() {
            let _ = io::stderr().write_all(format!("weft: {} is killed, because {cause}\n", self.name).as_bytes());
        }
        self.evictor = None;
        self.procfs
            .iter()
            .filter_map(|procfs| Pid::from_raw(procfs.pid))
            .for_each(|pid| _ = kill_process(pid, Signal::KILL));
    }

    /// Whether its address space is gone, after an exit or an `exec`.
    pub fn has_exited(&self) -> bool {
        matches!(self.uffd.probe(self.control_area.mailbox()), Why::Exited)
    }
}

pub struct SharedMailbox {
    mapping: Mapping,
    /// How many of its blocks may take memory.
    pub blocks: usize,
}

impl SharedMailbox {
    pub fn new(name: &str) -> io::Result<Self> {
        Mapping::for_sharing(name, size_of::<Mailbox>()).map(|mapping| Self { mapping, blocks: 1 })
    }

    /// Sets the size of the next batches, and frees the other blocks.
    pub fn resize(&mut self, blocks: usize) {
        if let freed @ 1.. = std::mem::replace(&mut self.blocks, blocks).saturating_sub(blocks) {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let _ = fallocate(self.file(), flags, (blocks * BLOCK_BYTES) as u64, (freed * BLOCK_BYTES) as u64);
        }
    }

    pub fn file(&self) -> BorrowedFd<'_> {
        self.mapping.lent().expect("it is made for sharing")
    }
}

impl Drop for SharedMailbox {
    /// A child that has not joined may still map it.
    fn drop(&mut self) {
        self.set_refused(false);
    }
}

impl Deref for SharedMailbox {
    type Target = Mailbox;

    fn deref(&self) -> &Mailbox {
        // SAFETY: the mapping has this size and alignment, and cannot shrink.
        unsafe { &*self.mapping.base().cast() }
    }
}
