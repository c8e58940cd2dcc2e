//! Buffers for records, of TLS, checksummed or compressed: the caller's memory, read and filled in order, and records that the kernel
//! had no space for.

use std::io;
use std::net::TcpStream;

use weft_sys::memory::Span;
use weft_sys::socket::{self, Wait};

use crate::connections::aligned_bytes::AlignedBytes;

/// Records on their way to the kernel.
#[derive(Default)]
pub(crate) struct Output {
    bytes: AlignedBytes,
    start: usize,
    end: usize,
}

impl Output {
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    pub fn waiting(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    pub fn sent(&mut self, count: usize) {
        self.start += count;
        if self.is_empty() {
            (self.start, self.end) = (0, 0);
            self.bytes.release();
        }
    }

    /// Gives the waiting bytes to the kernel, in one call. Fails with `WouldBlock` if some of them are left.
    pub fn flush(&mut self, socket: &TcpStream, wait: Wait) -> io::Result<()> {
        if !self.is_empty() {
            let sent = socket::send(socket, &[Span::of_const(self.waiting())], wait)?;
            self.sent(sent);
        }
        if self.is_empty() { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }

    /// The `length` bytes after the waiting ones. They keep their content for a call that asks for no more.
    pub fn space(&mut self, length: usize) -> &mut [u8] {
        if self.bytes.len() < self.end + length && self.start > 0 {
            self.bytes.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        self.bytes.acquire(self.end + length);
        &mut self.bytes[self.end..][..length]
    }

    /// Adds the first `length` bytes of the [`space`](Self::space) to the waiting ones.
    pub fn filled(&mut self, length: usize) {
        self.end += length;
    }

    /// Lets `write` append after the waiting bytes; it returns how much it wrote, or how much space it needs. Returns
    /// whether anything was written.
    pub fn append(&mut self, likely: usize, mut write: impl FnMut(&mut [u8]) -> Result<usize, usize>) -> bool {
        let mut needed = likely;
        for _ in 0..2 {
            match write(self.space(needed)) {
                Ok(0) => break,
                Ok(written) => {
                    self.end += written;
                    return true;
                }
                Err(required) => needed = required,
            }
        }
        false
    }
}

/// The spans that received bytes go to.
pub(crate) struct Space<'a> {
    spans: &'a [Span],
    index: usize,
    offset: usize,
    /// Bytes stored so far.
    pub filled: usize,
    /// Why no more can be stored.
    fault: Option<io::Error>,
}

impl<'a> Space<'a> {
    pub fn new(spans: &'a [Span]) -> Self {
        let mut space = Self { spans, index: 0, offset: 0, filled: 0, fault: None };
        space.skip_full();
        space
    }

    pub fn is_full(&self) -> bool {
        self.index == self.spans.len() || self.fault.is_some()
    }

    /// Fails if some of the memory could not be written.
    pub fn check(&mut self) -> io::Result<()> {
        self.fault.take().map_or(Ok(()), Err)
    }

    fn skip_full(&mut self) {
        while self.spans.get(self.index).is_some_and(|span| span.len() == self.offset) {
            self.index += 1;
            self.offset = 0;
        }
    }

    /// Copies as much of `bytes` as fits; returns how much.
    pub fn put(&mut self, bytes: &[u8]) -> usize {
        let mut done = 0;
        while done < bytes.len() && !self.is_full() {
            let span = self.spans[self.index];
            let length = (span.len() - self.offset).min(bytes.len() - done);
            let target = span.part(self.offset, length).expect("within the span");
            if let Err(fault) = target.try_copy_from(&bytes[done..done + length]) {
                self.fault = Some(fault);
                break;
            }
            self.offset += length;
            done += length;
            self.skip_full();
        }
        self.filled += done;
        done
    }
}

/// The spans whose bytes are sent.
pub(crate) struct Source<'a> {
    spans: &'a [Span],
    index: usize,
    offset: usize,
}

impl<'a> Source<'a> {
    pub fn new(spans: &'a [Span]) -> Self {
        Self { spans, index: 0, offset: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.index == self.spans.len()
    }

    /// Copies the next bytes into `stage`; returns how many. Fails if they cannot be read.
    pub fn take(&mut self, stage: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < stage.len() && self.index < self.spans.len() {
            let span = self.spans[self.index];
            let length = (span.len() - self.offset).min(stage.len() - done);
            span.part(self.offset, length).expect("within the span").try_copy_to(&mut stage[done..done + length])?;
            self.offset += length;
            done += length;
            if self.offset == span.len() {
                self.index += 1;
                self.offset = 0;
            }
        }
        Ok(done)
    }
}
