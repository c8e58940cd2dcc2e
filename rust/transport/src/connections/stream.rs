//! A connection whose two directions may be compressed independently. Everything above sees only bytes.

use std::io;
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};

use weft_sys::memory::Span;
use weft_sys::socket::Wait;

use crate::connections::base_stream::BaseStream;
use crate::connections::compression::{LinkWatch, RecordReader, RecordWriter};

/// A connection. As under TLS, accepted bytes may still be here, and more may have arrived than a receive had space for.
pub(crate) struct Stream {
    /// The connection beneath. Bytes must not be sent or received through it while that direction is compressed.
    pub base: BaseStream,
    writer: Option<Box<RecordWriter>>,
    reader: Option<Box<RecordReader>>,
}

impl Stream {
    /// Neither direction is compressed.
    pub fn new(base: BaseStream) -> Self {
        Self { base, writer: None, reader: None }
    }

    /// As [`BaseStream::is_drained`].
    pub fn is_drained(&self) -> bool {
        self.reader.is_none() && self.base.is_drained()
    }

    /// As [`BaseStream::has_records`].
    pub fn has_records(&self) -> bool {
        self.reader.is_none() && self.base.has_records()
    }

    /// As [`BaseStream::unencrypted`].
    pub fn unencrypted(&self) -> Option<&TcpStream> {
        self.base.unencrypted().filter(|_| self.reader.is_none())
    }

    /// As [`BaseStream::receive`].
    #[inline]
    pub fn receive(&mut self, spans: &[Span], wait: Wait) -> io::Result<usize> {
        self.reader.take_if(|reader| reader.is_used_up());
        match &mut self.reader {
            Some(reader) => reader.receive(&mut self.base, spans, wait),
            None => self.base.receive(spans, wait),
        }
    }

    /// As [`BaseStream::send`].
    #[inline]
    pub fn send(&mut self, spans: &[Span], wait: Wait) -> io::Result<usize> {
        match &mut self.writer {
            Some(writer) => writer.send(&mut self.base, spans, wait),
            None => self.base.send(spans, wait),
        }
    }

    /// As [`BaseStream::is_unflushed`].
    #[inline]
    pub fn is_unflushed(&self) -> bool {
        self.writer.as_deref().is_some_and(RecordWriter::is_unflushed) || self.base.is_unflushed()
    }

    /// As [`BaseStream::flush`].
    pub fn flush(&mut self, wait: Wait) -> io::Result<()> {
        match &mut self.writer {
            Some(writer) => writer.flush(&mut self.base, wait),
            None => self.base.flush(wait),
        }
    }

    /// Sends compressed records, after `unencrypted_bytes` that are sent as they are. Everything given before must have been
    /// sent.
    pub fn send_records(&mut self, unencrypted_bytes: usize, watch: LinkWatch) {
        self.writer = Some(Box::new(RecordWriter::new(unencrypted_bytes, watch)));
    }

    /// Ends the records that are sent, if they do not save time; returns the watch that may begin them again. Everything
    /// given before must have been sent.
    pub fn end_records(&mut self) -> Option<LinkWatch> {
        self.writer.as_deref_mut().and_then(RecordWriter::end_if_useless)
    }

    /// Expects records from now on, of which `arrived` were received already. Returns `false` if it already does.
    pub fn receive_records(&mut self, arrived: &[u8]) -> bool {
        let Some(reader) = RecordReader::after(self.reader.as_deref(), arrived) else { return false };
        self.reader = Some(Box::new(reader));
        true
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.base.as_fd()
    }
}
