//! A lane on which a caller waits, with its open adverts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_sys::lock::MutexExt;
use weft_transport::{Driven, Finished, Outcome, SLEEP_SLICE, Spin, Step, Submission, TransportError};
use weft_wire::{Advert, Code, Header, Kind, Refusal};

use crate::Failure;
use crate::byte_counts::Moved;
use crate::piece::{Direction, Part};
use weft_sys::clock;

/// How often a thread that sleeps, or is in the middle of a transfer, checks whether it must stop.
const INTERRUPTED_EVERY: Duration = Duration::from_millis(100);

/// A lane, and the adverts opened on it.
pub struct OpenLane {
    /// The lane.
    pub driven: Box<dyn Driven>,
    /// The open adverts, by number.
    pub handles: BTreeMap<u64, OpenAdvert>,
}

/// An advert that is open on a lane.
pub struct OpenAdvert {
    /// The advert. Two adverts that open different memory are different, even with the same number.
    pub advert: Arc<Advert>,
    /// The peer's handle for it on this lane.
    pub handle: u64,
    /// The epoch under which it was opened.
    pub epoch: u64,
}

impl OpenLane {
    /// A lane without open adverts.
    pub fn new(driven: Box<dyn Driven>) -> Self {
        Self { driven, handles: BTreeMap::new() }
    }

    /// The transport that carried a read or write that finished here. Call this once for each request, because the call
    /// clears the record.
    pub fn carrier(&mut self, id: u64) -> &'static str {
        let transport = self.driven.transport();
        if transport != "tcp" && self.driven.used_tcp(id) { "tcp" } else { transport }
    }

    /// The handle of an advert, if it may be used. Reads do not depend on the epoch.
    pub fn handle(&self, advert: &Arc<Advert>, direction: Direction, epoch: u64) -> Option<u64> {
        let open = self.handles.get(&advert.buffer)?;
        let same = Arc::ptr_eq(&open.advert, advert) || open.advert.opens_the_same(advert);
        (same && (direction == Direction::Read || open.epoch == epoch)).then_some(open.handle)
    }

    /// Classifies the peer's refusal of a request at `offset` of this advert.
    pub fn refused(&self, refusal: &Refusal, advert: &Advert, offset: u64, fence: bool) -> AttemptError {
        let failure = Failure::refused(&self.driven.peer().name, refusal).at(&advert.region(), offset);
        if refusal.code == Code::BadFrame {
            // The peer could not decode the frame, and closes the connection.
            return AttemptError::Lane { failure, fence };
        }
        AttemptError::Refused(failure)
    }
}

/// What ends a wait besides its deadline.
#[derive(Clone)]
pub struct StopConditions {
    /// Whether the link was closed.
    pub closed: Arc<AtomicBool>,
    /// Asks whether the waiting thread must stop, for example because of a signal. Stays true until the call has
    /// returned.
    pub interrupted: fn() -> bool,
    /// When to ask next.
    ask_at: Option<Instant>,
}

impl StopConditions {
    /// Conditions for a new link.
    pub fn new(interrupted: fn() -> bool) -> Self {
        Self { closed: Arc::default(), interrupted, ask_at: None }
    }

    /// Whether a long wait must end now.
    fn must_stop(&mut self) -> bool {
        let now = clock::now();
        if now < *self.ask_at.get_or_insert(now + INTERRUPTED_EVERY) {
            return false;
        }
        self.ask_at = None;
        (self.interrupted)()
    }
}

/// A lane on which a caller waits.
pub struct CallerLane {
    /// `None` until it is needed.
    pub lane: Option<OpenLane>,
    /// The transport number for which it was made.
    pub transport_number: u64,
    /// The history of its waits.
    pub spin: Spin,
    /// What ends a wait on it.
    pub stop: StopConditions,
    /// Finished requests; kept to reuse its memory.
    pub finished: Vec<Finished>,
}

/// Idle lanes. A call takes one out and puts it back; the box keeps that cheap.
pub type Idle = Vec<Box<CallerLane>>;

/// Why an attempt failed.
pub enum AttemptError {
    /// The peer refused; the lane stays usable.
    Refused(Failure),
    /// The lane can no longer be used.
    Lane {
        /// Why.
        failure: Failure,
        /// Whether bytes of a write may still be in flight.
        fence: bool,
    },
}

impl AttemptError {
    /// The lane ended with this error.
    pub fn lane(error: &TransportError, fence: bool) -> Self {
        Self::Lane { failure: Failure::of(error), fence }
    }
}

/// The bytes with which `peer` answered a message, or its refusal.
pub fn answer_of(outcome: Outcome, peer: &str) -> Result<Vec<u8>, Failure> {
    match outcome {
        Outcome::Done(_, answer) => Ok(answer),
        Outcome::Refused(refusal) => Err(Failure::refused(peer, &refusal)),
    }
}

impl CallerLane {
    /// A lane that has not waited yet; `transport_number` is the transport number for which it was made.
    pub fn new(lane: Option<OpenLane>, transport_number: u64, spin: Duration, stop: &StopConditions) -> Box<Self> {
        Box::new(Self { lane, transport_number, spin: Spin::new(spin), stop: stop.clone(), finished: Vec::new() })
    }

    /// Sends one message and returns its outcome.
    pub fn send_message(&mut self, header: Header, payload: Vec<u8>, deadline: Instant) -> Result<Outcome, Failure> {
        self.request(Submission::owning(0, header, payload), deadline).map_err(|error| Failure::of(&error))
    }

    /// Sends one request and returns its outcome.
    pub fn request(&mut self, submission: Submission, deadline: Instant) -> Result<Outcome, TransportError> {
        let lane = self.lane.as_mut().expect("the caller made sure of a lane");
        lane.driven.submit(submission);
        self.finished.clear();
        loop {
            drive(lane.driven.as_mut(), &mut self.spin, &mut self.stop, &mut self.finished, deadline)?;
            if let Some(finished) = self.finished.pop() {
                return Ok(finished.outcome);
            }
        }
    }

    /// Moves one part without a request, if the lane can do that and the advert is open.
    pub fn try_move_now(&mut self, direction: Direction, part: &Part, epoch: u64, moved: &Moved) -> bool {
        let Some(lane) = &mut self.lane else { return false };
        let Some(handle) = lane.handle(&part.advert, direction, epoch) else { return false };
        let kind = if direction == Direction::Read { Kind::Read } else { Kind::Write };
        let done = lane.driven.try_move_now(kind, handle, part.offset, part.span);
        if done {
            moved.add(lane.driven.transport(), part.span.len() as u64);
        }
        done
    }

    /// Sends a read of one part immediately, if the lane can do that and the advert is open.
    pub fn try_read_now(&mut self, part: &Part) -> bool {
        let Some(lane) = &mut self.lane else { return false };
        let Some(handle) = lane.handle(&part.advert, Direction::Read, 0) else { return false };
        lane.driven.try_read_now(0, handle, part.offset, part.span)
    }

    /// Waits for the answer to `try_read_now`.
    pub fn take_answer(&mut self, part: &Part, deadline: Instant, moved: &Moved) -> Result<(), AttemptError> {
        let lane = self.lane.as_mut().expect("it was asked");
        self.finished.clear();
        while self.finished.is_empty() {
            drive(lane.driven.as_mut(), &mut self.spin, &mut self.stop, &mut self.finished, deadline)
                .map_err(|error| AttemptError::lane(&error, false))?;
        }
        if let Some(Finished { outcome: Outcome::Refused(refusal), .. }) = self.finished.pop() {
            return Err(lane.refused(&refusal, &part.advert, part.offset, false));
        }
        moved.add(lane.carrier(0), part.span.len() as u64);
        Ok(())
    }
}

/// Moves what can be moved, or waits until something can: spins for the allowance, then sleeps in slices, and checks in
/// between whether the link was closed.
pub fn drive(
    driven: &mut dyn Driven,
    spin: &mut Spin,
    stop: &mut StopConditions,
    finished: &mut Vec<Finished>,
    deadline: Instant,
) -> Result<(), TransportError> {
    // While bytes keep arriving there is no sleep, but a long transfer must still be interruptible.
    let (flows, is_offloaded) = (driven.is_mid_transfer(), driven.is_offloaded());
    let moved = spin.mid_transfer(flows).wait(deadline, |step| {
        if stop.closed.load(Ordering::Relaxed) || ((flows || is_offloaded || step != Step::Look) && stop.must_stop()) {
            driven.close();
            return Err(TransportError::Closed { peer: driven.peer().name.clone() });
        }
        match step {
            Step::Look if is_offloaded => {
                let slice = SLEEP_SLICE.min(deadline.saturating_duration_since(clock::now()));
                Ok(poll_offloaded(driven, finished)?
                    || clock::asleep(SLEEP_SLICE, || driven.advance_sleeping(finished, slice))?)
            }
            Step::Look => driven.advance(finished),
            Step::Sleep(slice) => driven.advance_sleeping(finished, slice),
        }
    })?;
    if moved {
        if spin.should_check_cpu() && !driven.shares_cpu() {
            spin.peer_has_other_cpu();
        }
        return Ok(());
    }
    let peer = driven.peer().name.clone();
    driven.close();
    Err(TransportError::TimedOut { peer, doing: "waiting for a response" })
}

/// How long a caller polls a lane whose payload another thread moves: about what 1 MiB takes at 40 Gbit/s.
const OFFLOADED_POLL: Duration = Duration::from_micros(250);

/// Returns whether anything moved. It always yields, because the thread that moves the payload may share this CPU.
fn poll_offloaded(driven: &mut dyn Driven, finished: &mut Vec<Finished>) -> Result<bool, TransportError> {
    let began = clock::now();
    while !driven.advance(finished)? {
        if clock::since(began) > OFFLOADED_POLL {
            return Ok(false);
        }
        std::thread::yield_now();
    }
    Ok(true)
}

/// Idle request lanes that are kept. Further concurrent callers connect their own, and close them afterwards.
const KEPT_MAX: usize = 2;

/// Idle TCP lanes for requests.
#[derive(Default)]
pub struct RpcLanes(Mutex<Idle>);

impl RpcLanes {
    /// Keeps a lane for the next request.
    pub fn keep(&self, caller_lane: Box<CallerLane>) {
        let mut kept = self.0.lock_unpoisoned();
        if kept.len() < KEPT_MAX {
            kept.push(caller_lane);
        }
    }

    /// Closes all of them.
    pub fn clear(&self) {
        self.0.lock_unpoisoned().clear();
    }

    /// Takes one, if there is any.
    pub fn take(&self) -> Option<Box<CallerLane>> {
        self.0.lock_unpoisoned().pop()
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::BorrowedFd;

    use weft_sys::readiness::Interest;
    use weft_transport::{Forgotten, PeerIdentity};

    use super::*;

    /// A lane on which the bytes of one answer never end.
    struct Endless(PeerIdentity);

    impl Driven for Endless {
        fn submit(&mut self, _: Submission) {}
        fn advance(&mut self, _: &mut Vec<Finished>) -> Result<bool, TransportError> {
            Ok(true)
        }
        fn forget(&mut self, _: u64) -> Forgotten {
            Forgotten::Unknown
        }
        fn outstanding(&self) -> usize {
            1
        }
        fn readiness(&self) -> Option<(BorrowedFd<'_>, Interest)> {
            None
        }
        fn is_mid_transfer(&self) -> bool {
            true
        }
        fn transport(&self) -> &'static str {
            "tcp"
        }
        fn peer(&self) -> &PeerIdentity {
            &self.0
        }
        fn close(&mut self) {}
    }

    #[test]
    fn flowing_transfer_can_be_interrupted() {
        let mut lane = Endless(PeerIdentity { name: "peer".to_owned(), incarnation: 1 });
        let (mut spin, mut stop) = (Spin::new(Duration::from_micros(50)), StopConditions::new(|| true));
        let deadline = clock::now() + Duration::from_secs(10);
        let ended = loop {
            if let Err(error) = drive(&mut lane, &mut spin, &mut stop, &mut Vec::new(), deadline) {
                break error;
            }
            assert!(clock::now() < deadline, "the wait was not interrupted");
        };
        assert!(matches!(ended, TransportError::Closed { .. }), "{ended}");
    }
}
