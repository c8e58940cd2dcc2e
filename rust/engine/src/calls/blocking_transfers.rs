//! Moves bytes while the caller waits: the calling thread takes a lane of the link and drives it until the transfer is
//! done.

use std::sync::Arc;
use std::time::Instant;

use weft_transport::{Finished, Outcome, Retry};
use weft_wire::Code;

use crate::Failure;
use crate::byte_counts::Moved;
use crate::calls::caller_lane::{AttemptError, CallerLane, OpenAdvert, OpenLane, drive};
use crate::link::Link;
use crate::piece::{Direction, Part, Piece, cut, inquire};

/// Most bytes in one request of a blocking call.
const CALL_PIECE_BYTES: u64 = 64 << 20;
/// Most pieces of one blocking call outstanding at once: the peer works on the next while this side receives the last.
const CALL_PIECES_MAX: usize = 4;
/// From this size on a write exceeds the socket's buffer, and most of it is sent with blocking calls.
const SENT_ASLEEP_BYTES_MIN: u64 = 1 << 20;
/// How many times a call is repeated because data arrived damaged.
const DAMAGED_ATTEMPTS_MAX: u32 = 4;
/// How many times a piece is repeated because a newer lane of the same link fenced its lane's writes.
const FENCED_ATTEMPTS_MAX: u32 = 8;

/// A lane taken for one call, and whether its read is already in flight. The lane stays reserved until the call is
/// finished with this.
#[must_use]
pub struct StartedCall {
    caller_lane: Box<CallerLane>,
    asked: bool,
}

impl Link {
    /// Moves `parts` and returns when all of them are done; the calling thread drives the lane.
    ///
    /// # Errors
    /// The first refusal, or the connection's error if retries failed until the deadline.
    pub fn move_now(self: &Arc<Self>, direction: Direction, parts: &[Part], deadline: Instant) -> Result<(), Failure> {
        if let [part] = parts {
            return self.finish(direction, part, self.begin(direction, part), deadline);
        }
        self.reach(parts);
        self.carry(self.take(deadline)?, None, direction, parts, deadline)
    }

    /// The part of a call that never blocks: takes a lane if one is idle, and sends the request if it is a single read.
    /// The caller may release a lock before it finishes the call.
    pub fn begin(&self, direction: Direction, part: &Part) -> Option<StartedCall> {
        self.reach(std::slice::from_ref(part));
        let mut caller_lane = self.take_idle()?;
        let asked = direction == Direction::Read && self.is_brief(&caller_lane, part) && caller_lane.try_read_now(part);
        Some(StartedCall { caller_lane, asked })
    }

    /// The rest of a call, whether or not it was begun.
    ///
    /// # Errors
    /// As [`Link::move_now`].
    pub fn finish(
        self: &Arc<Self>,
        direction: Direction,
        part: &Part,
        started: Option<StartedCall>,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let StartedCall { mut caller_lane, asked } = match started {
            Some(started) => started,
            None => StartedCall { caller_lane: self.take(deadline)?, asked: false },
        };
        let tried = if asked {
            caller_lane.take_answer(part, deadline, &self.moved).map_err(Some)
        } else if self.is_brief(&caller_lane, part)
            && caller_lane.try_move_now(direction, part, self.epoch(), &self.moved)
        {
            Ok(())
        } else {
            Err(None)
        };
        if let Err(tried) = tried {
            return self.carry(caller_lane, tried, direction, std::slice::from_ref(part), deadline);
        }
        self.put_back(caller_lane);
        Ok(())
    }

    /// Whether the part can take the fastest path: it fits one request, and the lane uses the link's current transport.
    fn is_brief(&self, caller_lane: &CallerLane, part: &Part) -> bool {
        part.span.len() as u64 <= CALL_PIECE_BYTES && caller_lane.transport_number == self.transport_number()
    }

    /// Moves parts in pieces over a lane, and retries where that may help. `tried` is the result of the first attempt,
    /// if it was already made.
    fn carry(
        self: &Arc<Self>,
        mut caller_lane: Box<CallerLane>,
        mut tried: Option<AttemptError>,
        direction: Direction,
        parts: &[Part],
        deadline: Instant,
    ) -> Result<(), Failure> {
        let pieces = cut(parts, CALL_PIECE_BYTES);
        let inquiry = match inquire(direction, &pieces) {
            Ok(inquiry) => inquiry,
            Err(failure) => {
                self.put_back(caller_lane);
                return Err(failure);
            }
        };
        let asked = inquiry.as_ref().map_or(&[][..], |inquiry| &inquiry.pieces);
        let mut timeout = None;
        let (mut fenced, mut damages) = (0, 0);
        let result = loop {
            let attempted = match tried.take() {
                Some(attempt_error) => Err(attempt_error),
                None => self.attempt(&mut caller_lane, direction, asked, &pieces, deadline),
            };
            let error = match attempted {
                Ok(()) => break Ok(()),
                Err(error) => error,
            };
            if let AttemptError::Refused(failure) = &error
                && failure.is(Code::StaleGeneration)
                && direction == Direction::Write
                && fenced < FENCED_ATTEMPTS_MAX
            {
                // Another lane of this link broke meanwhile: this one can write again once it opens the advert under
                // the newer epoch.
                fenced += 1;
                if let Some(lane) = &mut caller_lane.lane {
                    lane.handles.clear();
                }
                continue;
            }
            if let AttemptError::Refused(failure) = &error
                && failure.is(Code::NotSupported)
                && caller_lane.lane.as_ref().is_some_and(|lane| !lane.driven.reaches_extents())
            {
                // Lanes to local peers cannot access a GPU's memory, so the next one has a TCP connection beside it.
                self.reach_over_tcp();
                caller_lane.lane = None;
                continue;
            }
            if let AttemptError::Lane { fence: true, .. } = &error {
                self.fence();
            }
            let failure = match error {
                AttemptError::Refused(failure) => failure,
                AttemptError::Lane { failure, .. } => {
                    if let Some(lane) = caller_lane.lane.take()
                        && lane.driven.transport() != "tcp"
                    {
                        self.set_trouble(failure.detail.clone());
                    }
                    failure
                }
            };
            // Damaged data is requested again over another connection, a few times.
            let damaged = failure.is(Code::BadFrame) && damages < DAMAGED_ATTEMPTS_MAX;
            damages += u32::from(damaged);
            if !(failure.temporary || damaged)
                || (self.stop.interrupted)()
                || !timeout.get_or_insert_with(|| Retry::until(deadline)).wait(failure.code)
            {
                break Err(failure);
            }
        };
        self.put_back(caller_lane);
        result
    }

    /// Waits for the request that is already in flight, then moves the pieces over the lane, connecting it and opening
    /// adverts as needed.
    fn attempt(
        self: &Arc<Self>,
        caller_lane: &mut CallerLane,
        direction: Direction,
        asked: &[Piece],
        pieces: &[Piece],
        deadline: Instant,
    ) -> Result<(), AttemptError> {
        let transport_number = self.transport_number();
        let extents = pieces.iter().any(|piece| piece.advert.extent.is_some());
        let fits = |lane: &OpenLane| (!extents || lane.driven.reaches_extents()) && !lane.driven.is_outdated();
        if caller_lane.transport_number != transport_number || !caller_lane.lane.as_ref().is_some_and(fits) {
            caller_lane.transport_number = transport_number;
            caller_lane.lane = Some(OpenLane::new(
                self.await_lane(Self::dial, deadline).map_err(|error| AttemptError::lane(&error, false))?,
            ));
        }
        let epoch = self.epoch();
        for piece in pieces {
            let lane = caller_lane.lane.as_ref().expect("connected above");
            if lane.handle(&piece.advert, direction, epoch).is_none() {
                self.open_now(caller_lane, piece, epoch, deadline)?;
            }
        }
        caller_lane.run(Direction::Read, asked, epoch, deadline, None)?;
        caller_lane.run(direction, pieces, epoch, deadline, Some(&self.moved))
    }

    fn open_now(
        &self,
        caller_lane: &mut CallerLane,
        piece: &Piece,
        epoch: u64,
        deadline: Instant,
    ) -> Result<(), AttemptError> {
        let advert = &piece.advert;
        let submission = self.opening(u64::MAX, advert, epoch);
        match caller_lane.request(submission, deadline).map_err(|error| AttemptError::lane(&error, false))? {
            Outcome::Done(header, _) => {
                let lane = caller_lane.lane.as_mut().expect("it answered");
                let open = OpenAdvert { advert: Arc::clone(advert), handle: header.handle, epoch };
                lane.handles.insert(advert.buffer, open);
                Ok(())
            }
            Outcome::Refused(refusal) if refusal.code == Code::TooLarge => {
                // The connection's handle table is full; a new connection has space.
                let failure = Failure { temporary: true, ..Failure::refused(&self.peer.name, &refusal) };
                Err(AttemptError::Lane { failure, fence: false })
            }
            Outcome::Refused(refusal) => Err(AttemptError::Refused(
                Failure::refused(&self.peer.name, &refusal).at(&advert.region(), piece.offset),
            )),
        }
    }
}

impl CallerLane {
    /// Moves pieces whose adverts are open.
    pub fn run(
        &mut self,
        direction: Direction,
        pieces: &[Piece],
        epoch: u64,
        deadline: Instant,
        moved: Option<&Moved>,
    ) -> Result<(), AttemptError> {
        let lane = self.lane.as_mut().expect("the caller made sure of a lane");
        let fence = direction == Direction::Write;
        let (mut next, mut ended) = (0, 0);
        let mut refused: Option<Failure> = None;
        self.finished.clear();
        while ended < pieces.len() {
            while refused.is_none() && next < pieces.len() && next - ended < CALL_PIECES_MAX {
                let piece = &pieces[next];
                let handle = lane.handle(&piece.advert, direction, epoch).expect("the caller opened it");
                lane.driven.submit(piece.submission(next as u64, direction, handle));
                next += 1;
                if direction == Direction::Write && piece.length >= SENT_ASLEEP_BYTES_MIN {
                    lane.driven.send_sleeping().map_err(|error| AttemptError::lane(&error, fence))?;
                }
            }
            if refused.is_some() && ended == next {
                break;
            }
            drive(lane.driven.as_mut(), &mut self.spin, &mut self.stop, &mut self.finished, deadline)
                .map_err(|error| AttemptError::lane(&error, fence))?;
            for Finished { id, outcome } in self.finished.drain(..) {
                ended += 1;
                let piece = &pieces[usize::try_from(id).expect("an index of ours")];
                let Outcome::Refused(refusal) = outcome else {
                    let carrier = lane.carrier(id);
                    if let Some(moved) = moved {
                        moved.add(carrier, piece.length);
                    }
                    continue;
                };
                match lane.refused(&refusal, &piece.advert, piece.offset, fence) {
                    AttemptError::Refused(failure) => drop(refused.get_or_insert(failure)),
                    attempt_error => return Err(attempt_error),
                }
            }
        }
        refused.map_or(Ok(()), |failure| Err(AttemptError::Refused(failure)))
    }
}
