//! A TCP connection driven without blocking.
//!
//! Requests are sent in the order of submission, several small ones in one send, and answered in the same order.
//! `tcp_answers` receives the answers.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use weft_sys::memory::Span;
use weft_sys::readiness::{self, Interest};
use weft_sys::socket::{self, Wait};
use weft_wire::{Flags, HEADER_BYTES, Header, Kind, WireError};

use crate::connections::base_stream::BaseStream;
use crate::connections::compression::LinkWatch;
use crate::connections::damage;
use crate::connections::input_buffer::InputBuffer;
use crate::connections::nonblocking_lane::{Driven, Finished, Forgotten, Submission};
use crate::connections::pending_requests::{Body, PendingRequests};
use crate::connections::stream::Stream;
use crate::{Encryption, Keyring, PeerIdentity, TransportError};
use weft_sys::spin::SLEEP_SLICE;

/// Most bytes one turn moves in each direction, because other lanes of the same driver wait meanwhile.
const TURN_BYTES_MAX: usize = 4 << 20;

/// A connected, authenticated TCP connection that never blocks.
pub struct TcpDriven {
    pub(crate) stream: Stream,
    pub(crate) peer: PeerIdentity,
    pub(crate) requests: PendingRequests,
    /// The answer being received.
    pub(crate) body: Option<Body>,
    pub(crate) receiver: InputBuffer,
    /// Whether the peer may compress its answers.
    compression_agreed: bool,
    /// Decides when to compress requests; `None` if that is settled.
    watch: Option<LinkWatch>,
    /// Set on a connection in clear text, which sends nothing more once this requires encryption.
    pub(crate) unless_encrypted: Option<Arc<Encryption>>,
    /// The serial number of the secret that the peer has proved. Nothing is sent once that is retired.
    pub(crate) proved: Option<(Arc<Keyring>, u64)>,
    /// Whether the last turn stopped receiving because it had used up its share.
    was_cut_short: bool,
    open: bool,
}

impl TcpDriven {
    /// A connection before the handshake. Only `label` is known of the peer.
    pub(crate) fn before_handshake(stream: Stream, label: &str) -> Self {
        let peer = PeerIdentity { name: label.to_owned(), incarnation: 0 };
        let requests = PendingRequests::default();
        Self {
            stream,
            peer,
            requests,
            body: None,
            receiver: InputBuffer::new(),
            compression_agreed: false,
            watch: None,
            unless_encrypted: None,
            proved: None,
            was_cut_short: false,
            open: true,
        }
    }

    /// Both sides may compress what they send from now on.
    pub(crate) fn agree_on_compression(&mut self, watch: Option<LinkWatch>) {
        (self.compression_agreed, self.watch) = (true, watch);
    }

    /// Expects compressed records after the head of an answer that announced them; `arrived` came with it.
    pub(crate) fn receive_records(&mut self, arrived: &[u8]) -> Result<(), TransportError> {
        if self.compression_agreed && self.stream.receive_records(arrived) {
            return Ok(());
        }
        Err(self.garbage(WireError::Flags(Flags::COMPRESSED.bits())))
    }

    /// Gives up the stream just after the handshake, with the serial number of the secret that the peer has proved.
    pub(crate) fn into_stream(mut self) -> (BaseStream, u64) {
        self.open = false;
        (
            std::mem::replace(&mut self.stream.base, BaseStream::Gone),
            self.proved.as_ref().map_or(0, |(_, serial)| *serial),
        )
    }

    fn must_reconnect(&self) -> bool {
        self.unless_encrypted.as_ref().is_some_and(|encryption| encryption.is_required())
            || self.proved.as_ref().is_some_and(|(keyring, serial)| keyring.is_retired(*serial))
    }

    fn send(&mut self, budget: &mut usize, wait: Wait) -> Result<bool, TransportError> {
        let sent = if self.requests.is_unsent() {
            if self.must_reconnect() {
                return Err(self.disconnected(
                    "sending",
                    Some(io::Error::other("the cluster has turned encryption on, or rotated its secret")),
                ));
            }
            let stream = &mut self.stream;
            self.requests.send((*budget).max(1), |spans| stream.send(spans, wait))
        } else if self.stream.is_unflushed() {
            self.stream.flush(wait).map(|()| 0)
        } else {
            return Ok(false);
        };
        match sent {
            Ok(sent) => {
                *budget = budget.saturating_sub(sent);
                Ok(true)
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Ok(false),
            Err(error) => Err(self.disconnected("sending", Some(error))),
        }
    }

    /// Receives into `spans`; returns `None` if nothing has arrived.
    pub(crate) fn receive_some(&mut self, spans: &[Span], wait: Wait) -> Result<Option<usize>, TransportError> {
        match self.stream.receive(spans, wait) {
            Ok(0) => Err(self.disconnected("receiving", None)),
            Ok(got) => Ok(Some(got)),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Ok(None),
            Err(error) => Err(self.disconnected("receiving", Some(error))),
        }
    }

    pub(crate) fn check_open(&self) -> Result<(), TransportError> {
        if self.open { Ok(()) } else { Err(TransportError::Closed { peer: self.peer.name.clone() }) }
    }

    pub(crate) fn garbage(&mut self, cause: WireError) -> TransportError {
        self.close();
        TransportError::Garbage { peer: self.peer.name.clone(), cause }
    }

    pub(crate) fn disconnected(&mut self, doing: &'static str, cause: Option<io::Error>) -> TransportError {
        self.close();
        cause.iter().for_each(|cause| damage::note(&self.peer.name, cause));
        TransportError::broken_by(self.peer.name.clone(), doing, cause)
    }

    /// Moves one turn's share in both directions. `wait` says whether the first receive may sleep, for one slice of the
    /// socket's time-out; if it did, the turn ends there.
    fn turn(&mut self, finished: &mut Vec<Finished>, mut wait: Wait) -> Result<bool, TransportError> {
        self.check_open()?;
        let (mut out, mut into) = (TURN_BYTES_MAX, TURN_BYTES_MAX);
        let mut moved = false;
        loop {
            let sent = out > 0 && self.send(&mut out, Wait::No)?;
            if sent {
                self.requests.prefetch_target();
            }
            let slept = wait == Wait::Yes;
            let received =
                into > 0 && self.receive_answers(finished, &mut into, std::mem::replace(&mut wait, Wait::No))?;
            moved |= sent || received;
            if !(received || sent && self.is_unsent()) || slept || self.requests.outstanding() == 0 {
                self.was_cut_short = into == 0 || slept;
                return Ok(moved);
            }
        }
    }
}

impl Driven for TcpDriven {
    fn submit(&mut self, mut submission: Submission) {
        self.watch_link(&mut submission.header, submission.payload.len());
        self.requests.submit(submission);
    }

    fn advance(&mut self, finished: &mut Vec<Finished>) -> Result<bool, TransportError> {
        self.turn(finished, Wait::No)
    }

    fn advance_sleeping(&mut self, finished: &mut Vec<Finished>, slice: Duration) -> Result<bool, TransportError> {
        if self.is_unsent() || slice < SLEEP_SLICE {
            if let Some((descriptor, interest)) = self.readiness() {
                let _ = readiness::wait_for(descriptor, interest, slice);
            }
            return self.turn(finished, Wait::No);
        }
        // Sleep in the receive itself, so that no other system call comes between the wake-up and the bytes.
        self.turn(finished, Wait::Yes)
    }

    fn send_sleeping(&mut self) -> Result<(), TransportError> {
        self.check_open()?;
        self.send_step(Wait::Yes).map(drop)
    }

    fn try_read_now(&mut self, id: u64, handle: u64, offset: u64, into: Span) -> bool {
        if !self.open || self.requests.outstanding() > 0 || self.is_unsent() || self.must_reconnect() {
            return false;
        }
        let header = Header { handle, offset, length: into.len() as u64, ..Header::new(Kind::Read, 0) };
        let stream = &mut self.stream;
        self.requests.ask(id, header, into, |spans| stream.send(spans, Wait::No));
        true
    }

    fn forget(&mut self, id: u64) -> Forgotten {
        self.requests.forget(id, self.body.as_mut())
    }

    fn outstanding(&self) -> usize {
        self.requests.outstanding()
    }

    fn readiness(&self) -> Option<(BorrowedFd<'_>, Interest)> {
        Some((self.stream.as_fd(), Interest { readable: true, writable: self.is_unsent() }))
    }

    fn is_drained(&self) -> bool {
        !self.was_cut_short
    }

    fn is_mid_transfer(&self) -> bool {
        self.body.is_some()
    }

    fn shares_cpu(&self) -> bool {
        socket::shares_cpu(&self.stream)
    }

    fn transport(&self) -> &'static str {
        "tcp"
    }

    fn peer(&self) -> &PeerIdentity {
        &self.peer
    }

    fn close(&mut self) {
        if self.open {
            self.open = false;
            let _ = self.stream.base.shutdown(std::net::Shutdown::Both);
        }
    }
}

/// The steps of a thread that waits for its answers.
impl TcpDriven {
    /// Counts the payload of the next request, and marks its header if compression begins with it.
    pub(crate) fn watch_link(&mut self, header: &mut Header, payload_bytes: usize) {
        // Everything before this request must have left, because it is not compressed.
        if !self.compression_agreed || self.requests.is_unsent() || self.stream.is_unflushed() {
            return;
        }
        let stream = &mut self.stream;
        if self.watch.is_none() {
            self.watch = stream.end_records();
        }
        if let Some(watch) = self.watch.take_if(|watch| watch.starts(&stream.base, payload_bytes)) {
            header.flags = header.flags.with(Flags::COMPRESSED);
            stream.send_records(HEADER_BYTES, watch);
        }
    }

    /// Whether anything is still to be sent.
    pub(crate) fn is_unsent(&self) -> bool {
        self.requests.is_unsent() || self.stream.is_unflushed()
    }

    /// Sends what one call accepts. Returns whether anything moved.
    pub(crate) fn send_step(&mut self, wait: Wait) -> Result<bool, TransportError> {
        let mut budget = usize::MAX;
        self.send(&mut budget, wait)
    }

    /// Receives, with one call, more of the oldest answer. Returns whether anything moved.
    pub(crate) fn receive_step(&mut self, finished: &mut Vec<Finished>, wait: Wait) -> Result<bool, TransportError> {
        let mut budget = usize::MAX;
        self.receive_answers(finished, &mut budget, wait)
    }
}

impl Drop for TcpDriven {
    fn drop(&mut self) {
        self.close();
    }
}
