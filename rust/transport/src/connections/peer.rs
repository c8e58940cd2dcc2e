//! A connection to one peer that reconnects by itself.
//!
//! A [`Peer`] connects on first use and opens each grant once per connection. When the connection breaks, it reconnects
//! and opens them again, so a handle given out here stays valid. Reads and writes are one-sided and can be repeated
//! without harm, so they are retried within the deadline.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use weft_sys::clock;
use weft_sys::memory::Span;
use weft_wire::{Code, Kind, Range, open_request};

use crate::connections::batch::{Batch, complete};
use crate::connections::lane::ask_all;
use crate::connections::retry::Retry;
use crate::connections::tcp_connect::{ConnectOptions, TcpLane};
use crate::{Identity, Lane, PeerIdentity, Reply, Request, TransportError, Upgrade};

/// The address of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// The node's id, used in errors until the peer has named itself.
    pub node: String,
    /// Its data port.
    pub address: SocketAddr,
}

/// An extent opened on a peer; valid until the peer is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opened {
    index: usize,
    /// Size of the extent in bytes.
    pub size_bytes: u64,
}

/// A grant, with its handle on the current connection.
#[derive(Debug)]
struct Opening {
    grant: Arc<[u8]>,
    extent: u32,
    incarnation: u64,
    handle: Option<u64>,
}

/// One peer, over one lane at a time.
pub struct Peer {
    address: PeerAddress,
    identity: Arc<Identity>,
    options: ConnectOptions,
    lane: Option<Box<dyn Lane>>,
    openings: Vec<Opening>,
    /// Identifies this peer's writes at the lender, over all its connections.
    writer: u64,
    /// Counts the connections: a request outstanding on one is not outstanding on the next.
    epoch: u64,
    upgrade: Option<Arc<dyn Upgrade>>,
}

impl Peer {
    /// Creates a peer that connects on first use.
    pub fn new(address: PeerAddress, identity: Arc<Identity>, options: ConnectOptions) -> Self {
        // Without randomness, all peers of the process share one writer id. That fences too many writes, never too few.
        let writer = weft_sys::random::number().unwrap_or(0);
        Self { address, identity, options, lane: None, openings: Vec::new(), writer, epoch: 0, upgrade: None }
    }

    /// Sets or removes the upgrade to a faster transport, from the next connection on.
    pub fn set_upgrade(&mut self, upgrade: Option<Arc<dyn Upgrade>>) {
        self.upgrade = upgrade;
    }

    /// Whether this is the current upgrade.
    pub(crate) fn has_upgrade(&self, upgrade: Option<&Arc<dyn Upgrade>>) -> bool {
        match (&self.upgrade, upgrade) {
            (Some(known), Some(upgrade)) => Arc::ptr_eq(known, upgrade),
            (known, upgrade) => known.is_none() && upgrade.is_none(),
        }
    }

    /// The other side's identity; `None` before the first connection.
    pub fn identity(&self) -> Option<&PeerIdentity> {
        self.lane.as_deref().map(Lane::peer)
    }

    /// The node's id, as given with its address.
    pub fn node(&self) -> &str {
        &self.address.node
    }

    /// Sets the address, and drops the current connection if it changed.
    pub fn set_address(&mut self, address: SocketAddr) {
        if self.address.address != address {
            self.address.address = address;
            self.drop_lane();
        }
    }

    /// Replaces the grant of everything that is open. It is presented when the lender reports that the old one expired.
    pub fn renew(&mut self, grant: &Arc<[u8]>) {
        for opening in &mut self.openings {
            opening.grant = Arc::clone(grant);
        }
    }

    /// Presents `grant` for one extent.
    ///
    /// # Errors
    /// The lender's refusal (a forged or expired grant, an older generation, a lost extent), or the connection's error.
    pub fn open(
        &mut self,
        grant: &Arc<[u8]>,
        extent: u32,
        incarnation: u64,
        deadline: Instant,
    ) -> Result<Opened, TransportError> {
        let index = self.openings.len();
        self.openings.push(Opening { grant: Arc::clone(grant), extent, incarnation, handle: None });
        let opened = self.retry(deadline, |peer, deadline| {
            let (_, size_bytes) = peer.open_now(index, deadline)?;
            Ok(Opened { index, size_bytes })
        });
        if opened.is_err() {
            self.openings.truncate(index);
        }
        opened
    }

    /// Reads `ranges` of an opened extent into `into`, which must hold exactly as many bytes. They must fit one frame.
    ///
    /// # Errors
    /// The lender's refusal, or the connection's error if retries failed until the deadline.
    pub fn read(
        &mut self,
        opened: Opened,
        ranges: &[Range],
        into: &[Span],
        deadline: Instant,
    ) -> Result<(), TransportError> {
        self.move_bytes(Kind::Read, opened, ranges, into, deadline)
    }

    /// Writes `from` to `ranges` of an opened extent.
    ///
    /// # Errors
    /// As [`Peer::read`]. After an error, each page of the ranges is either old or new.
    pub fn write(
        &mut self,
        opened: Opened,
        ranges: &[Range],
        from: &[Span],
        deadline: Instant,
    ) -> Result<(), TransportError> {
        self.move_bytes(Kind::Write, opened, ranges, from, deadline)
    }

    fn move_bytes(
        &mut self,
        kind: Kind,
        opened: Opened,
        ranges: &[Range],
        spans: &[Span],
        deadline: Instant,
    ) -> Result<(), TransportError> {
        let batch = Batch::of(ranges, spans)?;
        self.retry(deadline, |peer, deadline| {
            let handle = peer.handle(opened, deadline)?;
            let lane = peer.lane.as_deref_mut().expect("a handle comes with a lane");
            lane.post(batch.request(kind, handle), deadline)?;
            complete(lane, kind, &batch, deadline)
        })
    }

    /// Sends messages that may arrive twice, and returns their answers. They are repeated over a new connection if need be.
    /// All of them are sent before the first is answered, so there must be few.
    pub(crate) fn request_again(
        &mut self,
        topic: u64,
        payloads: &[Vec<u8>],
        answer_bytes_max: usize,
        deadline: Instant,
    ) -> Result<Vec<Vec<u8>>, TransportError> {
        self.retry(deadline, |peer, deadline| {
            let lane = peer.ensure_lane(deadline)?;
            let answered = ask_all(lane, topic, payloads, answer_bytes_max, deadline);
            if answered.is_err() && payloads.len() > 1 {
                // The next one may be unanswered, and its answer would be taken for that of a later request.
                peer.drop_lane();
            }
            answered
        })
    }

    /// Runs `attempt` until it succeeds, fails permanently, or the deadline passes.
    fn retry<T>(
        &mut self,
        deadline: Instant,
        mut attempt: impl FnMut(&mut Self, Instant) -> Result<T, TransportError>,
    ) -> Result<T, TransportError> {
        let mut retry = Retry::until(deadline);
        let mut presented = false;
        loop {
            let error = match attempt(self, deadline) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if error.breaks_lane() {
                self.drop_lane();
            }
            let expired = matches!(&error, TransportError::Refused { code: Code::GrantExpired, .. });
            if expired && !presented {
                // The grant may have been renewed: present it before failing.
                self.forget_handles();
                presented = true;
                continue;
            }
            if !error.temporary() || !retry.wait(error.code()) {
                return Err(error);
            }
        }
    }

    /// The lane; connects if there is none.
    ///
    /// # Errors
    /// As [`TcpLane::connect`].
    pub fn ensure_lane(&mut self, deadline: Instant) -> Result<&mut dyn Lane, TransportError> {
        if self.lane.is_none() {
            let options = self.options.until(deadline, &self.address.node)?;
            let lane = TcpLane::connect(self.address.address, &self.address.node, &self.identity, &options)?;
            self.lane = Some(match &self.upgrade {
                Some(upgrade) => upgrade.upgrade(Box::new(lane), deadline.min(clock::now() + self.options.timeout))?,
                None => Box::new(lane),
            });
            self.epoch += 1;
        }
        Ok(self.lane.as_deref_mut().expect("connected above"))
    }

    /// By which the lender knows this peer's writes: an id, and the number of the current connection.
    pub(crate) fn writer(&self) -> (u64, u64) {
        (self.writer, self.epoch)
    }

    /// Continues the writes of an earlier peer. The lender then refuses what is still on its way over that one's
    /// connections.
    pub(crate) fn continue_writer(&mut self, (writer, epoch): (u64, u64)) {
        (self.writer, self.epoch) = (writer, epoch);
    }

    /// The number of the current connection, or of the last one.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The lane, if connected, for callers that pipeline by themselves.
    pub(crate) fn lane(&mut self) -> Option<&mut dyn Lane> {
        match &mut self.lane {
            Some(lane) => Some(lane.as_mut()),
            None => None,
        }
    }

    /// The handle of `opened` on the current connection; connects and opens as needed.
    pub(crate) fn handle(&mut self, opened: Opened, deadline: Instant) -> Result<u64, TransportError> {
        if self.lane.is_some()
            && let Some(handle) = self.openings[opened.index].handle
        {
            return Ok(handle);
        }
        self.open_now(opened.index, deadline).map(|(handle, _)| handle)
    }

    fn open_now(&mut self, index: usize, deadline: Instant) -> Result<(u64, u64), TransportError> {
        self.ensure_lane(deadline)?;
        let opening = &self.openings[index];
        let (header, payload) =
            open_request(opening.extent, opening.incarnation, self.writer, self.epoch, &opening.grant);
        let lane = self.lane.as_deref_mut().expect("ensured above");
        lane.post(Request { header, ranges: &[], payload: &[Span::of_const(&payload)] }, deadline)?;
        let Reply { header, .. } = lane.begin(&[], deadline)?;
        self.openings[index].handle = Some(header.handle);
        Ok((header.handle, header.offset))
    }

    pub(crate) fn forget_handles(&mut self) {
        for opening in &mut self.openings {
            opening.handle = None;
        }
    }

    pub(crate) fn drop_lane(&mut self) {
        if let Some(mut lane) = self.lane.take() {
            lane.close();
        }
        self.forget_handles();
    }
}
