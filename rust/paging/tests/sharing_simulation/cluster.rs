//! A coordinator and its pagers, and what their programs may observe.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use weft_paging::sharing::{Loss, Mode, Node, Peer, Question, Reply, Roster, Serial, Status, Terms};

use crate::memory::{Access, Mapped, Memory};
use crate::network::{Bug, Connection};

pub const PAGES: u64 = 24;
pub const DEADLINE: Duration = Duration::from_secs(5);

pub struct Process {
    pub node: Node,
    pub number: u32,
    pub memory: Memory,
    pub is_suspended: bool,
    pub has_joined: bool,
    pub due: Option<Instant>,
}

/// What has happened to a page.
#[derive(Clone, Default)]
struct History {
    /// Every write has a higher value than the one before.
    value: u64,
    /// The processes that have tried to write or claim it.
    writers: BTreeSet<Serial>,
    is_touched: bool,
    is_claimed: bool,
    /// Whether a process has died since it was touched.
    is_at_risk: bool,
}

/// How often each thing has happened, to show that the simulation reaches it.
#[derive(Debug, Default)]
pub struct Seen {
    pub remote_values: u64,
    pub losses: u64,
    pub timeouts: u64,
    pub claims: u64,
    pub stops: u64,
    pub killed_managers: u64,
}

pub struct Cluster {
    pub mode: Mode,
    pub bug: Option<Bug>,
    pub now: Instant,
    pub listing: Roster,
    pub processes: BTreeMap<Serial, Process>,
    pub connections: Vec<Connection>,
    /// For [`Bug::EarlyGrant`]: a copy that its process can still read.
    pub late_copy: Option<(Serial, u64, Mapped)>,
    pub seen: Seen,
    histories: Vec<History>,
    has_killed: bool,
}

impl Cluster {
    pub fn new(mode: Mode, bug: Option<Bug>, seen: Seen) -> Self {
        let (listing, processes, connections, late_copy) = Default::default();
        let histories = vec![History::default(); PAGES as usize];
        Self {
            mode,
            bug,
            now: Instant::now(),
            listing,
            processes,
            connections,
            late_copy,
            seen,
            histories,
            has_killed: false,
        }
    }

    /// A pager registers as a node that has none.
    pub fn start(&mut self, number: u32) {
        let serial = self.listing.newest + 1;
        let own = Peer { serial, node: number, incarnation: serial, address: ([10, 0, 0, number as u8], 1).into() };
        self.listing.members.retain(|peer| peer.node != number);
        self.listing.members.push(own);
        self.listing.newest = serial;
        let node =
            Node::new(serial, number, Terms { mode: self.mode, page_bytes: 8, pages: PAGES }, DEADLINE, Vec::new());
        let memory = Memory::new(self.mode, self.now);
        self.processes
            .insert(serial, Process { node, number, memory, is_suspended: false, has_joined: false, due: None });
        self.list(serial);
    }

    /// A process gets the coordinator's list, and reports the dead members in it.
    pub fn list(&mut self, serial: Serial) {
        let listing = self.listing.clone();
        self.act(serial, |node, memory| node.listed(&listing, memory));
        if let Some(process) = self.processes.get(&serial) {
            self.listing.members.retain(|peer| !process.node.roster().is_gone(peer.serial));
        }
    }

    pub fn kill(&mut self, serial: Serial) {
        self.seen.killed_managers += u64::from(self.processes.keys().next() == Some(&serial));
        self.has_killed = true;
        self.histories.iter_mut().for_each(|history| history.is_at_risk |= history.is_touched);
        self.remove(serial);
    }

    /// Every process dies, and the next one must find an empty range.
    pub fn kill_all(&mut self) {
        self.processes.keys().copied().collect::<Vec<_>>().into_iter().for_each(|serial| self.remove(serial));
        self.histories.fill(History::default());
    }

    fn remove(&mut self, serial: Serial) {
        self.processes.remove(&serial);
        let ends = self.connections.iter_mut().flat_map(|connection| &mut connection.ends);
        ends.filter(|end| end.serial == serial).for_each(|end| end.is_open = false);
    }

    pub fn ask(&mut self, serial: Serial, page: u64, question: Question) {
        if question == Question::Claim {
            self.touch(serial, page, true);
        }
        self.act(serial, |node, memory| node.ask(0, page, question, memory));
    }

    /// A thread tries its access, or begins this one if it has none.
    pub fn access(&mut self, serial: Serial, thread: usize, page: u64, is_write: bool) {
        let threads = &mut self.processes.get_mut(&serial).expect("it runs").memory.threads;
        let Access { page, is_write, asleep_since } =
            *threads[thread].get_or_insert(Access { page, is_write, asleep_since: None });
        if asleep_since.is_some() {
            return;
        }
        self.touch(serial, page, is_write);
        let (history, now) = (&mut self.histories[page as usize], self.now);
        let memory = &mut self.processes.get_mut(&serial).expect("it runs").memory;
        let mut late = self.late_copy.filter(|copy| (copy.0, copy.1) == (serial, page)).map(|copy| copy.2);
        match memory.pages.get_mut(&page).or(late.as_mut()).filter(|mapped| mapped.is_writable || !is_write) {
            Some(mapped) => {
                assert!(self.mode == Mode::FirstTouch || mapped.value == history.value, "a stale value was read");
                history.value += u64::from(is_write);
                mapped.value = if is_write { history.value } else { mapped.value };
                memory.threads[thread] = None;
            }
            None if memory.marks.contains_key(&page) => memory.threads[thread] = None,
            None => {
                memory.threads[thread] = Some(Access { page, is_write, asleep_since: Some(now) });
                memory.floors.entry(page).or_insert(history.value);
                self.act(serial, |node, memory| node.fault(page, is_write, now, memory));
            }
        }
    }

    fn touch(&mut self, serial: Serial, page: u64, is_write: bool) {
        self.histories[page as usize].writers.extend(is_write.then_some(serial));
        // A fault claims at most as many pages ahead as were touched just before it.
        let run = self.histories[..page as usize].iter().rev().take_while(|history| history.is_touched).count();
        self.histories[page as usize..].iter_mut().take(run.max(1)).for_each(|history| history.is_touched = true);
    }

    /// One turn of a process's event loop, and the checks.
    pub fn act(&mut self, serial: Serial, event: impl FnOnce(&mut Node, &mut Memory)) {
        let Some(process) = self.processes.get_mut(&serial) else { return };
        process.memory.now = self.now;
        event(&mut process.node, &mut process.memory);
        process.due = process.node.advance(&mut process.memory);
        self.send(serial);
        let process = self.processes.get_mut(&serial).expect("it runs");
        process.node.settle(&mut process.memory);
        let status = process.node.status();
        process.has_joined |= status == Status::Joined;
        self.check(serial);
        match status {
            Status::Left => {
                self.seen.stops += 1;
                self.remove(serial);
            }
            Status::Removed if self.bug.is_some() => self.kill(serial),
            Status::Removed | Status::Mismatched(_) => panic!("a live member was removed"),
            _ => {}
        }
    }

    fn check(&mut self, serial: Serial) {
        let memory = &mut self.processes.get_mut(&serial).expect("it runs").memory;
        let overdue = |access: &Access| access.asleep_since.is_some_and(|since| since + DEADLINE < self.now);
        assert!(!memory.threads.iter().flatten().any(overdue), "a fault has missed its deadline");
        for (page, value) in memory.installed.drain(..) {
            let (history, floor) = (&self.histories[page as usize], memory.floors.remove(&page).unwrap_or(0));
            assert!(history.writers.len() > 1 || value >= floor, "a first touch missed a write");
            self.seen.remote_values += u64::from(value > 0 && !history.writers.contains(&serial));
        }
        for (page, reply) in memory.replies.drain(..) {
            let history = &mut self.histories[page as usize];
            if reply == Reply::Claimed && !history.is_at_risk {
                let is_written = self.mode == Mode::Coherent && history.value > 0;
                assert!(!std::mem::replace(&mut history.is_claimed, true) && !is_written, "an owned page was claimed");
                self.seen.claims += 1;
            }
        }
        for (page, loss) in std::mem::take(&mut memory.lost) {
            self.seen.timeouts += u64::from(loss == Loss::TimedOut);
            if let Loss::NoHolder(_) = loss {
                self.seen.losses += 1;
                // A death that is noticed late makes blank pages doubtful, even those touched after it.
                let is_at_risk =
                    self.histories[page as usize].is_at_risk || self.mode == Mode::FirstTouch && self.has_killed;
                assert!(is_at_risk, "a page was lost without a death");
                assert!(self.mode == Mode::FirstTouch || self.copies(page).next().is_none(), "a held page was lost");
            }
        }
        for page in (0..PAGES).filter(|_| self.mode == Mode::Coherent) {
            let is_written = self.copies(page).any(|mapped| mapped.is_writable);
            assert!(!is_written || self.copies(page).count() == 1, "a page has a writer and another copy");
        }
    }

    /// The copies that programs may use.
    fn copies(&self, page: u64) -> impl Iterator<Item = &Mapped> {
        let joined = self.processes.values().filter(|process| process.node.status() == Status::Joined);
        joined.filter_map(move |process| process.memory.pages.get(&page))
    }
}
