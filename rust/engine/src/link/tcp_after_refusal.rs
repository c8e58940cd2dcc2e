//! Combines a faster lane, which does not reach everything, with a TCP connection for the rest.
//!
//! ```text
//!            ┌── read of what is mapped here ──► the local peer's memory
//! driver ────┤
//!            └── everything else ──────────────► TCP, to its owner
//! ```
//!
//! Adverts are opened on both. Over TCP, the owner decides about access and fences older writers; the faster lane only
//! tells whether it can reach the memory. A request that the faster lane refuses is repeated over TCP, whose answer
//! counts, and later requests of that kind go over TCP at once. A refused request has moved nothing, so nothing is
//! moved twice.
//!
//! What if one of the two ends? Then the whole lane has ended, and its driver repeats outstanding requests on another.

use std::collections::{HashMap, HashSet};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use weft_sys::memory::Span;
use weft_sys::readiness::{Interest, Poller};
use weft_transport::{Driven, Finished, Forgotten, Outcome, Payload, PeerIdentity, Submission, TransportError};
use weft_wire::{Code, Header, Kind, Refusal};

/// An open advert, as both lanes know it.
struct Opened {
    tcp: u64,
    /// Its handle on the faster lane; `None` if that cannot reach it.
    fast: Option<u64>,
    /// Which kinds of requests the faster lane has not refused yet.
    reads: bool,
    writes: bool,
}

impl Opened {
    /// The handle on the faster lane, if that may be used.
    fn fast(&self, kind: Kind) -> Option<u64> {
        self.fast.filter(|_| if kind == Kind::Read { self.reads } else { self.writes })
    }
}

/// The answers to an `open` so far.
#[derive(Default)]
struct Opening {
    tcp: Option<Outcome>,
    /// The handle on the faster lane, or `None` if it refused.
    fast: Option<Option<u64>>,
}

/// Which lane answered.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Fast,
    Tcp,
}

/// Two lanes to one peer that act as one.
pub struct WithTcpFallback {
    fast: Box<dyn Driven>,
    tcp: Box<dyn Driven>,
    /// Tells a sleeping driver when either lane can move.
    poller: Poller,
    /// By handle, which counts from one.
    opened: Vec<Opened>,
    opening: HashMap<u64, Opening>,
    /// Requests sent on the faster lane, in case they are refused there.
    asked: HashMap<u64, Submission>,
    /// Reads and writes that went over TCP.
    detours: HashSet<u64>,
    answers: Vec<Finished>,
}

impl WithTcpFallback {
    /// Combines two new lanes.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn over(fast: Box<dyn Driven>, tcp: Box<dyn Driven>) -> Result<Self, TransportError> {
        let poller = Poller::new().and_then(|poller| {
            for (token, lane) in [(0, &fast), (1, &tcp)] {
                if let Some((descriptor, interest)) = lane.readiness() {
                    poller.add(descriptor, token, interest)?;
                }
            }
            Ok(poller)
        });
        let poller = poller.map_err(|cause| TransportError::Unreachable { peer: fast.peer().name.clone(), cause })?;
        Ok(Self {
            fast,
            tcp,
            poller,
            opened: Vec::new(),
            opening: HashMap::new(),
            asked: HashMap::new(),
            detours: HashSet::new(),
            answers: Vec::new(),
        })
    }

    fn opened(&self, handle: u64) -> Option<&Opened> {
        self.opened.get(usize::try_from(handle.checked_sub(1)?).ok()?)
    }

    fn submit_over_tcp(&mut self, mut submission: Submission) {
        // An unknown handle stays unknown to the peer.
        submission.header.handle = self.opened(submission.header.handle).map_or(u64::MAX, |opened| opened.tcp);
        self.detours.insert(submission.id);
        self.tcp.submit(submission);
    }

    /// Handles an answer of one lane.
    fn take(&mut self, source: Source, answer: Finished, finished: &mut Vec<Finished>) {
        let Finished { id, outcome } = answer;
        if let Some(opening) = self.opening.get_mut(&id) {
            match (source, outcome) {
                (Source::Tcp, outcome) => opening.tcp = Some(outcome),
                (Source::Fast, Outcome::Done(header, _)) => opening.fast = Some(Some(header.handle)),
                (Source::Fast, Outcome::Refused(_)) => opening.fast = Some(None),
            }
            self.open(id, finished);
            return;
        }
        let asked = self.asked.remove(&id).filter(|_| source == Source::Fast);
        match (asked, outcome) {
            (Some(submission), Outcome::Refused(_)) => {
                let kind = submission.header.kind;
                let index = usize::try_from(submission.header.handle).unwrap_or(usize::MAX).wrapping_sub(1);
                if let Some(opened) = self.opened.get_mut(index) {
                    *(if kind == Kind::Read { &mut opened.reads } else { &mut opened.writes }) = false;
                }
                if weft_cuda::holds_any(&submission.into) || carries_gpu_memory(&submission.payload) {
                    // TCP does not take it. When the driver repeats the request, it passes through a pinned buffer.
                    let refusal = Refusal::new(Code::Busy, "this GPU memory cannot be copied directly any more");
                    finished.push(Finished { id, outcome: Outcome::Refused(refusal) });
                    return;
                }
                self.submit_over_tcp(submission);
            }
            (_, outcome) => {
                if matches!(outcome, Outcome::Refused(_)) {
                    self.detours.remove(&id);
                }
                finished.push(Finished { id, outcome });
            }
        }
    }

    /// Answers an `open` once both lanes have.
    fn open(&mut self, id: u64, finished: &mut Vec<Finished>) {
        let Some(Opening { tcp: Some(_), fast: Some(_) }) = self.opening.get(&id) else { return };
        let Some(Opening { tcp: Some(outcome), fast: Some(fast) }) = self.opening.remove(&id) else { return };
        let outcome = match outcome {
            Outcome::Done(mut header, bytes) => {
                self.opened.push(Opened { tcp: header.handle, fast, reads: true, writes: true });
                header.handle = self.opened.len() as u64;
                Outcome::Done(header, bytes)
            }
            refused @ Outcome::Refused(_) => refused,
        };
        finished.push(Finished { id, outcome });
    }

    fn take_all(&mut self, source: Source, finished: &mut Vec<Finished>) {
        let mut answers = std::mem::take(&mut self.answers);
        for answer in answers.drain(..) {
            self.take(source, answer, finished);
        }
        self.answers = answers;
    }
}

fn carries_gpu_memory(payload: &Payload) -> bool {
    matches!(payload, Payload::Spans(spans) if weft_cuda::holds_any(spans))
}

impl Driven for WithTcpFallback {
    fn submit(&mut self, mut submission: Submission) {
        let Header { kind, handle, .. } = submission.header;
        match kind {
            Kind::Open => {
                self.opening.insert(submission.id, Opening::default());
                self.fast.submit(submission.clone());
                self.tcp.submit(submission);
            }
            Kind::Read | Kind::Write => match self.opened(handle).and_then(|opened| opened.fast(kind)) {
                Some(fast) => {
                    self.asked.insert(submission.id, submission.clone());
                    submission.header.handle = fast;
                    self.fast.submit(submission);
                }
                None => self.submit_over_tcp(submission),
            },
            _ => self.tcp.submit(submission),
        }
    }

    fn advance(&mut self, finished: &mut Vec<Finished>) -> Result<bool, TransportError> {
        let mut moved = false;
        // If only TCP has outstanding requests, poll only TCP, as often as without a faster lane.
        if self.fast.outstanding() > 0 || self.tcp.outstanding() == 0 {
            moved |= self.fast.advance(&mut self.answers)?;
            self.take_all(Source::Fast, finished);
        }
        if self.tcp.outstanding() > 0 || self.fast.outstanding() == 0 {
            moved |= self.tcp.advance(&mut self.answers)?;
            self.take_all(Source::Tcp, finished);
        }
        Ok(moved)
    }

    fn advance_sleeping(&mut self, finished: &mut Vec<Finished>, slice: Duration) -> Result<bool, TransportError> {
        if self.fast.outstanding() > 0 {
            if let Some((descriptor, interest)) = self.readiness() {
                let _ = weft_sys::readiness::wait_for(descriptor, interest, slice);
            }
            return self.advance(finished);
        }
        let moved = self.tcp.advance_sleeping(&mut self.answers, slice)?;
        self.take_all(Source::Tcp, finished);
        Ok(moved)
    }

    fn takes_gpu_memory(&self, handle: u64) -> bool {
        let Some(opened) = self.opened(handle) else { return false };
        let fast = opened.fast(Kind::Read).and(opened.fast(Kind::Write));
        fast.is_some_and(|fast| self.fast.takes_gpu_memory(fast))
    }

    fn try_move_now(&mut self, kind: Kind, handle: u64, offset: u64, span: Span) -> bool {
        match self.opened(handle).and_then(|opened| opened.fast(kind)) {
            Some(fast) => self.fast.try_move_now(kind, fast, offset, span),
            None => false,
        }
    }

    fn forget(&mut self, id: u64) -> Forgotten {
        self.detours.remove(&id);
        self.asked.remove(&id);
        self.opening.remove(&id);
        // An `open` is on both lanes; a request on neither has ended.
        match (self.fast.forget(id), self.tcp.forget(id)) {
            (Forgotten::Torn, _) | (_, Forgotten::Torn) => Forgotten::Torn,
            (Forgotten::Sent, _) | (_, Forgotten::Sent) => Forgotten::Sent,
            (Forgotten::Unsent, _) | (_, Forgotten::Unsent) => Forgotten::Unsent,
            (Forgotten::Unknown, Forgotten::Unknown) => Forgotten::Unknown,
        }
    }

    fn outstanding(&self) -> usize {
        self.fast.outstanding() + self.tcp.outstanding()
    }

    fn readiness(&self) -> Option<(BorrowedFd<'_>, Interest)> {
        for (token, lane) in [(0, &self.fast), (1, &self.tcp)] {
            let (descriptor, interest) = lane.readiness()?;
            self.poller.change(descriptor, token, interest).ok()?;
        }
        Some((self.poller.as_fd(), Interest::READ))
    }

    fn is_mid_transfer(&self) -> bool {
        self.fast.is_mid_transfer() || self.tcp.is_mid_transfer()
    }

    fn shares_cpu(&self) -> bool {
        // Answers arrive over TCP; the faster lane needs none.
        self.tcp.shares_cpu()
    }

    fn transport(&self) -> &'static str {
        self.fast.transport()
    }

    fn used_tcp(&mut self, id: u64) -> bool {
        self.detours.remove(&id)
    }

    fn peer(&self) -> &PeerIdentity {
        self.tcp.peer()
    }

    fn close(&mut self) {
        self.fast.close();
        self.tcp.close();
        self.opened.clear();
        self.opening.clear();
        self.asked.clear();
    }
}
