//! Assigns the pieces of transfers to lanes, and connects lanes. `repeated_pieces` repeats them, and
//! `deadlines_and_cancels` ends the transfers that fail.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use weft_sys::clock;
use weft_sys::readiness::Interest;
use weft_transport::{Driven, Finished, Outcome, TransportError};
use weft_wire::Code;

use crate::Failure;
use crate::calls::caller_lane::{OpenAdvert, OpenLane};
use crate::link::Link;
use crate::link::work_queue::{CONTROL_LANE, ConnectedLane, LinkState, Pending, Slot, UNREACHABLE_MAX};
use crate::piece::{Direction, Inquiry, Pieces};
use crate::progress::repeated_pieces::requeue;
use crate::progress::tag_matching::{Gap, peer_key};
use crate::progress::{After, Command, Core, Job, LANES_PER_TOKEN};
use crate::transfer_handle::{Status, Transfer};

/// Most pieces outstanding on one lane: enough small ones to fill the pipe; `WINDOW_BYTES_MAX` bounds large ones.
const WINDOW_PIECES_MAX: usize = 64;
/// Most bytes outstanding on one lane.
const WINDOW_BYTES_MAX: u64 = 8 << 20;
/// How many damaged handshakes in a row are repeated before the link's transfers fail.
const DAMAGED_MAX: u32 = 4;

impl Core {
    /// Starts a transfer. If there is an inquiry, the pieces are written once it is answered.
    pub fn begin(
        &mut self,
        transfer: Arc<Transfer>,
        link: &Arc<Link>,
        direction: Direction,
        pieces: Pieces,
        inquiry: Option<Inquiry>,
    ) {
        let bytes = pieces.iter().map(|piece| piece.length).sum();
        let begins = pieces.first().map(|piece| (Arc::clone(&piece.advert), piece.offset));
        let job = Job { begins, ..Job::new(transfer, link, bytes, After::End) };
        match inquiry {
            Some(inquiry) => {
                let asked = inquiry.pieces.clone();
                self.start(Job { held: pieces, inquiry: Some(inquiry), ..job }, link, Direction::Read, asked);
            }
            None => self.start(job, link, direction, pieces),
        }
    }

    /// Starts a job with these pieces.
    pub fn start(&mut self, mut job: Job, link: &Arc<Link>, direction: Direction, pieces: Pieces) {
        if job.transfer.has_ended() {
            return;
        }
        self.watch(&job.transfer);
        job.left = pieces.len();
        let id = job.transfer.id();
        self.jobs.insert(id, job);
        self.state_of(link).queue(id, direction, pieces);
        self.busy.insert(link.number);
    }

    pub fn state_of(&mut self, link: &Arc<Link>) -> &mut LinkState {
        let data_lanes = self.data_lanes;
        self.links.entry(link.number).or_insert_with(|| LinkState::new(Arc::clone(link), data_lanes))
    }

    /// Submits waiting work to lanes that have space, and connects lanes where they are missing.
    pub fn submit_waiting(&mut self, number: u64, now: Instant) {
        let Some(state) = self.links.get_mut(&number) else { return };
        if state.pause_until.is_some_and(|pause| now < pause) {
            return;
        }
        state.pause_until = None;
        let transport_number = state.link.transport_number();
        for slot in CONTROL_LANE + 1..state.slots.len() {
            // The link has switched transports: close an idle lane of the old one, so that a new one can take its
            // place.
            let stale = state.connected(slot).is_some_and(|connected| {
                let driven = &connected.lane.driven;
                (connected.transport_number != transport_number || driven.is_outdated()) && driven.outstanding() == 0
            });
            if stale && let Slot::Connected(mut connected) = std::mem::replace(&mut state.slots[slot], Slot::Idle) {
                connected.close(&self.poller);
            }
        }
        self.send_next_message(number, now);
        self.submit_pieces(number);
    }

    /// Submits the pieces that lanes have space for, those on a GPU by way of pinned buffers where a lane needs that.
    fn submit_pieces(&mut self, number: u64) {
        self.submit_queued(number);
        while !self.gpu.waiting.is_empty() && self.stage_waiting() {
            self.submit_queued(number);
        }
    }

    fn submit_queued(&mut self, number: u64) {
        loop {
            let id = self.submission_next;
            let Some(state) = self.links.get_mut(&number) else { return };
            let Some(front) = state.queue.front() else { return };
            let Some(job) = self.jobs.get(&front.job) else {
                state.queue.pop_front();
                continue;
            };
            let length = front.piece.length;
            let transport_number = state.link.transport_number();
            let lane = (CONTROL_LANE + 1..state.slots.len())
                .filter_map(|slot| match &state.slots[slot] {
                    Slot::Connected(connected)
                        if connected.transport_number == transport_number && connected.has_space(length) =>
                    {
                        Some((connected.bytes, slot))
                    }
                    _ => None,
                })
                .min();
            let Some((_, slot)) = lane else {
                // All connected lanes are full, or there is none: connect one at a time.
                let dialing = state.slots[CONTROL_LANE + 1..].iter().any(|slot| matches!(slot, Slot::Dialing));
                let idle = (CONTROL_LANE + 1..state.slots.len()).find(|slot| matches!(state.slots[*slot], Slot::Idle));
                let is_offloaded = state.slots.iter().any(|slot| {
                    matches!(slot, Slot::Connected(connected)
                        if connected.transport_number == transport_number && connected.lane.driven.is_offloaded())
                });
                if let (false, Some(idle)) = (dialing || is_offloaded, idle) {
                    self.dial(number, idle);
                }
                return;
            };
            job.transfer.start();
            let entry = state.queue.pop_front().expect("looked at above");
            let link = Arc::clone(&state.link);
            let connected = state.connected(slot).expect("chosen above");
            connected.pieces += 1;
            connected.bytes += length;
            let buffer = entry.piece.advert.buffer;
            let epoch = link.epoch();
            if let Some(handle) = connected.lane.handle(&entry.piece.advert, entry.direction, epoch) {
                if weft_cuda::holds_any(&entry.piece.spans) && !connected.lane.driven.takes_gpu_memory(handle) {
                    connected.pieces -= 1;
                    connected.bytes -= length;
                    self.gpu.waiting.push_back((number, entry));
                    continue;
                }
                connected.lane.driven.submit(entry.piece.submission(id, entry.direction, handle));
                connected.pending.insert(id, Pending::Piece(entry));
                self.submission_next += 1;
            } else if let Some(parked) = connected.parked.get_mut(&buffer) {
                parked.push(entry);
            } else {
                connected.lane.driven.submit(link.opening(id, &entry.piece.advert, epoch));
                connected.pending.insert(id, Pending::Open { advert: Arc::clone(&entry.piece.advert), epoch });
                connected.parked.insert(buffer, vec![entry]);
                self.submission_next += 1;
            }
        }
    }

    /// Starts a thread that connects a lane.
    pub fn dial(&mut self, number: u64, slot: usize) {
        let Some(state) = self.links.get_mut(&number) else { return };
        if !matches!(state.slots[slot], Slot::Idle) {
            return;
        }
        state.slots[slot] = Slot::Dialing;
        let (link, mailbox) = (Arc::clone(&state.link), Arc::clone(&self.mailbox));
        let spawned = std::thread::Builder::new().name("weft-connect".to_owned()).spawn(move || {
            let deadline = link.connect_deadline();
            // Read this first: a lane that comes up after the transport was switched belongs to the old one.
            let transport_number = link.transport_number();
            let result = if slot == CONTROL_LANE { link.dial_tcp(deadline) } else { link.dial(deadline) };
            mailbox.put(Command::Dialed { link: link.number, slot, transport_number, result });
        });
        if let Err(cause) = spawned {
            let peer = state.link.peer.name.clone();
            self.mailbox.put(Command::Dialed {
                link: number,
                slot,
                transport_number: state.link.transport_number(),
                result: Err(TransportError::Unreachable { peer, cause }),
            });
        }
    }

    /// Handles a lane that has connected, or failed to.
    pub fn dialed(
        &mut self,
        number: u64,
        slot: usize,
        transport_number: u64,
        result: Result<Box<dyn Driven>, TransportError>,
    ) {
        let now = clock::now();
        let Some(state) = self.links.get_mut(&number) else { return };
        state.slots[slot] = Slot::Idle;
        match result {
            Ok(driven) => {
                let mut interest = Interest::NONE;
                if let Some((descriptor, wanted)) = driven.readiness() {
                    interest = wanted;
                    let token = token(number, slot);
                    if self.poller.add(descriptor, token, wanted).is_err() {
                        // The kernel is out of resources: treat it as a failed connection.
                        state.pause_attempts(now);
                        return;
                    }
                }
                state.reset_pauses();
                state.slots[slot] = Slot::Connected(Box::new(ConnectedLane {
                    lane: OpenLane::new(driven),
                    pending: HashMap::new(),
                    parked: HashMap::new(),
                    pieces: 0,
                    bytes: 0,
                    interest,
                    transport_number,
                }));
            }
            Err(error) => {
                let failure = Failure::of(&error);
                let refused = matches!(error, TransportError::Unreachable { .. });
                let since = *state.unreachable_since.get_or_insert(now);
                if !refused {
                    state.unreachable_since = None;
                }
                state.pause_attempts(now);
                // A damaged handshake is repeated a few times.
                let damaged = failure.is(Code::BadFrame) && state.damaged < DAMAGED_MAX;
                state.damaged += u32::from(damaged);
                if !(failure.temporary || damaged) || (refused && now.duration_since(since) >= UNREACHABLE_MAX) {
                    state.unreachable_since = None;
                    state.probe = false;
                    // No link to this process can work any more, so drop the receives that it has posted.
                    self.matching.forget(&peer_key(&state.link));
                    self.fail_all(number, &failure);
                }
            }
        }
    }

    /// Advances a link's lanes. Returns whether anything moved.
    pub fn advance(&mut self, number: u64) -> bool {
        let slots = self.links.get(&number).map_or(0, |state| state.slots.len());
        let mut moved = false;
        for slot in 0..slots {
            let connected = self.links.get_mut(&number).and_then(|state| state.connected(slot));
            if connected.is_some_and(|connected| connected.lane.driven.outstanding() > 0) {
                moved |= self.advance_slot(number, slot);
            }
        }
        moved
    }

    /// Advances one lane.
    pub fn advance_slot(&mut self, number: u64, slot: usize) -> bool {
        let Some(state) = self.links.get_mut(&number) else { return false };
        let Some(connected) = state.connected(slot) else { return false };
        let mut finished = Vec::new();
        let advanced = connected.lane.driven.advance(&mut finished);
        for Finished { id, outcome } in finished {
            self.finished(number, slot, id, outcome);
        }
        match advanced {
            Ok(moved) => {
                self.watch_lane(number, slot);
                moved
            }
            Err(error) => {
                self.lane_broke(number, slot, &error);
                true
            }
        }
    }

    /// Updates the events for which the kernel polls the lane.
    fn watch_lane(&mut self, number: u64, slot: usize) {
        let Some(connected) = self.links.get_mut(&number).and_then(|state| state.connected(slot)) else { return };
        if let Some((descriptor, wanted)) = connected.lane.driven.readiness()
            && wanted != connected.interest
            && self.poller.change(descriptor, token(number, slot), wanted).is_ok()
        {
            connected.interest = wanted;
        }
    }

    fn finished(&mut self, number: u64, slot: usize, id: u64, outcome: Outcome) {
        let Some(state) = self.links.get_mut(&number) else { return };
        let Some(connected) = state.connected(slot) else { return };
        match connected.pending.remove(&id) {
            None => {}
            Some(Pending::Piece(entry)) => {
                connected.pieces -= 1;
                connected.bytes -= entry.piece.length;
                match outcome {
                    Outcome::Done(..) => {
                        let transport = connected.lane.carrier(id);
                        state.link.moved.add(transport, entry.piece.length);
                        self.piece_moved(number, entry);
                    }
                    Outcome::Refused(refusal)
                        if refusal.code == Code::NotSupported && !connected.lane.driven.reaches_extents() =>
                    {
                        state.link.reach_over_tcp();
                        requeue(state, vec![entry]);
                        self.busy.insert(number);
                    }
                    Outcome::Refused(refusal) => self.piece_refused(number, entry, &refusal),
                }
            }
            Some(Pending::Open { advert, epoch }) => {
                let buffer = advert.buffer;
                let parked = connected.parked.remove(&buffer).unwrap_or_default();
                connected.pieces -= parked.len();
                connected.bytes -= parked.iter().map(|entry| entry.piece.length).sum::<u64>();
                match outcome {
                    Outcome::Done(header, _) => {
                        connected.lane.handles.insert(buffer, OpenAdvert { advert, handle: header.handle, epoch });
                        requeue(state, parked);
                    }
                    Outcome::Refused(refusal) if refusal.code == Code::TooLarge => {
                        // The connection's handle table is full; a new connection has space.
                        requeue(state, parked);
                        let peer = state.link.peer.name.clone();
                        self.lane_broke(number, slot, &TransportError::Closed { peer });
                    }
                    Outcome::Refused(refusal)
                        if refusal.code == Code::NotSupported && !connected.lane.driven.reaches_extents() =>
                    {
                        state.link.reach_over_tcp();
                        requeue(state, parked);
                    }
                    Outcome::Refused(refusal) => {
                        for entry in parked {
                            self.piece_refused(number, entry, &refusal);
                        }
                    }
                }
                self.busy.insert(number);
            }
            Some(Pending::ControlMessage) => self.message_answered(number, outcome),
        }
    }

    /// A piece has ended well; the last one ends its job.
    pub fn piece_done(&mut self, id: u64) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        job.left -= 1;
        if job.left > 0 {
            return;
        }
        if !job.held.is_empty() {
            // Every owner has confirmed that it would accept its part.
            let pieces = std::mem::take(&mut job.held);
            job.left = pieces.len();
            job.inquiry = None;
            let number = job.link;
            if let Some(state) = self.links.get_mut(&number) {
                state.queue(id, Direction::Write, pieces);
                self.busy.insert(number);
            }
            return;
        }
        let job = self.jobs.remove(&id).expect("looked at above");
        match job.after {
            After::End => {
                job.transfer.end(Status::Done(job.bytes));
            }
            After::Landed(line_key) => self.carry_out(self.matching.moved(&line_key, id)),
            After::TooLarge(line_key, space) => {
                let detail = format!("{} bytes were sent to a receive of {space}; post a larger one", job.bytes);
                job.transfer.end(Status::Failed(Failure::new("too_large", &line_key.0.0, detail)));
                self.carry_out(self.matching.undo_pair(&line_key, id, Gap::Send { touched: None }));
            }
        }
    }
}

/// The poller's token for a lane.
fn token(number: u64, slot: usize) -> u64 {
    1 + number * LANES_PER_TOKEN + slot as u64
}

impl ConnectedLane {
    /// Whether it may take a piece of this size.
    fn has_space(&self, bytes: u64) -> bool {
        self.pieces == 0 || (self.pieces < WINDOW_PIECES_MAX && self.bytes + bytes <= WINDOW_BYTES_MAX)
    }
}
