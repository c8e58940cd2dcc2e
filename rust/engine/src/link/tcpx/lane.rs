//! The caller's side: a TCP lane that hands large payloads to the plugin.

use std::cell::Cell;
use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use weft_net_plugin::{Channel, Direction, Event, Memory, PluginError};
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Span, Spans};
use weft_sys::readiness::{self, Interest, Poller, Waker};
use weft_transport::{
    Driven, Finished, Forgotten, Outcome, Payload, PeerIdentity, Submission, TcpDriven, TransportError,
};
use weft_wire::{Code, Header, Kind, PLUGIN_TOPIC, PluginRequest, Range, Refusal};

use super::health::Health;

/// Smaller payloads of host memory stay on TCP, where they need one round trip instead of two. An estimate: no network
/// card was measured.
const PLUGIN_BYTES_MIN: u64 = 64 << 10;
/// The TCP connection's token in the poller.
const TCP: u64 = 0;

/// A channel that the peer has agreed to, and what its driver reports.
pub struct Offered {
    pub channel: Channel,
    /// At most one event for each outstanding request, and three more.
    pub events: Receiver<Event>,
}

/// The memory of a request, until the request is forgotten.
struct Loan {
    direction: Direction,
    spans: Mutex<Option<Spans>>,
}

impl Loan {
    /// Waits for a copy in progress. Afterwards the driver's thread does not access the memory.
    fn recall(&self) {
        *self.spans.lock_unpoisoned() = None;
    }

    fn is_recalled(&self) -> bool {
        self.spans.lock_unpoisoned().is_none()
    }
}

impl Memory for Loan {
    fn lend(
        &self,
        bytes: std::ops::Range<usize>,
        copy: &mut dyn FnMut(&[Span]) -> Result<(), PluginError>,
    ) -> Result<(), PluginError> {
        match &*self.spans.lock_unpoisoned() {
            Some(spans) => copy(&weft_transport::parts(spans, bytes.start, bytes.end).collect::<Spans>()),
            None if self.direction == Direction::Receive => Ok(()),
            None => Err(PluginError("a write was cancelled".to_owned())),
        }
    }
}

/// What a request waits for. A write asks for its result once its payload is copied, and a read at once.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaits {
    /// The answer to `Start`.
    Admission,
    PayloadAndResult,
    Payload,
    /// The answer to `Finish`.
    Result,
}

/// A request whose payload the plugin carries. Its two messages use its id, one after the other.
struct Carried {
    submission: Submission,
    loan: Arc<Loan>,
    awaits: Awaits,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// The plugin is not connected.
    Nothing,
    Host,
    Gpu,
}

/// A TCP connection with two plugin connections beside it.
pub struct PluginLane {
    tcp: TcpDriven,
    offered: Option<Offered>,
    reach: Reach,
    health: Arc<Health>,
    /// Signals the driver's events.
    waker: Arc<Waker>,
    poller: Poller,
    tcp_interest: Cell<Interest>,
    carried: HashMap<u64, Carried>,
    /// The requests whose payload is queued, in order, by direction.
    queued: [VecDeque<u64>; 2],
    /// Finished requests that the plugin carried, until `used_tcp` asks.
    delivered: HashSet<u64>,
    /// Handles whose memory the owner serves only over TCP.
    tcp_only: HashSet<u64>,
}

impl PluginLane {
    pub fn new(tcp: TcpDriven, offered: Option<Offered>, waker: Arc<Waker>, health: Arc<Health>) -> io::Result<Self> {
        let (poller, (socket, interest)) = (Poller::new()?, tcp.readiness().expect("TCP has a socket"));
        poller.add(socket, TCP, interest)?;
        poller.add(&*waker, TCP + 1, Interest::READ)?;
        Ok(Self {
            tcp,
            offered,
            reach: Reach::Nothing,
            health,
            waker,
            poller,
            tcp_interest: Cell::new(interest),
            carried: HashMap::new(),
            queued: Default::default(),
            delivered: HashSet::new(),
            tcp_only: HashSet::new(),
        })
    }

    /// Waits until the plugin has connected or failed, if it is still connecting.
    pub fn await_plugin(&mut self, timeout: Duration) {
        let connecting = self.offered.as_ref().filter(|_| self.reach == Reach::Nothing);
        if let Some(event) = connecting.and_then(|offered| offered.events.recv_timeout(timeout).ok()) {
            self.take_event(event, &mut Vec::new()).expect("it carries no request yet");
        }
    }

    /// The direction and memory of a request that the plugin should carry.
    fn loan_for(&self, submission: &Submission) -> Option<Loan> {
        let (direction, spans) = match (submission.header.kind, &submission.payload) {
            (Kind::Read, _) => (Direction::Receive, &submission.into),
            (Kind::Write, Payload::Spans(spans)) => (Direction::Send, spans),
            _ => return None,
        };
        let can = self.reach != Reach::Nothing && !self.tcp_only.contains(&submission.header.handle);
        let should = submission.header.length >= PLUGIN_BYTES_MIN || weft_cuda::holds_any(spans);
        (can && should).then(|| Loan { direction, spans: Mutex::new(Some(spans.clone())) })
    }

    fn take_event(&mut self, event: Event, finished: &mut Vec<Finished>) -> Result<(), TransportError> {
        match event {
            Event::Listening(_) => unreachable!("the offer took the only one"),
            Event::Connected { is_on_gpu } => self.reach = if is_on_gpu { Reach::Gpu } else { Reach::Host },
            Event::Moved(direction) => {
                let id = self.queued[direction as usize].pop_front().expect("only queued payload moves");
                let request = self.carried.get_mut(&id).expect("it stays until it is finished");
                if direction == Direction::Send {
                    request.awaits = Awaits::Result;
                    ask(&mut self.tcp, id, &PluginRequest::Finish { is_write: true });
                } else if request.awaits == Awaits::PayloadAndResult {
                    request.awaits = Awaits::Result;
                } else {
                    self.deliver(id, finished);
                }
            }
            Event::Failed(error) if self.carried.is_empty() => {
                self.health.fail(error.0);
                (self.offered, self.reach) = (None, Reach::Nothing);
            }
            Event::Failed(error) => return Err(self.break_off(error.0)),
        }
        Ok(())
    }

    fn take_answer(&mut self, answer: Finished, finished: &mut Vec<Finished>) -> Result<(), TransportError> {
        let id = answer.id;
        let Some(request) = self.carried.get_mut(&id) else {
            finished.push(answer);
            return Ok(());
        };
        match (request.awaits, answer.outcome) {
            (Awaits::Admission, Outcome::Done(..)) => {
                let (direction, length) = (request.loan.direction, request.submission.header.length as usize);
                let channel = &self.offered.as_ref().expect("it stays while it carries requests").channel;
                channel.transfer(direction, Arc::clone(&request.loan) as _, length);
                self.queued[direction as usize].push_back(id);
                request.awaits = Awaits::Payload;
                if direction == Direction::Receive {
                    request.awaits = Awaits::PayloadAndResult;
                    ask(&mut self.tcp, id, &PluginRequest::Finish { is_write: false });
                }
            }
            (Awaits::Admission, Outcome::Refused(refusal)) if refusal.code != Code::Internal => {
                self.take_refusal(id, refusal, finished);
            }
            (_, Outcome::Refused(refusal)) => return Err(self.break_off(refusal.detail)),
            (Awaits::PayloadAndResult, Outcome::Done(..)) => request.awaits = Awaits::Payload,
            (Awaits::Result, Outcome::Done(..)) => self.deliver(id, finished),
            (Awaits::Payload, Outcome::Done(..)) => unreachable!("no message of it is outstanding"),
        }
        Ok(())
    }

    /// The owner did not accept a transfer, so nothing was queued.
    fn take_refusal(&mut self, id: u64, mut refusal: Refusal, finished: &mut Vec<Finished>) {
        let Carried { submission, loan, .. } = self.carried.remove(&id).expect("it was answered");
        let Some(spans) = loan.spans.lock_unpoisoned().take() else { return };
        if refusal.code == Code::NotSupported {
            self.tcp_only.insert(submission.header.handle);
            if !weft_cuda::holds_any(&spans) {
                return self.tcp.submit(submission);
            }
            // When the driver repeats the request, it passes through a pinned buffer.
            refusal.code = Code::Busy;
        }
        finished.push(Finished { id, outcome: Outcome::Refused(refusal) });
    }

    fn deliver(&mut self, id: u64, finished: &mut Vec<Finished>) {
        self.health.succeed();
        if !self.carried.remove(&id).expect("it is finished once").loan.is_recalled() {
            self.delivered.insert(id);
            finished.push(Finished { id, outcome: Outcome::Done(Header::new(Kind::Reply, 0), Vec::new()) });
        }
    }

    fn break_off(&self, reason: String) -> TransportError {
        self.health.fail(reason.clone());
        let (peer, cause) = (self.peer().name.clone(), Some(io::Error::other(reason)));
        TransportError::Disconnected { peer, doing: "using the network plugin", cause }
    }

    fn turn(&mut self, finished: &mut Vec<Finished>) -> Result<bool, TransportError> {
        self.waker.clear();
        let mut moved = false;
        while let Some(event) = self.offered.as_ref().and_then(|offered| offered.events.try_recv().ok()) {
            self.take_event(event, finished)?;
            moved = true;
        }
        let mut answers = Vec::new();
        moved |= self.tcp.advance(&mut answers)?;
        answers.into_iter().try_for_each(|answer| self.take_answer(answer, finished))?;
        Ok(moved)
    }
}

fn ask(tcp: &mut TcpDriven, id: u64, request: &PluginRequest) {
    let payload = request.encode();
    tcp.submit(Submission::owning(id, weft_transport::question(PLUGIN_TOPIC, payload.len()), payload));
}

impl Driven for PluginLane {
    fn submit(&mut self, submission: Submission) {
        self.await_plugin(Duration::ZERO);
        let Some(loan) = self.loan_for(&submission) else { return self.tcp.submit(submission) };
        let Header { handle, offset, length, .. } = submission.header;
        let ranges =
            if submission.ranges.is_empty() { vec![Range { offset, length }] } else { submission.ranges.to_vec() };
        let is_write = loan.direction == Direction::Send;
        ask(&mut self.tcp, submission.id, &PluginRequest::Start { is_write, handle, ranges });
        self.carried.insert(submission.id, Carried { submission, loan: Arc::new(loan), awaits: Awaits::Admission });
    }

    fn advance(&mut self, finished: &mut Vec<Finished>) -> Result<bool, TransportError> {
        self.turn(finished).inspect_err(|_| self.close())
    }

    fn advance_sleeping(&mut self, finished: &mut Vec<Finished>, slice: Duration) -> Result<bool, TransportError> {
        if self.carried.is_empty() {
            return self.tcp.advance_sleeping(finished, slice);
        }
        if let Some((descriptor, interest)) = self.readiness() {
            let _ = readiness::wait_for(descriptor, interest, slice);
        }
        self.advance(finished)
    }

    fn send_sleeping(&mut self) -> Result<(), TransportError> {
        self.tcp.send_sleeping().inspect_err(|_| self.close())
    }

    fn try_read_now(&mut self, id: u64, handle: u64, offset: u64, into: Span) -> bool {
        (into.len() as u64) < PLUGIN_BYTES_MIN && self.tcp.try_read_now(id, handle, offset, into)
    }

    fn forget(&mut self, id: u64) -> Forgotten {
        let Some(request) = self.carried.get(&id) else { return self.tcp.forget(id) };
        request.loan.recall();
        // The payload of a read is received and dropped. The owner would wait for the rest of a write forever.
        let is_torn = request.loan.direction == Direction::Send && request.awaits != Awaits::Result;
        if is_torn { Forgotten::Torn } else { Forgotten::Sent }
    }

    fn outstanding(&self) -> usize {
        self.tcp.outstanding() + self.carried.values().filter(|request| request.awaits == Awaits::Payload).count()
    }

    fn readiness(&self) -> Option<(BorrowedFd<'_>, Interest)> {
        let (socket, interest) = self.tcp.readiness()?;
        if interest != self.tcp_interest.get() && self.poller.change(socket, TCP, interest).is_ok() {
            self.tcp_interest.set(interest);
        }
        Some((self.poller.as_fd(), Interest::READ))
    }

    fn is_mid_transfer(&self) -> bool {
        self.tcp.is_mid_transfer()
    }

    fn is_offloaded(&self) -> bool {
        !self.carried.is_empty()
    }

    fn shares_cpu(&self) -> bool {
        self.is_offloaded() || self.tcp.shares_cpu()
    }

    fn is_outdated(&self) -> bool {
        self.offered.is_none() && self.health.is_due()
    }

    fn takes_gpu_memory(&self, handle: u64) -> bool {
        self.reach == Reach::Gpu && !self.tcp_only.contains(&handle)
    }

    fn transport(&self) -> &'static str {
        "tcpx"
    }

    fn used_tcp(&mut self, id: u64) -> bool {
        !self.delivered.remove(&id)
    }

    fn peer(&self) -> &PeerIdentity {
        self.tcp.peer()
    }

    fn close(&mut self) {
        self.carried.drain().for_each(|(_, request)| request.loan.recall());
        (self.offered, self.reach) = (None, Reach::Nothing);
        self.tcp.close();
    }
}

impl Drop for PluginLane {
    fn drop(&mut self) {
        self.close();
    }
}
