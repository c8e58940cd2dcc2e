//! Tracks which bytes of a stream are where in the bounce buffer, and where the next ones go.
//!
//! The buffer consists of pages, which the stream fills one after the other, in the pool's order. A page is reused once
//! all slots with bytes in it were given back. Slots are given back in order, so one number is enough: everything
//! before `released` is free. A page can belong to two slots (the end of one message and the head of the next), or to a
//! slot and to bytes not yet taken; the number covers these cases too.
//!
//! What if slots are not given back? Then there is no room, the stream is not read, and its sender has to wait:
//! exhaustion causes back-pressure, never loss.
//!
//! Programs hold parts of the buffer by slots. The memory is reused in the order in which they were taken, so a slot
//! accepted out of order would free bytes that an older one still needs. Giving back a slot early, twice, or without
//! having taken it is an error, and nothing changes.

use std::collections::VecDeque;
use std::fmt;

use crate::fragment_list::BOUNCE_BYTES_MAX;

/// The size of a page of the bounce buffer.
pub const PAGE_BYTES: usize = 4096;

/// The order in which a pool's pages are filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// By address: what is adjacent in the stream is adjacent in memory, and one copy serves many pages.
    InTurn,
    /// Shuffled with this seed, like the pages of a network card.
    Shuffled(u64),
}

/// A contiguous piece of the bounce buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Its offset.
    pub offset: u32,
    /// Its length in bytes.
    pub length: u32,
}

/// The bookkeeping of one bounce buffer.
#[derive(Debug)]
pub struct Pool {
    pages: Vec<u32>,
    /// Stream positions: `released` ≤ `taken` ≤ `received`.
    released: u64,
    taken: u64,
    received: u64,
    /// The position at which each slot in use ends in the stream, oldest first.
    slots: VecDeque<u64>,
    /// The number of the oldest slot in use, or of the next one if there is none.
    oldest: u64,
    slots_max: usize,
}

impl Pool {
    /// A pool of `bytes`, a whole number of pages, of which `slots_max` slots may hold parts at a time.
    ///
    /// # Panics
    /// If `bytes` is zero, not a whole number of pages, or more than a bounce buffer can have.
    pub fn new(bytes: usize, order: Order, slots_max: usize) -> Self {
        assert!(
            bytes > 0 && bytes.is_multiple_of(PAGE_BYTES) && bytes as u64 <= BOUNCE_BYTES_MAX,
            "a bounce pool is a whole number of pages below 4 GiB"
        );
        let mut pages: Vec<u32> = (0..u32::try_from(bytes / PAGE_BYTES).expect("below 4 GiB")).collect();
        if let Order::Shuffled(seed) = order {
            let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
            for last in (1..pages.len()).rev() {
                state ^= state << 13;
                state ^= state >> 7;
                state ^= state << 17;
                pages.swap(last, usize::try_from(state % (last as u64 + 1)).expect("an index"));
            }
        }
        Self {
            pages,
            released: 0,
            taken: 0,
            received: 0,
            slots: VecDeque::with_capacity(slots_max),
            oldest: 0,
            slots_max,
        }
    }

    /// The size of the bounce buffer.
    pub fn bytes(&self) -> u64 {
        self.pages.len() as u64 * PAGE_BYTES as u64
    }

    /// How many bytes can be received now. Zero causes back-pressure.
    pub fn room(&self) -> u64 {
        self.bytes() - (self.received - self.released)
    }

    /// Received bytes that no slot holds yet.
    pub fn waiting(&self) -> u64 {
        self.received - self.taken
    }

    /// Where the next `bytes` of the stream go, as at most `pieces_max` pieces; adjacent ones are merged.
    pub fn vacant(&self, bytes: u64, pieces_max: usize, into: &mut Vec<Piece>) {
        self.pieces(self.received, bytes.min(self.room()), pieces_max, into);
    }

    /// Records that `bytes` were received into the pieces returned by [`Pool::vacant`].
    ///
    /// # Panics
    /// If there was no room for them.
    pub fn receive(&mut self, bytes: u64) {
        assert!(bytes <= self.room(), "more was received than there was room for");
        self.received += bytes;
    }

    /// Where the first waiting `bytes` are, as at most `pieces_max` pieces; adjacent ones are merged.
    pub fn waiting_pieces(&self, bytes: u64, pieces_max: usize, into: &mut Vec<Piece>) {
        self.pieces(self.taken, bytes.min(self.waiting()), pieces_max, into);
    }

    /// Holds the first waiting `bytes` in a slot; `None` if all slots are in use.
    ///
    /// # Panics
    /// If fewer bytes are waiting.
    pub fn take(&mut self, bytes: u64) -> Option<Slot> {
        assert!(bytes <= self.waiting(), "more was taken than waits");
        if self.slots.len() == self.slots_max {
            return None;
        }
        self.taken += bytes;
        self.slots.push_back(self.taken);
        Some(Slot(self.oldest + self.slots.len() as u64 - 1))
    }

    /// Drops the first waiting `bytes`. They are free once everything before them is.
    ///
    /// # Panics
    /// If fewer bytes are waiting.
    pub fn skip(&mut self, bytes: u64) {
        assert!(bytes <= self.waiting(), "more was skipped than waits");
        self.taken += bytes;
        match self.slots.back_mut() {
            Some(end) => *end = self.taken,
            None => self.released = self.taken,
        }
    }

    /// Takes a slot back: its bytes may be overwritten from now on.
    ///
    /// # Errors
    /// It is not the oldest slot in use; nothing changes then.
    pub fn give_back(&mut self, slot: Slot) -> Result<(), SlotError> {
        let (given, oldest) = (slot.0, self.oldest);
        if given < oldest {
            return Err(SlotError::Twice(given));
        }
        if given - oldest >= self.slots.len() as u64 {
            return Err(SlotError::Never(given));
        }
        if given > oldest {
            return Err(SlotError::OutOfOrder { given, oldest });
        }
        self.oldest += 1;
        self.released = self.slots.pop_front().expect("at least one is held");
        Ok(())
    }

    fn pieces(&self, start: u64, bytes: u64, pieces_max: usize, into: &mut Vec<Piece>) {
        let (mut at, end) = (start, start + bytes);
        let first = into.len();
        while at < end {
            let index = usize::try_from(at / PAGE_BYTES as u64 % self.pages.len() as u64).expect("an index");
            let within = u32::try_from(at % PAGE_BYTES as u64).expect("inside a page");
            let offset = self.pages[index] * PAGE_BYTES as u32 + within;
            let length = (PAGE_BYTES as u32 - within).min(u32::try_from(end - at).unwrap_or(u32::MAX));
            at += u64::from(length);
            if let Some(last) = into[first..].last_mut()
                && last.offset + last.length == offset
            {
                last.length += length;
            } else if into.len() - first == pieces_max {
                return;
            } else {
                into.push(Piece { offset, length });
            }
        }
    }
}

/// A slot's number; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u64);

impl Slot {
    /// The slot with this number, as returned by a caller.
    pub const fn from_number(number: u64) -> Self {
        Self(number)
    }

    /// Its number.
    pub const fn number(self) -> u64 {
        self.0
    }
}

/// Why a slot was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotError {
    /// An older slot is still in use.
    OutOfOrder {
        /// The slot given back.
        given: u64,
        /// The slot that must come first.
        oldest: u64,
    },
    /// It was given back before.
    Twice(u64),
    /// It was never taken.
    Never(u64),
}

impl fmt::Display for SlotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OutOfOrder { given, oldest } => {
                write!(
                    f,
                    "bounce slot {given} was released before slot {oldest}; release slots in the order they were \
                     acquired"
                )
            }
            Self::Twice(slot) => write!(f, "bounce slot {slot} was released twice"),
            Self::Never(slot) => write!(f, "bounce slot {slot} was never acquired"),
        }
    }
}

impl std::error::Error for SlotError {}
