//! One connection under TLS: unencrypted bytes on this side, records on the socket.
//!
//! It behaves like a socket, so that callers need not know of it: a receive returns what has arrived, a send accepts
//! what it can, and neither blocks for longer than one system call. Two things differ, and callers must ask for both:
//!
//! - Bytes that a send accepted may still be here, encrypted, because the kernel had no space:
//!   [`TlsStream::is_unflushed`]. The memory they came from is free all the same.
//! - More may have arrived than a receive had space for. No descriptor announces the rest, so a driver must receive
//!   until nothing comes before it sleeps.
//!
//! Bytes are returned only after their record was authenticated. A record that was altered, cut short, repeated or left
//! out ends the connection, and its bytes never reach the caller's memory.

use std::io;
use std::net::TcpStream;
use std::ops::Range;
use std::time::Instant;

use rustls::{AlertDescription, Error};
use weft_sys::clock;
use weft_sys::memory::Span;
use weft_sys::socket::{self, Wait};
use weft_wire::{HEADER_BYTES, Header, Hello, Kind};

use super::handshake::Handshake;
use super::records::{CONTENT_BYTES_MAX, Opened, RECORD_BYTES_MAX, Records, alert_for};
use super::{CertificateFault, Tls, TlsFault};
use crate::connections::aligned_bytes::AlignedBytes;
use crate::connections::record_buffers::{Output, Source, Space};
use crate::{Keys, TransportError};

/// The initial size of the input buffer; the longest record fits.
const INPUT_BYTES_MIN: usize = RECORD_BYTES_MAX;
/// The size to which it grows while receives fill it: what one send carries, which is small enough for the cache.
const INPUT_BYTES_MAX: usize = SEND_BYTES_MAX + CONTENT_BYTES_MAX;
/// Most bytes that one send encrypts: a batch of 64 pages with its header, in one system call. Paging takes about a
/// quarter more CPU time with 64 KiB, and with 512 KiB too.
const SEND_BYTES_MAX: usize = (256 << 10) + CONTENT_BYTES_MAX;
/// Most encrypted bytes kept while the kernel has no space. They are ready when it has, and small enough for the cache.
const AHEAD_BYTES_MAX: usize = 256 << 10;
/// Most bytes kept of a plaintext refusal's explanation.
const DETAIL_BYTES_MAX: usize = 4096;
/// The first bytes of TLS records; anything else is not TLS.
const RECORD_KINDS: std::ops::RangeInclusive<u8> = 20..=23;

enum Phase {
    Handshake(Handshake),
    Traffic(Box<Records>),
    Failed,
}

/// A connection under TLS.
pub(crate) struct TlsStream {
    socket: TcpStream,
    phase: Phase,
    /// Whether any bytes of the peer were accepted as TLS yet.
    begun: bool,
    over: bool,
    input: AlignedBytes,
    start: usize,
    end: usize,
    /// Decrypted bytes of `input`, before `start`, for which a receive had no space.
    surplus: Range<usize>,
    output: Output,
    peer_names: Vec<String>,
    /// Whether the certificates are derived from the secret, and so name no machine.
    is_derived: bool,
    /// Whether the last receive emptied the socket.
    is_socket_empty: bool,
}

impl TlsStream {
    /// Performs the TLS handshake with the server behind `socket`, whose calls block for one slice at most. Waits until
    /// `deadline`.
    ///
    /// # Errors
    /// `Tls`, `TimedOut`, `Disconnected`.
    pub fn connect(socket: TcpStream, tls: &Tls, label: &str, deadline: Instant) -> Result<Self, TransportError> {
        Self::client(socket, tls, label)?.shake_hands(label, deadline)
    }

    /// The same with the certificates derived from the secret, which a hello announces.
    ///
    /// # Errors
    /// As [`connect`](Self::connect), and `WrongSecret`.
    pub fn connect_derived(
        socket: TcpStream,
        keys: &Keys,
        label: &str,
        deadline: Instant,
    ) -> Result<Self, TransportError> {
        let mut stream = Self { is_derived: true, ..Self::client(socket, keys.tls(), label)? };
        stream.output.append(HEADER_BYTES, |space| {
            let hello = Header { tag: Hello::Encrypt as u64, offset: keys.serial, ..Header::new(Kind::Hello, 0) };
            space[..HEADER_BYTES].copy_from_slice(&hello.encode());
            Ok(HEADER_BYTES)
        });
        stream.shake_hands(label, deadline).map_err(|error| match error {
            TransportError::Tls { peer, fault: TlsFault::TheirCertificate(CertificateFault::UnknownAuthority) } => {
                TransportError::WrongSecret { peer }
            }
            other => other,
        })
    }

    fn client(socket: TcpStream, tls: &Tls, label: &str) -> Result<Self, TransportError> {
        let handshake = Handshake::client(tls)
            .map_err(|error| TransportError::Tls { peer: label.to_owned(), fault: error.into() })?;
        Ok(Self::new(socket, handshake))
    }

    fn shake_hands(mut self, label: &str, deadline: Instant) -> Result<Self, TransportError> {
        while !self.is_ready() {
            // Check even if something arrived: a peer that sends a byte now and then must not extend the wait.
            if clock::now() >= deadline {
                return Err(TransportError::TimedOut { peer: label.to_owned(), doing: "performing the TLS handshake" });
            }
            match self.agree(Wait::Yes) {
                Ok(()) => {}
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    return Err(TransportError::Disconnected {
                        peer: label.to_owned(),
                        doing: "performing the TLS handshake",
                        cause: None,
                    });
                }
                Err(error) => {
                    let fault = self.explain_unencrypted_peer(error, deadline);
                    return Err(TransportError::broken_by(
                        label.to_owned(),
                        "performing the TLS handshake",
                        Some(fault),
                    ));
                }
            }
        }
        Ok(self)
    }

    /// Prepares to answer a client's handshake; each receive continues it.
    ///
    /// # Errors
    /// None that a valid configuration can cause; otherwise rustls's message.
    pub fn accept(socket: TcpStream, tls: &Tls) -> io::Result<Self> {
        Ok(Self::new(socket, Handshake::server(tls).map_err(|error| io::Error::other(error.to_string()))?))
    }

    /// The same for a client that has announced derived certificates. `arrived` came with its hello.
    pub fn accept_derived(socket: TcpStream, keys: &Keys, arrived: &[u8]) -> Self {
        let accepted = Self::accept(socket, keys.tls()).expect("the derived configuration is valid");
        let mut input = AlignedBytes::zeroed(arrived.len() + INPUT_BYTES_MIN);
        input[..arrived.len()].copy_from_slice(arrived);
        Self { is_derived: true, begun: true, input, end: arrived.len(), ..accepted }
    }

    fn new(socket: TcpStream, handshake: Handshake) -> Self {
        Self {
            socket,
            phase: Phase::Handshake(handshake),
            begun: false,
            over: false,
            input: AlignedBytes::zeroed(INPUT_BYTES_MIN),
            start: 0,
            end: 0,
            surplus: 0..0,
            output: Output::default(),
            peer_names: Vec::new(),
            is_derived: false,
            is_socket_empty: false,
        }
    }

    /// The socket beneath.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// The names in the peer's certificate; empty until the handshake is complete, and `None` if it is derived.
    pub fn peer_names(&self) -> Option<&[String]> {
        (!self.is_derived).then_some(&self.peer_names)
    }

    /// Whether everything that had arrived at the last receive was returned.
    pub fn is_drained(&self) -> bool {
        self.is_socket_empty && self.start == self.end && self.surplus.is_empty() && !self.over
    }

    /// Whether bytes that a send accepted still wait for the kernel.
    pub fn is_unflushed(&self) -> bool {
        !self.output.is_empty()
    }

    /// The socket, and what was received instead of TLS. Use it after a receive failed with `PeerIsUnencrypted`.
    pub fn into_unencrypted(self) -> (TcpStream, Vec<u8>) {
        (self.socket, self.input[self.start..self.end].to_vec())
    }

    /// Receives into `spans`, in order. Zero means that the peer closed.
    ///
    /// # Errors
    /// The socket's; `WouldBlock` if no whole record has arrived; `InvalidData` with a [`TlsFault`] inside.
    pub fn receive(&mut self, spans: &[Span], wait: Wait) -> io::Result<usize> {
        if !self.is_ready() {
            self.agree(wait)?;
            if !self.is_ready() {
                return Err(io::ErrorKind::WouldBlock.into());
            }
        }
        let mut space = Space::new(spans);
        self.decrypt(&mut space)?;
        space.check()?;
        if space.filled == 0 && !space.is_full() && !self.over {
            // One system call at most, because waiting callers check their deadline in between.
            self.pull(wait)?;
            self.decrypt(&mut space)?;
            space.check()?;
        }
        self.release_input();
        match space.filled {
            0 if self.over => Ok(0),
            0 => Err(io::ErrorKind::WouldBlock.into()),
            filled => Ok(filled),
        }
    }

    /// The next authenticated bytes, which stay until they are [consumed](Self::consume). Empty if the peer closed.
    ///
    /// # Errors
    /// As [`receive`](Self::receive).
    pub fn peek(&mut self, wait: Wait) -> io::Result<&[u8]> {
        // One system call at most, because waiting callers check their deadline in between.
        if !self.has_content()? && !self.over {
            self.pull(wait)?;
            if !self.has_content()? && !self.over {
                return Err(io::ErrorKind::WouldBlock.into());
            }
        }
        Ok(&self.input[self.surplus.clone()])
    }

    /// Drops the first bytes of those that [`peek`](Self::peek) returned.
    pub fn consume(&mut self, bytes: usize) {
        assert!(bytes <= self.surplus.len(), "only authenticated bytes are consumed");
        self.surplus.start += bytes;
        self.release_input();
    }

    fn release_input(&mut self) {
        if self.start == self.end && self.surplus.is_empty() {
            (self.start, self.end, self.surplus) = (0, 0, 0..0);
            self.input.release();
        }
    }

    /// Accepts bytes from the start of `spans`; returns how many. They need not have been sent yet.
    ///
    /// # Errors
    /// The socket's; `WouldBlock` while many accepted bytes still wait for the kernel.
    pub fn send(&mut self, spans: &[Span], wait: Wait) -> io::Result<usize> {
        if self.output.waiting().len() >= AHEAD_BYTES_MAX {
            let flushed = self.flush(wait);
            if self.output.waiting().len() >= AHEAD_BYTES_MAX {
                flushed?;
            }
        }
        let Phase::Traffic(records) = &mut self.phase else { return Err(io::ErrorKind::NotConnected.into()) };
        let (mut taken, mut source) = (0, Source::new(spans));
        while taken < SEND_BYTES_MAX && !source.is_empty() {
            taken += records.seal_data(&mut source, SEND_BYTES_MAX - taken, &mut self.output)?;
        }
        // Do not wait for the kernel here: there may be more to encrypt.
        match self.flush(Wait::No) {
            Err(error) if !matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Err(error),
            _ => Ok(taken),
        }
    }

    /// Gives the accepted bytes to the kernel, in one call.
    ///
    /// # Errors
    /// The socket's; `WouldBlock` if some of them are left.
    pub fn flush(&mut self, wait: Wait) -> io::Result<()> {
        self.output.flush(&self.socket, wait)
    }

    /// Sends the closing alert, if that is possible without waiting.
    pub fn send_close_alert(&mut self) {
        if let (true, Phase::Traffic(records)) = (self.output.is_empty(), &mut self.phase) {
            records.seal_alert(AlertDescription::CloseNotify, &mut self.output);
            let _ = self.flush(Wait::No);
        }
    }

    fn is_ready(&self) -> bool {
        matches!(self.phase, Phase::Traffic(_))
    }

    /// Continues the handshake by one system call.
    fn agree(&mut self, wait: Wait) -> io::Result<()> {
        self.advance_handshake()?;
        self.flush(wait)?;
        if self.is_ready() {
            return Ok(());
        }
        self.pull(wait)?;
        if self.over {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if !self.begun {
            if !RECORD_KINDS.contains(&self.input[self.start]) {
                // Wait for a whole header, so that the refusal can name the request.
                let whole = self.end - self.start >= HEADER_BYTES;
                return Err(if whole {
                    TlsFault::PeerIsUnencrypted(String::new()).into_io()
                } else {
                    io::ErrorKind::WouldBlock.into()
                });
            }
            self.begun = true;
        }
        self.advance_handshake()?;
        self.flush(wait)
    }

    fn advance_handshake(&mut self) -> io::Result<()> {
        if !self.begun && self.end > self.start {
            return Ok(());
        }
        let Phase::Handshake(mut handshake) = std::mem::replace(&mut self.phase, Phase::Failed) else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        let next =
            handshake.advance(&mut self.input[..self.end], &mut self.start, &mut self.output).and_then(|is_done| {
                if !is_done {
                    return Ok(Phase::Handshake(handshake));
                }
                self.peer_names = handshake.peer_names();
                Ok(Phase::Traffic(Box::new(handshake.finish()?)))
            });
        self.phase = next.map_err(|error| self.fail(error))?;
        Ok(())
    }

    /// Decrypts received bytes into `space`, and stops when that is full.
    fn decrypt(&mut self, space: &mut Space<'_>) -> io::Result<()> {
        while !space.is_full() && self.has_content()? {
            self.surplus.start += space.put(&self.input[self.surplus.clone()]);
        }
        Ok(())
    }

    /// Decrypts the next records until one has data, if the current one is used up. Returns whether there is data.
    fn has_content(&mut self) -> io::Result<bool> {
        let Phase::Traffic(records) = &mut self.phase else { return Err(io::ErrorKind::NotConnected.into()) };
        while self.surplus.is_empty() && !self.over {
            match records.open(&mut self.input[self.start..self.end]) {
                Ok(None) => break,
                Ok(Some((Opened::Data(data), length))) => {
                    self.surplus = self.start + data.start..self.start + data.end;
                    self.start += length;
                }
                Ok(Some((Opened::Closed, _))) => self.over = true,
                Err(error) => return Err(self.fail(error)),
            }
        }
        Ok(!self.surplus.is_empty())
    }

    /// Ends the connection and drops its keys. The peer gets an alert, if that is possible without waiting.
    fn fail(&mut self, error: Error) -> io::Error {
        // A handshake writes its own alerts.
        if let (Phase::Traffic(records), Some(alert)) = (&mut self.phase, alert_for(&error)) {
            records.seal_alert(alert, &mut self.output);
        }
        self.phase = Phase::Failed;
        let _ = self.flush(Wait::No);
        TlsFault::from(error).into_io()
    }

    /// Receives once more from the peer, and notes when it has closed. All complete records must have been used up.
    fn pull(&mut self, wait: Wait) -> io::Result<()> {
        if self.start > 0 {
            self.input.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        self.input.acquire(INPUT_BYTES_MIN);
        let got = socket::receive(&self.socket, &[Span::of(&mut self.input[self.end..])], wait);
        let got = got.inspect_err(|_| self.release_input())?;
        self.end += got;
        (self.over, self.is_socket_empty) = (got == 0, self.end < self.input.len());
        if self.end == self.input.len() && self.input.len() < INPUT_BYTES_MAX {
            self.input.acquire((self.input.len() * 2).min(INPUT_BYTES_MAX));
        }
        Ok(())
    }

    /// Explains an error of the handshake. If the peer uses no TLS, adds what it said about that.
    fn explain_unencrypted_peer(&mut self, error: io::Error, deadline: Instant) -> io::Error {
        if !matches!(TlsFault::of_io(&error), Some(TlsFault::PeerIsUnencrypted(_))) {
            return error;
        }
        loop {
            let bytes = &self.input[self.start..self.end];
            let head: &[u8; HEADER_BYTES] = bytes[..HEADER_BYTES].try_into().expect("a head's worth came");
            let Ok(header) = Header::decode(head) else {
                return TlsFault::Damaged("it speaks neither TLS nor Weft's wire protocol".to_owned()).into_io();
            };
            let length = usize::try_from(header.length).unwrap_or(usize::MAX);
            if header.kind != Kind::Refusal || length > DETAIL_BYTES_MAX {
                return error;
            }
            if let Some(detail) = bytes.get(HEADER_BYTES..HEADER_BYTES + length) {
                let said = String::from_utf8_lossy(detail).into_owned();
                return if self.is_derived {
                    TlsFault::PeerHasCertificates(said)
                } else {
                    TlsFault::PeerIsUnencrypted(said)
                }
                .into_io();
            }
            let pulled = self.pull(Wait::Yes);
            let waits = pulled.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
            if self.over || (pulled.is_err() && !waits) || clock::now() >= deadline {
                return error;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use super::super::config::provider;
    use super::super::records::tests::{RECORDS_PER_KEY, tls_with_short_lived_keys};
    use super::*;

    /// Two ends after the handshake; calls on the sockets block for one slice at most.
    fn pair(tls: &Tls) -> (TlsStream, TlsStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, _) = listener.accept().unwrap();
        for socket in [&client, &server] {
            socket::set_waits(socket, Duration::from_millis(50)).unwrap();
        }
        let mut server = TlsStream::accept(server, tls).unwrap();
        let deadline = clock::now() + Duration::from_secs(10);
        let (client, server) = std::thread::scope(|scope| {
            let client = scope.spawn(|| TlsStream::connect(client, tls, "server", deadline).unwrap());
            while !server.is_ready() {
                assert!(clock::now() < deadline);
                let _ = server.receive(&[], Wait::Yes);
            }
            (client.join().unwrap(), server)
        });
        (client, server)
    }

    fn receive_exact(stream: &mut TlsStream, into: &mut [u8]) {
        let deadline = clock::now() + Duration::from_secs(10);
        let mut filled = 0;
        while filled < into.len() {
            assert!(clock::now() < deadline, "{filled} of {} bytes came", into.len());
            match stream.receive(&[Span::of(&mut into[filled..])], Wait::Yes) {
                Ok(0) => panic!("the peer closed"),
                Ok(got) => filled += got,
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock, "{error}"),
            }
        }
    }

    fn send_all(stream: &mut TlsStream, mut bytes: &[u8]) {
        let deadline = clock::now() + Duration::from_secs(10);
        while !bytes.is_empty() || stream.is_unflushed() {
            assert!(clock::now() < deadline, "{} bytes are left", bytes.len());
            let sent = if bytes.is_empty() {
                stream.flush(Wait::Yes).map(|()| 0)
            } else {
                stream.send(&[Span::of_const(bytes)], Wait::Yes)
            };
            match sent {
                Ok(sent) => bytes = &bytes[sent..],
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock, "{error}"),
            }
        }
    }

    #[test]
    fn key_changes_are_transparent() {
        let (mut client, mut server) = pair(&tls_with_short_lived_keys(provider().cipher_suites[0]));
        let bytes: Vec<u8> = (0..10_000_000u32).map(|index| (index / 7) as u8).collect();
        // Many times as many records, in each direction, as one key may encrypt.
        assert!(bytes.len() as u64 > 9 * RECORDS_PER_KEY * CONTENT_BYTES_MAX as u64);
        for _ in 0..2 {
            std::thread::scope(|scope| {
                scope.spawn(|| send_all(&mut server, &bytes));
                let mut back = vec![0; bytes.len()];
                receive_exact(&mut client, &mut back);
                assert!(back == bytes);
            });
            std::thread::scope(|scope| {
                scope.spawn(|| send_all(&mut client, &bytes));
                let mut back = vec![0; bytes.len()];
                receive_exact(&mut server, &mut back);
                assert!(back == bytes);
            });
        }
    }

    #[test]
    fn data_before_the_close_arrives_whatever_space_receives_have() {
        let (mut client, mut server) = pair(&tls_with_short_lived_keys(provider().cipher_suites[0]));
        send_all(&mut client, b"hello");
        drop(client);
        for expected in b"hello" {
            for _ in 0..2 {
                assert_eq!(server.receive(&[], Wait::Yes).unwrap_err().kind(), io::ErrorKind::WouldBlock);
            }
            let mut byte = [0];
            receive_exact(&mut server, &mut byte);
            assert_eq!(byte[0], *expected);
        }
    }

    #[test]
    fn closing_alert_ends_one_direction_only() {
        let (mut client, mut server) = pair(&tls_with_short_lived_keys(provider().cipher_suites[0]));
        client.send_close_alert();
        assert_eq!(client.send(&[Span::of_const(b"late")], Wait::No).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
        let deadline = clock::now() + Duration::from_secs(10);
        while !matches!(server.receive(&[Span::of(&mut [0; 1])], Wait::Yes), Ok(0)) {
            assert!(clock::now() < deadline, "the alert did not arrive");
        }
        send_all(&mut server, b"reply");
        let mut reply = [0; 5];
        receive_exact(&mut client, &mut reply);
        assert_eq!(&reply, b"reply");
    }
}
