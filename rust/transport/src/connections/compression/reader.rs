//! Turns received records into what was sent.

use std::io;

use weft_sys::memory::Span;
use weft_sys::socket::Wait;
use weft_wire::{RECORD_BYTES_MAX, RECORD_HEAD_BYTES, RecordHead};

use super::codecs;
use crate::connections::base_stream::BaseStream;
use crate::connections::record_buffers::Space;

/// Space for a few records, so that one system call brings several.
const INPUT_BYTES: usize = 256 << 10;
const _: () = assert!(INPUT_BYTES > RECORD_HEAD_BYTES + RECORD_BYTES_MAX);

/// The receiving half of a compressed connection.
pub(crate) struct RecordReader {
    input: Vec<u8>,
    start: usize,
    end: usize,
    /// The content of a record for which a receive had no space.
    surplus: Vec<u8>,
    taken: usize,
    /// Whether the last record has come. What follows in the input is not compressed.
    ended: bool,
    over: bool,
}

impl RecordReader {
    /// The reader for a new run of records, of which `arrived` were received already. `None` if the `earlier` run has
    /// not ended.
    pub fn after(earlier: Option<&Self>, arrived: &[u8]) -> Option<Self> {
        // What an earlier reader has left came after `arrived`.
        let rest = match earlier {
            None => &[][..],
            Some(reader) if reader.ended => &reader.input[reader.start..reader.end],
            Some(_) => return None,
        };
        Some(Self::new(&[arrived, rest].concat()))
    }

    /// Begins with records that arrived together with the header that announced them.
    pub fn new(arrived: &[u8]) -> Self {
        let mut input = vec![0; INPUT_BYTES.max(arrived.len())];
        input[..arrived.len()].copy_from_slice(arrived);
        Self { input, start: 0, end: arrived.len(), surplus: Vec::new(), taken: 0, ended: false, over: false }
    }

    /// Whether everything that follows is still in the connection, and not compressed.
    pub fn is_used_up(&self) -> bool {
        self.ended && self.start == self.end && self.taken == self.surplus.len()
    }

    /// Receives into `spans`, in order. Zero means that the peer closed.
    ///
    /// # Errors
    /// The connection's; `WouldBlock` if no whole record has arrived; `InvalidData` if one is damaged.
    pub fn receive(&mut self, inner: &mut BaseStream, spans: &[Span], wait: Wait) -> io::Result<usize> {
        let mut space = Space::new(spans);
        self.read(&mut space)?;
        space.check()?;
        if space.filled == 0 && !self.over {
            // One system call at most, because waiting callers check their deadline in between.
            self.pull(inner, wait)?;
            self.read(&mut space)?;
            space.check()?;
        }
        match space.filled {
            0 if self.over => Ok(0),
            0 => Err(io::ErrorKind::WouldBlock.into()),
            filled => Ok(filled),
        }
    }

    fn pull(&mut self, inner: &mut BaseStream, wait: Wait) -> io::Result<()> {
        if self.start > 0 {
            self.input.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        let got = inner.receive(&[Span::of(&mut self.input[self.end..])], wait)?;
        self.end += got;
        self.over = got == 0;
        Ok(())
    }

    /// Moves the content of whole records into `space`, until it is full.
    fn read(&mut self, space: &mut Space<'_>) -> io::Result<()> {
        loop {
            self.taken += space.put(&self.surplus[self.taken..]);
            if self.taken < self.surplus.len() || space.is_full() {
                return Ok(());
            }
            if self.ended {
                self.start += space.put(&self.input[self.start..self.end]);
                return Ok(());
            }
            if !self.take_record()? {
                return Ok(());
            }
        }
    }

    /// Replaces the surplus, which is used up, by the next record's content. Returns whether one has arrived.
    fn take_record(&mut self) -> io::Result<bool> {
        let arrived = &self.input[self.start..self.end];
        let Some((head, rest)) = arrived.split_first_chunk::<RECORD_HEAD_BYTES>() else { return Ok(false) };
        let head = RecordHead::decode(head).map_err(|cause| damaged(&cause.to_string()))?;
        if head == RecordHead::END {
            self.ended = true;
            self.start += RECORD_HEAD_BYTES;
            return Ok(true);
        }
        let Some(stored) = rest.get(..head.stored) else { return Ok(false) };
        self.taken = 0;
        self.surplus.resize(head.length, 0);
        if head.is_compressed() {
            let length = codecs::decompress(head.codec, stored, &mut self.surplus).map_err(|what| damaged(&what))?;
            if length != head.length {
                return Err(damaged("a record's length does not match its header"));
            }
        } else {
            self.surplus.copy_from_slice(stored);
        }
        self.start += RECORD_HEAD_BYTES + head.stored;
        Ok(true)
    }
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("a compressed record is damaged: {what}"))
}
