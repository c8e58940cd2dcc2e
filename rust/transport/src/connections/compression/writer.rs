//! Turns what is sent into records.

use std::io;

use weft_sys::clock;
use weft_sys::memory::Span;
use weft_sys::socket::Wait;
use weft_wire::{Codec, RECORD_BYTES_MAX, RECORD_HEAD_BYTES, RecordHead};

use super::gain::Gain;
use super::{LinkWatch, codecs};
use crate::connections::base_stream::BaseStream;
use crate::connections::record_buffers::{Output, Source};

/// Most bytes of records kept while the kernel has no space: the link then never waits for the CPU.
const AHEAD_BYTES_MAX: usize = 256 << 10;

/// The sending half of a compressed connection.
pub(crate) struct RecordWriter {
    /// Bytes that are still sent as they are: the header that says that records follow.
    uncompressed_left: usize,
    /// Whether the last record was written, so that everything is sent as it is.
    ended: bool,
    stage: Vec<u8>,
    output: Output,
    watch: LinkWatch,
    gain: Gain,
}

impl RecordWriter {
    /// Sends `uncompressed_bytes` as they are, and records after them.
    pub fn new(uncompressed_bytes: usize, watch: LinkWatch) -> Self {
        let mut gain = Gain::new(watch.always);
        watch.meter.rate().inspect(|rate| gain.set_link_rate(*rate));
        Self {
            uncompressed_left: uncompressed_bytes,
            ended: false,
            stage: vec![0; RECORD_BYTES_MAX],
            output: Output::default(),
            watch,
            gain,
        }
    }

    /// Ends the records if they do not save time. Returns the watch that may begin them again, later than before. Everything
    /// given before must have been sent.
    pub fn end_if_useless(&mut self) -> Option<LinkWatch> {
        if self.ended || !self.gain.is_useless() {
            return None;
        }
        self.ended = true;
        put(&mut self.output, &RecordHead::END.encode());
        Some(self.watch.rest())
    }

    /// Whether bytes that a send accepted still wait for the kernel.
    pub fn is_unflushed(&self) -> bool {
        !self.output.is_empty()
    }

    /// Accepts bytes from the start of `spans`; returns how many. They need not have been sent yet.
    ///
    /// # Errors
    /// The connection's; `WouldBlock` while many accepted bytes still wait for the kernel.
    pub fn send(&mut self, inner: &mut BaseStream, spans: &[Span], wait: Wait) -> io::Result<usize> {
        if self.output.waiting().len() >= AHEAD_BYTES_MAX {
            let flushed = self.flush(inner, wait);
            if self.output.waiting().len() >= AHEAD_BYTES_MAX {
                flushed?;
            }
        }
        if self.ended {
            self.flush(inner, wait)?;
            return inner.send(spans, wait);
        }
        let (mut taken, mut source) = (0, Source::new(spans));
        if self.uncompressed_left > 0 {
            taken = source.take(&mut self.stage[..self.uncompressed_left])?;
            self.uncompressed_left -= taken;
            put(&mut self.output, &self.stage[..taken]);
        }
        if self.uncompressed_left == 0 {
            let length = source.take(&mut self.stage)?;
            if length > 0 {
                self.write(inner, length);
            }
            taken += length;
        }
        // Do not wait for the kernel here: there may be more to compress.
        match self.flush(inner, Wait::No) {
            Err(error) if !matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Err(error),
            _ => Ok(taken),
        }
    }

    /// Gives the accepted bytes to the connection beneath.
    ///
    /// # Errors
    /// The connection's; `WouldBlock` if some of them are left.
    pub fn flush(&mut self, inner: &mut BaseStream, wait: Wait) -> io::Result<()> {
        while !self.output.is_empty() {
            let sent = inner.send(&[Span::of_const(self.output.waiting())], wait)?;
            self.output.sent(sent);
            if wait == Wait::Yes && !self.output.is_empty() {
                // One system call at most, because waiting callers check their deadline in between.
                return Err(io::ErrorKind::WouldBlock.into());
            }
        }
        inner.flush(wait)
    }

    /// Appends the first `length` bytes of the stage as one record.
    fn write(&mut self, inner: &BaseStream, length: usize) {
        if self.watch.meter.sends(inner, length)
            && let Some(rate) = self.watch.meter.rate()
        {
            self.gain.set_link_rate(rate);
        }
        let bytes = &self.stage[..length];
        if let Some(codec) = self.gain.codec(length) {
            let began = clock::now();
            let mut stored = length;
            self.output.append(RECORD_HEAD_BYTES + codecs::space_for(codec, length), |space| {
                let (head, body) = space.split_at_mut(RECORD_HEAD_BYTES);
                stored = codecs::compress(codec, bytes, body).map_or(length, |stored| stored.min(length));
                if stored == length {
                    return Ok(0);
                }
                head.copy_from_slice(&RecordHead { stored, length, codec }.encode());
                Ok(RECORD_HEAD_BYTES + stored)
            });
            self.gain.note(codec, length, stored, clock::since(began));
            if stored < length {
                return;
            }
        }
        put(&mut self.output, &RecordHead { stored: length, length, codec: Codec::Lz4 }.encode());
        put(&mut self.output, bytes);
    }
}

fn put(output: &mut Output, bytes: &[u8]) {
    output.append(bytes.len(), |space| {
        space[..bytes.len()].copy_from_slice(bytes);
        Ok(bytes.len())
    });
}
