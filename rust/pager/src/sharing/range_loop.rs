//! The part of a fault loop that drives the protocol of a shared range.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender};
use std::time::{Duration, Instant};

use weft_page_io::duplex::Network;
use weft_page_io::{FetchError, Reactor, Watch};
use weft_paging::PAGE_BYTES;
use weft_paging::directory::{Owner, PageDirectory};
use weft_paging::faults::Fault;
use weft_paging::sharing::{Host, Loss, Mode, Node, Peer, Question, Reply, Roster, Serial, Terms};
use weft_sys::clock;
use weft_sys::readiness::{Interest, Timer};

use crate::announcer::{AWAIT_OR_REMOVE, UNANSWERED};
use crate::fault_loop::Resolver;
use crate::sharing::connections::Connections;
use crate::sharing::huge_fetches::HugeFetches;
use crate::sharing::memory::RangeMemory;
use crate::window::window_state::WindowState;

/// The longest sleep while a deadline runs. The clock notices a stop of the process only during a sleep with a limit.
const TICK: Duration = Duration::from_millis(10);

/// What a thread of the program wants the loop to do.
pub(crate) type Command = Box<dyn FnOnce(&mut RangeLoop) + Send>;

/// The protocol's state machine, and the pager that it stands for.
pub(super) struct Membership {
    pub node: Node,
    own: Peer,
    /// The network knows the members up to this one.
    noted: Serial,
    /// Whether the program was told that it has joined.
    pub is_confirmed: bool,
}

pub(crate) struct RangeLoop {
    /// `None` until the pager has registered. Faults wait until then.
    pub(super) membership: Option<Membership>,
    pub(super) memory: RangeMemory,
    pub(super) connections: Connections,
    huge_fetches: Option<HugeFetches>,
    commands: Receiver<Command>,
    /// At most one for each thread.
    faults: Vec<Fault>,
    calls: u64,
    timer: Timer,
    timer_watch: Option<Watch>,
    timer_due: Option<Instant>,
    /// Whether the current wait for an unresponsive node was reported.
    has_reported_outage: bool,
}

impl RangeLoop {
    pub fn new(
        target: &Arc<WindowState>,
        directory: Arc<PageDirectory>,
        terms: Terms,
        network: Arc<dyn Network>,
        commands: Receiver<Command>,
    ) -> io::Result<Self> {
        network.listen(Arc::clone(&target.inboxes()[0].waker));
        let source = target.origin().source().filter(|_| terms.page_bytes > PAGE_BYTES);
        Ok(Self {
            membership: None,
            memory: RangeMemory::new(Arc::clone(target), directory, terms)?,
            connections: Connections::new(network),
            huge_fetches: source.map(|source| HugeFetches::new(source.channel())),
            commands,
            faults: Vec::new(),
            calls: 0,
            timer: Timer::new()?,
            timer_watch: None,
            timer_due: None,
            has_reported_outage: false,
        })
    }

    /// Whether it resolves the faults on a page of the window. The fault table does so for the small pages in the directory.
    pub fn serves(&self, page: u64) -> bool {
        let Terms { mode, page_bytes, .. } = self.memory.terms;
        mode == Mode::Coherent || page_bytes > PAGE_BYTES || self.memory.directory.entry(page) == Owner::Unknown
    }

    /// Joins as `own`, with the pages that have content.
    pub(super) fn begin(&mut self, own: Peer) {
        let (terms, directory) = (self.memory.terms, &self.memory.directory);
        let count = terms.page_bytes / PAGE_BYTES;
        let resident = directory
            .runs(|owner| owner == Owner::Local)
            .into_iter()
            .map(|run| run.start / count..run.end.div_ceil(count));
        let node = Node::new(own.serial, own.node, terms, self.memory.target.outage_deadline(), resident.collect());
        self.membership = Some(Membership { node, own, noted: 0, is_confirmed: false });
    }

    /// Accepts the coordinator's list, and returns those of its members that are gone.
    pub(super) fn listed(&mut self, roster: &Roster) -> Vec<Serial> {
        let Some(Membership { node, .. }) = &mut self.membership else { return Vec::new() };
        node.listed(roster, &mut self.memory);
        roster.members.iter().map(|peer| peer.serial).filter(|serial| node.roster().is_gone(*serial)).collect()
    }

    pub(super) fn ask(&mut self, page: u64, question: Question, caller: SyncSender<Reply>) {
        let Some(Membership { node, .. }) = &mut self.membership else { return };
        self.calls += 1;
        self.memory.calls.insert(self.calls, caller);
        node.ask(self.calls, page * PAGE_BYTES / self.memory.terms.page_bytes, question, &mut self.memory);
    }

    /// Whom a request waits for, and why.
    pub(super) fn obstacle(&self) -> (String, String) {
        let awaited = self.membership.iter().flat_map(|membership| membership.node.awaited());
        let nodes = awaited.map(|node| node.to_string()).collect::<Vec<_>>().join(", ");
        let cause = "it does not respond, waits for a node that does not, or has the page pinned";
        (nodes, self.connections.trouble.clone().unwrap_or_else(|| cause.to_owned()))
    }

    /// Prints why the program hangs, and for how long it may.
    pub(super) fn announce_wait(&self) {
        let (target, (nodes, cause)) = (&self.memory.target, self.obstacle());
        let seconds = target.outage_deadline().as_secs();
        target
            .lost()
            .announcer()
            .warn(&format!("waiting for up to {seconds} s for node {nodes}: {cause}. {AWAIT_OR_REMOVE}"));
    }

    fn report_outage(&mut self) {
        let oldest = self.membership.as_ref().and_then(|membership| membership.node.waiting_since());
        let is_outage = oldest.is_some_and(|since| clock::since(since) > self.memory.target.fault_deadline());
        if !std::mem::replace(&mut self.has_reported_outage, is_outage) && is_outage {
            self.announce_wait();
        }
    }

    fn report_overdue(&mut self) {
        while let Some(page) = self.memory.overdue.pop() {
            let (node, detail) = self.obstacle();
            self.memory.mark_lost(page, &FetchError { node, code: UNANSWERED, detail, temporary: false });
        }
    }

    fn wake_at(&mut self, due: Option<Instant>, reactor: &mut Reactor) {
        if due.is_some() || self.waiting() > 0 {
            reactor.wake_at(reactor.now() + TICK);
        }
        let soon = due.filter(|due| *due < reactor.now() + TICK);
        if self.timer_watch.is_none() {
            self.timer_watch = reactor.watch(self.timer.as_fd(), Interest::READ).ok();
        }
        if std::mem::replace(&mut self.timer_due, soon) != soon {
            self.timer.set(soon.map(|due| due.saturating_duration_since(clock::now())));
        }
    }
}

impl Resolver for RangeLoop {
    fn take(&mut self, fault: &Fault) -> bool {
        let is_served = self.serves(fault.page);
        self.faults.extend(is_served.then_some(*fault));
        is_served
    }

    fn waiting(&self) -> usize {
        let asked = self.membership.as_ref().map_or(0, |membership| membership.node.waiting());
        asked + self.faults.len() + self.huge_fetches.as_ref().map_or(0, HugeFetches::waiting)
    }

    fn shares_cpu(&self) -> bool {
        self.connections.shares_cpu()
    }

    fn poll(&mut self, reactor: &mut Reactor) -> bool {
        let Some(Membership { node, .. }) = &mut self.membership else { return false };
        self.connections.receive(reactor, node, &mut self.memory)
    }

    fn advance(&mut self, reactor: &mut Reactor) {
        while let Ok(command) = self.commands.try_recv() {
            command(self);
        }
        let (is_stopped, memory) = (self.memory.target.stopped(), &mut self.memory);
        let small_pages = memory.terms.page_bytes / PAGE_BYTES;
        let Some(Membership { node, own, noted, .. }) = &mut self.membership else {
            let overdue = |fault: &mut Fault| is_stopped || clock::since(fault.since) > memory.target.fault_deadline();
            for fault in self.faults.extract_if(.., overdue).collect::<Vec<_>>() {
                memory.give_up(fault.page / small_pages, Loss::NotMember);
            }
            return reactor.wake_at(reactor.now() + TICK);
        };
        if is_stopped {
            node.abandon(memory);
        }
        // First, because the thread that discarded a page may already have faulted on it.
        memory.target.take_discarded().into_iter().for_each(|pages| node.discarded(pages));
        for Fault { page, write, since, .. } in self.faults.drain(..) {
            if !self.huge_fetches.as_mut().is_some_and(|fetches| fetches.take_fault(page / small_pages, since, memory))
            {
                node.fault(page / small_pages, write, since, memory);
            }
        }
        self.connections.accept(reactor, node, memory);
        self.connections.receive(reactor, node, memory);
        let due = node.advance(memory);
        if *noted != node.roster().newest {
            node.roster().members.iter().for_each(|peer| self.connections.network().note_member(peer));
            *noted = node.roster().newest;
        }
        self.connections.send(reactor, node);
        node.settle(memory);
        self.connections.dial(reactor, node, *own);
        self.huge_fetches.iter_mut().for_each(|fetches| fetches.advance(reactor, memory));
        self.report_outage();
        self.report_overdue();
        self.wake_at(due, reactor);
    }
}
