//! A connection without TLS whose bytes travel in records with a checksum; see [`ChecksummedHead`].
//!
//! TCP's own checksum has 16 bits, and does not cover a router's memory or a network card that offloads it. Bytes are
//! returned only after their record was verified. A damaged record ends the connection, and the requester repeats its
//! reads and writes on a new one.
//!
//! The sender checksums a copy, because another thread may write to the caller's memory during a send. As under TLS,
//! accepted bytes may still be here, and more may have arrived than a receive had space for.

use std::io;
use std::net::TcpStream;

use weft_sys::memory::Span;
use weft_sys::socket::{self, Wait};
use weft_wire::ChecksummedHead as Head;

use crate::connections::aligned_bytes::AlignedBytes;
use crate::connections::damage::ChecksumMismatch;
use crate::connections::record_buffers::{Output, Source, Space};
use crate::connections::spans::spans_bytes;

/// The initial size of the input buffer, enough for a few single pages.
const INPUT_BYTES_MIN: usize = 16 << 10;
/// The size to which it grows while receives fill it: few system calls for bulk data, and small enough for the cache.
const INPUT_BYTES_MAX: usize = 4 * (Head::BYTES + Head::CONTENT_BYTES_MAX);
/// Most bytes that one send accepts, for the same reasons.
const SEND_BYTES_MAX: usize = 4 * Head::CONTENT_BYTES_MAX;

/// A connection with checksums.
pub(crate) struct ChecksummedStream {
    socket: TcpStream,
    /// `start..verified` is content that was not returned yet, and `verified..end` are records that follow it.
    input: AlignedBytes,
    start: usize,
    verified: usize,
    end: usize,
    /// Whether the last receive emptied the socket.
    is_socket_empty: bool,
    output: Output,
    sent_records: u64,
    received_records: u64,
}

impl ChecksummedStream {
    /// Everything on `socket` is a record from now on.
    pub fn new(socket: TcpStream) -> Self {
        Self {
            socket,
            input: AlignedBytes::zeroed(INPUT_BYTES_MIN),
            start: 0,
            verified: 0,
            end: 0,
            is_socket_empty: false,
            output: Output::default(),
            sent_records: 0,
            received_records: 0,
        }
    }

    /// The socket beneath.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Whether bytes that a send accepted still wait for the kernel.
    pub fn is_unflushed(&self) -> bool {
        !self.output.is_empty()
    }

    /// Whether everything that had arrived at the last receive was returned.
    pub fn is_drained(&self) -> bool {
        self.is_socket_empty && self.start == self.end
    }

    /// Receives into `spans`, in order. Zero means that the peer closed.
    ///
    /// # Errors
    /// The socket's; `WouldBlock` if no whole record has arrived; `InvalidData` with a [`ChecksumMismatch`] inside.
    pub fn receive(&mut self, spans: &[Span], wait: Wait) -> io::Result<usize> {
        if self.peek(wait)?.is_empty() {
            return Ok(0);
        }
        let mut space = Space::new(spans);
        while !space.is_full() && self.has_content()? {
            self.start += space.put(&self.input[self.start..self.verified]);
        }
        self.release_input();
        space.check().map(|()| space.filled)
    }

    /// The next verified bytes, which stay until they are [consumed](Self::consume). Empty if the peer closed.
    ///
    /// # Errors
    /// As [`receive`](Self::receive).
    pub fn peek(&mut self, wait: Wait) -> io::Result<&[u8]> {
        // One system call at most, because waiting callers check their deadline in between.
        if !self.has_content()? && self.pull(wait)? > 0 && !self.has_content()? {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(&self.input[self.start..self.verified])
    }

    /// Drops the first bytes of those that [`peek`](Self::peek) returned.
    pub fn consume(&mut self, bytes: usize) {
        assert!(self.start + bytes <= self.verified, "only verified bytes are consumed");
        self.start += bytes;
        self.release_input();
    }

    fn release_input(&mut self) {
        if self.start == self.end {
            (self.start, self.verified, self.end) = (0, 0, 0);
            self.input.release();
        }
    }

    /// Accepts bytes from the start of `spans`; returns how many. They need not have been sent yet.
    ///
    /// # Errors
    /// The socket's; `WouldBlock` while earlier bytes still wait for the kernel.
    pub fn send(&mut self, spans: &[Span], wait: Wait) -> io::Result<usize> {
        self.flush(wait)?;
        let accepted = spans_bytes(spans).min(SEND_BYTES_MAX);
        let mut source = Source::new(spans);
        for done in (0..accepted).step_by(Head::CONTENT_BYTES_MAX) {
            let record_bytes = Head::BYTES + (accepted - done).min(Head::CONTENT_BYTES_MAX);
            let mut taken = Ok(0);
            self.output.append(record_bytes, |space| {
                let (head, content) = space[..record_bytes].split_at_mut(Head::BYTES);
                taken = source.take(content);
                head.copy_from_slice(&Head::of(self.sent_records, content).encode());
                Ok(if taken.is_ok() { record_bytes } else { 0 })
            });
            taken?;
            self.sent_records += 1;
        }
        match self.flush(Wait::No) {
            Err(error) if !matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Err(error),
            _ => Ok(accepted),
        }
    }

    /// Gives the accepted bytes to the kernel, in one call.
    ///
    /// # Errors
    /// The socket's; `WouldBlock` if some of them are left.
    pub fn flush(&mut self, wait: Wait) -> io::Result<()> {
        self.output.flush(&self.socket, wait)
    }

    /// Verifies the next record if the current one is used up. Returns whether there is content to return.
    fn has_content(&mut self) -> io::Result<bool> {
        if self.start < self.verified {
            return Ok(true);
        }
        let Some((head, rest)) = self.input[self.start..self.end].split_first_chunk() else { return Ok(false) };
        let head = Head::decode(head).map_err(|_| ChecksumMismatch)?;
        let Some(content) = rest.get(..head.length) else { return Ok(false) };
        if Head::of(self.received_records, content) != head {
            return Err(ChecksumMismatch.into());
        }
        self.received_records += 1;
        self.start += Head::BYTES;
        self.verified = self.start + head.length;
        Ok(true)
    }

    /// Receives once more, after less than a record. Returns how many bytes came.
    fn pull(&mut self, wait: Wait) -> io::Result<usize> {
        self.input.acquire(INPUT_BYTES_MIN);
        if self.end == self.input.len() {
            self.input.acquire((2 * self.input.len()).min(INPUT_BYTES_MAX));
        }
        if self.start > 0 {
            self.input.copy_within(self.start..self.end, 0);
            (self.start, self.verified, self.end) = (0, 0, self.end - self.start);
        }
        let got = socket::receive(&self.socket, &[Span::of(&mut self.input[self.end..])], wait);
        let got = got.inspect_err(|_| self.release_input())?;
        self.end += got;
        self.is_socket_empty = self.end < self.input.len();
        Ok(got)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use proptest::prelude::*;

    use super::*;
    use crate::connections::damage::is_damage;

    fn records(contents: &[Vec<u8>]) -> Vec<Vec<u8>> {
        (0..).zip(contents).map(|(number, one)| [&Head::of(number, one).encode()[..], one].concat()).collect()
    }

    /// What a stream returns of these bytes, in parts of `part_bytes`, and whether it found damage.
    fn received(sent: Vec<u8>, part_bytes: usize) -> (Vec<u8>, bool) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let mut sender = TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
        let mut stream = ChecksummedStream::new(listener.accept().expect("a client").0);
        // It fails if the receiver closes early.
        std::thread::spawn(move || sender.write_all(&sent));
        let (mut all, mut part) = (Vec::new(), vec![0; part_bytes]);
        loop {
            match stream.receive(&[Span::of(&mut part)], Wait::Yes) {
                Ok(0) => return (all, false),
                Ok(got) => all.extend_from_slice(&part[..got]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return (all, is_damage(&error)),
            }
        }
    }

    fn contents() -> impl Strategy<Value = Vec<Vec<u8>>> {
        let length = prop_oneof![1..40usize, 4000..4200usize, Just(Head::CONTENT_BYTES_MAX)];
        let content = (length, any::<u8>()).prop_map(|(length, seed)| (0..length).map(|at| at as u8 ^ seed).collect());
        prop::collection::vec(content, 2..12)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn content_arrives_unchanged(contents in contents(), part_bytes in 1..300_000usize) {
            prop_assert!(received(records(&contents).concat(), part_bytes) == (contents.concat(), false));
        }

        #[test]
        fn no_byte_of_a_damaged_record_is_returned(
            contents in contents(),
            which in any::<prop::sample::Index>(),
            at in prop_oneof![0..Head::BYTES, any::<usize>()],
            change in 1u8..,
        ) {
            let (mut records, which) = (records(&contents), which.index(contents.len()));
            let at = at % records[which].len();
            records[which][at] ^= change;
            let (got, is_damaged) = received(records.concat(), 1000);
            prop_assert!(is_damaged && contents[..which].concat().starts_with(&got));
        }

        #[test]
        fn lost_record_is_damage(contents in contents()) {
            prop_assert!(received(records(&contents)[1..].concat(), 1000) == (Vec::new(), true));
        }
    }
}
