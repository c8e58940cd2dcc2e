//! One accepted connection: receives requests, has them checked, and sends the answers, one at a time.
//!
//! While an answer waits to be sent, the connection reads nothing more. So a peer that does not take its answers is not
//! served, and costs this side no more memory than one answer. Every unfinished frame and every answer has a deadline.
//! A large message is not read until the server's [budget](super::buffer_budget) has space for it.

use std::io;
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use weft_sys::clock;
use weft_sys::memory::{Span, Spans};
use weft_sys::readiness::Interest;
use weft_sys::socket::Wait;
use weft_wire::{
    ClientHello, Code, FEATURE_CHECKSUMS, FEATURE_COMPRESSION, FEATURE_DUPLEX, Flags, HEADER_BYTES, Header, Hello,
    Kind, RANGE_BYTES, Refusal, WireError, decode_ranges,
};

use super::Counters;
use super::answer::Answer;
use super::buffer_budget::Reservation;
use super::deadlines::{CLOSING_DEADLINE, frame_deadline};
use super::gpu_payload::Incoming;
use super::incoming_writes::Landed;
use super::outgoing::{Outgoing, stage, unsent};
use super::requests::{Intake, Session};
use super::server_state::Shared;
use crate::connections::base_stream::BaseStream;
use crate::connections::compression::LinkWatch;
use crate::connections::damage::is_damage;
use crate::connections::duplex::DuplexStream;
use crate::connections::stream::Stream;
use crate::connections::tls::{self, TlsFault};

/// Holds a header, the longest range list, and small payloads that follow them.
const INPUT_BYTES: usize = 32 << 10;
/// Most bytes given to the kernel in one send, because other connections of the loop wait meanwhile.
const SEND_BYTES_MAX: usize = 4 << 20;
/// Sizes just over one loopback segment, which holds 65 483 bytes. Sent in one call, such an answer becomes a full
/// segment and a few bytes after it. The receiver looks for those in vain, then needs another receive and another
/// acknowledgement for them.
const JUST_OVER_A_SEGMENT: std::ops::RangeInclusive<usize> = 65_484..=(68 << 10);
/// The size of the first send for such an answer: the receiver copies it while the rest is on its way. Measured from 32
/// to 60 KiB, 44 to 48 are best, a tenth faster than one call; with other sizes one of the two parts costs more than it
/// saves.
const FIRST_BYTES: usize = 46 << 10;
/// Most requests served in one turn, before other connections get theirs.
const TURN_REQUESTS_MAX: usize = 16;
/// How long a large payload may move in one turn: a page fault on another connection may be waiting.
const TURN_MAX: Duration = Duration::from_micros(100);
/// The first bytes of a client that wants TLS: a handshake record, in any version.
const TLS_GREETING: [u8; 2] = [22, 3];

enum Phase {
    Head,
    Ranges(Header),
    /// A message waits for space in the budget.
    Queued(Header),
    Collect {
        header: Header,
        body: Vec<u8>,
        filled: usize,
    },
    Land {
        header: Header,
        landing: Incoming,
    },
    /// A write brings this many more bytes of blocks.
    Fill {
        request: u64,
        left: usize,
    },
    Discard {
        header: Header,
        left: u64,
        refusal: Option<Refusal>,
    },
    /// A message was passed on; its answer comes from another thread.
    Waiting {
        request: u64,
    },
    Closing,
}

/// How a turn ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// Something moved, and no work is left.
    Moved,
    /// The turn's share is used up. More requests may already be in this connection's memory, which no socket event
    /// will announce.
    Unfinished,
    /// Nothing to do until the socket is ready.
    Idle,
    /// The connection has ended.
    Gone,
}

/// One accepted connection.
pub struct Connection {
    stream: Stream,
    session: Session,
    phase: Phase,
    input: Box<[u8]>,
    start: usize,
    end: usize,
    outgoing: Option<Outgoing>,
    deadline: Option<Instant>,
    /// Whether this turn received everything that had arrived.
    has_all: bool,
    /// Decides when to compress answers; `None` if that is settled.
    watch: Option<LinkWatch>,
    /// For the message that is being collected, or for the answer.
    reservation: Reservation,
    /// Checks of the deadlines since something last moved.
    quiet_ticks: u32,
}

impl Connection {
    /// A connection whose peer has until `deadline` to prove the secret.
    pub fn new(stream: Stream, event_loop: usize, token: u64, deadline: Instant) -> Self {
        let mut session = Session::new(event_loop, token);
        session.is_encrypted = stream.base.is_encrypted();
        Self {
            stream,
            session,
            phase: Phase::Head,
            input: vec![0; INPUT_BYTES].into_boxed_slice(),
            start: 0,
            end: 0,
            outgoing: None,
            deadline: Some(deadline),
            has_all: false,
            watch: None,
            reservation: Reservation::default(),
            quiet_ticks: 0,
        }
    }

    /// The socket to poll.
    pub fn socket(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    /// The readiness to poll for.
    pub fn interest(&self) -> Interest {
        match (&self.outgoing, &self.phase) {
            (Some(_), _) => Interest::WRITE,
            (None, Phase::Waiting { .. } | Phase::Queued(_)) => Interest::NONE,
            // A TLS record did not fit into the kernel's buffer.
            (None, _) if self.stream.is_unflushed() => Interest { readable: true, writable: true },
            (None, _) => Interest::READ,
        }
    }

    /// When the connection ends unless something moves.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline.or(self.session.cache.deadline())
    }

    /// Whether it waits for the answer to a message, or for space. If its socket reports an event meanwhile, the peer is gone.
    pub fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Waiting { .. } | Phase::Queued(_)) && self.outgoing.is_none()
    }

    /// Whether it waits for space. No socket event announces that.
    pub fn is_queued(&self) -> bool {
        matches!(self.phase, Phase::Queued(_))
    }

    /// Whether it holds a part of the server's budget.
    pub fn has_large_buffer(&self) -> bool {
        self.reservation.is_large()
    }

    /// Counts a check of the deadlines. Returns for how many of them a frame or an answer has not moved.
    pub fn tick(&mut self) -> u32 {
        self.quiet_ticks = if self.deadline().is_some() { self.quiet_ticks + 1 } else { 0 };
        self.quiet_ticks
    }

    /// Sends the answer to the message that was passed on as `request`. A late answer is dropped.
    pub fn answered(&mut self, shared: &Shared, request: u64, answer: Result<Vec<u8>, Refusal>) {
        if !matches!(self.phase, Phase::Waiting { request: waiting } if waiting == request) {
            return;
        }
        self.answer(shared, request, answer.map_or_else(Answer::Refuse, |body| Answer::reply(request, body)));
    }

    /// Whether the peer proved the secret.
    pub fn is_proved(&self) -> bool {
        self.session.is_known()
    }

    /// Whether that secret has been retired.
    pub fn is_revoked(&self, shared: &Shared) -> bool {
        self.session.is_revoked(shared)
    }

    /// Whether its handshake has ended, and it is to carry the packets of a shared range.
    pub fn is_duplex(&self) -> bool {
        self.session.has(FEATURE_DUPLEX) && self.outgoing.is_none()
    }

    /// Leaves such a connection to the pager.
    pub fn hand_over(self, shared: &Shared) {
        let peer = self.session.peer_name().to_owned();
        shared.duplexes.put(DuplexStream::new(self.stream.base, peer, &shared.identity, self.session.secret_serial()));
    }

    /// Whether a frame or an answer is in progress.
    pub fn is_busy(&self) -> bool {
        self.outgoing.is_some() || !matches!(self.phase, Phase::Head) || self.start < self.end
    }

    /// Whether an answer or a payload is partly transferred.
    pub fn is_mid_transfer(&self) -> bool {
        self.outgoing.is_some() || matches!(self.phase, Phase::Land { .. } | Phase::Fill { .. } | Phase::Collect { .. })
    }

    /// Whether another thread is moving its payload.
    pub fn is_offloaded(&self) -> bool {
        self.session.is_offloaded()
    }

    /// Moves whatever can move without blocking.
    pub fn turn(&mut self, shared: &Shared) -> Turn {
        let mut moved = false;
        let mut payload_since = None;
        self.has_all = false;
        for _ in 0..TURN_REQUESTS_MAX {
            match self.advance(shared) {
                Ok(true) => {
                    (moved, self.quiet_ticks) = (true, 0);
                    if self.is_mid_transfer() && clock::since(*payload_since.get_or_insert_with(clock::now)) > TURN_MAX
                    {
                        break;
                    }
                }
                Ok(false) => return if moved { Turn::Moved } else { Turn::Idle },
                Err(_) => return Turn::Gone,
            }
        }
        Turn::Unfinished
    }

    /// One step: sends, parses or receives. Returns whether anything moved; an error ends the connection.
    fn advance(&mut self, shared: &Shared) -> io::Result<bool> {
        if self.outgoing.is_some() {
            return self.flush();
        }
        match self.phase {
            Phase::Closing => return self.drain(),
            Phase::Waiting { .. } => return Ok(false),
            Phase::Queued(header) => return Ok(self.begin_collecting(shared, header)),
            _ if self.is_duplex() => return Ok(false),
            _ => {}
        }
        if self.parse(shared)? {
            return Ok(true);
        }
        if self.stream.is_unflushed() {
            self.stream.flush(Wait::No).or_else(nothing_yet)?;
        }
        if self.has_all && matches!(self.phase, Phase::Head) {
            // To look for the next request would mostly only cost a system call. The event loop reports it.
            return Ok(false);
        }
        match self.receive(shared) {
            Ok(moved) => Ok(moved),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Ok(false),
            Err(error) => {
                // After an alert, the client reports the damage itself.
                let fault = TlsFault::of_io(&error);
                if self.session.is_known() && is_damage(&error) && !fault.is_some_and(TlsFault::is_alert) {
                    Counters::add(&shared.counters.connections_corrupted, 1);
                }
                match fault {
                    Some(fault) => self.refuse_tls(shared, fault),
                    None => Err(error),
                }
            }
        }
    }

    /// Parses received bytes. Returns whether that made progress.
    fn parse(&mut self, shared: &Shared) -> io::Result<bool> {
        let available = self.end - self.start;
        match &mut self.phase {
            Phase::Closing | Phase::Waiting { .. } | Phase::Queued(_) => Ok(false),
            Phase::Head => {
                if available < HEADER_BYTES {
                    return Ok(false);
                }
                let head: &[u8; HEADER_BYTES] =
                    self.input[self.start..self.start + HEADER_BYTES].try_into().expect("a head's worth");
                match Header::decode(head) {
                    Ok(_) if self.session.must_reconnect(shared) => return Err(io::ErrorKind::ConnectionAborted.into()),
                    Ok(header) if self.begins_tls(&header) => {
                        let arrived = &self.input[self.start + HEADER_BYTES..self.end];
                        self.stream.base.accept_encryption(&self.session.keys(shared, &header), arrived);
                        (self.start, self.end, self.has_all, self.session.is_encrypted) = (0, 0, false, true);
                    }
                    Ok(mut header) => {
                        self.start += HEADER_BYTES;
                        if header.flags.has(Flags::COMPRESSED) && !self.receive_records(&mut header) {
                            let refusal =
                                Refusal::new(Code::BadFrame, "compression was not negotiated, or has already started");
                            self.answer(shared, header.request, Answer::RefuseAndClose(refusal));
                            return Ok(true);
                        }
                        if header.count > 0 || header.payload_bytes() > 0 {
                            self.set_deadline(header.payload_bytes());
                        }
                        if header.count > 0 && !matches!(header.kind, Kind::Read | Kind::Write) {
                            let refusal = Refusal::new(Code::BadFrame, "only reads and writes have ranges");
                            self.answer(shared, header.request, Answer::RefuseAndClose(refusal));
                        } else if header.count > 0 {
                            self.phase = Phase::Ranges(header);
                        } else {
                            self.check_frame(shared, header, Vec::new());
                        }
                    }
                    Err(_) if !self.session.is_known() && head.starts_with(&TLS_GREETING) => {
                        let detail = format!(
                            "{} has no TLS; set {} there as well, or unset them here",
                            shared.identity.name,
                            tls::VARIABLES
                        );
                        self.answer(shared, 0, Answer::RefuseAndClose(Refusal::new(Code::TlsMismatch, detail)));
                    }
                    Err(cause) => {
                        let request = u64::from_le_bytes(head[16..24].try_into().expect("eight bytes"));
                        let code = match cause {
                            WireError::Version(_) => Code::UnsupportedVersion,
                            WireError::Count(_) | WireError::Length { .. } => Code::TooLarge,
                            _ => Code::BadFrame,
                        };
                        self.answer(shared, request, Answer::RefuseAndClose(Refusal::new(code, cause.to_string())));
                    }
                }
                Ok(true)
            }
            Phase::Ranges(header) => {
                let header = *header;
                let bytes = header.count as usize * RANGE_BYTES;
                if available < bytes {
                    return Ok(false);
                }
                let list = &self.input[self.start..self.start + bytes];
                let ranges = decode_ranges(list, header.length);
                self.start += bytes;
                match ranges {
                    Ok(ranges) => self.check_frame(shared, header, ranges),
                    Err(cause) => self.answer(shared, header.request, Answer::RefuseAndClose(cause.into())),
                }
                Ok(true)
            }
            Phase::Collect { header, body, filled } => {
                let part = available.min(body.len() - *filled);
                body[*filled..*filled + part].copy_from_slice(&self.input[self.start..self.start + part]);
                *filled += part;
                self.start += part;
                if *filled < body.len() {
                    return Ok(false);
                }
                let (header, body) = (*header, std::mem::take(body));
                let answer = match self.refuse_wrong_name(&header, &body) {
                    Some(refusal) => Answer::RefuseAndClose(refusal),
                    None => self.session.collected(shared, &header, body),
                };
                // Its grant may have been refused a moment ago. A client recovers from a disconnect, but not from that.
                if self.is_revoked(shared) {
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
                self.answer(shared, header.request, answer);
                if header.kind == Kind::Hello && self.session.has(FEATURE_COMPRESSION) {
                    self.watch = LinkWatch::new(&self.stream.base, shared.identity.compression);
                }
                Ok(true)
            }
            Phase::Land { landing, .. } => {
                if available == 0 {
                    return Ok(false);
                }
                let (used, landed) = landing.take(&self.input[self.start..self.end]);
                self.start += used;
                self.landed(shared, landed);
                Ok(true)
            }
            Phase::Fill { request, left } => {
                let (request, part) = (*request, available.min(*left));
                if part > 0 {
                    self.session.cache.take(&self.input[self.start..self.start + part]);
                }
                (*left, self.start) = (*left - part, self.start + part);
                if *left > 0 {
                    return Ok(false);
                }
                self.answer(shared, request, Answer::reply(request, Vec::new()));
                Ok(true)
            }
            Phase::Discard { header, left, refusal } => {
                let part = (*left).min(available as u64);
                *left -= part;
                self.start += usize::try_from(part).expect("at most what is available");
                if *left > 0 {
                    return Ok(false);
                }
                let (request, refusal) = (header.request, refusal.take().expect("a discarded frame is refused once"));
                self.answer(shared, request, Answer::Refuse(refusal));
                Ok(true)
            }
        }
    }

    /// Whether this is the hello with which a new unencrypted connection announces TLS.
    fn begins_tls(&self, header: &Header) -> bool {
        self.session.is_fresh()
            && !self.session.is_encrypted
            && header.kind == Kind::Hello
            && header.tag == Hello::Encrypt as u64
    }

    /// Refuses a client whose name is not in its certificate. The proof that follows covers the name.
    fn refuse_wrong_name(&self, header: &Header, body: &[u8]) -> Option<Refusal> {
        if header.kind != Kind::Hello || header.tag != Hello::Client as u64 {
            return None;
        }
        let name = ClientHello::decode(body).ok()?.name;
        let fault = self.stream.base.check_name(&name).err()?;
        Some(Refusal::new(Code::CertificateRefused, format!("{name} {fault}")))
    }

    fn check_frame(&mut self, shared: &Shared, header: Header, ranges: Vec<weft_wire::Range>) {
        match self.session.check_frame(shared, &header, ranges) {
            Intake::Answer(answer) => self.answer(shared, header.request, answer),
            Intake::Collect => drop(self.begin_collecting(shared, header)),
            Intake::Land(target) => self.phase = Phase::Land { header, landing: Incoming::new(target) },
            Intake::Fill => self.phase = Phase::Fill { request: header.request, left: header.length as usize },
            Intake::Discard(refusal) => {
                self.phase = Phase::Discard { header, left: header.payload_bytes(), refusal: Some(refusal) };
            }
        }
    }

    /// Returns whether there is space for the frame's payload.
    fn begin_collecting(&mut self, shared: &Shared, header: Header) -> bool {
        let length = usize::try_from(header.length).expect("bounded by the header's check");
        let Some(reservation) = shared.buffers.reserve(length) else {
            self.phase = Phase::Queued(header);
            return false;
        };
        if self.is_queued() {
            self.set_deadline(header.length);
        }
        self.reservation = reservation;
        self.phase = Phase::Collect { header, body: vec![0; length], filled: 0 };
        true
    }

    fn landed(&mut self, shared: &Shared, landed: Landed) {
        let Phase::Land { header, landing } = &self.phase else { unreachable!("only a write lands") };
        let header = *header;
        match landed {
            Landed::Partial => {}
            Landed::All => {
                Counters::add(&shared.counters.writes, 1);
                Counters::add(&shared.counters.write_bytes, header.length);
                self.answer(shared, header.request, Answer::reply(header.request, Vec::new()));
            }
            Landed::Refused(refusal) => {
                // The staged bytes are dropped with the landing; `left` does not count them.
                self.phase = Phase::Discard { header, left: landing.left(), refusal: Some(refusal) };
            }
        }
    }

    /// Expects compressed records after a header that announced them. Returns `false` if that is not allowed.
    fn receive_records(&mut self, header: &mut Header) -> bool {
        header.flags = header.flags.without(Flags::COMPRESSED);
        let arrived = &self.input[self.start..self.end];
        if !self.session.has(FEATURE_COMPRESSION) || !self.stream.receive_records(arrived) {
            return false;
        }
        // The records that came with it are in the stream now, where no socket event announces them.
        (self.start, self.end, self.has_all) = (0, 0, false);
        true
    }

    fn receive(&mut self, shared: &Shared) -> io::Result<bool> {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
            self.has_all &= self.stream.unencrypted().is_some();
            let has_records = self.stream.has_records();
            match &mut self.phase {
                // Records are verified in the stream's buffer, and copied from there. Neither way tears a page.
                Phase::Land { landing, .. } if self.stream.unencrypted().is_some() && landing.is_in_place() => {
                    let landed = landing.receive(self.stream.unencrypted().expect("looked at just now"))?;
                    self.landed(shared, landed);
                    return Ok(true);
                }
                Phase::Land { landing, .. } if has_records => {
                    let landed = self.stream.base.receive_in_place(|content| landing.take(content))?;
                    self.has_all = self.stream.is_drained();
                    self.landed(shared, landed);
                    return Ok(true);
                }
                Phase::Fill { left, .. } => {
                    *left -= self.session.cache.receive(&mut self.stream, *left)?;
                    return Ok(true);
                }
                Phase::Collect { body, filled, .. } if body.len() - *filled > INPUT_BYTES => {
                    let got = self.stream.receive(&[Span::of(&mut body[*filled..])], Wait::No)?;
                    *filled += got;
                    return if got == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(true) };
                }
                _ => {}
            }
        } else if self.start > 0 {
            self.input.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        let got = self.stream.receive(&[Span::of(&mut self.input[self.end..])], Wait::No)?;
        if got == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.end += got;
        self.has_all = self.end < self.input.len() && self.stream.is_drained();
        Ok(true)
    }

    fn answer(&mut self, shared: &Shared, request: u64, answer: Answer) {
        self.reservation = Reservation::default();
        self.phase = match answer {
            Answer::RefuseAndClose(_) => Phase::Closing,
            Answer::Later => {
                self.phase = Phase::Waiting { request };
                // The program that answers may take long. The peer has its own deadline, and hangs up after that.
                self.deadline = None;
                return;
            }
            _ => Phase::Head,
        };
        let answer = stage(answer);
        let (mut staged, mut held) = (None, Vec::new());
        let (mut header, body, parts, keep) = match answer {
            Answer::Frame(header, body) => (header, body, Spans::new(), None),
            Answer::Bytes { header, parts, extent, generation } => {
                (header, Vec::new(), parts, Some((extent, generation)))
            }
            Answer::Blocks { header, parts, blocks } => {
                held = blocks;
                (header, Vec::new(), parts, None)
            }
            Answer::FromGpu { header, part, buffer, rest } => {
                staged = Some((buffer, rest));
                (header, Vec::new(), SmallVec::from([part]), None)
            }
            Answer::Later => unreachable!("returned above"),
            Answer::Refuse(refusal) | Answer::RefuseAndClose(refusal) => {
                let (header, body) = refusal_frame(shared, request, &refusal);
                (header, body, Spans::new(), None)
            }
        };
        let (stream, bytes) = (&mut self.stream, usize::try_from(header.length).expect("bounded by a frame"));
        if self.watch.is_none() {
            self.watch = stream.end_records();
        }
        if let Some(watch) = self.watch.take_if(|watch| watch.starts(&stream.base, bytes)) {
            header.flags = header.flags.with(Flags::COMPRESSED);
            stream.send_records(HEADER_BYTES, watch);
        }
        let mut head = SmallVec::from(header.encode());
        if !body.is_empty() {
            head.extend_from_slice_copy(&body);
            self.reservation = shared.buffers.charge(body.len());
        }
        let length = head.len() + parts.iter().map(|part| part.len()).sum::<usize>();
        if self.session.is_known() {
            // Most answers leave in one send. If this one does not, its time starts then.
            self.deadline = None;
        }
        self.outgoing = Some(Outgoing { head, parts, sent: 0, length, keep, has_waited: false, _blocks: held, staged });
    }

    /// Sends what it can of the answer. Returns whether anything moved.
    fn flush(&mut self) -> io::Result<bool> {
        let outgoing = self.outgoing.as_mut().expect("there is an answer to send");
        let pass = match &outgoing.keep {
            Some((extent, generation)) if !outgoing.parts.is_empty() => {
                let pass = extent.gate.enter(*generation);
                if pass.is_err() || extent.is_released() {
                    // Fenced in the middle of an answer: it must not be completed with bytes of a newer generation.
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
                pass.ok()
            }
            _ => None,
        };
        let verified = outgoing.verified_again()?;
        outgoing.has_waited = true;
        let sent = match outgoing.sent {
            _ if !verified.is_empty() => self.stream.send(&verified, Wait::No),
            0 if outgoing.parts.is_empty() => self.stream.send(&[Span::of_const(&outgoing.head)], Wait::No),
            0 if JUST_OVER_A_SEGMENT.contains(&outgoing.length) && self.stream.unencrypted().is_some() => {
                self.stream.send(&unsent(outgoing, 0, FIRST_BYTES), Wait::No)
            }
            0 if outgoing.parts.len() == 1 && outgoing.length <= SEND_BYTES_MAX => {
                self.stream.send(&[Span::of_const(&outgoing.head), outgoing.parts[0]], Wait::No)
            }
            // All of it was accepted, but the kernel has no space for the last records.
            sent if sent == outgoing.length => self.stream.flush(Wait::No).map(|()| 0),
            sent => self.stream.send(&unsent(outgoing, sent, SEND_BYTES_MAX), Wait::No),
        };
        drop(pass);
        if let Some((_, rest)) = &mut outgoing.staged {
            rest.settle().map_err(|_| io::ErrorKind::ConnectionAborted)?;
        }
        match sent {
            Ok(sent) => {
                outgoing.sent += sent;
                if outgoing.sent == outgoing.length && outgoing.take_next_part()? {
                    self.start_deadline();
                } else if outgoing.sent == outgoing.length && !self.stream.is_unflushed() {
                    self.outgoing = None;
                    self.reservation = Reservation::default();
                    if let Phase::Closing = self.phase {
                        // Closing with unread bytes would reset the connection, and the refusal could be lost.
                        self.stream.base.shutdown(Shutdown::Write)?;
                        self.deadline = Some(clock::now() + CLOSING_DEADLINE);
                    } else if self.session.is_known() {
                        self.deadline = None;
                        // The reply that ends the handshake is the last frame without a checksum.
                        if self.session.has(FEATURE_CHECKSUMS) && matches!(self.stream.base, BaseStream::Unencrypted(_))
                        {
                            self.stream.base.add_checksums();
                        }
                    }
                } else {
                    self.start_deadline();
                }
                Ok(true)
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                self.start_deadline();
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// The answer did not leave in one send: its deadline starts now.
    fn start_deadline(&mut self) {
        if self.deadline.is_none()
            && let Some(outgoing) = &self.outgoing
        {
            self.set_deadline(outgoing.length as u64);
        }
    }

    /// Discards what a rejected peer still sends, until it closes.
    fn drain(&mut self) -> io::Result<bool> {
        match self.stream.base.discard(Span::of(&mut self.input)) {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => Ok(true),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Ends a connection on which TLS failed, so that the peer learns the reason: by a refusal in plaintext if it
    /// speaks no TLS, otherwise by the alert already sent.
    fn refuse_tls(&mut self, shared: &Shared, fault: &TlsFault) -> io::Result<bool> {
        Counters::add(&shared.counters.tls_refused, 1);
        if !matches!(fault, TlsFault::PeerIsUnencrypted(_)) {
            self.phase = Phase::Closing;
            self.stream.base.shutdown(Shutdown::Write)?;
            self.deadline = Some(clock::now() + CLOSING_DEADLINE);
            return Ok(true);
        }
        let said = self.stream.base.become_unencrypted();
        let head = said.first_chunk::<HEADER_BYTES>().and_then(|head| Header::decode(head).ok());
        let refusal = match &head {
            Some(_) => Refusal::new(
                Code::TlsMismatch,
                format!(
                    "{} accepts only TLS; set {} here as well, or unset them there",
                    shared.identity.name,
                    tls::VARIABLES
                ),
            ),
            None => Refusal::new(Code::BadFrame, "neither TLS nor Weft's wire protocol"),
        };
        self.answer(shared, head.map_or(0, |header| header.request), Answer::RefuseAndClose(refusal));
        Ok(true)
    }

    fn set_deadline(&mut self, bytes: u64) {
        if self.session.is_known() {
            self.deadline = Some(frame_deadline(bytes));
        }
    }
}

/// Accepts errors that only mean that nothing can move yet.
fn nothing_yet(error: io::Error) -> io::Result<()> {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => Ok(()),
        _ => Err(error),
    }
}

fn refusal_frame(shared: &Shared, request: u64, refusal: &Refusal) -> (Header, Vec<u8>) {
    shared.counters.refuse(refusal.code);
    let body = refusal.detail.as_bytes().to_vec();
    let mut header = Header::new(Kind::Refusal, request);
    header.tag = refusal.code as u64;
    header.length = body.len() as u64;
    (header, body)
}
