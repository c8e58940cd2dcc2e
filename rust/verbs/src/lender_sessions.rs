//! The lender's sessions, and the keys to its memory that were given out.
//!
//! A key is a registration of one extent for one generation and one set of rights. Giving one out means checking the
//! request like an `open`, then pinning the extent. Revoking it means ending the registration; that call returns only
//! when the device no longer accepts the key. Memory windows, the other way to make revocable keys, are not used:
//! binding one takes a work request on the very queue pair that may have failed, several devices do not support them,
//! and they would only save pinning again when the generation changes, which happens once per attachment and never
//! during a page fetch. A reader's key permits only reading, and a key covers exactly one extent,
//! or one part of a window whose pages a pager supplies.
//!
//! A key cannot tell two holders of one generation apart. So a session also ends as a whole: when its lease or one of
//! its grants expires, when its writer has a newer connection, or when its holder ends it.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Mapping;
use weft_transport::{Bypass, Extent, Granted};
use weft_wire::{Code, Range, Refusal};

use crate::VerbsError;
use crate::connection_messages::{Connected, Key};
use crate::device_in_use::{Rail, random};
use crate::ffi::{Access, Bounds, CompletionQueue, MemoryRegion, QueuePair, Remote};

/// Most sessions at a time: one for each lane of each borrower.
const SESSIONS_MAX: usize = 1024;
/// Most keys at a time, over all sessions.
const KEYS_MAX: usize = 65_536;
/// Most grants for which one session holds keys.
const HOLDS_MAX: usize = 16_384;
/// How long a session lasts without a message from its holder, which renews it after a third of this time.
pub const LEASE: Duration = Duration::from_secs(30);
/// How long a key without a holder is kept for the peer that requested it while it was being made.
const UNHELD_MAX: Duration = Duration::from_secs(10);
/// The bytes at the beacon.
pub const BEACON: [u8; 8] = *b"WEFTRDMA";

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct KeyName {
    part: Option<u64>,
    region_id: Arc<str>,
    index: u32,
    generation: u64,
    writable: bool,
}

struct Registered {
    memory: MemoryRegion,
    /// The offset of the memory in its extent.
    first: u64,
    unheld_since: Option<Instant>,
}

struct Hold {
    name: KeyName,
    expires_at_ms: u64,
    writer: (u64, u64),
}

struct Session {
    sender: String,
    queue_pair: QueuePair,
    lease_until: Instant,
    holds: Vec<Hold>,
}

#[derive(Default)]
struct Entries {
    version: u64,
    sessions: HashMap<u64, Session>,
    keys: HashMap<KeyName, Registered>,
}

/// The sessions and keys of a lender.
pub struct Table {
    rail: Arc<Rail>,
    completions: Arc<CompletionQueue>,
    lease: Duration,
    beacon: MemoryRegion,
    state: Mutex<Entries>,
}

/// Whether a key is available now.
pub enum KeyAnswer {
    /// The key.
    Key(Key),
    /// The memory must be pinned first, which takes time in proportion to its size; ask again.
    Later,
}

impl Table {
    /// An empty table, whose sessions last for `lease` after each message of their holders.
    ///
    /// # Errors
    /// The device provides no memory or queue.
    pub fn new(rail: &Arc<Rail>, lease: Duration) -> Result<Self, VerbsError> {
        let page = Mapping::anonymous(weft_sys::memory::PAGE_BYTES, true)
            .map_err(|cause| VerbsError::Call { doing: "mapping a page", cause })?;
        page.span().copy_from(&BEACON);
        let span = page.span();
        Ok(Self {
            rail: Arc::clone(rail),
            completions: CompletionQueue::new(rail.device(), 16)?,
            lease,
            beacon: MemoryRegion::register(rail.domain(), span, Access::RemoteRead, Arc::new(page))?,
            state: Mutex::new(Entries { version: 1, ..Entries::default() }),
        })
    }

    /// Connects a queue pair to `side`, in a new session.
    ///
    /// # Errors
    /// `TooLarge` if the table is full; `NotSupported` with the device's error.
    pub fn connect(&self, sender: &str, side: &Remote, now: Instant) -> Result<Connected, Refusal> {
        let refused = |error: &VerbsError| Refusal::new(Code::NotSupported, error.to_string());
        self.rail.check().map_err(|error| refused(&error))?;
        if self.state().sessions.len() >= SESSIONS_MAX {
            return Err(Refusal::new(Code::TooLarge, format!("{SESSIONS_MAX} queue pairs are already connected")));
        }
        let make = || {
            let session = random()?;
            let bounds = Bounds { work: 1, inline_bytes: 0, answers: true };
            let mut queue_pair = QueuePair::new(self.rail.domain(), &self.completions, bounds, self.rail.sequence()?)?;
            let own = self.rail.side(queue_pair.number(), queue_pair.sequence());
            queue_pair.connect(side)?;
            Ok::<_, VerbsError>((session, queue_pair, own))
        };
        let (session, queue_pair, own) = make().map_err(|error| refused(&error))?;
        let made = Session { sender: sender.to_owned(), queue_pair, lease_until: now + self.lease, holds: Vec::new() };
        self.state().sessions.insert(session, made);
        Ok(Connected {
            side: own,
            session,
            lease_ms: u64::try_from(self.lease.as_millis()).expect("short"),
            beacon_address: self.beacon.address(),
            beacon_key: self.beacon.remote_key(),
        })
    }

    /// Renews a session. Returns how long it lasts from now on, and the table's version.
    ///
    /// # Errors
    /// `UnknownHandle` if the session is over: connect again.
    pub fn renew(&self, session: u64, sender: &str, now: Instant) -> Result<(u64, u64), Refusal> {
        let mut state = self.state();
        let version = state.version;
        session_of(&mut state, session, sender)?.lease_until = now + self.lease;
        Ok((u64::try_from(self.lease.as_millis()).expect("short"), version))
    }

    /// Ends a session: once this returns, nothing of it can land any more. Does nothing if it is already over.
    pub fn cut(&self, session: u64, sender: &str) {
        let mut state = self.state();
        if session_of(&mut state, session, sender).is_ok() {
            end(&mut state, session, clock::now());
        }
    }

    /// Gives `session` the key to the granted extent, or to a part of it, if there is one.
    ///
    /// # Errors
    /// `NotSupported` for memory that cannot be pinned, `UnknownHandle` if the session is over, and any refusal of the
    /// gate meanwhile.
    pub fn give(
        &self,
        session: u64,
        sender: &str,
        granted: &Granted,
        part: Option<u64>,
        now_ms: u64,
    ) -> Result<KeyAnswer, Refusal> {
        let name = key_name(granted, part)?;
        let mut state = self.state();
        let held = session_of(&mut state, session, sender)?.holds.len();
        still_allowed(granted)?;
        if held >= HOLDS_MAX {
            return Err(Refusal::new(Code::TooLarge, format!("one session holds keys for at most {HOLDS_MAX} grants")));
        }
        let version = state.version;
        let Some(known) = state.keys.get_mut(&name) else { return Ok(KeyAnswer::Later) };
        known.unheld_since = None;
        let key = Key {
            address: known.memory.address() - known.first,
            first: known.first,
            length: known.first + known.memory.span().len() as u64,
            key: known.memory.remote_key(),
            writable: name.writable,
            valid_ms: granted.expires_at_ms.saturating_sub(now_ms),
            version,
        };
        let holds = &mut session_of(&mut state, session, sender)?.holds;
        match holds.iter_mut().find(|hold| hold.name == name && hold.writer.0 == granted.writer.0) {
            Some(hold) => {
                hold.expires_at_ms = hold.expires_at_ms.max(granted.expires_at_ms);
                hold.writer.1 = hold.writer.1.max(granted.writer.1);
            }
            None => holds.push(Hold { name, expires_at_ms: granted.expires_at_ms, writer: granted.writer }),
        }
        if key.writable {
            // Writes with this key are not seen here, so from now on no page of the extent may be reported as zero.
            granted.extent.mark_written(Range { offset: 0, length: key.length });
        }
        Ok(KeyAnswer::Key(key))
    }

    /// Pins the granted extent, or a part of it, and adds its key. Takes time in proportion to its size.
    ///
    /// # Errors
    /// The device's, `TooLarge` if the table is full, and any refusal of the gate meanwhile.
    pub fn pin(&self, granted: &Granted, part: Option<u64>) -> Result<(), Refusal> {
        let name = key_name(granted, part)?;
        if self.state().keys.contains_key(&name) {
            return Ok(());
        }
        let (domain, keep): (_, Arc<Extent>) = (self.rail.domain(), Arc::clone(&granted.extent));
        let (first, registered) = if let Some(part) = part {
            let range = granted.extent.pinnable_part(part).ok_or_else(not_pinnable)?;
            (range.offset, MemoryRegion::register_owned_pages(domain, granted.extent.part(range)?, keep))
        } else {
            let access = if name.writable { Access::RemoteReadWrite } else { Access::RemoteRead };
            (0, MemoryRegion::register(domain, granted.extent.pinnable().ok_or_else(not_pinnable)?, access, keep))
        };
        let memory = registered.map_err(|error| Refusal::new(Code::NoMemory, error.to_string()))?;
        let mut state = self.state();
        // The gate may have been raised, the extent released or a page discarded, while it was being pinned and the key
        // was not yet in the table.
        still_allowed(granted)?;
        key_name(granted, part)?;
        if state.keys.len() >= KEYS_MAX {
            return Err(Refusal::new(Code::TooLarge, format!("{KEYS_MAX} keys are already issued")));
        }
        state.keys.entry(name).or_insert(Registered { memory, first, unheld_since: Some(clock::now()) });
        Ok(())
    }

    /// Ends expired leases and grants, and removes keys without a holder.
    pub fn sweep(&self, now: Instant, now_ms: u64) {
        let mut state = self.state();
        let over: Vec<u64> =
            state.sessions.iter().filter(|(_, known)| known.lease_until <= now).map(|(session, _)| *session).collect();
        for session in over {
            end(&mut state, session, now);
        }
        let run_out: Vec<(u64, KeyName)> = state
            .sessions
            .iter()
            .flat_map(|(session, known)| {
                let out = known.holds.iter().filter(|hold| hold.expires_at_ms <= now_ms);
                out.map(|hold| (*session, hold.name.clone()))
            })
            .collect();
        for (session, name) in run_out {
            let shared = state.sessions.iter().any(|(other, known)| {
                *other != session && known.holds.iter().any(|hold| hold.name == name && hold.expires_at_ms > now_ms)
            });
            if shared {
                // Other sessions still use the key, so only this one ends.
                end(&mut state, session, now);
            } else if state.keys.remove(&name).is_some() {
                state.version += 1;
            }
            if let Some(known) = state.sessions.get_mut(&session) {
                known.holds.retain(|hold| hold.name != name);
            }
        }
        state.keys.retain(|_, key| key.unheld_since.is_none_or(|since| now < since + UNHELD_MAX));
        if self.rail.check().is_err() {
            forget_all(&mut state);
        }
    }

    /// Ends everything.
    pub fn close(&self) {
        forget_all(&mut self.state());
    }

    /// The number of sessions and keys.
    pub fn counts(&self) -> (usize, usize) {
        let state = self.state();
        (state.sessions.len(), state.keys.len())
    }

    fn state(&self) -> MutexGuard<'_, Entries> {
        self.state.lock_unpoisoned()
    }

    /// Revokes keys. The registrations have ended when this returns.
    fn take_back(&self, which: impl Fn(&KeyName) -> bool) {
        let mut state = self.state();
        let before = state.keys.len();
        state.keys.retain(|name, _| !which(name));
        if state.keys.len() < before {
            state.version += 1;
            for session in state.sessions.values_mut() {
                session.holds.retain(|hold| !which(&hold.name));
            }
        }
    }
}

impl Bypass for Table {
    fn raise(&self, region_id: &str, lowest: u64) -> bool {
        self.take_back(|name| &*name.region_id == region_id && name.generation < lowest);
        true
    }

    fn release(&self, region_id: &str, index: u32) {
        self.take_back(|name| &*name.region_id == region_id && name.index == index);
    }

    fn fence(&self, writer: u64, epoch: u64) -> bool {
        let mut state = self.state();
        let older = |session: &Session| {
            session.holds.iter().any(|hold| hold.name.writable && hold.writer.0 == writer && hold.writer.1 < epoch)
        };
        let over: Vec<u64> =
            state.sessions.iter().filter(|(_, session)| older(session)).map(|(session, _)| *session).collect();
        for session in over {
            end(&mut state, session, clock::now());
        }
        true
    }

    fn rekey(&self, has_retired: bool) {
        if has_retired {
            forget_all(&mut self.state());
        }
    }
}

fn key_name(granted: &Granted, part: Option<u64>) -> Result<KeyName, Refusal> {
    let extent = &granted.extent;
    if part.map_or_else(|| extent.pinnable().is_none(), |part| extent.pinnable_part(part).is_none()) {
        return Err(not_pinnable());
    }
    Ok(KeyName {
        part,
        region_id: Arc::clone(&granted.extent.region_id),
        index: granted.extent.index,
        generation: granted.generation,
        // The lender must see the bytes that it is to forward.
        writable: granted.rights.can_write() && !granted.rights.is_forwarded() && part.is_none(),
    })
}

fn not_pinnable() -> Refusal {
    Refusal::new(Code::NotSupported, "this memory is not always fully resident, so it is reached over TCP only")
}

/// Call it while holding the table's lock: the thread that ends a right takes that lock afterwards.
fn still_allowed(granted: &Granted) -> Result<(), Refusal> {
    if granted.extent.is_released() {
        return Err(Refusal::new(Code::ExtentLost, "the extent was released meanwhile"));
    }
    granted.extent.gate.enter(granted.generation).map(drop)
}

fn session_of<'a>(state: &'a mut Entries, session: u64, sender: &str) -> Result<&'a mut Session, Refusal> {
    state
        .sessions
        .get_mut(&session)
        .filter(|known| known.sender == sender)
        .ok_or_else(|| Refusal::new(Code::UnknownHandle, "this session is closed; reconnect"))
}

fn end(state: &mut Entries, session: u64, now: Instant) {
    let Some(mut ended) = state.sessions.remove(&session) else { return };
    ended.queue_pair.fail();
    drop(ended.queue_pair);
    let still_held: HashSet<_> =
        state.sessions.values().flat_map(|other| &other.holds).map(|held| &held.name).collect();
    for hold in ended.holds {
        if !still_held.contains(&hold.name)
            && let Some(key) = state.keys.get_mut(&hold.name)
        {
            key.unheld_since = Some(now);
        }
    }
}

fn forget_all(state: &mut Entries) {
    // End the queue pairs first, so that no peer is still reading the memory.
    state.sessions.clear();
    if !state.keys.is_empty() {
        state.keys.clear();
        state.version += 1;
    }
}
