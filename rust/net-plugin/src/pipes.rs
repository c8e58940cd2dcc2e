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

/// What one step of a receiver has delivered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Nothing,
    Piece,
    /// The last piece of a transfer.
    Transfer,
}

/// The transfers of one direction that are not yet posted in full, and the slots for them.
pub struct Backlog {
    transfers: VecDeque<(Arc<dyn Memory>, usize)>,
    /// How many bytes of the first are posted.
    offset: usize,
    /// How many pieces were posted so far.
    posted: usize,
    /// The last is used next, because it is the most likely to be in the CPU's cache.
    free_slots: Vec<usize>,
}

struct Piece {
    number: usize,
    slot: usize,
    memory: Arc<dyn Memory>,
    bytes: Range<usize>,
    is_last: bool,
}

impl Default for Backlog {
    fn default() -> Self {
        Self { transfers: VecDeque::new(), offset: 0, posted: 0, free_slots: (0..SLOTS).collect() }
    }
}

impl Backlog {
    pub fn push(&mut self, memory: Arc<dyn Memory>, length: usize) {
        assert!(length > 0, "plugins need sizes above zero");
        self.transfers.push_back((memory, length));
    }

    /// Whether no piece waits or is in flight.
    pub fn is_idle(&self) -> bool {
        self.transfers.is_empty() && self.free_slots.len() == SLOTS
    }

    /// Takes the next piece, if it is ready and a slot is free.
    fn pop(&mut self) -> Option<Piece> {
        let (memory, length) = self.transfers.front().filter(|(memory, _)| memory.is_ready())?;
        let (slot, bytes) = (self.free_slots.pop()?, self.offset..(*length).min(self.offset + PIECE_BYTES));
        let piece =
            Piece { number: self.posted, slot, memory: Arc::clone(memory), is_last: bytes.end == *length, bytes };
        self.posted += 1;
        self.offset = if piece.is_last { 0 } else { piece.bytes.end };
        if piece.is_last {
            self.transfers.pop_front();
        }
        Some(piece)
    }
}

impl Piece {
    fn slot(&self, connection: &Connection) -> Span {
        connection.ring().slot(self.slot, self.bytes.len())
    }
}

pub struct Sender {
    connection: Connection,
    /// A piece that is in its slot, and for which the plugin had no capacity yet.
    unposted: Option<Piece>,
    in_flight: VecDeque<(Request, Piece)>,
}

impl Sender {
    pub fn new(connection: Connection) -> Self {
        Self { connection, unposted: None, in_flight: VecDeque::with_capacity(SLOTS) }
    }

    /// Posts one piece and tests the oldest. Some plugins send only while they are tested, so the two alternate.
    /// Returns whether anything moved.
    pub fn step(&mut self, backlog: &mut Backlog) -> Result<bool, PluginError> {
        if self.unposted.is_none()
            && let Some(piece) = backlog.pop()
        {
            let slot = piece.slot(&self.connection);
            piece.memory.lend(piece.bytes.clone(), &mut |sources| ring::fill(slot, sources))?;
            self.unposted = Some(piece);
        }
        let mut has_moved = post(&mut self.connection, &mut self.unposted, &mut self.in_flight)?;
        if let Some((oldest, piece)) = self.in_flight.front()
            && self.connection.test(oldest, None)?
        {
            backlog.free_slots.push(piece.slot);
            self.in_flight.pop_front();
            has_moved = true;
        }
        Ok(has_moved)
    }
}

/// Offers a piece to the plugin. Returns whether there was one, and it was taken.
fn post(
    connection: &mut Connection,
    unposted: &mut Option<Piece>,
    in_flight: &mut VecDeque<(Request, Piece)>,
) -> Result<bool, PluginError> {
    let Some(piece) = unposted else { return Ok(false) };
    let Some(request) = connection.post(piece.slot(connection))? else { return Ok(false) };
    in_flight.extend(unposted.take().map(|piece| (request, piece)));
    Ok(true)
}

pub struct Receiver {
    connection: Connection,
    unpacker: Option<Unpacker>,
    unposted: Option<Piece>,
    in_flight: VecDeque<(Request, Piece)>,
    /// The flush that follows the oldest receive.
    flush: Option<Request>,
}

impl Receiver {
    pub fn new(connection: Connection, unpacker: Option<Unpacker>) -> Self {
        Self { connection, unpacker, unposted: None, in_flight: VecDeque::with_capacity(SLOTS), flush: None }
    }

    /// Posts the pieces that fit, and delivers the oldest if it has arrived.
    pub fn step(&mut self, backlog: &mut Backlog) -> Result<Step, PluginError> {
        loop {
            self.unposted = self.unposted.take().or_else(|| backlog.pop());
            if !post(&mut self.connection, &mut self.unposted, &mut self.in_flight)? {
                break;
            }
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
        backlog.free_slots.push(piece.slot);
        Ok(if piece.is_last { Step::Transfer } else { Step::Piece })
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
