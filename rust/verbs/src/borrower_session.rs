//! The borrower's side of an RDMA session: connecting, the lease, and the keys to the lender's extents.
//!
//! Nothing here sends messages once the session is connected. A lane asks what is due, sends it over its TCP
//! connection, and hands the answer back.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_transport::{Lane, PART_BYTES, TransportError, ask};
use weft_wire::{Code, Header, Kind, Range, Refusal, WireError};

use crate::VerbsError;
use crate::connection_messages::{self, ANSWER_BYTES_MAX, Connected, Key, KeyRequest};
use crate::device_in_use::Rail;
use crate::endpoint_record::EndpointRecord;
use crate::ffi::Remote;
use crate::gid::gid_text;
use crate::lender_sessions::BEACON;
use crate::rdma_retry::Backoff;
use crate::registered_ring::Path;

/// Time limit for exchanging queue pairs and reading the beacon; after that the lane starts on TCP.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// First pause before requesting a key again that was not ready; each next one is twice as long.
const KEY_PAUSE_FIRST: Duration = Duration::from_millis(10);
/// Longest such pause.
const KEY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// A key is no longer used this long before its grant expires, because a request could still be in flight.
const KEY_MARGIN: Duration = Duration::from_millis(100);

/// The answer to a message.
pub type Answer = Result<Vec<u8>, Refusal>;

/// Why an operation over RDMA failed.
#[derive(Debug)]
pub enum PathError {
    /// Only RDMA has failed.
    Path(VerbsError),
    /// The TCP connection can no longer be used either.
    Lane(TransportError),
}

impl From<TransportError> for PathError {
    fn from(error: TransportError) -> Self {
        Self::Lane(error)
    }
}

impl From<VerbsError> for PathError {
    fn from(error: VerbsError) -> Self {
        Self::Path(error)
    }
}

/// Connects sessions with one lender. After a failure its connections stay on TCP for a while.
pub struct Connector {
    /// The device to use.
    pub rail: Arc<Rail>,
    expected: Option<EndpointRecord>,
    spin: Duration,
    backoff: Mutex<Backoff>,
}

impl Connector {
    /// With `expected`, only the device in that record is accepted.
    pub fn new(rail: &Arc<Rail>, expected: Option<EndpointRecord>, spin: Duration) -> Self {
        Self { rail: Arc::clone(rail), expected, spin, backoff: Mutex::new(Backoff::new()) }
    }

    /// Whether RDMA may be tried now.
    pub fn is_ready(&self) -> bool {
        self.backoff.lock_unpoisoned().is_over()
    }

    /// Why RDMA failed last.
    pub fn why(&self) -> String {
        self.backoff.lock_unpoisoned().why.clone()
    }

    /// Records and logs a failure.
    pub fn failed(&self, peer: &str, error: &impl Display) {
        self.backoff.lock_unpoisoned().failed(error.to_string());
        self.rail.log(format!("{peer} is reached over TCP: {error}"));
    }

    /// Makes the pause after the next failure short again.
    pub fn reset_backoff(&self) {
        self.backoff.lock_unpoisoned().succeeded();
    }

    /// Records and logs that a new queue pair has carried bytes.
    pub fn upgraded(&self, peer: &str) {
        self.rail.counters.upgrades.fetch_add(1, Ordering::Relaxed);
        self.rail.log(format!("{peer} is reached over RDMA ({})", self.rail.device().name()));
    }

    /// Checks that the peer's queue pair is on the device of its endpoint record.
    ///
    /// # Errors
    /// It is on another one.
    pub fn check_device(&self, side: &Remote) -> Result<(), VerbsError> {
        match self.expected {
            Some(expected) if (expected.gid, expected.lid) != (side.gid, side.lid) => {
                Err(VerbsError::Unavailable(format!(
                    "its endpoint record has GID {} and LID {}, but it reports {} and {}",
                    gid_text(&expected.gid),
                    expected.lid,
                    gid_text(&side.gid),
                    side.lid
                )))
            }
            _ => Ok(()),
        }
    }

    /// Exchanges queue pairs over `tcp`, on which nothing may be outstanding, and logs the result.
    ///
    /// # Errors
    /// `Path` if only RDMA is not available.
    pub fn connect(&self, tcp: &mut dyn Lane, deadline: Instant) -> Result<Session, PathError> {
        let deadline = clock::halfway(deadline).min(clock::now() + CONNECT_MAX);
        let result = Session::connect(tcp, self, deadline);
        let peer = &tcp.peer().name;
        match &result {
            Ok(_) => {
                self.reset_backoff();
                self.upgraded(peer);
            }
            Err(PathError::Path(error)) => self.failed(peer, error),
            // The lender's RDMA thread may hang in its device, while its TCP works.
            Err(PathError::Lane(error)) => self.failed(peer, error),
        }
        result
    }
}

/// A connected session with a lender.
pub struct Session {
    /// Its queue pair.
    pub path: Path,
    id: u64,
    lease: Duration,
    renewed_at: Instant,
    is_renewing: bool,
}

impl Session {
    /// Exchanges queue pairs and reads the beacon, so that a path is only used once it has carried bytes.
    fn connect(tcp: &mut dyn Lane, connector: &Connector, deadline: Instant) -> Result<Self, PathError> {
        let mut path = Path::new(&connector.rail, connector.spin)?;
        let answer = ask_lender(
            tcp,
            connection_messages::TOPIC_CONNECT,
            &connection_messages::encode_connect(&path.side()),
            deadline,
        )?;
        let connected = Connected::decode(&answer.map_err(refused)?).map_err(VerbsError::InvalidMessage)?;
        connector.check_device(&connected.side)?;
        path.connect(&connected.side)?;
        path.read(connected.beacon_address, connected.beacon_key, BEACON.len())?;
        let piece = path.wait(deadline)?;
        let mut beacon = [0; BEACON.len()];
        path.bytes(&piece).copy_to(&mut beacon);
        path.take();
        if beacon != BEACON {
            return Err(
                VerbsError::InvalidMessage(WireError::Payload("the beacon that was read does not match")).into()
            );
        }
        let lease = Duration::from_millis(connected.lease_ms);
        Ok(Self { path, id: connected.session, lease, renewed_at: clock::now(), is_renewing: false })
    }

    /// The body of the messages that renew and end it.
    pub fn name(&self) -> Vec<u8> {
        self.id.to_le_bytes().to_vec()
    }

    /// Whether it was idle for so long that the lender has ended it.
    pub fn is_over(&self, now: Instant) -> bool {
        now >= self.renewed_at + self.lease
    }

    /// Whether to send a renewal now; returns `true` once for each.
    pub fn starts_renewal(&mut self, now: Instant) -> bool {
        let due = !self.is_renewing && now >= self.renewed_at + self.lease / 3;
        self.is_renewing |= due;
        due
    }

    /// Handles the answer to a renewal.
    ///
    /// # Errors
    /// The session is over.
    pub fn renewed(&mut self, answer: Answer, keys: &mut Keys) -> Result<(), VerbsError> {
        let (lease_ms, version) =
            connection_messages::decode_pair(&answer.map_err(refused)?).map_err(VerbsError::InvalidMessage)?;
        (self.lease, self.renewed_at, self.is_renewing) = (Duration::from_millis(lease_ms), clock::now(), false);
        keys.learn_version(version);
        Ok(())
    }

    /// Makes the next renewal due.
    fn suspect(&mut self, now: Instant) {
        self.renewed_at = self.renewed_at.min(now.checked_sub(self.lease / 3).unwrap_or(now));
    }
}

/// Sends a message to the lender and returns its answer. Nothing may be outstanding on `tcp`.
///
/// # Errors
/// The connection broke.
fn ask_lender(tcp: &mut dyn Lane, topic: u64, body: &[u8], deadline: Instant) -> Result<Answer, TransportError> {
    match ask(tcp, topic, Span::of_const(body), ANSWER_BYTES_MAX, deadline) {
        Ok(answer) => Ok(Ok(answer)),
        Err(TransportError::Refused { code, detail, .. }) => Ok(Err(Refusal::new(code, detail))),
        Err(error) => Err(error),
    }
}

fn refused(refusal: Refusal) -> VerbsError {
    VerbsError::Unavailable(refusal.to_string())
}

/// What is known of the key to an extent.
enum KeyState {
    Wanted { after: Instant, pause: Duration },
    Asked { pause: Duration },
    Held { key: Key, until: Instant },
    Never,
}

struct Opening {
    index: u64,
    incarnation: u64,
    bytes: Vec<u8>,
}

/// What a key is for: the handle of an extent, and a part of it or all.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct KeyTarget(u64, Option<u64>);

/// How the lender's memory is pinned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pinning {
    /// One key covers an extent.
    Whole,
    /// One key covers pages of one part.
    InParts,
}

/// The keys to the extents that are open on one connection.
pub struct Keys {
    rail: Arc<Rail>,
    peer: String,
    pinning: Pinning,
    /// How many uses it takes until a key is requested.
    uses_min: u64,
    openings: HashMap<u64, Opening>,
    /// Each key, with the reads and writes that wanted it so far.
    keys: HashMap<KeyTarget, (KeyState, u64)>,
    /// The version of the lender's key table, as last stated; zero before the first answer of a session.
    version: u64,
}

impl Keys {
    /// No keys yet.
    pub fn new(rail: &Arc<Rail>, peer: &str, pinning: Pinning, uses_min: u64) -> Self {
        let (openings, keys) = (HashMap::new(), HashMap::new());
        Self { rail: Arc::clone(rail), peer: peer.to_owned(), pinning, uses_min, openings, keys, version: 0 }
    }

    /// An extent was opened over TCP with this request.
    pub fn opened(&mut self, handle: u64, header: &Header, bytes: Vec<u8>) {
        if self.openings.insert(handle, Opening { index: header.offset, incarnation: header.tag, bytes }).is_some() {
            self.keys.retain(|target, _| target.0 != handle);
        }
    }

    /// Counts a read or write. If its key is due, returns what that is for, and the topic and body of the request.
    pub fn request(&mut self, session: &Session, header: &Header) -> Option<(KeyTarget, u64, Vec<u8>)> {
        let (target, now) = (self.target_of(header), clock::now());
        let Opening { index, incarnation, bytes } = self.openings.get(&header.handle)?;
        let (key, uses) =
            self.keys.entry(target).or_insert((KeyState::Wanted { after: now, pause: KEY_PAUSE_FIRST }, 0));
        *uses += 1;
        match *key {
            KeyState::Wanted { after, pause } if *uses >= self.uses_min && after <= now => {
                *key = KeyState::Asked { pause }
            }
            _ => return None,
        }
        let request = KeyRequest {
            session: session.id,
            index: *index,
            incarnation: *incarnation,
            part: target.1,
            opening: bytes,
        };
        Some((target, request.topic(), request.encode()))
    }

    /// Whether the key for a read or write was requested, and the lender has not replied yet.
    pub fn is_awaited(&self, header: &Header) -> bool {
        matches!(self.keys.get(&self.target_of(header)), Some((KeyState::Asked { .. }, _)))
    }

    fn target_of(&self, header: &Header) -> KeyTarget {
        KeyTarget(header.handle, (self.pinning == Pinning::InParts).then_some(header.offset / PART_BYTES))
    }

    /// Handles the answer to a request for a key.
    ///
    /// # Errors
    /// The session is over.
    pub fn answered(&mut self, session: &mut Session, target: KeyTarget, answer: Answer) -> Result<(), VerbsError> {
        let now = clock::now();
        let key = match answer.map(|body| Key::decode(&body)) {
            Ok(Ok(key)) => {
                self.learn_version(key.version);
                let until = now + Duration::from_millis(key.valid_ms.min(1 << 40)).saturating_sub(KEY_MARGIN);
                KeyState::Held { key, until }
            }
            Err(refusal) if refusal.code == Code::UnknownHandle => return Err(refused(refusal)),
            Err(refusal) if refusal.code == Code::Busy => match self.keys.get(&target) {
                Some((KeyState::Asked { pause }, _)) => {
                    KeyState::Wanted { after: now + *pause, pause: (*pause * 2).min(KEY_PAUSE_MAX) }
                }
                _ => return Ok(()),
            },
            // This extent stays on TCP, which returns the proper error for the same request.
            Ok(Err(error)) => self.never(&error),
            Err(refusal) => {
                if refusal.code == Code::NotSupported {
                    // The lender cannot lend this memory, or has stopped using RDMA: check the session at once.
                    session.suspect(now);
                }
                self.never(&refusal)
            }
        };
        if let Some((known, _)) = self.keys.get_mut(&target) {
            *known = key;
        }
        Ok(())
    }

    /// The key for a read or write, if it is inside the key's range and permitted by it. Others go over TCP, where the
    /// server explains the refusal.
    pub fn find(&self, header: &Header, ranges: &[Range]) -> Option<Key> {
        let KeyState::Held { key, until } = &self.keys.get(&self.target_of(header))?.0 else { return None };
        let inside = |range: &Range| {
            range.length > 0 && range.offset >= key.first && range.end().is_some_and(|end| end <= key.length)
        };
        let whole = [Range { offset: header.offset, length: header.length }];
        let fits = (if ranges.is_empty() { &whole } else { ranges }).iter().all(inside);
        (fits && clock::now() < *until && (header.kind == Kind::Read || key.writable)).then_some(*key)
    }

    /// Compares the version of the lender's table with the last one. If it changed, some key was revoked, and it is
    /// unknown which: all of them are requested again. Keys that are still valid are simply returned.
    fn learn_version(&mut self, version: u64) {
        let known = std::mem::replace(&mut self.version, version);
        if known != 0 && known != version {
            self.request_again();
        }
    }

    fn request_again(&mut self) {
        for (key, _) in self.keys.values_mut() {
            if !matches!(key, KeyState::Never) {
                *key = KeyState::Wanted { after: clock::now(), pause: KEY_PAUSE_FIRST };
            }
        }
    }

    fn never(&self, why: &impl Display) -> KeyState {
        self.rail.log(format!("one extent of {} stays on TCP: {why}", self.peer));
        KeyState::Never
    }
}
