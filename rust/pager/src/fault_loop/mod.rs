//! The event loop that drives a [`FaultTable`]. Windows and guests each run it over their own memory.
//!
//! One turn waits for an event, reads all pending faults, sends their reads with one write for each lender, and
//! installs whatever has arrived. It never blocks on a lender or on capacity in the budget, and it never takes a lock
//! of the program, least of all Python's.
//!
//! * What if a lender is slow? Only its own reads wait. The table keeps their deadlines, even if the channel does not.
//! * What if the program drops, moves or unmaps pages meanwhile? The [`Served`] memory marks their reads as stale.
//! * What if this thread panics? The process aborts: that is better than faults that never end.

use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_page_io::page_source::{Completion, PAGE, PageChannel, PageRead, PageReply};
use weft_page_io::{CpuFollower, Dialers, Dialing, FetchError, Reactor, Watch};
use weft_paging::faults::{Fault, FaultTable, Limits, Memory, Read};
use weft_sys::clock;
use weft_sys::cpu::Cpus;
use weft_sys::memory::Mapping;
use weft_sys::readiness::{Interest, Waker};
use weft_sys::spin::Spin;

/// How long without a fault the loop stays on the CPU of the thread that it served.
const FOLLOWED_MAX: Duration = Duration::from_millis(20);
/// Lenders whose reply times are kept apart. Further ones share a history.
const LENDER_HISTORIES: usize = 8;

/// Memory that a [`FaultLoop`] serves.
pub trait Served: Memory<Reply = PageReply, Error = FetchError> {
    /// The userfaultfd, if this loop reads it.
    fn faults(&self) -> Option<BorrowedFd<'_>>;

    /// Appends the new faults. The loop has waited for `idle`, and the userfaultfd `is_readable` or not.
    ///
    /// # Errors
    /// The userfaultfd can no longer be read.
    fn collect(&mut self, is_readable: bool, idle: Duration, faults: &mut Vec<Fault>) -> io::Result<()>;

    /// What resolves some of its faults instead of the table.
    fn resolver(&mut self) -> Option<&mut dyn Resolver> {
        None
    }
}

/// Resolves faults by a protocol of its own, in the same loop as a table.
pub trait Resolver {
    /// Takes a fault if it is for one of its pages.
    fn take(&mut self, fault: &Fault) -> bool;
    /// How many pages have a waiting thread.
    fn waiting(&self) -> usize;
    /// Receives during a wait. Returns whether [`advance`](Self::advance) has work.
    fn poll(&mut self, reactor: &mut Reactor) -> bool;
    /// Does all that can be done without blocking, and tells `reactor` what to wait for.
    fn advance(&mut self, reactor: &mut Reactor);
    /// Whether a peer's last packet was processed on this CPU, so that polling for the next would delay it.
    fn shares_cpu(&self) -> bool;
}

/// How a loop runs.
#[derive(Clone)]
pub struct LoopOptions {
    /// The limits of its table.
    pub limits: Limits,
    /// How long it may poll before it sleeps.
    pub spin: Duration,
    /// Whether it moves to the CPU of a thread of this process that faults alone.
    pub follows: bool,
    /// Ends its wait.
    pub waker: Arc<Waker>,
    /// Makes its connections; `None` if it may start threads itself.
    pub dialers: Option<Arc<Dialers>>,
}

/// One event loop.
pub struct FaultLoop<M> {
    /// Dropped first: it writes into the buffers.
    channel: Box<dyn PageChannel>,
    memory: M,
    buffers: Mapping,
    table: FaultTable<PageReply>,
    reactor: Reactor,
    userfaultfd: Option<Watch>,
    /// How soon each lender's replies and faults came lately, which decides whether polling for them pays.
    reply_spins: [Spin; LENDER_HISTORIES],
    fault_spin: Spin,
    peer_spin: Spin,
    follower: CpuFollower,
    last_fault: Instant,
    /// How many pages wait for the memory's resolver.
    resolving: usize,
    faults: Vec<Fault>,
    reads: Vec<Read>,
    done: Vec<Completion>,
}

impl<M: Served> FaultLoop<M> {
    /// A loop that fetches the missing pages of `memory` through `channel`.
    ///
    /// # Errors
    /// Out of descriptors or of address space.
    pub fn new(memory: M, channel: Box<dyn PageChannel>, options: LoopOptions) -> io::Result<Self> {
        let buffers = Mapping::missing(options.limits.buffer_pages as usize * PAGE, true)?;
        buffers.keep_from_children()?;
        buffers.span().keep_small()?;
        let mut reactor = Reactor::new(options.waker, options.dialers.map_or(Dialing::Threads, Dialing::Dialers))?;
        let userfaultfd = memory.faults().map(|faults| reactor.watch(faults, Interest::READ)).transpose()?;
        Ok(Self {
            channel,
            memory,
            buffers,
            table: FaultTable::new(options.limits),
            last_fault: reactor.now(),
            reactor,
            userfaultfd,
            reply_spins: std::array::from_fn(|_| Spin::new(options.spin).that_takes_turns().that_checks_cpu()),
            fault_spin: Spin::new(options.spin),
            peer_spin: Spin::new(options.spin).that_serves().that_checks_cpu(),
            follower: CpuFollower::new(Cpus::allowed().ok().filter(|_| options.follows)),
            resolving: 0,
            faults: Vec::new(),
            reads: Vec::new(),
            done: Vec::new(),
        })
    }

    /// The served memory.
    pub fn memory(&mut self) -> &mut M {
        &mut self.memory
    }

    /// Whether a thread waits for a page.
    pub fn has_faults(&self) -> bool {
        self.table.waiting() + self.resolving > 0
    }

    /// Whether no thread waits and nothing remains to be installed.
    pub fn is_idle(&self) -> bool {
        self.table.is_idle()
    }

    /// Waits for an event, for `limit` at most, and does all that can be done.
    ///
    /// # Errors
    /// The program has closed the descriptors of this loop.
    pub fn turn(&mut self, limit: Option<Duration>) -> io::Result<()> {
        let now = self.reactor.now();
        for limit in [limit, self.table.sleep_max()].into_iter().flatten() {
            self.reactor.wake_at(now + limit);
        }
        // With several faults pending, the program's other threads need the CPUs. A thread on this CPU cannot fault
        // while the loop polls.
        let idle = match self.table.waiting() + self.resolving {
            0 if self.serves_peers() => self.await_peers(),
            0 if !self.follower.shares_cpu() => self.reactor.wait(Some(&mut self.fault_spin)),
            1 => self.await_reply(),
            _ => self.reactor.wait(None),
        }?;
        // No step blocks, so one that takes long means that the process was stopped, which must not count for
        // deadlines.
        clock::asleep(Duration::ZERO, || {
            let is_readable = self.userfaultfd.as_ref().is_some_and(|watch| self.reactor.is_ready(watch));
            self.memory.collect(is_readable, idle, &mut self.faults)?;
            self.step();
            Ok(())
        })
    }

    /// Resolves one fault in the calling thread, and installs all that was read ahead for it.
    ///
    /// # Errors
    /// As [`turn`](Self::turn).
    pub(crate) fn resolve(&mut self, fault: Fault) -> io::Result<()> {
        self.reactor.skip_wait();
        self.faults.push(fault);
        self.step();
        while !self.is_idle() {
            self.turn(None)?;
        }
        Ok(())
    }

    /// Whether the next event is more likely a peer's request than a fault.
    fn serves_peers(&mut self) -> bool {
        self.memory.resolver().is_some() && self.reactor.now().saturating_duration_since(self.last_fault) > FOLLOWED_MAX
    }

    /// Waits for that, and polls as a lender does.
    fn await_peers(&mut self) -> io::Result<Duration> {
        let Some(resolver) = self.memory.resolver() else { return self.reactor.wait(None) };
        let waited =
            self.reactor.wait_or_receive(Some(&mut self.peer_spin), Some(&mut |reactor| resolver.poll(reactor)))?;
        if self.peer_spin.should_check_cpu() && !resolver.shares_cpu() {
            self.peer_spin.peer_has_other_cpu();
        }
        Ok(waited)
    }

    /// Waits while a single fault is pending, and polls its lender first if that has paid lately.
    fn await_reply(&mut self) -> io::Result<Duration> {
        let spin = &mut self.reply_spins[self.channel.last_lender() % LENDER_HISTORIES];
        let receive = &mut |reactor: &mut Reactor| {
            if let Some(resolver) = self.memory.resolver().filter(|_| self.resolving > 0) {
                return resolver.poll(reactor);
            }
            self.channel.advance(reactor, &mut self.done);
            !self.done.is_empty()
        };
        let waited = self.reactor.wait_or_receive(Some(spin), Some(receive))?;
        let resolver = self.memory.resolver().filter(|_| self.resolving > 0);
        if spin.should_check_cpu()
            && !resolver.map_or_else(|| self.channel.shares_cpu(), |resolver| resolver.shares_cpu())
        {
            spin.peer_has_other_cpu();
        }
        Ok(waited)
    }

    fn step(&mut self) {
        let now = self.reactor.now();
        if now.saturating_duration_since(self.last_fault) > FOLLOWED_MAX && !self.has_faults() {
            self.follower.end();
        }
        for fault in self.faults.drain(..) {
            self.last_fault = now;
            self.follower.served(fault.thread);
            if !self.memory.resolver().is_some_and(|resolver| resolver.take(&fault)) {
                self.table.add(fault);
            }
        }
        if let Some(resolver) = self.memory.resolver() {
            resolver.advance(&mut self.reactor);
            self.resolving = resolver.waiting();
        }
        self.table.request(&mut self.memory, now, &mut self.reads);
        for read in self.reads.drain(..) {
            let Read { id, run, buffer, deadline, is_optional, .. } = read;
            let into = self.buffers.span().part(buffer as usize * PAGE, run.count as usize * PAGE);
            let into = into.expect("a read fits its buffer");
            self.channel.submit(PageRead {
                id: id.into(),
                page: run.first,
                count: run.count,
                into,
                deadline,
                is_optional,
            });
        }
        self.channel.advance(&mut self.reactor, &mut self.done);
        for (id, result) in self.done.drain(..) {
            let result = result.map(|reply| {
                let pages = (reply.bytes / PAGE) as u32;
                (reply, pages)
            });
            self.table.complete(&mut self.memory, id as u32, result, now);
        }
        if self.table.install(&mut self.memory, now) {
            self.reactor.wake_at(now);
        }
    }
}
