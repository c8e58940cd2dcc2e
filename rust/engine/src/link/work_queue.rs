//! What the engine's thread keeps for one link: its lanes, and the work that waits for them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_sys::readiness::{Interest, Poller};
use weft_transport::Driven;
use weft_wire::{Advert, ControlMessage, Refusal};

use crate::calls::caller_lane::OpenLane;
use crate::link::Link;
use crate::piece::{Direction, Piece, Pieces, StagedPiece};
use crate::progress::tag_matching::LineKey;
use crate::transfer_handle::Transfer;

/// Most bytes in one request of an awaited transfer: large enough to hide the round trip, small enough that lanes share
/// the work.
pub const PIECE_BYTES_MAX: u64 = 2 << 20;
/// First pause after a lane broke; each next one is twice as long.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
/// Longest pause, and so the longest delay until a restored path is noticed.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long to retry a peer that refuses connections: its process is gone, and a new one has another incarnation.
pub const UNREACHABLE_MAX: Duration = Duration::from_secs(1);
/// The lane for control messages. It always uses TCP; the others use the fastest transport.
pub const CONTROL_LANE: usize = 0;

/// A piece waiting or in flight, and its transfer.
pub struct QueuedPiece {
    /// The transfer's number.
    pub job: u64,
    /// The direction.
    pub direction: Direction,
    /// The piece.
    pub piece: Piece,
    /// How often it was submitted before.
    pub attempts: u32,
    /// The buffer through which it passes, if its memory is a GPU's.
    pub staged: Option<Box<StagedPiece>>,
}

impl QueuedPiece {
    /// A piece that was not submitted yet.
    pub fn new(job: u64, direction: Direction, piece: Piece) -> Self {
        Self { job, direction, piece, attempts: 0, staged: None }
    }
}

/// What a submission on a lane is for.
pub enum Pending {
    /// A piece.
    Piece(QueuedPiece),
    /// Opening an advert under an epoch.
    Open {
        /// The advert.
        advert: Arc<Advert>,
        /// The epoch.
        epoch: u64,
    },
    /// The first of the link's control messages.
    ControlMessage,
}

/// A connected lane.
pub struct ConnectedLane {
    /// The lane, with its open adverts.
    pub lane: OpenLane,
    /// Submissions by number.
    pub pending: HashMap<u64, Pending>,
    /// Pieces that wait for an advert to be opened, by its number.
    pub parked: HashMap<u64, Vec<QueuedPiece>>,
    /// Pieces outstanding or parked.
    pub pieces: usize,
    /// Their bytes.
    pub bytes: u64,
    /// The events for which it is polled.
    pub interest: Interest,
    /// The transport number for which it was made.
    pub transport_number: u64,
}

impl ConnectedLane {
    /// Takes the lane out of the poller, and closes it.
    pub fn close(&mut self, poller: &Poller) {
        if let Some((descriptor, _)) = self.lane.driven.readiness() {
            let _ = poller.remove(descriptor);
        }
        self.lane.driven.close();
    }
}

/// The state of one lane.
pub enum Slot {
    /// Not connected.
    Idle,
    /// A thread is connecting it.
    Dialing,
    /// Connected.
    Connected(Box<ConnectedLane>),
}

/// A control message to the peer.
pub struct OutgoingMessage {
    /// The message.
    pub message: ControlMessage,
    /// Its number among the messages of this link; assigned when it is first sent.
    pub sequence: Option<u64>,
    /// The transfer it belongs to, if any.
    pub transfer: Option<Arc<Transfer>>,
    /// If the transfer ends with this message: the number of bytes it moved.
    pub ends: Option<u64>,
    /// When to stop sending it.
    pub deadline: Instant,
    /// The peer's last refusal of it.
    pub refusal: Option<Refusal>,
    /// For a message that a send's bytes have been written: the send's line. If the receive was withdrawn meanwhile,
    /// the send is repeated.
    pub line: Option<LineKey>,
}

impl OutgoingMessage {
    /// A message that belongs to no transfer.
    pub fn without_transfer(message: ControlMessage, deadline: Instant) -> Self {
        Self { message, sequence: None, transfer: None, ends: None, deadline, refusal: None, line: None }
    }
}

/// The state of one link in the engine's thread.
pub struct LinkState {
    /// The link.
    pub link: Arc<Link>,
    /// The lanes: first the one for control messages, then data lanes.
    pub slots: Vec<Slot>,
    /// Pieces not yet assigned to a lane.
    pub queue: VecDeque<QueuedPiece>,
    /// Control messages to send; the first may be in flight.
    pub messages: VecDeque<OutgoingMessage>,
    /// The submission of the first message, if it is in flight.
    pub sending: Option<u64>,
    /// The number of the next message.
    pub sequence_next: u64,
    /// Nothing is tried before this time.
    pub pause_until: Option<Instant>,
    /// Whether to connect without anything to send, because a transfer waits for the peer and the connection shows
    /// whether it lives.
    pub probe: bool,
    pause: Duration,
    /// The peer has no space for notifications until this time; other messages go first.
    pub full_until: Option<Instant>,
    full_pause: Duration,
    /// The link was closed, and lasts until its last messages are sent, or until this time.
    pub ends_at: Option<Instant>,
    /// Handshakes in a row that arrived damaged.
    pub damaged: u32,
    /// Since when the peer refuses connections.
    pub unreachable_since: Option<Instant>,
}

impl LinkState {
    /// An idle link with up to `data_lanes` data lanes.
    pub fn new(link: Arc<Link>, data_lanes: usize) -> Self {
        Self {
            link,
            slots: (0..=data_lanes).map(|_| Slot::Idle).collect(),
            queue: VecDeque::new(),
            messages: VecDeque::new(),
            sending: None,
            sequence_next: 1,
            pause_until: None,
            probe: false,
            pause: PAUSE_FIRST,
            full_until: None,
            full_pause: PAUSE_FIRST,
            ends_at: None,
            damaged: 0,
            unreachable_since: None,
        }
    }

    /// Queues pieces of a job.
    pub fn queue(&mut self, job: u64, direction: Direction, pieces: Pieces) {
        self.queue.extend(pieces.into_iter().map(|piece| QueuedPiece::new(job, direction, piece)));
    }

    /// Whether anything waits or is outstanding.
    pub fn is_busy(&self) -> bool {
        !self.queue.is_empty() || !self.messages.is_empty() || self.probe || self.waiting_lanes().next().is_some()
    }

    /// The lanes on which answers are outstanding.
    pub fn waiting_lanes(&self) -> impl Iterator<Item = &dyn Driven> {
        self.slots.iter().filter_map(|slot| match slot {
            Slot::Connected(connected) if connected.lane.driven.outstanding() > 0 => Some(&*connected.lane.driven),
            _ => None,
        })
    }

    /// A connected lane.
    pub fn connected(&mut self, index: usize) -> Option<&mut ConnectedLane> {
        match self.slots.get_mut(index) {
            Some(Slot::Connected(connected)) => Some(connected),
            _ => None,
        }
    }

    /// Pauses all attempts, longer each time.
    pub fn pause_attempts(&mut self, now: Instant) {
        self.pause_until = Some(now + self.pause);
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }

    /// Pauses notifications, because the peer has no space; longer each time.
    pub fn pause_notices(&mut self, now: Instant) {
        self.full_until = Some(now + self.full_pause);
        self.full_pause = (self.full_pause * 2).min(PAUSE_MAX);
    }

    /// The peer accepted a notification again.
    pub fn resume_notices(&mut self) {
        self.full_until = None;
        self.full_pause = PAUSE_FIRST;
    }

    /// Whether the first message is a notification.
    pub fn starts_with_notice(&self) -> bool {
        self.messages.front().is_some_and(|outgoing| matches!(outgoing.message, ControlMessage::Notice { .. }))
    }

    /// Moves the message to send next to the front. This is the first, or, while notifications must wait, the first
    /// other message. Returns whether there is one.
    pub fn choose_message(&mut self, now: Instant) -> bool {
        while self.messages.front().is_some_and(|outgoing| outgoing.transfer.is_none() && outgoing.deadline <= now) {
            // It has expired, and no transfer waits for it.
            self.messages.pop_front();
        }
        let waits = |outgoing: &OutgoingMessage| matches!(outgoing.message, ControlMessage::Notice { .. });
        if self.full_until.is_none_or(|until| until <= now) || !self.messages.front().is_some_and(waits) {
            return !self.messages.is_empty();
        }
        let next =
            self.messages.iter().position(|outgoing| !waits(outgoing)).and_then(|index| self.messages.remove(index));
        next.is_some_and(|next| {
            self.messages.push_front(next);
            true
        })
    }

    /// Something succeeded: the next pause is short again.
    pub fn reset_pauses(&mut self) {
        self.pause = PAUSE_FIRST;
        self.unreachable_since = None;
        self.damaged = 0;
    }
}
