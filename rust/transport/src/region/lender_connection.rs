//! Connects to a lender for requests that never block: the handshake, the faster transport, and the grants. This step blocks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::socket::send_progress;
use weft_wire::{Code, Refusal, open_request};

use crate::region::homes::Homes;
use crate::region::lender_error::LenderError;
use crate::{Driven, Outcome, SLEEP_SLICE, Submission, TcpDriven, TcpLane, TransportError, Upgrade};

/// A lender never closes a handle, and allows 16,384 on one connection.
const REUSED_HANDLES_MAX: usize = 1024;
/// How long a connection that was idle may take to respond, before a new one is made. Its path may be gone.
const REUSE_TIMEOUT: Duration = Duration::from_millis(500);

/// What identifies the successive connections of one link to its lender.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Continuity {
    /// Once a newer epoch of the same id has opened an extent, the lender refuses writes of the older ones, and ends their
    /// RDMA sessions.
    pub id: u64,
    pub epoch: u64,
    /// The incarnation that was met first, for extents that name none.
    pub incarnation: Option<u64>,
}

impl Continuity {
    pub fn new() -> Self {
        Self { id: weft_sys::random::number().unwrap_or(0), epoch: 0, incarnation: None }
    }
}

/// A connection on which all of a lender's extents were opened or refused.
pub(crate) struct LenderConnection {
    pub lane: Box<dyn Driven>,
    /// By the number of each extent, ascending: its handle, or the lender's final refusal.
    handles: Vec<(usize, Result<u64, LenderError>)>,
    /// The version of the [`Homes`] that it is known to match.
    version: u64,
    address: std::net::SocketAddr,
    pub upgrade: Option<Arc<dyn Upgrade>>,
    /// The shortest of the handshake.
    pub round_trip: Duration,
    /// What both sides support.
    features: u64,
    /// The extents that were opened on it, also for earlier homes.
    opened_count: usize,
}

impl LenderConnection {
    /// Connects to a lender and opens its extents, all in one round trip.
    ///
    /// # Errors
    /// The connection failed, or the lender refused an extent for now.
    pub fn dial(homes: &Homes, lender: usize, continuity: Continuity, deadline: Instant) -> Result<Self, LenderError> {
        let (name, version) = (&homes.lenders[lender], homes.version());
        let (address, upgrade) = homes.endpoint(lender)?;
        let connect = || {
            let tcp = TcpLane::connect(address, name, &homes.identity, &homes.options.until(deadline, name)?)?;
            let features = tcp.features;
            let round_trip = send_progress(&tcp.connection.stream).map_or(Duration::ZERO, |progress| progress.rtt_min);
            let mut lane = match &upgrade {
                Some(upgrade) => upgrade.drive(tcp, deadline)?,
                None => Box::new(TcpDriven::over(tcp)),
            };
            let handles = open_extents(lane.as_mut(), homes, lender, continuity, deadline)?;
            Ok((lane, handles, round_trip, features))
        };
        let keyring = &homes.identity.keyring;
        let (lane, handles, round_trip, features) = match connect() {
            Err(TransportError::WrongSecret { .. }) if keyring.is_rotated() => Err(LenderError::locked_out(name)),
            Ok((_, handles, ..)) if keyring.is_rotated() && refuses_signature(&handles) => {
                Err(LenderError::locked_out(name))
            }
            connected => connected.map_err(|error| LenderError::new(&error, name)),
        }?;
        let opened_count = handles.len();
        Ok(Self { lane, handles, version, address, upgrade, round_trip, features, opened_count })
    }

    /// As [`dial`](Self::dial), but over this idle TCP connection of earlier homes, which spares the handshakes. Returns
    /// `None` unless every extent is opened, and a new connection then shows why.
    pub fn reopen(mut self, homes: &Homes, lender: usize, continuity: Continuity) -> Option<Self> {
        self.version = homes.version();
        let (address, upgrade) = homes.endpoint(lender).ok()?;
        self.opened_count += homes.extents.iter().filter(|home| home.lender == lender).count();
        let is_same_path = address == self.address && upgrade.is_some() == self.upgrade.is_some();
        if !is_same_path || self.opened_count > REUSED_HANDLES_MAX || upgrade.as_ref().is_some_and(|new| new.is_due()) {
            return None;
        }
        self.upgrade = upgrade;
        self.handles =
            open_extents(self.lane.as_mut(), homes, lender, continuity, clock::now() + REUSE_TIMEOUT).ok()?;
        self.handles.iter().all(|(_, handle)| handle.is_ok()).then_some(self)
    }

    /// The handle of one of the lender's extents.
    pub fn handle(&self, extent: usize) -> Result<u64, LenderError> {
        let index = self.handles.binary_search_by_key(&extent, |(number, _)| *number);
        self.handles[index.expect("every extent of the lender was opened or refused")].1.clone()
    }

    /// Refuses a request that needs `features` which the lender lacks. The lender would take it for corrupted.
    pub fn check_features(&self, features: u64, lender: &str) -> Result<(), LenderError> {
        if features & !self.features == 0 {
            return Ok(());
        }
        Err(LenderError::refused(lender, Refusal::new(Code::UnsupportedVersion, "it lacks a feature of this request")))
    }

    /// Whether a new connection would be no better: the address and the transport are the same, and nothing that was refused
    /// has a new grant.
    pub fn is_current(&mut self, homes: &Homes, lender: usize) -> bool {
        let version = homes.version();
        if version != self.version {
            let Ok((address, upgrade)) = homes.endpoint(lender) else { return false };
            let same_upgrade = upgrade.as_ref().map(|new| Arc::as_ptr(new).addr())
                == self.upgrade.as_ref().map(|old| Arc::as_ptr(old).addr());
            if address != self.address || !same_upgrade || self.handles.iter().any(|(_, handle)| handle.is_err()) {
                return false;
            }
            self.version = version;
        }
        let is_idle_tcp = self.lane.outstanding() == 0 && self.lane.transport() == "tcp";
        !(is_idle_tcp && self.upgrade.as_ref().is_some_and(|upgrade| upgrade.is_due()))
    }
}

type Handles = Vec<(usize, Result<u64, LenderError>)>;

fn refuses_signature(handles: &Handles) -> bool {
    handles.iter().any(|(_, handle)| handle.as_ref().is_err_and(|error| error.code == Code::GrantForged.name()))
}

fn open_extents(
    lane: &mut dyn Driven,
    homes: &Homes,
    lender: usize,
    continuity: Continuity,
    deadline: Instant,
) -> Result<Handles, TransportError> {
    for (number, home) in homes.extents.iter().enumerate().filter(|(_, home)| home.lender == lender) {
        let incarnation = home.incarnation.or(continuity.incarnation).unwrap_or(lane.peer().incarnation);
        let (header, payload) =
            open_request(home.index, incarnation, continuity.id, continuity.epoch, &homes.grant(number));
        lane.submit(Submission::owning(number as u64, header, payload));
    }
    await_handles(lane, &homes.lenders[lender], deadline)
}

fn await_handles(lane: &mut dyn Driven, name: &str, deadline: Instant) -> Result<Handles, TransportError> {
    let mut finished = Vec::new();
    lane.advance(&mut finished)?;
    while lane.outstanding() > 0 {
        if clock::now() >= deadline {
            return Err(TransportError::TimedOut { peer: name.to_owned(), doing: "waiting for a response" });
        }
        clock::asleep(SLEEP_SLICE, || lane.advance_sleeping(&mut finished, SLEEP_SLICE))?;
    }
    let handle_of = |outcome| match outcome {
        Outcome::Done(reply, _) => Ok(Ok(reply.handle)),
        Outcome::Refused(refusal) => match TransportError::refused(name, refusal) {
            error if error.temporary() => Err(error),
            error => Ok(Err(LenderError::new(&error, name))),
        },
    };
    finished.into_iter().map(|open| Ok((open.id as usize, handle_of(open.outcome)?))).collect()
}
