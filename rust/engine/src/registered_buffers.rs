//! The memory of this process that peers may access: registrations, and adverts made from them.
//!
//! A registration says that a range may be shared. An advert shares one range, under a name of its own, so that it can
//! be withdrawn separately. What a transport keeps for a range (a network card's key, for example) belongs to a
//! *backing*: a registration inside an earlier one shares the smallest backing that contains it, and the last
//! registration to be released removes it.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use weft_cuda::GpuMemory;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Mapping, Span};
use weft_sys::pins::Exposed;
use weft_transport::{Identity, PageState, Pages, Store};
use weft_wire::Advert;

use crate::Failure;

/// Most adverts of one endpoint at a time; the server's table holds as many extents.
pub const ADVERTS_MAX: usize = 65_536;
/// Most registrations of one endpoint at a time.
pub const REGISTRATIONS_MAX: usize = 65_536;
/// How long a withdrawal waits for requests in progress, each of which is one system call.
const WITHDRAW_MAX: Duration = Duration::from_secs(2);

/// A transport that accesses memory without the server, and must stop before the memory is freed.
pub trait Withdraw: Send + Sync {
    /// Refuses all new access to the advert with this number. Returns whether no peer is inside any more.
    fn withdraw(&self, buffer: u64, timeout: Duration) -> bool;
}

struct Registration {
    span: Span,
    backing: u64,
    /// Marks a GPU's memory as such while it is registered.
    gpu: Option<GpuMemory>,
    /// By age, so that a release walks through memory in the order in which it was allocated.
    adverts: BTreeMap<u64, u64>,
}

struct Backing {
    base: usize,
    len: usize,
    users: usize,
}

struct Advertised {
    span: Span,
    writable: bool,
    expires_at_ms: u64,
    /// The registration it was made from, and its number there; `None` for a buffer lent for one transfer.
    registration: Option<(u64, u64)>,
    /// Marks memory that peers may write, for other parts of this process.
    _exposed: Option<Exposed>,
}

#[derive(Default)]
struct Table {
    registration_next: u64,
    backing_next: u64,
    registrations: HashMap<u64, Registration>,
    backings: HashMap<u64, Backing>,
    adverts: HashMap<u64, Advertised>,
    backings_made: u64,
    backings_shared: u64,
}

/// The table of registrations and adverts.
pub struct Memory {
    identity: Arc<Identity>,
    state: Mutex<Table>,
    others: Mutex<Vec<Arc<dyn Withdraw>>>,
    /// Memory that local peers may map, as long as its owner keeps it.
    lent: Mutex<Vec<Weak<Mapping>>>,
}

/// The contents of the table, in numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryCounts {
    /// Registrations.
    pub registrations: usize,
    /// Ranges for which transports keep something.
    pub backings: usize,
    /// Adverts.
    pub adverts: usize,
    /// Backings made so far.
    pub backings_made: u64,
    /// Registrations that found an existing backing.
    pub backings_shared: u64,
}

/// A range that a peer on this host may access without the server.
#[derive(Clone, Copy, Debug)]
pub struct Reachable {
    /// The memory.
    pub span: Span,
    /// Whether it may be written.
    pub writable: bool,
    /// When the right expires.
    pub expires_at_ms: u64,
}

struct Buffer {
    span: Span,
    is_on_gpu: bool,
}

impl Pages for Buffer {
    fn state(&self, _page: u64) -> PageState {
        PageState::Present
    }

    fn span(&self) -> Span {
        self.span
    }

    fn is_on_gpu(&self) -> bool {
        self.is_on_gpu
    }

    fn is_plain(&self) -> bool {
        true
    }
}

impl Memory {
    /// An empty table for this incarnation of the process.
    pub fn new(identity: Arc<Identity>) -> Self {
        Self { identity, state: Mutex::default(), others: Mutex::default(), lent: Mutex::default() }
    }

    /// Lets local peers map `mapping`, once they have a grant for it.
    pub fn lend(&self, mapping: &Arc<Mapping>) {
        let mut lent = self.lent.lock_unpoisoned();
        lent.retain(|known| known.strong_count() > 0);
        lent.push(Arc::downgrade(mapping));
    }

    /// The mapping that contains `span`, if local peers may map it, and the offset in it.
    pub fn lent(&self, span: Span) -> Option<(Arc<Mapping>, u64)> {
        let lent = self.lent.lock_unpoisoned();
        let found = lent
            .iter()
            .filter_map(Weak::upgrade)
            .find(|mapping| mapping.lent().is_some() && contains(mapping.base() as usize, mapping.len(), span))?;
        let offset = span.base() as usize - found.base() as usize;
        Some((found, offset as u64))
    }

    /// Adds a transport that must be asked before memory is freed, besides the server.
    pub fn add_withdrawer(&self, other: Arc<dyn Withdraw>) {
        self.others.lock_unpoisoned().push(other);
    }

    /// Removes all of these transports, because they have ended.
    pub fn clear_withdrawers(&self) {
        self.others.lock_unpoisoned().clear();
    }

    /// Registers `span`, which must stay mapped until [`Memory::release`]. Registration numbers are never reused.
    ///
    /// # Errors
    /// `bad_argument` for zero bytes, `too_large` if the table is full.
    pub fn register(&self, span: Span) -> Result<u64, Failure> {
        if span.is_empty() {
            return Err(Failure::argument("a registration needs at least one byte"));
        }
        let mut state = self.state.lock_unpoisoned();
        if state.registrations.len() == REGISTRATIONS_MAX {
            return Err(Failure::new(
                "too_large",
                "",
                format!("{REGISTRATIONS_MAX} buffers are already registered; release some"),
            ));
        }
        let backing = state.back(span);
        state.registration_next += 1;
        let number = state.registration_next;
        state.registrations.insert(number, Registration { span, backing, gpu: None, adverts: BTreeMap::new() });
        Ok(number)
    }

    /// Keeps the mark that a registration's memory is a GPU's, as long as the registration.
    pub fn mark_gpu(&self, registration: u64, gpu: GpuMemory) {
        if let Some(found) = self.state.lock_unpoisoned().registrations.get_mut(&registration) {
            found.gpu = Some(gpu);
        }
    }

    /// The memory of a registration.
    ///
    /// # Errors
    /// `unknown_handle` if it was released or never existed.
    pub fn span(&self, registration: u64) -> Result<Span, Failure> {
        let state = self.state.lock_unpoisoned();
        state.registrations.get(&registration).map(|found| found.span).ok_or_else(|| unknown(registration))
    }

    /// Lets peers access `length` bytes at `offset` of a registration until `expires_at_ms`.
    ///
    /// # Errors
    /// `unknown_handle`, `out_of_range`, or `too_large` if the table is full.
    pub fn advertise(
        &self,
        store: &Store,
        registration: u64,
        offset: u64,
        length: u64,
        writable: bool,
        expires_at_ms: u64,
    ) -> Result<Advert, Failure> {
        let part = {
            let state = self.state.lock_unpoisoned();
            let found = state.registrations.get(&registration).ok_or_else(|| unknown(registration))?;
            let part = usize::try_from(offset)
                .ok()
                .zip(usize::try_from(length).ok())
                .filter(|(_, length)| *length > 0)
                .and_then(|(offset, length)| found.span.part(offset, length));
            part.ok_or_else(|| {
                let end = offset.saturating_add(length);
                let size = found.span.len();
                Failure::new(
                    "out_of_range",
                    "",
                    format!("bytes {offset}..{end} are not inside registration {registration}, which has {size} bytes"),
                )
            })?
        };
        let advert = self.serve(store, part, writable, expires_at_ms)?;
        let mut state_guard = self.state.lock_unpoisoned();
        let state = &mut *state_guard;
        if let Some((found, advertised)) =
            state.registrations.get_mut(&registration).zip(state.adverts.get_mut(&advert.buffer))
        {
            let number = found.adverts.last_key_value().map_or(0, |(last, _)| last + 1);
            found.adverts.insert(number, advert.buffer);
            advertised.registration = Some((registration, number));
            return Ok(advert);
        }
        drop(state_guard);
        // The registration was released in between, so withdraw the new advert.
        self.withdraw(store, advert.buffer)?;
        Err(unknown(registration))
    }

    /// Lets peers access `span` without a registration, for a buffer lent for one transfer.
    ///
    /// # Errors
    /// `too_large` if the table is full.
    pub fn serve(&self, store: &Store, span: Span, writable: bool, expires_at_ms: u64) -> Result<Advert, Failure> {
        let buffer = weft_sys::random::number()
            .map_err(|error| Failure::new("internal", "", format!("cannot get random bytes: {error}")))?;
        {
            let mut state = self.state.lock_unpoisoned();
            if state.adverts.len() == ADVERTS_MAX || state.adverts.contains_key(&buffer) {
                return Err(Failure::new(
                    "too_large",
                    "",
                    format!("{ADVERTS_MAX} adverts are already active; withdraw some, or advertise larger ranges"),
                ));
            }
            let exposed = writable.then(Exposed::new);
            let advertised = Advertised { span, writable, expires_at_ms, registration: None, _exposed: exposed };
            state.adverts.insert(buffer, advertised);
        }
        if let Err(refusal) =
            store.serve(&Advert::region_id(buffer), 0, Arc::new(Buffer { span, is_on_gpu: weft_cuda::holds(span) }))
        {
            self.state.lock_unpoisoned().adverts.remove(&buffer);
            return Err(Failure::refused(&self.identity.name, &refusal));
        }
        let grant =
            self.identity.keyring.mint(&Advert::grant_for(self.identity.cluster_id, buffer, writable, expires_at_ms));
        Ok(Advert {
            buffer,
            incarnation: self.identity.incarnation,
            size_bytes: span.len() as u64,
            writable,
            owner: self.identity.name.clone(),
            grant: grant.into(),
            extent: None,
        })
    }

    /// The memory of an advert; `None` if it was withdrawn.
    pub fn reachable(&self, buffer: u64) -> Option<Reachable> {
        let state = self.state.lock_unpoisoned();
        state.adverts.get(&buffer).map(|found| Reachable {
            span: found.span,
            writable: found.writable,
            expires_at_ms: found.expires_at_ms,
        })
    }

    /// Withdraws an advert. When this returns, no peer can access its range. An unknown advert counts as withdrawn.
    ///
    /// # Errors
    /// `busy` if a peer was still inside after two seconds: the memory must not be freed.
    pub fn withdraw(&self, store: &Store, buffer: u64) -> Result<(), Failure> {
        self.withdraw_within(store, buffer, WITHDRAW_MAX)
    }

    /// Like `withdraw`, with a shorter wait. New access is refused in either case, and it may be called again.
    ///
    /// # Errors
    /// `busy` if a peer was still inside at the end of `timeout`.
    pub fn withdraw_within(&self, store: &Store, buffer: u64, timeout: Duration) -> Result<(), Failure> {
        let region = Advert::region_id(buffer);
        // Raise the gate above every grant first: this waits for requests already admitted, and admits no more.
        let mut out = store.raise_generation(&region, u64::MAX, timeout);
        let others = self.others.lock_unpoisoned().clone();
        for other in others {
            out &= other.withdraw(buffer, timeout);
        }
        if !out {
            return Err(Failure {
                temporary: true,
                ..Failure::new(
                    "busy",
                    &self.identity.name,
                    "a peer is still accessing this buffer; keep its memory valid, and release it again later",
                )
            });
        }
        store.release(&region, 0);
        let mut state = self.state.lock_unpoisoned();
        let withdrawn = state.adverts.remove(&buffer);
        if let Some((registration, number)) = withdrawn.and_then(|advertised| advertised.registration)
            && let Some(found) = state.registrations.get_mut(&registration)
        {
            found.adverts.remove(&number);
        }
        Ok(())
    }

    /// Releases a registration: withdraws its adverts. When this returns, only the caller uses its memory.
    ///
    /// # Errors
    /// `unknown_handle`, or `busy` as [`Memory::withdraw`]; the registration then stays.
    pub fn release(&self, store: &Store, registration: u64) -> Result<(), Failure> {
        let adverts: Vec<u64> = {
            let state = self.state.lock_unpoisoned();
            let found = state.registrations.get(&registration).ok_or_else(|| unknown(registration))?;
            found.adverts.values().copied().collect()
        };
        for advert in adverts {
            self.withdraw(store, advert)?;
        }
        let mut state = self.state.lock_unpoisoned();
        let Some(found) = state.registrations.remove(&registration) else { return Err(unknown(registration)) };
        if let Some(backing) = state.backings.get_mut(&found.backing) {
            backing.users -= 1;
            if backing.users == 0 {
                state.backings.remove(&found.backing);
            }
        }
        Ok(())
    }

    /// The registration that contains `span`, the smallest if there are several.
    pub fn containing(&self, span: Span) -> Option<u64> {
        let state = self.state.lock_unpoisoned();
        state
            .registrations
            .iter()
            .filter(|(_, found)| contains(found.span.base() as usize, found.span.len(), span))
            .min_by_key(|(_, found)| found.span.len())
            .map(|(number, _)| *number)
    }

    /// The contents of the table, in numbers.
    pub fn counts(&self) -> MemoryCounts {
        let state = self.state.lock_unpoisoned();
        MemoryCounts {
            registrations: state.registrations.len(),
            backings: state.backings.len(),
            adverts: state.adverts.len(),
            backings_made: state.backings_made,
            backings_shared: state.backings_shared,
        }
    }
}

impl Table {
    /// The backing for `span`: the smallest that contains it, or a new one.
    fn back(&mut self, span: Span) -> u64 {
        let found = self
            .backings
            .iter()
            .filter(|(_, backing)| contains(backing.base, backing.len, span))
            .min_by_key(|(_, backing)| backing.len)
            .map(|(number, _)| *number);
        if let Some(number) = found {
            self.backings.get_mut(&number).expect("found just now").users += 1;
            self.backings_shared += 1;
            return number;
        }
        self.backing_next += 1;
        self.backings_made += 1;
        self.backings.insert(self.backing_next, Backing { base: span.base() as usize, len: span.len(), users: 1 });
        self.backing_next
    }
}

fn contains(base: usize, len: usize, span: Span) -> bool {
    let start = span.base() as usize;
    start >= base && start - base <= len && span.len() <= len - (start - base)
}

fn unknown(registration: u64) -> Failure {
    Failure::new("unknown_handle", "", format!("registration {registration} was released, or never existed"))
}
