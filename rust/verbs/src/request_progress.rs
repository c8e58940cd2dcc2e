//! The progress of one request on a queue pair: posts its pieces in order, and delivers their bytes.

use std::sync::atomic::Ordering;

use weft_sys::memory::Span;
use weft_transport::{gather, scatter};
use weft_wire::{Header, Kind, Range};

use crate::VerbsError;
use crate::connection_messages::Key;
use crate::device_in_use::RailCounters;
use crate::registered_ring::{PIECE_BYTES, Path, Piece};

/// A request on the queue pair.
pub struct Progress {
    key: Key,
    /// How many bytes it moves.
    pub length: usize,
    /// Bytes whose pieces were posted.
    pub posted: usize,
    /// The range of the next piece, and the offset in it.
    range: usize,
    within: u64,
    /// Bytes completed and delivered.
    pub taken: usize,
}

impl Progress {
    /// The progress of a new request.
    pub fn new(key: Key, header: &Header) -> Self {
        let length = usize::try_from(header.length).expect("a frame is at most 64 MiB");
        Self { key, length, posted: 0, range: 0, within: 0, taken: 0 }
    }

    /// Posts its next pieces while there is space. Returns whether all of it has been posted.
    pub fn issue(
        &mut self,
        path: &mut Path,
        header: &Header,
        ranges: &[Range],
        payload: &[Span],
    ) -> Result<bool, VerbsError> {
        let whole = [Range { offset: header.offset, length: header.length }];
        let ranges = if ranges.is_empty() { &whole[..] } else { ranges };
        while self.posted < self.length {
            let range = ranges[self.range];
            let left = usize::try_from(range.length - self.within).expect("within a frame");
            let length = left.min(PIECE_BYTES);
            let address = self.key.address + range.offset + self.within;
            let posted = if header.kind == Kind::Read {
                path.read(address, self.key.key, length)?
            } else {
                let skip = self.posted;
                path.write(address, self.key.key, length, |into| gather(payload, skip, into))?
            };
            if !posted {
                return Ok(false);
            }
            self.posted += length;
            self.within += length as u64;
            if self.within == range.length {
                (self.range, self.within) = (self.range + 1, 0);
            }
        }
        Ok(true)
    }

    /// Takes its next finished piece. The bytes of a read go to `into`; `None` drops them.
    pub fn take(&mut self, path: &mut Path, piece: Piece, kind: Kind, into: Option<&[Span]>, counters: &RailCounters) {
        let counter = if kind == Kind::Read { &counters.read_bytes } else { &counters.written_bytes };
        counter.fetch_add(piece.length as u64, Ordering::Relaxed);
        if let Some(into) = into.filter(|_| kind == Kind::Read) {
            scatter(path.bytes(&piece), into, self.taken);
        }
        self.taken += piece.length;
        path.take();
    }
}
