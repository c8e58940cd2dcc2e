//! The engine's single thread: drives every transfer that is awaited or polled, and sleeps when there is none.
//!
//! Other threads send it commands, and it never waits for a peer. Connecting can block, so each connection attempt has
//! its own short-lived thread. This file has the loop; `lane_assignment` sends pieces, and `outgoing_messages` the
//! rest.

pub(crate) mod deadlines_and_cancels;
pub(crate) mod gpu_staging;
pub(crate) mod lane_assignment;
pub(crate) mod matched_sends;
pub(crate) mod outgoing_messages;
pub(crate) mod posted_receives;
pub(crate) mod receiving;
pub(crate) mod repeated_pieces;
pub(crate) mod starting_transfers;
pub(crate) mod tag_matching;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_cuda::{Copying, Staged};
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::readiness::{Interest, Poller, Ready, Waker};
use weft_transport::{Driven, Server, Spin, TransportError};
use weft_wire::{Advert, ControlMessage};

use crate::Failure;
use crate::link::Link;
use crate::link::work_queue::{LinkState, QueuedPiece};
use crate::piece::{Direction, Inquiry, Pieces};
use crate::progress::tag_matching::{Action, LineKey, Matching, Receive};
use crate::registered_buffers::Memory;
use crate::transfer_handle::{Status, Transfer};

/// Most transfers in progress in one endpoint.
pub const TRANSFERS_MAX: usize = 4096;
/// The longest sleep of the loop while anything is in progress; deadlines and pauses are accurate to this.
const TICK: Duration = Duration::from_millis(250);
/// With this many deadlines, those of ended transfers are removed.
const SWEEP_MIN: usize = 4096;
const TOKEN_WAKER: u64 = 0;
/// Lane numbers reserved for one link in a token; more than a link ever has.
pub const LANES_PER_TOKEN: u64 = 64;

/// What happens when the last piece of a transfer is done.
pub enum After {
    /// The transfer ends.
    End,
    /// The transfer is a send of this line. Its receiver is told when its turn comes; then the transfer ends.
    Landed(LineKey),
    /// The transfer is a send of this line, and fails: its receive still exists, but has space for only this many bytes.
    TooLarge(LineKey, u64),
}

/// A transfer carried out in pieces.
pub struct Job {
    pub transfer: Arc<Transfer>,
    pub link: u64,
    /// Pieces that must end before the next step.
    pub left: usize,
    /// Pieces to write once their owners have answered the inquiry.
    pub held: Pieces,
    /// The inquiry, whose memory is in use until it is answered.
    pub inquiry: Option<Inquiry>,
    /// Where it begins, to name in an error; `None` if the caller gave no place.
    pub begins: Option<(Arc<Advert>, u64)>,
    pub bytes: u64,
    pub after: After,
}

impl Job {
    /// A job of `bytes` that has no pieces yet.
    pub fn new(transfer: Arc<Transfer>, link: &Link, bytes: u64, after: After) -> Self {
        Self { transfer, link: link.number, left: 0, held: Pieces::new(), inquiry: None, begins: None, bytes, after }
    }
}

/// Commands to the thread.
pub enum Command {
    /// Carry out a transfer, after the inquiry is answered if there is one.
    Move { transfer: Arc<Transfer>, link: Arc<Link>, direction: Direction, pieces: Pieces, inquiry: Option<Inquiry> },
    /// Send control messages. If `ends` is set, the transfer is then done, with that many bytes.
    SendMessages {
        link: Arc<Link>,
        messages: Vec<ControlMessage>,
        transfer: Option<Arc<Transfer>>,
        ends: Option<u64>,
        deadline: Instant,
    },
    /// A send waits for its receive.
    Await(Arc<Transfer>, Arc<Link>),
    /// A receive was posted; tell the peer by this message.
    Receive(Arc<Transfer>, ControlMessage),
    /// Carry out the next action of a line of sends.
    Act(Action),
    /// The peer reports that a receive's bytes have landed.
    Landed { receive: Receive, length: u64 },
    /// The peer asks for a receive to be posted again.
    Renew(u64),
    /// Cancel a transfer.
    Cancel(u64),
    /// A lane connected, or failed to; `transport_number` is the transport number for which it was begun.
    Dialed { link: u64, slot: usize, transport_number: u64, result: Result<Box<dyn Driven>, TransportError> },
    /// A link switched transports: close idle lanes of the old one.
    TransportChanged(u64),
    /// A link is closed.
    CloseLink(Arc<Link>),
}

impl Command {
    /// Ends the command's transfer, because the thread that would carry it out has ended.
    fn refuse(self) {
        let transfer = match self {
            Self::Move { transfer, .. } | Self::Await(transfer, _) | Self::Receive(transfer, _) => Some(transfer),
            Self::SendMessages { transfer, .. } => transfer,
            Self::Act(Action::Move(send, _) | Action::Tell(send, _) | Action::Renew(send, _)) => Some(send.transfer),
            Self::Landed { receive, .. } => Some(receive.transfer),
            Self::Renew(_) | Self::Cancel(_) | Self::Dialed { .. } | Self::TransportChanged(_) | Self::CloseLink(_) => {
                None
            }
        };
        if let Some(transfer) = transfer {
            transfer.end(Status::Failed(Failure::endpoint_closed("")));
        }
    }
}

/// How other threads reach this one.
pub struct Mailbox {
    waker: Waker,
    /// `None` once the thread has ended.
    commands: Mutex<Option<VecDeque<Command>>>,
    asleep: AtomicBool,
    closing: AtomicBool,
}

impl Mailbox {
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            waker: Waker::new()?,
            commands: Mutex::new(Some(VecDeque::new())),
            asleep: AtomicBool::new(false),
            closing: AtomicBool::new(false),
        })
    }

    /// Sends a command. Bounded by the number of transfers that callers may have in progress.
    pub fn put(&self, command: Command) {
        let mut commands = self.commands.lock_unpoisoned();
        let Some(waiting) = commands.as_mut() else {
            drop(commands);
            command.refuse();
            return;
        };
        waiting.push_back(command);
        drop(commands);
        // The thread announces its sleep before it checks for commands a last time, so either it sees this command or
        // this thread sees the announcement.
        if self.asleep.load(Ordering::SeqCst) {
            self.waker.wake();
        }
    }

    fn is_empty(&self) -> bool {
        let commands = self.commands.lock_unpoisoned();
        commands.as_ref().is_none_or(VecDeque::is_empty)
    }

    fn take(&self) -> VecDeque<Command> {
        let mut commands = self.commands.lock_unpoisoned();
        commands.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Accepts no more commands, and returns the last ones.
    fn end(&self) -> VecDeque<Command> {
        self.commands.lock_unpoisoned().take().unwrap_or_default()
    }

    /// Tells the thread to end the work in progress and then itself.
    pub fn close(&self) {
        self.closing.store(true, Ordering::SeqCst);
        self.waker.wake();
    }
}

/// A receive whose buffer a peer is still writing to.
pub struct Occupied {
    pub receive: Receive,
    /// How it will end; `None` once it has ended.
    pub status: Option<Status>,
    pub until: Instant,
}

/// Receives that wait for peers to leave their buffers.
#[derive(Default)]
pub struct Leaving {
    /// Receives that will end then.
    pub ending: Vec<Occupied>,
    /// Receives that will be posted again then, by number.
    pub spoiled: Vec<u64>,
}

/// A piece that a GPU copies to or from its buffer.
pub struct CopiedPiece {
    pub link: u64,
    pub entry: QueuedPiece,
    pub copying: Copying,
}

/// Pieces on their way to or from a GPU.
#[derive(Default)]
pub struct GpuStaging {
    /// Pieces without a buffer, and their links.
    pub waiting: VecDeque<(u64, QueuedPiece)>,
    pub copied: Vec<CopiedPiece>,
    /// Buffers handed out; each is in use while there is another reference to it.
    pub buffers: Vec<Arc<Staged>>,
    /// When the newest copy began.
    pub since: Option<Instant>,
}

/// The thread's state.
pub struct Core {
    pub mailbox: Arc<Mailbox>,
    pub matching: Arc<Matching>,
    pub memory: Arc<Memory>,
    pub server: Arc<Server>,
    pub poller: Poller,
    pub links: HashMap<u64, LinkState>,
    /// Links with work to do.
    pub busy: BTreeSet<u64>,
    pub jobs: HashMap<u64, Job>,
    /// The deadline of each transfer. Those of ended transfers are removed when they are the majority.
    pub deadlines: BTreeMap<(Instant, u64), Arc<Transfer>>,
    sweep_at: usize,
    /// Receives whose buffers peers are still writing to.
    pub leaving: Leaving,
    /// Pieces whose local memory is a GPU's.
    pub gpu: GpuStaging,
    /// Commands whose memory a GPU still works on.
    pub kept: Vec<Command>,
    pub submission_next: u64,
    pub data_lanes: usize,
    spin: Spin,
}

impl Core {
    pub fn new(
        mailbox: Arc<Mailbox>,
        matching: Arc<Matching>,
        memory: Arc<Memory>,
        server: Arc<Server>,
        spin: Duration,
    ) -> std::io::Result<Self> {
        let poller = Poller::new()?;
        poller.add(mailbox.waker.as_fd(), TOKEN_WAKER, Interest::READ)?;
        // Two lanes saturate two CPUs; a machine with more CPUs can use more lanes for each peer.
        let data_lanes = if weft_sys::cpu::allowed_count() < 8 { 2 } else { 4 };
        Ok(Self {
            mailbox,
            matching,
            memory,
            server,
            poller,
            links: HashMap::new(),
            busy: BTreeSet::new(),
            jobs: HashMap::new(),
            deadlines: BTreeMap::new(),
            sweep_at: SWEEP_MIN,
            leaving: Leaving::default(),
            gpu: GpuStaging::default(),
            kept: Vec::new(),
            submission_next: 1,
            data_lanes,
            spin: Spin::new(spin),
        })
    }

    /// Works until told to close; transfers in progress then end as `closed`.
    pub fn run(mut self) {
        let mut ready = Ready::with_capacity(64);
        let mut waited_since: Option<Instant> = None;
        while !self.mailbox.closing.load(Ordering::SeqCst) {
            let now = clock::now();
            let mut moved = self.take_commands();
            self.expire(now);
            self.check_occupied_buffers();
            moved |= self.advance_gpu();
            let busy: Vec<u64> = self.busy.iter().copied().collect();
            for number in busy {
                self.submit_waiting(number, now);
                moved |= self.advance(number);
                let state = self.links.get(&number);
                let busy = state.is_some_and(LinkState::is_busy);
                if state.is_some_and(|state| state.ends_at.is_some_and(|end| !busy || end <= now)) {
                    self.forget_link(number);
                } else if !busy {
                    self.busy.remove(&number);
                }
            }
            if moved {
                if let Some(since) = waited_since.take() {
                    self.spin.waited(now.duration_since(since));
                }
                continue;
            }
            let since = *waited_since.get_or_insert(now);
            // Spinning may pay only while an answer is outstanding.
            if self.waiting_lanes().any(|lane| !lane.is_offloaded())
                && now.duration_since(since) < self.spin.allowance(now)
            {
                continue;
            }
            self.sleep(&mut ready, now);
        }
        self.end_all();
    }

    /// The lanes of all links on which answers are outstanding.
    fn waiting_lanes(&self) -> impl Iterator<Item = &dyn Driven> {
        self.busy.iter().filter_map(|number| self.links.get(number)).flat_map(LinkState::waiting_lanes)
    }

    fn sleep(&mut self, ready: &mut Ready, now: Instant) {
        let timeout = self.timeout(now);
        self.mailbox.asleep.store(true, Ordering::SeqCst);
        let empty = self.mailbox.is_empty();
        let closing = self.mailbox.closing.load(Ordering::SeqCst);
        if empty && !closing && self.poller.wait(ready, timeout).is_err() {
            self.mailbox.closing.store(true, Ordering::SeqCst);
        }
        self.mailbox.asleep.store(false, Ordering::SeqCst);
        if !empty || closing {
            return;
        }
        for token in ready.tokens().collect::<Vec<_>>() {
            if token == TOKEN_WAKER {
                self.mailbox.waker.clear();
            } else {
                // Advancing the lane handles any event, including the end of an idle lane.
                let (number, slot) = ((token - 1) / LANES_PER_TOKEN, (token - 1) % LANES_PER_TOKEN);
                self.advance_slot(number, usize::try_from(slot).expect("below sixty-four"));
            }
        }
    }

    /// How long to sleep if no event arrives.
    fn timeout(&self, now: Instant) -> Option<Duration> {
        let mut until = self.deadlines.first_key_value().map(|((deadline, _), _)| *deadline);
        for number in &self.busy {
            if let Some(state) = self.links.get(number) {
                let pauses = [state.pause_until, state.full_until].into_iter().flatten().filter(|pause| *pause > now);
                until = until.into_iter().chain(pauses).chain(state.ends_at).min();
            }
        }
        until = until.into_iter().chain(self.leaving.next_check().map(|left| now + left)).min();
        let gpu_check = self.gpu.next_check(now, !self.kept.is_empty());
        if gpu_check == Some(now) {
            return Some(Duration::ZERO);
        }
        until = until.into_iter().chain(gpu_check).min();
        // A lane without a descriptor makes progress only when it is advanced.
        if self.waiting_lanes().any(|lane| lane.readiness().is_none()) {
            return Some(Duration::ZERO);
        }
        until.map(|until| until.saturating_duration_since(now).clamp(Duration::from_millis(1), TICK))
    }

    fn take_commands(&mut self) -> bool {
        let commands = self.mailbox.take();
        let any = !commands.is_empty();
        for command in commands {
            self.handle(command);
        }
        any
    }

    /// Carries out a command.
    pub fn handle(&mut self, command: Command) {
        let Some(command) = self.keep_until_ready(command) else { return };
        match command {
            Command::Move { transfer, link, direction, pieces, inquiry } => {
                self.begin(transfer, &link, direction, pieces, inquiry);
            }
            Command::SendMessages { link, messages, transfer, ends, deadline } => {
                self.send_messages(&link, messages, transfer, ends, deadline)
            }
            Command::Await(transfer, link) => {
                self.watch(&transfer);
                self.listen(&link);
            }
            Command::Receive(transfer, message) => {
                self.watch(&transfer);
                if let Some(receive) = self.matching.find_receive(transfer.id()) {
                    let deadline = transfer.deadline();
                    self.send_messages(&receive.link, vec![message], Some(transfer), None, deadline);
                }
            }
            Command::Act(Action::Move(send, credit)) => self.send_matched(&send, &credit),
            Command::Act(action) => {
                if let Action::Tell(send, _) = &action {
                    // Its deadline may have passed already, before there was anything to cancel.
                    self.watch(&send.transfer);
                }
                self.carry_out(vec![action]);
            }
            Command::Landed { receive, length } => self.landed(receive, length),
            Command::Renew(receive) => self.renew(receive),
            Command::Cancel(id) => self.give_up(id, None),
            Command::Dialed { link, slot, transport_number, result } => {
                self.dialed(link, slot, transport_number, result)
            }
            Command::TransportChanged(number) => self.submit_waiting(number, clock::now()),
            Command::CloseLink(link) => {
                // Do this even if nothing was ever transferred: a send may wait for its receive.
                let posted = self.fail_all(link.number, &Failure::closed(&link.peer.name));
                self.close_link(&link, posted);
            }
        }
    }

    /// Records a transfer's deadline.
    pub fn watch(&mut self, transfer: &Arc<Transfer>) {
        self.deadlines.insert((transfer.deadline(), transfer.id()), Arc::clone(transfer));
        if self.deadlines.len() >= self.sweep_at {
            self.deadlines.retain(|_, transfer| !transfer.has_ended());
            self.sweep_at = (self.deadlines.len() * 2).max(SWEEP_MIN);
        }
    }

    fn expire(&mut self, now: Instant) {
        while let Some(first) = self.deadlines.first_entry() {
            if first.key().0 > now {
                return;
            }
            let transfer = first.remove();
            if !transfer.has_ended() {
                self.give_up(transfer.id(), Some("transferring its data"));
            }
        }
    }

    fn end_all(&mut self) {
        for command in self.mailbox.end() {
            self.handle(command);
        }
        std::mem::take(&mut self.kept).into_iter().for_each(Command::refuse);
        let numbers: Vec<u64> = self.links.keys().copied().collect();
        for number in numbers {
            let name = self.links.get(&number).map_or_else(String::new, |state| state.link.peer.name.clone());
            self.fail_all(number, &Failure::closed(&name));
            self.forget_link(number);
        }
        // Sends that never met a receive have no state here.
        for send in self.matching.take_all_waiting() {
            send.transfer.end(Status::Failed(Failure::closed(&send.link.peer.name)));
        }
        for receive in self.matching.take_all_receives() {
            let failure = Failure::closed(&receive.link.peer.name);
            self.end_receive(receive, Status::Failed(failure));
        }
        self.wait_for_leaving();
    }
}
