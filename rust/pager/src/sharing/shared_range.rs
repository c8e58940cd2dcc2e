//! The program's calls to its shared range: joining, questions about pages, and leaving. The fault loop executes each.

use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use weft_page_io::duplex::Network;
use weft_paging::PAGE_BYTES;
use weft_paging::directory::Owner;
use weft_paging::sharing::{HotPage, Mode, Node, Peer, Question, Reply, Roster, Serial, Status, Terms};
use weft_sys::clock;

use crate::error_messages::PagerError;
use crate::sharing::memory::RangeMemory;
use crate::sharing::range_loop::{Command, RangeLoop};
use crate::sharing::registry::{Listing, Registry};
use crate::sharing::terms::incoherent;
use crate::window::window_state::WindowState;

/// How often a joining or leaving pager checks its status, and how often a joining one asks the coordinator.
const PAUSE: Duration = Duration::from_millis(1);
const LISTING_PAUSE: Duration = Duration::from_millis(250);
/// How often `set_owner` looks for a node that has not joined.
const MEMBER_PAUSE: Duration = Duration::from_millis(10);
/// How long joining may make no progress. A removal of a node reaches the others within half of it.
const JOIN_DEADLINE: Duration = Duration::from_secs(12);
/// How long members that are listed as offline get to respond. Their heartbeats may only be late.
const OFFLINE_GRACE: Duration = Duration::from_secs(3);

/// A pager's membership in a shared range.
#[derive(Clone)]
pub struct SharedRange {
    target: Arc<WindowState>,
    /// Each thread of the program has at most one in the queue, besides those that have timed out.
    commands: Sender<Command>,
    terms: Terms,
    node: u32,
    network: Arc<dyn Network>,
    /// How long a question about a page may take.
    question_deadline: Duration,
    process: rustix::process::Pid,
}

impl SharedRange {
    pub(crate) fn new(
        target: Arc<WindowState>,
        terms: Terms,
        node: u32,
        network: Arc<dyn Network>,
    ) -> (Self, Receiver<Command>) {
        let (commands, receiver) = mpsc::channel();
        let question_deadline = target.fault_deadline();
        (
            Self { target, commands, terms, node, network, question_deadline, process: rustix::process::getpid() },
            receiver,
        )
    }

    /// How its pages are shared.
    pub fn mode(&self) -> Mode {
        self.terms.mode
    }

    /// Whether this process has the pager. A forked child has no fault loop.
    pub fn is_of_this_process(&self) -> bool {
        rustix::process::getpid() == self.process
    }

    /// The same range for a caller that cannot handle an error: its questions wait out an outage, as faults do.
    pub fn patient(&self) -> Self {
        Self { question_deadline: self.target.outage_deadline(), ..self.clone() }
    }

    /// Checks that no running pager is this node in a `listing`. Joining would evict it, and mix the pages of two programs.
    ///
    /// # Errors
    /// One responds.
    pub fn check_vacant(&self, listing: &Listing) -> Result<(), PagerError> {
        let mut earlier = listing.roster.members.iter().filter(|peer| peer.node == self.node);
        let Some(running) = earlier.find(|peer| self.network.dial(peer, peer).is_ok()) else { return Ok(()) };
        Err(PagerError::BadArgument {
            detail: format!(
                "the pager at {} is node {} of this range already; stop it, or give each buffer or program its own range \
                 with name= (WEFT_PAGER_RANGE)",
                running.address, self.node
            ),
        })
    }

    /// Joins as the member `own` of a `listing`, and claims the pages that have content.
    ///
    /// # Errors
    /// A member does not respond, or has other terms; a coherent page has content here and elsewhere; or the `registry`'s.
    pub fn join<R: Registry>(&self, own: Serial, mut listing: Listing, registry: &R) -> Result<(), R::Error> {
        let own = *listing.roster.get(own).ok_or_else(|| R::convert(PagerError::NotMember))?;
        self.run(move |range| range.begin(own)).map_err(R::convert)?;
        let (began, mut timeout) = (clock::now(), ProgressDeadline::new(JOIN_DEADLINE));
        let mut listed = began;
        loop {
            self.reconcile(&mut listing, registry)?;
            let (status, progress) = self.on_node(|node, _| (node.status(), node.progress())).map_err(R::convert)?;
            match status {
                Status::Joining if timeout.lasts(progress) => std::thread::sleep(PAUSE),
                Status::Joined => return self.confirm().map_err(R::convert),
                other => return Err(R::convert(self.failure(other))),
            }
            if clock::since(listed) > LISTING_PAUSE {
                (listing, listed) = (registry.list()?, clock::now());
                if clock::since(began) > OFFLINE_GRACE && progress == 0 {
                    self.abandon_offline(own, &listing).map_err(R::convert)?;
                }
            }
        }
    }

    /// Joins a range that has no other member, and no coordinator.
    ///
    /// # Errors
    /// The pager is closed.
    pub(crate) fn join_alone(&self) -> Result<(), PagerError> {
        let own = Peer { serial: 1, node: self.node, incarnation: 0, address: ([127, 0, 0, 1], 0).into() };
        self.run(move |range| {
            range.begin(own);
            range.listed(&Roster { newest: own.serial, members: vec![own] });
        })
    }

    /// Learns which members an operator has removed, and reports those that have died. Call it every few seconds.
    ///
    /// # Errors
    /// The `registry`'s, or the pager is closed.
    pub fn refresh<R: Registry>(&self, registry: &R) -> Result<(), R::Error> {
        self.reconcile(&mut registry.list()?, registry)
    }

    /// The owner of a page of the window.
    ///
    /// # Errors
    /// A member has not responded in time, or this pager is not one any more.
    pub fn get_owner(&self, page: u64) -> Result<Owner, PagerError> {
        Ok(match self.ask(page, Question::Owner)? {
            Reply::Owner(Some(node)) if node == self.node => Owner::Local,
            Reply::Owner(Some(node)) => Owner::Remote(node),
            _ => Owner::Unknown,
        })
    }

    /// Makes this node the owner of a page that has none, and returns whether it did.
    ///
    /// # Errors
    /// As [`get_owner`](Self::get_owner). The claim may still succeed afterwards.
    pub fn claim_page(&self, page: u64) -> Result<bool, PagerError> {
        Ok(self.ask(page, Question::Claim)? == Reply::Claimed)
    }

    /// Handles the program's `set_owner` in a coherent range, where pages move to their writers. It claims an unowned page for
    /// this node, and otherwise only checks the owner. Returns `false` in another mode: the directory records the owner then.
    ///
    /// # Errors
    /// The page has another owner, the named node is not a member, or as [`get_owner`](Self::get_owner).
    pub fn confirm_owner(&self, page: u64, owner: Owner) -> Result<bool, PagerError> {
        if self.mode() != Mode::Coherent {
            return Ok(false);
        }
        if owner == Owner::Unknown || owner == Owner::Local && self.claim_page(page)? {
            return Ok(true);
        }
        let number = |owner| if let Owner::Remote(node) = owner { node } else { self.node };
        let (named, found) = (number(owner), self.get_owner(page)?);
        let reason = match found {
            // Its reads will see whatever that node writes.
            Owner::Unknown if self.await_member(named)? => return Ok(true),
            Owner::Unknown => {
                "which has not joined this range; start its pager first, with the same size and name".to_owned()
            }
            _ if number(found) == named => return Ok(true),
            _ => format!(
                "but it belongs to node {}; remove the call, because a coherent page comes from its last writer",
                number(found)
            ),
        };
        Err(incoherent(&format!("set_owner names node {named} for page {page}, {reason}")))
    }

    /// Whether a node is a member, or becomes one soon.
    fn await_member(&self, wanted: u32) -> Result<bool, PagerError> {
        let began = clock::now();
        while !self.on_node(move |node, _| node.roster().members.iter().any(|peer| peer.node == wanted))? {
            if clock::since(began) > self.target.fault_deadline() {
                return Ok(false);
            }
            std::thread::sleep(MEMBER_PAUSE);
        }
        Ok(true)
    }

    /// The pages with the most remote faults, descending, numbered as the window's.
    pub fn hottest(&self) -> Vec<HotPage> {
        let hottest = self.on_node(|node, _| node.hottest().to_vec()).unwrap_or_default();
        hottest.into_iter().map(|hot| HotPage { page: hot.page * self.small_pages(), ..hot }).collect()
    }

    /// Hands the pages that only this pager has to one that stays, and leaves. It waits out an outage, as long as `may_wait`
    /// returns `true`. Leaving again does nothing.
    ///
    /// # Errors
    /// The others have stopped responding. The pager has left, and the pages that were not handed over raise SIGBUS for them.
    pub fn leave(&self, mut may_wait: impl FnMut() -> bool) -> Result<(), PagerError> {
        let _ = self.on_node(Node::leave);
        let mut usual = ProgressDeadline::new(self.target.fault_deadline());
        let mut longest = ProgressDeadline::new(self.target.outage_deadline());
        let mut has_announced = false;
        while let Ok((Status::Leaving, progress)) = self.on_node(|node, _| (node.status(), node.progress())) {
            let is_outage = !usual.lasts(progress);
            if !longest.lasts(progress) || is_outage && !may_wait() {
                let cause = self.failure(Status::Leaving);
                let _ = self.on_node(Node::abandon);
                return Err(PagerError::NotHandedOver(Box::new(cause)));
            }
            if is_outage && !std::mem::replace(&mut has_announced, true) {
                let _ = self.run(|range| range.announce_wait());
            }
            std::thread::sleep(if is_outage { LISTING_PAUSE } else { PAUSE });
        }
        Ok(())
    }

    /// The window's pages that the program does not have, and that may not be zero. After a failed join, there are none.
    pub(crate) fn absent(&self) -> Vec<Range<u64>> {
        let absent =
            self.run(|range| Some(range.membership.as_ref().filter(|member| member.is_confirmed)?.node.absent()));
        let absent = absent.ok().flatten().unwrap_or_default();
        absent.into_iter().map(|run| run.start * self.small_pages()..run.end * self.small_pages()).collect()
    }

    fn small_pages(&self) -> u64 {
        self.terms.page_bytes / PAGE_BYTES
    }

    fn reconcile<R: Registry>(&self, listing: &mut Listing, registry: &R) -> Result<(), R::Error> {
        loop {
            let roster = listing.roster.clone();
            let Some(gone) = self.run(move |range| range.listed(&roster)).map_err(R::convert)?.pop() else {
                return Ok(());
            };
            *listing = registry.remove(gone)?;
        }
    }

    /// If all older members are offline, the range starts empty. As long as one is not, none is dropped.
    fn abandon_offline(&self, own: Peer, listing: &Listing) -> Result<(), PagerError> {
        let offline = listing.offline.clone();
        self.on_node(move |node, memory| {
            let older: Vec<_> =
                node.roster().members.iter().map(|peer| peer.serial).filter(|serial| *serial < own.serial).collect();
            if older.iter().all(|serial| offline.contains(serial)) {
                older.into_iter().for_each(|serial| node.died(serial, memory));
            }
        })
    }

    fn confirm(&self) -> Result<(), PagerError> {
        let count = self.on_node(|node, _| node.conflicts())?;
        let conflict =
            format!("{count} pages had content before the pager started, and another node has written them too");
        match (count, self.mode()) {
            (0, _) => {}
            (_, Mode::FirstTouch) => self.target.lost().announcer().warn(&format!("{conflict}; they stay private")),
            (_, Mode::Coherent) => {
                return Err(incoherent(&format!("{conflict}; start the pager before filling the memory")));
            }
        }
        self.run(|range| range.membership.iter_mut().for_each(|member| member.is_confirmed = true))
    }

    fn ask(&self, page: u64, question: Question) -> Result<Reply, PagerError> {
        let (caller, reply) = mpsc::sync_channel(1);
        self.submit(Box::new(move |range| range.ask(page, question, caller)))?;
        match receive(&reply, self.question_deadline) {
            Some(Reply::NotMember) => Err(self.failure(Status::Removed)),
            Some(reply) => Ok(reply),
            None => Err(self.failure(Status::Joined)),
        }
    }

    /// Why a pager with this status could not do what it should.
    fn failure(&self, status: Status) -> PagerError {
        let describe = |terms: Terms| {
            let mode = if terms.mode == Mode::Coherent { "coherent" } else { "first-touch" };
            format!("{mode} sharing with pages of {} KiB", terms.page_bytes >> 10)
        };
        match status {
            Status::Mismatched(theirs) => PagerError::BadArgument {
                detail: format!(
                    "the other pagers of this range use {}, and this one {}; use the same sharing= (WEFT_PAGER_SHARING), or another range name (WEFT_PAGER_RANGE)",
                    describe(theirs),
                    describe(self.terms)
                ),
            },
            Status::Left | Status::Removed => PagerError::NotMember,
            _ => self
                .run(|range| range.obstacle())
                .map_or_else(|error| error, |(nodes, cause)| PagerError::Unanswered { nodes, cause }),
        }
    }

    fn on_node<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Node, &mut RangeMemory) -> T + Send + 'static,
    ) -> Result<T, PagerError> {
        let on_member =
            |range: &mut RangeLoop| range.membership.as_mut().map(|member| call(&mut member.node, &mut range.memory));
        self.run(on_member)?.ok_or(PagerError::NotMember)
    }

    fn run<T: Send + 'static>(&self, call: impl FnOnce(&mut RangeLoop) -> T + Send + 'static) -> Result<T, PagerError> {
        let (caller, result) = mpsc::sync_channel(1);
        self.submit(Box::new(move |range| drop(caller.try_send(call(range)))))?;
        receive(&result, JOIN_DEADLINE).ok_or(PagerError::Closed)
    }

    fn submit(&self, command: Command) -> Result<(), PagerError> {
        if !self.is_of_this_process() || self.commands.send(command).is_err() {
            return Err(PagerError::Closed);
        }
        self.target.inboxes()[0].waker.wake();
        Ok(())
    }
}

/// Waits for a value, without counting the time in which the process is stopped.
fn receive<T>(from: &Receiver<T>, limit: Duration) -> Option<T> {
    let began = clock::now();
    loop {
        match clock::asleep(LISTING_PAUSE, || from.recv_timeout(LISTING_PAUSE)) {
            Err(mpsc::RecvTimeoutError::Timeout) if clock::since(began) < limit => {}
            result => return result.ok(),
        }
    }
}

/// A deadline that begins again with every step of progress.
struct ProgressDeadline {
    limit: Duration,
    progress: u64,
    since: Instant,
}

impl ProgressDeadline {
    fn new(limit: Duration) -> Self {
        Self { limit, progress: 0, since: clock::now() }
    }

    fn lasts(&mut self, progress: u64) -> bool {
        if std::mem::replace(&mut self.progress, progress) != progress {
            self.since = clock::now();
        }
        clock::since(self.since) < self.limit
    }
}
