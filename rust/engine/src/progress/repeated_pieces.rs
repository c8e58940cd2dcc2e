//! Repeats pieces that a peer refused for the moment, and those whose lane broke.

use weft_sys::clock;
use weft_transport::TransportError;
use weft_wire::{Code, Refusal};

use crate::Failure;
use crate::byte_counts::reason;
use crate::link::work_queue::{CONTROL_LANE, LinkState, Pending, QueuedPiece, Slot};
use crate::piece::Direction;
use crate::progress::Core;
use crate::transfer_handle::Status;

/// How many times a piece is submitted before an obstacle counts as permanent.
const ATTEMPTS_MAX: u32 = 16;

impl Core {
    pub fn piece_refused(&mut self, number: u64, mut entry: QueuedPiece, refusal: &Refusal) {
        let Some(state) = self.links.get_mut(&number) else { return };
        let fenced = refusal.code == Code::StaleGeneration && entry.direction == Direction::Write;
        entry.attempts += 1;
        // A frame that arrived damaged is sent again, over another connection, because the peer closes this one.
        let again = refusal.code.temporary() || fenced || refusal.code == Code::BadFrame;
        if again && entry.attempts < ATTEMPTS_MAX {
            if fenced {
                // Another lane broke: adverts opened under an older epoch must be opened again.
                for slot in &mut state.slots {
                    if let Slot::Connected(connected) = slot {
                        connected.lane.handles.remove(&entry.piece.advert.buffer);
                    }
                }
            } else {
                state.pause_attempts(clock::now());
            }
            state.queue.push_front(entry);
            self.busy.insert(number);
            return;
        }
        let failure =
            Failure::refused(&state.link.peer.name, refusal).at(&entry.piece.advert.region(), entry.piece.offset);
        self.fail(entry.job, Status::Failed(failure));
    }

    /// A lane has broken: its requests are repeated, on another lane or later.
    pub fn lane_broke(&mut self, number: u64, slot: usize, error: &TransportError) {
        let now = clock::now();
        let Some(state) = self.links.get_mut(&number) else { return };
        let Slot::Connected(mut connected) = std::mem::replace(&mut state.slots[slot], Slot::Idle) else { return };
        if connected.lane.driven.transport() != "tcp" {
            state.link.set_trouble(reason(error));
        }
        connected.close(&self.poller);
        let mut entry: Vec<(u64, QueuedPiece)> = Vec::new();
        let mut failures = Vec::new();
        for (id, pending) in connected.pending.drain() {
            match pending {
                Pending::Piece(mut piece) => {
                    piece.attempts += 1;
                    if piece.direction == Direction::Write {
                        state.link.fence();
                    }
                    if piece.attempts < ATTEMPTS_MAX {
                        entry.push((id, piece));
                    } else {
                        failures.push(piece.job);
                    }
                }
                Pending::Open { .. } => {}
                Pending::ControlMessage => state.sending = None,
            }
        }
        entry.sort_by_key(|(id, _)| *id);
        let parked = connected.parked.drain().flat_map(|(_, parked)| parked);
        let again: Vec<QueuedPiece> = entry.into_iter().map(|(_, piece)| piece).chain(parked).collect();
        let idle = again.is_empty() && state.messages.is_empty();
        requeue(state, again);
        if slot == CONTROL_LANE && idle && !self.matching.of_link(number).is_empty() {
            // A send is waiting for this peer's receive, so find out whether the peer is still alive.
            state.probe = true;
        }
        if state.is_busy() {
            state.pause_attempts(now);
            self.busy.insert(number);
        }
        let failure = Failure::of(error);
        for job in failures {
            self.fail(job, Status::Failed(failure.clone()));
        }
    }
}

/// Puts pieces back in front of the queue, in their order.
pub fn requeue(state: &mut LinkState, pieces: Vec<QueuedPiece>) {
    for piece in pieces.into_iter().rev() {
        state.queue.push_front(piece);
    }
}
