//! Finds, reads and stores the blocks of one cache, at all of its lenders at once. Any trouble with a lender is a miss.
//!
//! [`Placement`] says which lender has a key. A lender that fails or is late is not asked for a while; calls do not prolong
//! that. A block that cannot change is also looked for where its key belonged earlier, so a lender that joins does not
//! break the prefixes that the others hold.
//!
//! A value that can change has one lender at a time. After its key has moved, clients with the earlier list may still use
//! the earlier lender. So the key is neither written nor read until that lender has confirmed the new epoch, from when on
//! it refuses those clients, or until their leases have ended.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::{MutexExt, RwLockExt};
use weft_sys::memory::Span;
use weft_sys::scoped_workers::Workers;
use weft_wire::{CacheHead, CacheOperation, Code};

use super::LEASE;
use super::call::{Call, Wanted};
use super::placement::{EARLIER_HOMES_MAX, EarlierWeights, Location, Placement};
use crate::{ConnectOptions, Identity, TcpLane, TransportError};

/// How long a lender that failed is left alone.
const REST: Duration = Duration::from_secs(2);
/// Added to other clients' leases, for the delay of the log and for clocks that run at different rates.
const LEASE_MARGIN: Duration = Duration::from_secs(1);
/// Most idle connections to one lender: one for each thread of a busy program.
const IDLE_LANES_MAX: usize = 16;
/// The speed that is assumed before one was measured, in bytes a second: that of 100 Mbit/s.
const SPEED_FIRST: f64 = 1e7;
/// Smaller transfers say little about the speed.
const MEASURED_BYTES_MIN: u64 = 1 << 20;

/// A machine that holds a part of the cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheLender {
    /// The node's id.
    pub node: String,
    /// Its data port; `None` if its host has no address. It keeps its keys then, because all clients must agree on them.
    pub address: Option<SocketAddr>,
    /// It gets keys in proportion to this.
    pub weight: u64,
    /// How much of the cache it may hold.
    pub share_bytes: u64,
}

/// How old a list of lenders is.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListAge {
    /// At least this long ago, its epoch began. Epochs are times in milliseconds, which also dates the earlier lists.
    pub epoch: Duration,
    /// At most this long ago, the coordinator confirmed it.
    pub confirmation: Duration,
}

/// A key, and the memory of its block. Look-ups have none.
#[derive(Clone, Copy)]
pub struct KeyedSpan<'a> {
    /// At most [`weft_wire::KEY_BYTES_MAX`] bytes.
    pub key: &'a [u8],
    /// The caller keeps it valid during the call.
    pub span: Span,
}

/// The connections to a lender, and how it has behaved. They outlast changes of its weight.
struct Contact {
    idle: Vec<TcpLane>,
    rests_until: Option<Instant>,
    bytes_per_s: f64,
    /// The code and the message of the last error, until a request succeeds.
    trouble: Option<(&'static str, String)>,
    /// The cache and the epoch of the last request that succeeded.
    told: (u64, u64),
}

struct Home {
    lender: CacheLender,
    contact: Arc<Mutex<Contact>>,
}

/// One answer of the coordinator.
pub(super) struct Lenders {
    cache: u64,
    homes: Vec<Home>,
    placement: Placement,
    learned_at: Instant,
    /// At `learned_at`.
    age: ListAge,
}

/// How a call's requests are made.
#[derive(Clone, Copy, Default)]
pub(super) struct Mode {
    pub lasts_ms: u64,
    pub flags: u64,
    /// Whether it runs in the background, and may take as long as connecting does.
    pub is_patient: bool,
}

impl Mode {
    pub fn with(flags: u64) -> Self {
        Self { flags, ..Self::default() }
    }
}

/// Does the last blocks of a list at one lender, and returns a result for each that it did.
pub(super) trait Step<T>: Fn(&mut Call<'_>, &[Wanted<'_>]) -> Result<Vec<T>, TransportError> + Sync {}
impl<T, F: Fn(&mut Call<'_>, &[Wanted<'_>]) -> Result<Vec<T>, TransportError> + Sync> Step<T> for F {}

/// The client of one cache. Threads may share it.
pub struct CacheClient {
    identity: Identity,
    options: ConnectOptions,
    /// How long a lender may take to begin an answer.
    timeout: Duration,
    lenders: RwLock<Arc<Lenders>>,
    is_outdated: AtomicBool,
    workers: Workers,
}

impl CacheClient {
    /// A client without lenders, for which everything is a miss.
    pub fn new(identity: Identity, options: ConnectOptions, timeout: Duration) -> Self {
        let none = Lenders {
            cache: 0,
            homes: Vec::new(),
            placement: Placement::default(),
            learned_at: clock::now(),
            age: ListAge::default(),
        };
        let lenders = RwLock::new(Arc::new(none));
        Self { identity, options, timeout, lenders, is_outdated: AtomicBool::new(false), workers: Workers::default() }
    }

    /// Uses these lenders from now on. They have had the keys since `epoch`; `earlier` has the lists before, newest first.
    pub fn set_lenders(
        &self,
        cache: u64,
        lenders: Vec<CacheLender>,
        epoch: u64,
        earlier: &[EarlierWeights],
        age: ListAge,
    ) {
        let placement = Placement::new(lenders.iter().map(|one| (one.node.as_str(), one.weight)), epoch, earlier);
        let mut known = self.lenders.write_unpoisoned();
        let home = |lender: CacheLender| {
            let is_same = |old: &&Home| (&old.lender.node, old.lender.address) == (&lender.node, lender.address);
            let old = known.homes.iter().find(is_same);
            Home { contact: old.map_or_else(Contact::new, |old| Arc::clone(&old.contact)), lender }
        };
        let homes = lenders.into_iter().map(home).collect();
        *known = Arc::new(Lenders { cache, homes, placement, learned_at: clock::now(), age });
        self.is_outdated.store(false, Ordering::Relaxed);
    }

    /// Whether a lender has refused a request because the cache was cleared or has other lenders by now.
    pub fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::Relaxed)
    }

    /// Connects to lenders that have no idle connection, and tells each the epoch, with more time than a call has. For a
    /// background thread. Returns the node, the error's code and its message for each lender that fails.
    pub fn connect(&self) -> Vec<(String, &'static str, String)> {
        let lenders = self.lenders();
        let is_lacking = |home: &&Home| !lenders.is_told(home) || home.contact.lock_unpoisoned().idle.is_empty();
        let troubles = self.workers.map(lenders.homes.iter().filter(is_lacking).collect(), |home| {
            self.call(&lenders, home, Mode { is_patient: true, ..Mode::default() }, |call| call.counts());
            let (code, message) = home.contact.lock_unpoisoned().trouble.clone()?;
            Some((home.lender.node.clone(), code, message))
        });
        troubles.into_iter().flatten().collect()
    }

    /// Has the lenders refuse further requests for the cache's id, from every client. Returns whether all of them do.
    pub fn retire(&self) -> bool {
        let (lenders, mode) = (self.lenders(), Mode { is_patient: true, ..Mode::default() });
        let retire = |home| self.call(&lenders, home, mode, |call| call.retire()).is_some();
        self.workers.map(lenders.homes.iter().collect(), retire).into_iter().all(|has_retired| has_retired)
    }

    /// The size of each block that is there. With `is_strict`, no block counts that may have been replaced elsewhere.
    pub fn sizes(&self, blocks: &[KeyedSpan<'_>], is_strict: bool) -> Vec<Option<u64>> {
        let flags = if is_strict { CacheHead::STRICT } else { 0 };
        self.look_up(blocks, flags, |call, blocks| call.sizes(CacheOperation::Find, blocks))
    }

    /// As [`sizes`](Self::sizes) with `is_strict`, for a caller that reads the blocks next. Only that read counts a hit.
    pub fn sizes_to_read(&self, blocks: &[KeyedSpan<'_>]) -> Vec<Option<u64>> {
        let flags = CacheHead::STRICT | CacheHead::UNCOUNTED_HITS;
        self.look_up(blocks, flags, |call, blocks| call.sizes(CacheOperation::Find, blocks))
    }

    /// Marks blocks as used, without counting hits or misses.
    pub fn touch(&self, blocks: &[KeyedSpan<'_>]) {
        let flags = CacheHead::UNCOUNTED_HITS | CacheHead::UNCOUNTED_MISSES;
        self.look_up(blocks, flags, |call, blocks| call.sizes(CacheOperation::Find, blocks));
    }

    /// Fills the memory of each block that is there with this size. That of a miss may be overwritten too. `is_strict` is
    /// as for [`sizes`](Self::sizes).
    pub fn get(&self, blocks: &[KeyedSpan<'_>], is_strict: bool) -> Vec<bool> {
        self.look_up(blocks, if is_strict { CacheHead::STRICT } else { 0 }, |call, blocks| call.get(blocks))
    }

    /// Removes blocks, and returns the size of each that was there.
    pub fn remove(&self, blocks: &[KeyedSpan<'_>]) -> Vec<Option<u64>> {
        let lenders = self.lenders();
        let locations = lenders.locations(blocks);
        let earlier = self.remove_from_earlier_homes(&lenders, blocks, &locations);
        let step = |call: &mut Call<'_>, blocks: &[Wanted<'_>]| call.sizes(CacheOperation::Drop, blocks);
        let removed = self.at_lenders(&lenders, at_homes(blocks, &locations), Mode::with(CacheHead::STRICT), &step);
        removed.into_iter().zip(earlier).map(|(at_home, elsewhere)| at_home.or(elsewhere)).collect()
    }

    /// Stores the blocks that are not there. Returns for each whether it is there now, or another writer brings it.
    pub fn put(&self, blocks: &[KeyedSpan<'_>], lasts_ms: u64) -> Vec<bool> {
        let (lenders, mode) = (self.lenders(), Mode { lasts_ms, ..Mode::default() });
        let step = |call: &mut Call<'_>, blocks: &[Wanted<'_>]| call.put(blocks, false);
        self.at_lenders(&lenders, at_homes(blocks, &lenders.locations(blocks)), mode, &step)
    }

    /// Stores blocks in place of those that are there. Returns for each whether it was stored.
    pub fn replace(&self, blocks: &[KeyedSpan<'_>], lasts_ms: u64) -> Vec<bool> {
        let (lenders, mode) = (self.lenders(), Mode { lasts_ms, ..Mode::with(CacheHead::STRICT) });
        let locations = self.exclusive_locations(&lenders, blocks);
        self.remove_from_earlier_homes(&lenders, blocks, &locations);
        let step = |call: &mut Call<'_>, blocks: &[Wanted<'_>]| call.put(blocks, true);
        self.at_lenders(&lenders, at_homes(blocks, &locations), mode, &step)
    }

    /// Each lender's counts in the order of [`crate::CacheCounts::to_array`], or why it did not answer.
    pub fn counts(&self) -> Vec<(String, Result<Vec<u64>, String>)> {
        let lenders = self.lenders();
        self.workers.map(lenders.homes.iter().collect(), |home| {
            let counts = self.call(&lenders, home, Mode::default(), |call| call.counts());
            let trouble = || home.contact.lock_unpoisoned().trouble.clone().unwrap_or_default().1;
            (home.lender.node.clone(), counts.ok_or_else(trouble))
        })
    }

    pub(super) fn lenders(&self) -> Arc<Lenders> {
        Arc::clone(&self.lenders.read_unpoisoned())
    }

    /// Asks each key's lender, and then its earlier ones about the misses. A miss is `T`'s default.
    pub(super) fn look_up<T: Clone + Default + PartialEq + Send>(
        &self,
        blocks: &[KeyedSpan<'_>],
        flags: u64,
        step: impl Fn(&mut Call<'_>, &[Wanted<'_>]) -> Result<Vec<T>, TransportError> + Sync,
    ) -> Vec<T> {
        let lenders = self.lenders();
        let is_strict = flags & CacheHead::STRICT != 0;
        let mut locations =
            if is_strict { self.exclusive_locations(&lenders, blocks) } else { lenders.locations(blocks) };
        if lenders.has_lapsed() {
            locations.iter_mut().flatten().for_each(|location| location.since = u64::MAX);
        }
        let mut results = self.at_lenders(&lenders, at_homes(blocks, &locations), Mode::with(flags), &step);
        for round in (0..EARLIER_HOMES_MAX).filter(|_| !is_strict) {
            let missed = at_earlier_homes(blocks, &locations, round).zip(&results);
            let missed: Vec<_> = missed.map(|(wanted, result)| wanted.filter(|_| *result == T::default())).collect();
            if missed.iter().all(Option::is_none) {
                break;
            }
            let found = self.at_lenders(&lenders, missed, Mode::with(flags | CacheHead::UNCOUNTED_MISSES), &step);
            results.iter_mut().zip(found).filter(|(_, one)| *one != T::default()).for_each(|(old, one)| *old = one);
        }
        results
    }

    /// The location of each key that no client can use at another lender.
    fn exclusive_locations(&self, lenders: &Lenders, blocks: &[KeyedSpan<'_>]) -> Vec<Option<Location>> {
        if lenders.has_lapsed() {
            return blocks.iter().map(|_| None).collect();
        }
        let mut locations = lenders.locations(blocks);
        let Some(leased_from) = lenders.oldest_leased_epoch() else { return locations };
        let is_fenced = |home: Option<usize>| {
            home.map(|home| &lenders.homes[home]).is_some_and(|home| {
                lenders.is_told(home) || self.call(lenders, home, Mode::default(), |call| call.counts()).is_some()
            })
        };
        for (location, block) in locations.iter_mut().zip(blocks) {
            if !lenders.placement.recent_homes(block.key, leased_from).all(is_fenced) {
                *location = None;
            }
        }
        locations
    }

    fn remove_from_earlier_homes(
        &self,
        lenders: &Lenders,
        blocks: &[KeyedSpan<'_>],
        locations: &[Option<Location>],
    ) -> Vec<Option<u64>> {
        let mut sizes = vec![None; blocks.len()];
        let step = |call: &mut Call<'_>, blocks: &[Wanted<'_>]| call.sizes(CacheOperation::Drop, blocks);
        for round in 0..EARLIER_HOMES_MAX {
            let removed = self.at_lenders(lenders, at_earlier_homes(blocks, locations, round), Mode::default(), &step);
            sizes.iter_mut().zip(removed).for_each(|(size, one)| *size = size.or(one));
        }
        sizes
    }

    /// Runs `step` at each lender until it has done all blocks that name this lender. The others get `T`'s default.
    pub(super) fn at_lenders<'a, T: Clone + Default + Send>(
        &self,
        lenders: &Lenders,
        blocks: impl IntoIterator<Item = Option<(usize, Wanted<'a>)>>,
        mode: Mode,
        step: &impl Step<T>,
    ) -> Vec<T> {
        let (mut groups, mut homes) = (vec![Vec::new(); lenders.homes.len()], Vec::new());
        for block in blocks {
            homes.push(block.map(|(home, _)| home));
            block.into_iter().for_each(|(home, wanted)| groups[home].push(wanted));
        }
        let at_home = |home: usize| {
            let (mut left, mut reversed) = (&groups[home][..], Vec::new());
            while !left.is_empty()
                && let Some(done) = self.call(lenders, &lenders.homes[home], mode, |call| step(call, left))
            {
                left = &left[..left.len() - done.len()];
                reversed.extend(done.into_iter().rev());
            }
            reversed.resize(groups[home].len(), T::default());
            (home, reversed)
        };
        let used = (0..groups.len()).filter(|home| !groups[*home].is_empty()).collect();
        let mut results = vec![Vec::new(); groups.len()];
        self.workers.map(used, at_home).into_iter().for_each(|(home, reversed)| results[home] = reversed);
        homes.into_iter().map(|home| home.and_then(|home| results[home].pop()).unwrap_or_default()).collect()
    }

    /// Runs one request at a lender; `None` if the lender rests or fails.
    fn call<T>(
        &self,
        lenders: &Lenders,
        home: &Home,
        mode: Mode,
        request: impl Fn(&mut Call<'_>) -> Result<T, TransportError>,
    ) -> Option<T> {
        let (began, timeout) = (clock::now(), if mode.is_patient { self.options.timeout } else { self.timeout });
        let (idle, bytes_per_s) = {
            let mut contact = home.contact.lock_unpoisoned();
            if !mode.is_patient && contact.rests_until.is_some_and(|until| began < until) {
                return None;
            }
            (contact.idle.pop(), contact.bytes_per_s)
        };
        let (cache, epoch, Mode { lasts_ms, flags, .. }) = (lenders.cache, lenders.placement.epoch(), mode);
        let head = CacheHead { cache, share_bytes: home.lender.share_bytes, lasts_ms, epoch, flags };
        let over = |mut lane: TcpLane, is_new: bool| {
            let mut call = Call { lane: &mut lane, head, deadline: began + timeout, bytes_per_s, moved_bytes: 0 };
            if is_new {
                call.present_grant(&self.identity)?;
            }
            let (result, moved_bytes) = (request(&mut call)?, call.moved_bytes);
            Ok((result, moved_bytes, lane))
        };
        let anew = || over(self.new_lane(home, timeout.saturating_sub(clock::since(began)))?, true);
        // The lender may have closed an idle connection, or was restarted.
        let outcome = match idle.map(|lane| over(lane, false)) {
            Some(Err(error)) if !is_outdated(&error) && clock::since(began) < timeout => anew(),
            tried => tried.unwrap_or_else(anew),
        };
        if outcome.as_ref().is_err_and(is_outdated) {
            self.is_outdated.store(true, Ordering::Relaxed);
            return None;
        }
        let mut contact = home.contact.lock_unpoisoned();
        let (result, moved_bytes, lane) = outcome.inspect_err(|error| contact.rest(error)).ok()?;
        (contact.trouble, contact.told) = (None, (cache, epoch));
        if moved_bytes >= MEASURED_BYTES_MIN {
            contact.bytes_per_s = f64::midpoint(bytes_per_s, moved_bytes as f64 / clock::since(began).as_secs_f64());
        }
        if contact.idle.len() < IDLE_LANES_MAX {
            contact.idle.push(lane);
        }
        Some(result)
    }

    fn new_lane(&self, home: &Home, timeout: Duration) -> Result<TcpLane, TransportError> {
        let Some(address) = home.lender.address else {
            let cause = std::io::Error::other("its host name does not resolve");
            return Err(TransportError::Unreachable { peer: home.lender.node.clone(), cause });
        };
        let options = ConnectOptions { timeout: timeout.max(Duration::from_millis(1)), ..self.options.clone() };
        TcpLane::connect(address, &home.lender.node, &self.identity, &options)
    }
}

impl Lenders {
    pub(super) fn locations(&self, blocks: &[KeyedSpan<'_>]) -> Vec<Option<Location>> {
        blocks.iter().map(|block| self.placement.place(block.key)).collect()
    }

    /// Whether other clients may have been writing to other lenders for too long.
    fn has_lapsed(&self) -> bool {
        self.age.confirmation + clock::since(self.learned_at) > LEASE
    }

    /// The time, as an epoch, of the oldest list that another client may still trust. `None` if that is this list.
    fn oldest_leased_epoch(&self) -> Option<u64> {
        let left = (LEASE + LEASE_MARGIN).checked_sub(self.age.epoch + clock::since(self.learned_at))?;
        Some(self.placement.epoch().saturating_sub(left.as_millis() as u64))
    }

    /// Whether a lender has accepted a request with this list's epoch.
    fn is_told(&self, home: &Home) -> bool {
        home.contact.lock_unpoisoned().told == (self.cache, self.placement.epoch())
    }
}

impl Contact {
    fn new() -> Arc<Mutex<Self>> {
        let contact =
            Self { idle: Vec::new(), rests_until: None, bytes_per_s: SPEED_FIRST, trouble: None, told: (0, 0) };
        Arc::new(Mutex::new(contact))
    }

    fn rest(&mut self, error: &TransportError) {
        self.idle.clear();
        (self.rests_until, self.bytes_per_s) = (Some(clock::now() + REST), SPEED_FIRST);
        self.trouble = Some((error.code(), error.to_string()));
    }
}

fn is_outdated(error: &TransportError) -> bool {
    matches!(error, TransportError::Refused { code: Code::StaleGeneration, .. })
}

pub(super) fn at_homes<'a>(
    blocks: &[KeyedSpan<'a>],
    locations: &[Option<Location>],
) -> impl Iterator<Item = Option<(usize, Wanted<'a>)>> {
    blocks.iter().zip(locations).map(|(&KeyedSpan { key, span }, location)| {
        location.as_ref().map(|location| (location.home, Wanted { key, span, since: location.since }))
    })
}

/// With the highest `since`, because the key no longer belongs there.
fn at_earlier_homes<'a>(
    blocks: &[KeyedSpan<'a>],
    locations: &[Option<Location>],
    round: usize,
) -> impl Iterator<Item = Option<(usize, Wanted<'a>)>> {
    blocks.iter().zip(locations).map(move |(&KeyedSpan { key, span }, location)| {
        Some((*location.as_ref()?.earlier_homes.get(round)?, Wanted { key, span, since: u64::MAX }))
    })
}
