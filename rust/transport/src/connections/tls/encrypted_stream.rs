//! One connection under TLS: plain bytes on this side, records on the socket.
//!
//! It behaves like a socket, so that callers need not know of it: a receive returns what has arrived, a send accepts
//! what it can, and neither blocks for longer than one system call. Two things differ, and callers must ask for both:
//!
//! - Bytes that a send accepted may still be here, encrypted, because the kernel had no room:
//!   [`TlsStream::is_unflushed`]. The memory they came from is free all the same.
//! - More may have arrived than a receive had room for. No descriptor announces the rest, so a driver must receive
//!   until nothing comes before it sleeps.
//!
//! Bytes are returned only after their record was authenticated. A record that was altered, cut short, repeated or left
//! out ends the connection, and its bytes never reach the caller's memory.

use std::io;
use std::net::TcpStream;
use std::time::Instant;

use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{CertificateDer, DnsName, ServerName};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncryptError, InsufficientSizeError, UnbufferedStatus};
use weft_sys::clock;
use weft_sys::memory::Span;
use weft_sys::socket::{self, Wait};
use weft_wire::{Code, HEADER_BYTES, Header, Hello, Kind};

use super::verify::names;
use super::{CertificateFault, Encryption, Tls, TlsFault};
use crate::TransportError;
use crate::connections::aligned_bytes::AlignedBytes;
use crate::connections::record_buffers::{Output, Room, Source};

/// Most bytes in one record (RFC 8446, section 5.1).
const RECORD_BYTES_MAX: usize = 16 << 10;
/// What a record adds to its content, with room for a key change before it.
const OVERHEAD_BYTES: usize = 256;
/// The initial size of the input buffer; the longest record fits.
const INPUT_BYTES_MIN: usize = RECORD_BYTES_MAX + 2 * OVERHEAD_BYTES;
/// The size to which it grows while receives fill it: what one send carries, which is small enough for the cache.
const INPUT_BYTES_MAX: usize = SEND_BYTES_MAX + RECORD_BYTES_MAX;
/// Most bytes that one send encrypts: a batch of 64 pages with its header, in one system call. Paging takes about a
/// quarter more CPU time with 64 KiB, and with 512 KiB too.
const SEND_BYTES_MAX: usize = (256 << 10) + RECORD_BYTES_MAX;
/// Most encrypted bytes kept while the kernel has no room. They are ready when it has, and small enough for the cache.
const AHEAD_BYTES_MAX: usize = 256 << 10;
/// Most bytes kept of a plain-text refusal's explanation.
const DETAIL_BYTES_MAX: usize = 4096;
/// The first bytes of TLS records; anything else is not TLS.
const RECORD_KINDS: std::ops::RangeInclusive<u8> = 20..=23;

enum Side {
    Client(Box<UnbufferedClientConnection>),
    Server(Box<UnbufferedServerConnection>),
}

/// The result of one step of rustls's state machine.
enum Progress {
    /// There is more to do with the bytes at hand.
    Again,
    /// Application data arrived.
    Arrived,
    /// The handshake needs more bytes from the peer.
    Blocked,
    /// The handshake is complete, all received bytes were processed, and the requested write was done.
    Ready,
    /// The peer has closed its side.
    Over,
}

/// What to write once the state machine is ready for it.
enum Work<'a> {
    Nothing,
    Bytes(&'a [u8]),
    Goodbye,
}

/// A connection under TLS.
pub(crate) struct TlsStream {
    socket: TcpStream,
    side: Side,
    /// Whether the handshake is complete.
    ready: bool,
    /// Whether any bytes of the peer were accepted as TLS yet.
    begun: bool,
    over: bool,
    /// Whether an error ended the connection.
    ended: bool,
    input: AlignedBytes,
    start: usize,
    end: usize,
    /// Decrypted bytes for which a receive had no room.
    surplus: Vec<u8>,
    surplus_taken: usize,
    stage: AlignedBytes,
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
        encryption: &Encryption,
        label: &str,
        deadline: Instant,
    ) -> Result<Self, TransportError> {
        let mut stream = Self { is_derived: true, ..Self::client(socket, encryption.tls(), label)? };
        stream.output.append(HEADER_BYTES, |room| {
            room[..HEADER_BYTES]
                .copy_from_slice(&Header { tag: Hello::Encrypt as u64, ..Header::new(Kind::Hello, 0) }.encode());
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
        // This name is not checked: the server names itself in its hello.
        let name = ServerName::DnsName(DnsName::try_from("weft").expect("a name"));
        let client = UnbufferedClientConnection::new(tls.client(), name)
            .map_err(|error| TransportError::Tls { peer: label.to_owned(), fault: error.into() })?;
        Ok(Self::new(socket, Side::Client(Box::new(client))))
    }

    fn shake_hands(mut self, label: &str, deadline: Instant) -> Result<Self, TransportError> {
        while !self.ready {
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
                    let fault = self.explain_plain_peer(error, deadline);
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
        let server =
            UnbufferedServerConnection::new(tls.server()).map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Self::new(socket, Side::Server(Box::new(server))))
    }

    /// The same for a client that has announced derived certificates. `arrived` came with its hello.
    pub fn accept_derived(socket: TcpStream, encryption: &Encryption, arrived: &[u8]) -> Self {
        let accepted = Self::accept(socket, encryption.tls()).expect("the derived configuration is valid");
        let mut input = AlignedBytes::zeroed(arrived.len() + INPUT_BYTES_MIN);
        input[..arrived.len()].copy_from_slice(arrived);
        Self { is_derived: true, begun: true, input, end: arrived.len(), ..accepted }
    }

    fn new(socket: TcpStream, side: Side) -> Self {
        Self {
            socket,
            side,
            ready: false,
            begun: false,
            over: false,
            ended: false,
            input: AlignedBytes::zeroed(INPUT_BYTES_MIN),
            start: 0,
            end: 0,
            surplus: Vec::new(),
            surplus_taken: 0,
            stage: AlignedBytes::default(),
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

    /// The socket, and what was received instead of TLS. Use it after a receive failed with `PeerIsPlain`.
    pub fn into_plain(self) -> (TcpStream, Vec<u8>) {
        (self.socket, self.input[self.start..self.end].to_vec())
    }

    /// Receives into `spans`, in order. Zero means that the peer closed.
    ///
    /// # Errors
    /// The socket's; `WouldBlock` if no whole record has arrived; `InvalidData` with a [`TlsFault`] inside.
    pub fn receive(&mut self, spans: &[Span], wait: Wait) -> io::Result<usize> {
        if !self.ready {
            self.agree(wait)?;
            if !self.ready {
                return Err(io::ErrorKind::WouldBlock.into());
            }
        }
        let mut room = Room::new(spans);
        self.take_surplus(&mut room);
        self.decrypt(&mut room)?;
        room.check()?;
        if room.filled == 0 && !self.over {
            // One system call at most, because waiting callers check their deadline in between.
            self.pull(wait)?;
            self.decrypt(&mut room)?;
            room.check()?;
        }
        match room.filled {
            0 if self.over => Ok(0),
            0 => Err(io::ErrorKind::WouldBlock.into()),
            filled => Ok(filled),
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
        let mut stage = std::mem::take(&mut self.stage);
        stage.grow_to(RECORD_BYTES_MAX);
        let (mut taken, mut source) = (0, Source::new(spans));
        let encrypted = loop {
            let length = source.take(&mut stage[..RECORD_BYTES_MAX.min(SEND_BYTES_MAX - taken)])?;
            if length == 0 {
                break Ok(taken);
            }
            if let Err(error) = self.write(&Work::Bytes(&stage[..length])) {
                break Err(error);
            }
            taken += length;
        };
        self.stage = stage;
        let taken = encrypted?;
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
        if self.ready && !self.is_unflushed() && self.write(&Work::Goodbye).is_ok() {
            let _ = self.flush(Wait::No);
        }
    }

    /// Continues the handshake by one system call.
    fn agree(&mut self, wait: Wait) -> io::Result<()> {
        self.advance_handshake()?;
        self.flush(wait)?;
        if self.ready {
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
                    TlsFault::PeerIsPlain(String::new()).into_io()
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
        loop {
            match self.advance(&Work::Nothing, &mut Room::new(&[]))? {
                Progress::Again | Progress::Arrived => {}
                Progress::Blocked => return Ok(()),
                Progress::Ready => {
                    self.ready = true;
                    let shown = match &self.side {
                        Side::Client(client) => client.peer_certificates(),
                        Side::Server(server) => server.peer_certificates(),
                    };
                    let shown: Option<&CertificateDer<'_>> = shown.and_then(<[_]>::first);
                    self.peer_names = shown.and_then(|shown| names(shown).ok()).unwrap_or_default();
                    return Ok(());
                }
                Progress::Over => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
    }

    /// Decrypts received bytes into `room`, and stops when that is full.
    fn decrypt(&mut self, room: &mut Room<'_>) -> io::Result<()> {
        while self.start < self.end && !room.is_full() {
            match self.advance(&Work::Nothing, room)? {
                Progress::Again | Progress::Arrived => {}
                Progress::Blocked | Progress::Ready => return Ok(()),
                Progress::Over => {
                    self.over = true;
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Encrypts. Received data that the state machine must process first becomes surplus, which is never more than the
    /// input buffer holds.
    fn write(&mut self, work: &Work<'_>) -> io::Result<()> {
        loop {
            match self.advance(work, &mut Room::new(&[]))? {
                Progress::Again | Progress::Arrived => {}
                Progress::Ready => return Ok(()),
                Progress::Blocked | Progress::Over => return Err(io::ErrorKind::BrokenPipe.into()),
            }
        }
    }

    /// Receives once more from the peer, and notes when it has closed.
    fn pull(&mut self, wait: Wait) -> io::Result<()> {
        if self.start > 0 {
            self.input.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        let got = socket::receive(&self.socket, &[Span::of(&mut self.input[self.end..])], wait)?;
        self.end += got;
        (self.over, self.is_socket_empty) = (got == 0, self.end < self.input.len());
        if self.end == self.input.len() && self.input.len() < INPUT_BYTES_MAX {
            self.input.grow_to((self.input.len() * 2).min(INPUT_BYTES_MAX));
        }
        Ok(())
    }

    fn take_surplus(&mut self, room: &mut Room<'_>) {
        if self.surplus_taken < self.surplus.len() {
            self.surplus_taken += room.put(&self.surplus[self.surplus_taken..]);
            if self.surplus_taken == self.surplus.len() {
                self.surplus.clear();
                self.surplus_taken = 0;
            }
        }
    }

    /// One step of the state machine over the received bytes. After an error there are no further steps.
    fn advance(&mut self, work: &Work<'_>, room: &mut Room<'_>) -> io::Result<Progress> {
        if self.ended {
            return Err(io::ErrorKind::NotConnected.into());
        }
        self.advance_now(work, room).map_err(|fault| {
            self.ended = true;
            // The state machine has an alert ready for the peer. Write it once: later ones would only concern the
            // consequences.
            let _ = self.advance_now(&Work::Nothing, &mut Room::new(&[]));
            let _ = self.flush(Wait::No);
            fault.into_io()
        })
    }

    /// The state machine remembers positions in the input between steps, so it must always be given everything it has
    /// not released.
    fn advance_now(&mut self, work: &Work<'_>, room: &mut Room<'_>) -> Result<Progress, TlsFault> {
        let incoming = &mut self.input[self.start..self.end];
        let (surplus, output) = (&mut self.surplus, &mut self.output);
        let (discard, advance) = match &mut self.side {
            Side::Client(client) => carry_out(client.process_tls_records(incoming), work, room, surplus, output),
            Side::Server(server) => carry_out(server.process_tls_records(incoming), work, room, surplus, output),
        };
        self.start += discard;
        advance
    }

    /// Explains an error of the handshake. If the peer uses no TLS, adds what it said about that.
    fn explain_plain_peer(&mut self, error: io::Error, deadline: Instant) -> io::Error {
        if !matches!(TlsFault::of_io(&error), Some(TlsFault::PeerIsPlain(_))) {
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
            if self.is_derived && header.tag == Code::BadFrame as u64 {
                return TlsFault::PeerIsTooOld.into_io();
            }
            if let Some(detail) = bytes.get(HEADER_BYTES..HEADER_BYTES + length) {
                let said = String::from_utf8_lossy(detail).into_owned();
                return if self.is_derived { TlsFault::PeerHasCertificates(said) } else { TlsFault::PeerIsPlain(said) }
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

/// Does what the state machine asks for.
fn carry_out<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    work: &Work<'_>,
    room: &mut Room<'_>,
    surplus: &mut Vec<u8>,
    output: &mut Output,
) -> (usize, Result<Progress, TlsFault>) {
    let UnbufferedStatus { mut discard, state } = status;
    let advance = match state {
        Err(error) => Err(error.into()),
        Ok(ConnectionState::ReadTraffic(mut traffic)) => loop {
            match traffic.next_record() {
                None => break Ok(Progress::Arrived),
                Some(Err(error)) => break Err(error.into()),
                Some(Ok(record)) => {
                    discard += record.discard;
                    let put = room.put(record.payload);
                    surplus.extend_from_slice(&record.payload[put..]);
                }
            }
        },
        Ok(ConnectionState::EncodeTlsData(mut encode)) => {
            let encoded = output.append(RECORD_BYTES_MAX, |room| match encode.encode(room) {
                Ok(written) => Ok(written),
                Err(EncodeError::InsufficientSize(InsufficientSizeError { required_size })) => Err(required_size),
                Err(EncodeError::AlreadyEncoded) => Ok(0),
            });
            if encoded { Ok(Progress::Again) } else { Err(exhausted()) }
        }
        Ok(ConnectionState::TransmitTlsData(transmit)) => {
            // The output buffer sends it before anything else.
            transmit.done();
            Ok(Progress::Again)
        }
        Ok(ConnectionState::BlockedHandshake) => Ok(Progress::Blocked),
        Ok(ConnectionState::WriteTraffic(mut traffic)) => {
            let written = match work {
                Work::Nothing => true,
                Work::Bytes(bytes) => {
                    output.append(bytes.len() + OVERHEAD_BYTES, |room| too_small(traffic.encrypt(bytes, room)))
                }
                Work::Goodbye => output.append(OVERHEAD_BYTES, |room| too_small(traffic.queue_close_notify(room))),
            };
            if written { Ok(Progress::Ready) } else { Err(exhausted()) }
        }
        Ok(ConnectionState::PeerClosed | ConnectionState::Closed) => Ok(Progress::Over),
        Ok(_) => Err(TlsFault::Damaged("an unexpected TLS state".to_owned())),
    };
    (discard, advance)
}

fn exhausted() -> TlsFault {
    TlsFault::Damaged("its encryption keys are exhausted".to_owned())
}

/// Returns how much was written, or how much room is needed.
fn too_small(written: Result<usize, EncryptError>) -> Result<usize, usize> {
    match written {
        Ok(written) => Ok(written),
        Err(EncryptError::InsufficientSize(InsufficientSizeError { required_size })) => Err(required_size),
        // A connection that may not encrypt any more reports it by writing nothing, which the caller notices.
        Err(EncryptError::EncryptExhausted) => Ok(0),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::{Duration, SystemTime, UNIX_EPOCH};

    use rustls::crypto::CipherSuiteCommon;
    use rustls::{SupportedCipherSuite, Tls13CipherSuite};

    use super::super::config::provider;
    use super::*;
    use crate::Authority;

    /// How many records the keys of these test suites may encrypt before they are changed, instead of some sixteen
    /// million.
    const RECORDS_PER_KEY: u64 = 64;

    fn tls_that_changes_keys_often() -> Tls {
        let now_s = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()).unwrap();
        let root = Authority::make(now_s, 86_400).unwrap();
        let issued = Authority::of_key(&root.key).unwrap().issue(&["a".to_owned()], now_s, 86_400).unwrap();
        let mut provider = provider();
        let usual = provider.cipher_suites[0].tls13().expect("a suite of TLS 1.3");
        let common = CipherSuiteCommon { confidentiality_limit: RECORDS_PER_KEY, ..copy(&usual.common) };
        let hasty =
            Tls13CipherSuite { common, hkdf_provider: usual.hkdf_provider, aead_alg: usual.aead_alg, quic: usual.quic };
        provider.cipher_suites = vec![SupportedCipherSuite::Tls13(Box::leak(Box::new(hasty)))];
        let (authority, certificate) = (root.certificate.as_bytes(), issued.certificate.as_bytes());
        Tls::from_pem_with(authority, certificate, issued.key.as_bytes(), provider).unwrap()
    }

    fn copy(common: &CipherSuiteCommon) -> CipherSuiteCommon {
        CipherSuiteCommon {
            suite: common.suite,
            hash_provider: common.hash_provider,
            confidentiality_limit: common.confidentiality_limit,
        }
    }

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
            while !server.ready {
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
        let (mut client, mut server) = pair(&tls_that_changes_keys_often());
        let bytes: Vec<u8> = (0..10_000_000u32).map(|index| (index / 7) as u8).collect();
        // Ten times as many records, in each direction, as one key may encrypt.
        assert!(bytes.len() as u64 > 9 * RECORDS_PER_KEY * RECORD_BYTES_MAX as u64);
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
}
