//! Cuts transfers into pieces, and moves them in order through one connection.
//!
//! Both ends cut a transfer at the same offsets, so every receive has the exact size of its send. Only the oldest
//! request is tested, because Google's plugin allows nothing else.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use weft_sys::memory::Span;

use crate::PluginError;
use crate::connection::{Connection, Request};
use crate::ring::{self, PIECE_BYTES, SLOTS};
use crate::transfer::Memory;
use crate::unpacking::Unpacker;

/// What one step achieved.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Nothing,
    Piece,
    /// The last piece of a transfer was copied.
    Transfer,
}

/// The transfers of one direction that are not yet posted in full.
#[derive(Default)]
pub struct Backlog {
    transfers: VecDeque<(Arc<dyn Memory>, usize)>,
    /// How many bytes of the first are posted.
    offset: usize,
    /// How many pieces were posted so far.
    posted: usize,
}

struct Piece {
    number: usize,
    memory: Arc<dyn Memory>,
    bytes: Range<usize>,
    is_last: bool,
}

impl Backlog {
    pub fn push(&mut self, memory: Arc<dyn Memory>, length: usize) {
        assert!(length > 0, "plugins need sizes above zero");
        self.transfers.push_back((memory, length));
    }

    pub fn is_empty(&self) -> bool {
        self.transfers.is_empty()
    }

    fn peek(&self) -> Option<Piece> {
        let (memory, length) = self.transfers.front()?;
        let bytes = self.offset..(*length).min(self.offset + PIECE_BYTES);
        Some(Piece { number: self.posted, memory: Arc::clone(memory), is_last: bytes.end == *length, bytes })
    }

    fn pop(&mut self, piece: &Piece) {
        self.posted += 1;
        self.offset = if piece.is_last { 0 } else { piece.bytes.end };
        if piece.is_last {
            self.transfers.pop_front();
        }
    }
}

impl Piece {
    fn slot(&self, connection: &Connection) -> Span {
        connection.ring().slot(self.number, self.bytes.len())
    }

    fn step(&self) -> Step {
        if self.is_last { Step::Transfer } else { Step::Piece }
    }
}

pub struct Sender {
    connection: Connection,
    in_flight: VecDeque<Request>,
    /// Whether the next piece is in its slot already, because the plugin had no capacity for it.
    is_filled: bool,
}

impl Sender {
    pub fn new(connection: Connection) -> Self {
        Self { connection, in_flight: VecDeque::with_capacity(SLOTS), is_filled: false }
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Posts one piece and tests the oldest. Some plugins send only while they are tested, so the two alternate.
    pub fn step(&mut self, backlog: &mut Backlog) -> Result<Step, PluginError> {
        let mut step = Step::Nothing;
        if self.in_flight.len() < SLOTS
            && let Some(piece) = backlog.peek()
        {
            let slot = piece.slot(&self.connection);
            if !std::mem::replace(&mut self.is_filled, true) {
                piece.memory.lend(piece.bytes.clone(), &mut |sources| ring::fill(slot, sources))?;
            }
            if let Some(request) = self.connection.post(slot)? {
                self.in_flight.push_back(request);
                self.is_filled = false;
                backlog.pop(&piece);
                step = piece.step();
            }
        }
        if let Some(oldest) = self.in_flight.front()
            && self.connection.test(oldest, None)?
        {
            self.in_flight.pop_front();
            step = step.max(Step::Piece);
        }
        Ok(step)
    }
}

pub struct Receiver {
    connection: Connection,
    unpacker: Option<Unpacker>,
    in_flight: VecDeque<(Request, Piece)>,
    /// The flush that follows the oldest receive.
    flush: Option<Request>,
}

impl Receiver {
    pub fn new(connection: Connection, unpacker: Option<Unpacker>) -> Self {
        Self { connection, unpacker, in_flight: VecDeque::with_capacity(SLOTS), flush: None }
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Posts the pieces that fit, and delivers the oldest if it has arrived.
    pub fn step(&mut self, backlog: &mut Backlog) -> Result<Step, PluginError> {
        while self.in_flight.len() < SLOTS
            && let Some(piece) = backlog.peek()
            && let Some(request) = self.connection.post(piece.slot(&self.connection))?
        {
            backlog.pop(&piece);
            self.in_flight.push_back((request, piece));
        }
        if !self.has_oldest_arrived()? {
            return Ok(Step::Nothing);
        }
        let (request, piece) = self.in_flight.pop_front().expect("it has arrived");
        let slot = piece.slot(&self.connection);
        if let Some(unpacker) = &self.unpacker {
            let block = unpacker.block(piece.number, slot.len())?;
            piece.memory.lend(piece.bytes.clone(), &mut |targets| unpacker.unpack(&block, slot, targets))?;
            self.connection.release(&request)?;
        } else {
            piece.memory.lend(piece.bytes.clone(), &mut |targets| ring::drain(slot, targets))?;
        }
        Ok(piece.step())
    }

    fn has_oldest_arrived(&mut self) -> Result<bool, PluginError> {
        let Some((request, piece)) = self.in_flight.front() else { return Ok(false) };
        if self.flush.is_none() {
            if !self.connection.test(request, Some(piece.bytes.len()))? {
                return Ok(false);
            }
            // Google's `iflush` crashes, and an unpacked receive needs none.
            if self.unpacker.is_none() && self.connection.ring().is_on_gpu() {
                self.flush = self.connection.flush(piece.slot(&self.connection))?;
            }
        }
        if let Some(flush) = &self.flush
            && self.connection.test(flush, None)?
        {
            self.flush = None;
        }
        Ok(self.flush.is_none())
    }
}
