//! The caller's side: a TCP lane that hands large payloads to the plugin.

use std::cell::Cell;
use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use weft_net_plugin::{Channel, Direction, Event, Memory};
use weft_sys::memory::Span;
use weft_sys::readiness::{self, Interest, Poller, Waker};
use weft_transport::{
    Driven, Finished, Forgotten, Outcome, Payload, PeerIdentity, Submission, TcpDriven, TransportError,
};
use weft_wire::{Code, Header, Kind, PLUGIN_TOPIC, PluginRequest, Range, Refusal};

use super::health::Health;
use super::loan::{Loan, Receipt};
use super::{CARRIED_MAX, RECEIPT};

/// Smaller payloads of host memory stay on TCP, where they pass through fewer threads. An estimate: no network card was
/// measured.
const PLUGIN_BYTES_MIN: u64 = 64 << 10;
/// The TCP connection's token in the poller.
const TCP: u64 = 0;
/// The id of the lane's own request, far from both ends of the range, where drivers take theirs.
const CHECK: u64 = 1 << 63;

/// A channel that the peer has agreed to, and what its driver reports.
pub struct Offered {
    pub channel: Channel,
    /// At most one event for each outstanding request, three more, and those of one stall of a few seconds.
    pub events: Receiver<Event>,
}

/// A request whose payload the plugin carries.
struct Carried {
    submission: Submission,
    loan: Arc<Loan>,
    /// Why the owner drops the payload of a write.
    refusal: Option<Refusal>,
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
    /// The answered requests, in the order in which their payloads and receipts arrive.
    receiving: VecDeque<u64>,
    is_checking: bool,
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
            receiving: VecDeque::new(),
            is_checking: false,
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

    /// Whether the plugin can carry another request with this handle.
    fn can_carry(&self, handle: u64) -> bool {
        self.reach != Reach::Nothing && self.carried.len() < CARRIED_MAX && !self.tcp_only.contains(&handle)
    }

    /// The direction and memory of a request that the plugin should carry.
    fn loan_for(&self, submission: &Submission) -> Option<Loan> {
        let (direction, spans) = match (submission.header.kind, &submission.payload) {
            (Kind::Read, _) => (Direction::Receive, &submission.into),
            (Kind::Write, Payload::Spans(spans)) => (Direction::Send, spans),
            _ => return None,
        };
        let should = submission.header.length >= PLUGIN_BYTES_MIN || weft_cuda::holds_any(spans);
        (should && self.can_carry(submission.header.handle)).then(|| Loan::new(direction, spans.clone()))
    }

    fn take_event(&mut self, event: Event, finished: &mut Vec<Finished>) -> Result<(), TransportError> {
        match event {
            Event::Listening(_) => unreachable!("the offer took the only one"),
            Event::Connected { is_on_gpu } => self.reach = if is_on_gpu { Reach::Gpu } else { Reach::Host },
            Event::Received(count) => {
                for _ in 0..count {
                    let id = self.receiving.pop_front().expect("only queued receives complete");
                    self.finish(id, finished);
                }
            }
            Event::Stalled if self.carried.is_empty() || self.is_checking => {}
            Event::Stalled => {
                self.is_checking = true;
                ask(&mut self.tcp, CHECK, &PluginRequest::Check);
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
        if id != CHECK && !self.carried.contains_key(&id) {
            finished.push(answer);
            return Ok(());
        }
        let refusal = match answer.outcome {
            Outcome::Refused(refusal) if refusal.code == Code::Internal => return Err(self.break_off(refusal.detail)),
            Outcome::Refused(refusal) => Some(refusal),
            Outcome::Done(..) => None,
        };
        let Some(request) = self.carried.get_mut(&id) else {
            self.is_checking = false;
            return Ok(());
        };
        request.refusal = refusal;
        let (memory, length): (Arc<dyn Memory>, _) = match request.loan.direction {
            Direction::Send => (Arc::new(Receipt(Arc::clone(&request.loan))), RECEIPT.len()),
            Direction::Receive if request.refusal.is_none() => (Arc::clone(&request.loan) as _, request.loan.length),
            Direction::Receive => {
                self.finish(id, finished);
                return Ok(());
            }
        };
        self.channel().transfer(Direction::Receive, memory, length);
        self.receiving.push_back(id);
        Ok(())
    }

    fn channel(&self) -> &Channel {
        &self.offered.as_ref().expect("it stays while it carries requests").channel
    }

    /// Ends a request of which nothing is in flight.
    fn finish(&mut self, id: u64, finished: &mut Vec<Finished>) {
        let Carried { submission, loan, refusal } = self.carried.remove(&id).expect("it is finished once");
        let Some(spans) = loan.recall() else { return };
        let outcome = match refusal {
            // When the driver repeats the request, the owner accepts it or says why not.
            None if loan.is_revoked() => {
                Outcome::Refused(Refusal::new(Code::Busy, "the right to write ended during the write; write again"))
            }
            None => {
                self.health.succeed();
                self.delivered.insert(id);
                Outcome::Done(Header::new(Kind::Reply, 0), Vec::new())
            }
            Some(refusal) if refusal.code == Code::NotSupported => {
                self.tcp_only.insert(submission.header.handle);
                if !weft_cuda::holds_any(&spans) {
                    return self.tcp.submit(submission);
                }
                // When the driver repeats the request, it passes through a pinned buffer.
                Outcome::Refused(Refusal { code: Code::Busy, ..refusal })
            }
            Some(refusal) => Outcome::Refused(refusal),
        };
        finished.push(Finished { id, outcome });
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
        assert_ne!(submission.id, CHECK);
        self.await_plugin(Duration::ZERO);
        let Some(loan) = self.loan_for(&submission) else { return self.tcp.submit(submission) };
        let Header { handle, offset, length, .. } = submission.header;
        let ranges =
            if submission.ranges.is_empty() { vec![Range { offset, length }] } else { submission.ranges.to_vec() };
        let (is_write, loan) = (loan.direction == Direction::Send, Arc::new(loan));
        if is_write {
            self.channel().transfer(Direction::Send, Arc::clone(&loan) as _, loan.length);
        }
        ask(&mut self.tcp, submission.id, &PluginRequest::Start { is_write, handle, ranges });
        self.carried.insert(submission.id, Carried { submission, loan, refusal: None });
    }

    fn advance(&mut self, finished: &mut Vec<Finished>) -> Result<bool, TransportError> {
        self.turn(finished).inspect_err(|_| self.close())
    }

    fn advance_sleeping(&mut self, finished: &mut Vec<Finished>, slice: Duration) -> Result<bool, TransportError> {
        if self.carried.is_empty() && !self.is_checking {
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
        let is_torn = request.loan.direction == Direction::Send && !request.loan.is_copied();
        if is_torn { Forgotten::Torn } else { Forgotten::Sent }
    }

    fn outstanding(&self) -> usize {
        self.tcp.outstanding() + self.receiving.len()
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
        self.reach == Reach::Gpu && self.can_carry(handle)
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
        self.carried.drain().for_each(|(_, request)| drop(request.loan.recall()));
        self.receiving.clear();
        (self.offered, self.reach) = (None, Reach::Nothing);
        self.tcp.close();
    }
}

impl Drop for PluginLane {
    fn drop(&mut self) {
        self.close();
    }
}
