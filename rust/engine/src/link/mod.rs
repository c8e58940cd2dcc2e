//! The connection to one peer: how to reach it, and the lanes for calls that wait.
//!
//! A link belongs to one incarnation of its peer and has several lanes. Some are driven by waiting callers, one caller
//! at a time; the others by the engine's thread. All of them write under one writer id and one *epoch*. When a lane
//! breaks with unanswered writes, the epoch grows; once a lane opens an advert under the new epoch, the peer discards
//! writes of the old one. So an abandoned write can never overwrite a later one.

pub(crate) mod rdma;
pub(crate) mod status;
pub(crate) mod tcp_after_refusal;
pub(crate) mod tcpx;
mod transport_switch;
pub(crate) mod work_queue;

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Instant;

use weft_sys::clock;
use weft_sys::lock::{MutexExt, wait_until};
use weft_transport::{
    ConnectOptions, Driven, Identity, PeerIdentity, SLEEP_SLICE, Submission, TcpDriven, TransportError,
};
use weft_wire::{Advert, Code, ControlMessage, Greeting, open_request};

use crate::Failure;
use crate::byte_counts::{Moved, reason};
use crate::calls::caller_lane::{CallerLane, Idle, OpenLane, RpcLanes, StopConditions, answer_of};
use crate::link::tcp_after_refusal::WithTcpFallback;
use crate::piece::Part;

/// Lanes of one link on which callers may wait at once; further callers take turns.
pub(crate) const CALLER_LANES_MAX: usize = 4;

/// A transport to one peer that is faster than TCP. It is asked for a lane whenever one is needed.
pub trait FastTransport: Send + Sync {
    /// Connects a lane.
    ///
    /// # Errors
    /// Any obstacle; TCP is used instead.
    fn dial(&self, deadline: Instant) -> Result<Box<dyn Driven>, TransportError>;

    /// The transport's name, as shown to people.
    fn transport(&self) -> &'static str;

    /// Whether its lanes can access extents. If not, each has a TCP connection beside it.
    fn reaches_extents(&self) -> bool {
        true
    }

    /// Why its lanes use TCP for now, if they do.
    fn trouble(&self) -> Option<String> {
        None
    }
}

/// How a lane of a link is connected.
type Dial = fn(&Link, Instant) -> Result<Box<dyn Driven>, TransportError>;

/// The connection to one incarnation of one peer.
pub struct Link {
    /// The link's number in its endpoint.
    pub number: u64,
    /// The address on which the peer listens.
    pub address: SocketAddr,
    /// The peer's identity.
    pub peer: PeerIdentity,
    /// What the peer said about itself.
    pub greeting: Greeting,
    /// Identifies this link's writes at the peer.
    pub writer: u64,
    identity: Arc<Identity>,
    pub(crate) options: ConnectOptions,
    epoch: AtomicU64,
    transport_number: AtomicU64,
    /// Whether extents or GPU memory are transferred over it.
    extents: AtomicBool,
    pub(crate) pool: Mutex<Pool>,
    freed: Condvar,
    /// Lanes for requests to the peer.
    pub rpc_lanes: RpcLanes,
    pub(crate) fast_transport: Mutex<Option<Arc<dyn FastTransport>>>,
    pub(crate) stop: StopConditions,
    last_transport: Mutex<&'static str>,
    pub(crate) last_error: Mutex<Option<String>>,
    /// Bytes moved, by transport.
    pub moved: Moved,
}

pub(crate) struct Pool {
    pub(crate) idle: Idle,
    pub(crate) out: usize,
    /// How many callers wait for a lane. Without any, the system call that wakes them is saved.
    queued: usize,
}

impl Link {
    /// Connects, exchanges greetings, and keeps the connection for the first caller that needs it.
    ///
    /// # Errors
    /// As [`TcpDriven::connect`], or the peer's refusal of the greeting.
    pub fn connect(
        number: u64,
        address: SocketAddr,
        identity: Arc<Identity>,
        options: ConnectOptions,
        greeting: &Greeting,
        interrupted: fn() -> bool,
        deadline: Instant,
    ) -> Result<Self, Failure> {
        let label = address.to_string();
        let writer = weft_sys::random::number()
            .map_err(|error| Failure::new("internal", &label, format!("cannot get random bytes: {error}")))?;
        let driven = options
            .until(deadline, &label)
            .and_then(|options| TcpDriven::connect(address, &label, &identity, &options))
            .map_err(|error| Failure::of(&error))?;
        let peer = driven.peer().clone();
        let stop = StopConditions::new(interrupted);
        let mut caller_lane = CallerLane::new(Some(OpenLane::new(Box::new(driven))), 0, options.spin, &stop);
        let message = ControlMessage::Greet(greeting.clone());
        // Greetings are not numbered: they may be repeated whenever a process connects.
        let payload = message.encode(writer, 0);
        let header = weft_transport::question(message.topic(), payload.len());
        let answer = answer_of(caller_lane.send_message(header, payload, deadline)?, &peer.name)?;
        let Ok((ControlMessage::Greet(theirs), _, _)) = ControlMessage::decode(message.topic(), &answer) else {
            let detail = format!("{} sent an invalid response to the greeting; is it an endpoint?", peer.name);
            return Err(Failure::new("bad_frame", &peer.name, detail));
        };
        Ok(Self {
            number,
            address,
            peer,
            greeting: theirs,
            writer,
            identity,
            options,
            epoch: AtomicU64::new(1),
            transport_number: AtomicU64::new(0),
            extents: AtomicBool::new(false),
            pool: Mutex::new(Pool { idle: vec![caller_lane], out: 0, queued: 0 }),
            freed: Condvar::new(),
            rpc_lanes: RpcLanes::default(),
            fast_transport: Mutex::new(None),
            stop,
            last_transport: Mutex::new("tcp"),
            last_error: Mutex::default(),
            moved: Moved::default(),
        })
    }

    /// The epoch under which writes are opened now.
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Call this when a lane broke with unanswered writes: none of them may land after newer ones.
    pub fn fence(&self) {
        self.epoch.fetch_add(1, Ordering::AcqRel);
    }

    /// Sets or removes a faster transport. Transfers in progress complete over the old lanes; later ones use it.
    pub fn set_fast_transport(&self, fast_transport: Option<Arc<dyn FastTransport>>) {
        *self.fast_transport.lock_unpoisoned() = fast_transport;
        let mut pool = self.pool.lock_unpoisoned();
        let gone: Vec<OpenLane> = pool.idle.iter_mut().filter_map(|caller_lane| caller_lane.lane.take()).collect();
        drop(pool);
        // Drop the old lanes without holding the lock: closing one may take a while.
        drop(gone);
        self.transport_number.fetch_add(1, Ordering::AcqRel);
    }

    /// Removes the faster transport and returns it, if there is one.
    pub fn take_fast_transport(&self) -> Option<Arc<dyn FastTransport>> {
        let fast_transport = self.fast_transport.lock_unpoisoned().take();
        self.set_fast_transport(None);
        fast_transport
    }

    /// Grows whenever the best transport changes. A lane with an older number is replaced when it is next idle.
    pub fn transport_number(&self) -> u64 {
        self.transport_number.load(Ordering::Acquire)
    }

    /// The transport of the newest data lane.
    pub fn transport(&self) -> &'static str {
        *self.last_transport.lock_unpoisoned()
    }

    /// Closes the link: no further requests are possible.
    pub fn close(&self) {
        self.stop.closed.store(true, Ordering::Release);
        let gone = std::mem::take(&mut self.pool.lock_unpoisoned().idle);
        drop(gone);
        self.rpc_lanes.clear();
        self.freed.notify_all();
    }

    /// Takes an idle TCP lane out of the data lanes, if there is one.
    pub fn borrow_tcp(&self) -> Option<Box<CallerLane>> {
        let mut pool = self.pool.lock_unpoisoned();
        let by_tcp =
            |caller_lane: &CallerLane| caller_lane.lane.as_ref().is_some_and(|lane| lane.driven.transport() == "tcp");
        let index = pool.idle.iter().position(|caller_lane| by_tcp(caller_lane)).filter(|_| pool.out == 0)?;
        Some(pool.idle.remove(index))
    }

    /// Returns it.
    pub fn give_back(&self, caller_lane: Box<CallerLane>) {
        self.pool.lock_unpoisoned().idle.push(caller_lane);
    }

    /// Whether it was closed.
    pub fn is_closed(&self) -> bool {
        self.stop.closed.load(Ordering::Acquire)
    }

    /// Wraps a lane on which a caller can wait; `transport_number` is the transport number for which it was made.
    pub(crate) fn caller_lane(&self, lane: Option<OpenLane>, transport_number: u64) -> Box<CallerLane> {
        CallerLane::new(lane, transport_number, self.options.spin, &self.stop)
    }

    /// The deadline for a connection that is begun now.
    pub fn connect_deadline(&self) -> Instant {
        clock::now() + self.options.timeout
    }

    /// Connects a data lane: by the faster transport if that works, otherwise by TCP. Blocks.
    ///
    /// # Errors
    /// As [`TcpDriven::connect`]; `Refused` with `ExtentLost` if another incarnation of the peer answers.
    pub fn dial(&self, deadline: Instant) -> Result<Box<dyn Driven>, TransportError> {
        let fast_transport = self.fast_transport.lock_unpoisoned().clone();
        if let Some(fast_transport) = fast_transport {
            match self.dial_by(fast_transport.as_ref(), deadline.min(self.connect_deadline())) {
                Ok(lane) => {
                    self.came_up(fast_transport.transport());
                    return Ok(lane);
                }
                Err(error) => self.set_trouble(reason(&error)),
            }
        }
        let lane = self.dial_tcp(deadline)?;
        self.came_up("tcp");
        Ok(lane)
    }

    /// Connects a lane by a faster transport that reaches everything this link transfers.
    ///
    /// # Errors
    /// As [`FastTransport::dial`].
    pub(crate) fn dial_by(
        &self,
        fast_transport: &dyn FastTransport,
        deadline: Instant,
    ) -> Result<Box<dyn Driven>, TransportError> {
        let lane = fast_transport.dial(deadline)?;
        if lane.reaches_extents() || !self.extents.load(Ordering::Acquire) {
            return Ok(lane);
        }
        Ok(Box::new(WithTcpFallback::over(lane, self.dial_tcp(deadline)?)?))
    }

    /// Makes sure that lanes can access what `parts` refer to.
    pub(crate) fn reach(&self, parts: &[Part]) {
        let extents = parts.iter().any(|part| part.advert.extent.is_some());
        if extents && !self.extents.load(Ordering::Acquire) {
            self.reach_over_tcp();
        }
    }

    /// Gives faster lanes that cannot access all of the peer's memory a TCP connection beside them.
    pub(crate) fn reach_over_tcp(&self) {
        if self.extents.swap(true, Ordering::AcqRel) {
            return;
        }
        let fast_transport = self.fast_transport.lock_unpoisoned();
        if fast_transport.as_ref().is_some_and(|fast_transport| !fast_transport.reaches_extents()) {
            // Idle lanes are replaced before they are used again.
            self.transport_number.fetch_add(1, Ordering::AcqRel);
        }
    }

    pub(crate) fn came_up(&self, transport: &'static str) {
        *self.last_transport.lock_unpoisoned() = transport;
        if transport != "tcp" {
            *self.last_error.lock_unpoisoned() = None;
        }
    }

    /// Connects a TCP lane, for control messages and where there is no faster transport. Blocks.
    ///
    /// # Errors
    /// As [`Link::dial`].
    pub fn dial_tcp(&self, deadline: Instant) -> Result<Box<dyn Driven>, TransportError> {
        let name = &self.peer.name;
        if self.is_closed() {
            return Err(TransportError::Closed { peer: name.clone() });
        }
        let options = self.options.until(deadline, name)?;
        of_incarnation(&self.peer, TcpDriven::connect(self.address, name, &self.identity, &options)?)
    }

    /// Connects a lane on a separate thread and waits for it, so that the wait ends if the link is closed.
    ///
    /// # Errors
    /// As `dial`, which is [`Link::dial`] or [`Link::dial_tcp`]; `Closed`.
    pub(crate) fn await_lane(
        self: &Arc<Self>,
        dial: Dial,
        deadline: Instant,
    ) -> Result<Box<dyn Driven>, TransportError> {
        let (came_up, lane) = mpsc::sync_channel(1);
        let link = Arc::clone(self);
        let connecting = std::thread::Builder::new().name("weft-connect".to_owned()).spawn(move || {
            // If the link was closed, there is no receiver any more, and the lane is dropped here.
            let _ = came_up.send(dial(&link, deadline));
        });
        if connecting.is_err() {
            return dial(self, deadline);
        }
        loop {
            match lane.recv_timeout(SLEEP_SLICE) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Timeout) if !self.is_closed() && !(self.stop.interrupted)() => {}
                Err(_) => return Err(TransportError::Closed { peer: self.peer.name.clone() }),
            }
        }
    }

    /// The request that opens an advert on a lane of this link, under `epoch`.
    pub fn opening(&self, id: u64, advert: &Advert, epoch: u64) -> Submission {
        let grant = self.identity.keyring.refresh(&advert.grant);
        let (header, payload) = open_request(advert.index(), advert.incarnation, self.writer, epoch, &grant);
        Submission::owning(id, header, payload)
    }

    /// Takes an idle lane, if there is one.
    pub(crate) fn take_idle(&self) -> Option<Box<CallerLane>> {
        let mut pool = self.pool.lock_unpoisoned();
        let caller_lane = if self.is_closed() { None } else { pool.idle.pop() };
        pool.out += usize::from(caller_lane.is_some());
        caller_lane
    }

    /// Takes a lane, and waits if all are in use.
    pub(crate) fn take(&self, deadline: Instant) -> Result<Box<CallerLane>, Failure> {
        let has_space = |pool: &Pool| !pool.idle.is_empty() || pool.out < CALLER_LANES_MAX;
        let mut pool = self.pool.lock_unpoisoned();
        pool.queued += 1;
        pool = wait_until(&self.freed, pool, deadline, |pool| self.is_closed() || has_space(pool));
        pool.queued -= 1;
        if self.is_closed() {
            return Err(Failure::closed(&self.peer.name));
        }
        if !has_space(&pool) {
            return Err(Failure::timed_out(&self.peer.name, "waiting for an idle lane"));
        }
        pool.out += 1;
        Ok(pool.idle.pop().unwrap_or_else(|| self.caller_lane(None, self.transport_number())))
    }

    /// Returns a lane for the next caller.
    pub(crate) fn put_back(&self, caller_lane: Box<CallerLane>) {
        let mut pool = self.pool.lock_unpoisoned();
        pool.out -= 1;
        if !self.is_closed() {
            pool.idle.push(caller_lane);
        }
        let queued = pool.queued > 0;
        drop(pool);
        if queued {
            self.freed.notify_one();
        }
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").field("peer", &self.peer).field("address", &self.address).finish_non_exhaustive()
    }
}

/// Returns a new lane, unless another incarnation of `peer` has answered it.
fn of_incarnation(peer: &PeerIdentity, lane: impl Driven + 'static) -> Result<Box<dyn Driven>, TransportError> {
    if lane.peer().incarnation == peer.incarnation {
        return Ok(Box::new(lane));
    }
    let detail = "a different process is now listening at its address, so its adverts are invalid; reconnect";
    Err(TransportError::Refused { peer: peer.name.clone(), code: Code::ExtentLost, detail: detail.to_owned() })
}
