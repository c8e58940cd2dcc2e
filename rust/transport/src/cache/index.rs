//! A lender's caches: which block has which key, and which leaves next.
//!
//! Each cache has a share that its clients name, and all together have a limit that the node sets. When either is
//! reached, the block that was unused for longest leaves: of that cache, or of all. Of the blocks of one request,
//! the last counts as the least recently used, because a prompt's later blocks are useless without the earlier ones.
//! Blocks of datasets first pass an [`Admission`].
//!
//! Each block records the epoch in which it was last known to be current. If its key has belonged to another lender
//! since, a newer value may have been written there, so a block that can change is then a miss.

use std::collections::{HashMap, VecDeque};
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lru::LruCache;
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::trim_heap;
use weft_wire::{BlockName, CLAIMED, CacheHead, Code, Refusal};

use super::admission::{Admission, PASSING_PART};
use super::claims::Claims;
use super::pages::{Block, Pages, footprint};

/// Most caches of one lender. A coordinator has fewer.
const CACHES_MAX: usize = 1024;
/// How long an earlier epoch or a retired id is refused: twice the longest lease of any release's clients. It is not
/// forever, because both become valid again if the coordinator's log is restored from a backup.
const FENCED: Duration = Duration::from_secs(240);
/// The shortest time between two runs of [`Caches::tidy`], which may scan an index.
const TIDY_PAUSE: Duration = Duration::from_secs(1);

/// What a lender holds of a cache, and what has happened to it since the lender started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheCounts {
    /// Blocks that can be read.
    pub blocks: u64,
    /// The memory that they take.
    pub used_bytes: u64,
    /// Keys that were asked for and found.
    pub hits: u64,
    /// Keys that were asked for and not found.
    pub misses: u64,
    /// Blocks that were stored.
    pub stores: u64,
    /// Blocks that left to make room.
    pub evictions: u64,
    /// How long the next block to leave has been unused.
    pub oldest_ms: u64,
    /// What clients have read from the sources of datasets.
    pub source_bytes: u64,
}

impl CacheCounts {
    /// The counts in the order of the wire.
    pub fn to_array(self) -> [u64; 8] {
        let Self { blocks, used_bytes, hits, misses, stores, evictions, oldest_ms, source_bytes } = self;
        [blocks, used_bytes, hits, misses, stores, evictions, oldest_ms, source_bytes]
    }
}

struct Entry {
    block: Arc<Block>,
    used_at: Instant,
    expires_at: Option<Instant>,
    /// The last epoch in which the block was known to be current; 0 if its writer had none.
    epoch: u64,
    /// Whether its key may get other values.
    is_mutable: bool,
}

struct Cache {
    entries: LruCache<Box<[u8]>, Entry>,
    /// The reserved keys, each with the number of its newest reservation, and the memory that all reservations take.
    coming: HashMap<Box<[u8]>, u64>,
    coming_bytes: usize,
    counts: CacheCounts,
    /// The first epoch that a client named. Blocks without an epoch count as stored in it.
    first_epoch: u64,
    /// The newest epoch, and when a client last named it.
    newest_epoch: (u64, Instant),
    /// No block expires before this.
    next_expiry: Option<Instant>,
    /// The most entries since the index last shrank.
    peak_len: usize,
    admission: Admission,
    claims: Claims,
}

impl Cache {
    fn new() -> Self {
        Self {
            entries: LruCache::unbounded(),
            coming: HashMap::new(),
            coming_bytes: 0,
            counts: CacheCounts::default(),
            first_epoch: 0,
            newest_epoch: (0, clock::now()),
            next_expiry: None,
            peak_len: 0,
            admission: Admission::new(),
            claims: Claims::default(),
        }
    }

    /// The entry of a key, which counts as used.
    fn touch(&mut self, key: &[u8], now: Instant) -> Option<&mut Entry> {
        let entry = self.entries.get_mut(key)?;
        entry.used_at = now;
        if entry.expires_at.is_some_and(|at| at <= now) {
            self.remove(key);
            return None;
        }
        // The block that was just used is the first; this saves hashing the key again.
        self.entries.iter_mut().next().map(|(_, entry)| entry)
    }

    /// As [`touch`](Self::touch), unless the key may have got another value elsewhere. With `is_strict`, every key may.
    fn touch_current(&mut self, name: BlockName<'_>, epoch: u64, is_strict: bool, now: Instant) -> Option<&mut Entry> {
        let (first_epoch, is_outdated) = (self.first_epoch, (1..self.newest_epoch.0).contains(&epoch));
        let entry = self.touch(name.key, now)?;
        let is_current = name.since <= if entry.epoch == 0 { first_epoch } else { entry.epoch };
        if is_current {
            entry.epoch = entry.epoch.max(epoch);
        }
        (if entry.is_mutable { is_current && !is_outdated } else { is_current || !is_strict }).then_some(entry)
    }

    fn note_expiry(&mut self, at: Option<Instant>) {
        self.next_expiry = self.next_expiry.into_iter().chain(at).min();
    }

    fn remove_expired(&mut self, now: Instant) {
        if self.next_expiry.is_some_and(|at| at <= now) {
            let expired = self.entries.iter().filter(|(_, entry)| entry.expires_at.is_some_and(|at| at <= now));
            for key in expired.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                self.remove(&key);
            }
            self.next_expiry = self.entries.iter().filter_map(|(_, entry)| entry.expires_at).min();
        }
    }

    /// Shrinks the index if it has lost half of its entries. Returns whether it did.
    fn shrink_index(&mut self) -> bool {
        let is_sparse = 2 * self.entries.len() < self.peak_len;
        if is_sparse {
            // The table is rebuilt only when its capacity changes.
            self.entries.resize(NonZeroUsize::new(usize::MAX - 1).expect("not 0"));
            self.entries.resize(NonZeroUsize::MAX);
            self.peak_len = self.entries.len();
        }
        is_sparse
    }

    fn evict_down_to(&mut self, bytes: u64) {
        while self.counts.used_bytes > bytes && self.evict().is_some() {}
    }

    /// Makes room within `capacity` for a block of a dataset. Returns whether it only passes.
    fn admit(&mut self, key: &[u8], bytes: u64, capacity: u64, now: Instant) -> bool {
        let taken = |cache: &Self| cache.counts.used_bytes + cache.coming_bytes as u64 + bytes;
        let can_keep =
            |cache: &Self| taken(cache) - cache.admission.passing_bytes <= capacity - capacity / PASSING_PART;
        if !can_keep(self) {
            let unused_since = self.admission.note_fetch(key, self.entries.len(), now);
            while !can_keep(self) && self.oldest().is_some_and(|used_at| Some(used_at) < unused_since) {
                self.evict();
            }
        }
        let is_kept = can_keep(self);
        if is_kept {
            self.admission.note_kept(key);
        }
        while taken(self) > capacity
            && let Some(oldest) = self.admission.oldest_passing()
        {
            self.remove(&oldest);
            self.counts.evictions += 1;
        }
        !is_kept
    }

    fn remove(&mut self, key: &[u8]) -> Option<u64> {
        let size = self.entries.pop(key)?.block.size;
        self.admission.note_removed(key);
        self.counts.used_bytes -= footprint(size) as u64;
        Some(size)
    }

    fn evict(&mut self) -> Option<()> {
        let (key, entry) = self.entries.pop_lru()?;
        self.admission.note_removed(&key);
        self.counts.used_bytes -= footprint(entry.block.size) as u64;
        self.counts.evictions += 1;
        Some(())
    }

    fn oldest(&self) -> Option<Instant> {
        self.entries.peek_lru().map(|(_, entry)| entry.used_at)
    }
}

/// All caches of a lender. They have no space until [`Caches::set_limit`] gives them some.
#[derive(Default)]
pub struct Caches {
    /// Locked before `pages`.
    by_id: Mutex<HashMap<u64, Cache>>,
    pages: Arc<Mutex<Pages>>,
    /// The ids of caches that were cleared or deleted, and when.
    retired: Mutex<VecDeque<(u64, Instant)>>,
    tidied_at: Mutex<Option<Instant>>,
    reservation_count: AtomicU64,
}

/// The answer to a writer.
pub(super) enum Reserved {
    /// The block under this key is there, or another writer brings it.
    There(Box<[u8]>),
    /// The writer may fill this block.
    Space(Reservation),
    NoSpace,
}

impl Caches {
    /// Sets how much memory all caches may take. What they have beyond it goes back to the kernel at once.
    pub fn set_limit(&self, limit_bytes: usize) {
        let mut caches = self.by_id.lock_unpoisoned();
        let mut pages = self.pages.lock_unpoisoned();
        // Blocks leave under the old limit, so that neighbours go back to the kernel together.
        let given_up_bytes = pages.limit_bytes() as i128 - limit_bytes as i128;
        drop(pages);
        self.make_room(&mut caches, given_up_bytes);
        pages = self.pages.lock_unpoisoned();
        pages.set_limit(limit_bytes);
    }

    /// Gives this much memory back, and takes no more until the next limit. Returns whether there was any.
    pub fn give_back(&self, bytes: usize) -> bool {
        let before_bytes = self.backed_bytes();
        self.set_limit(before_bytes.saturating_sub(bytes));
        self.backed_bytes() < before_bytes
    }

    /// The memory that the caches take.
    pub fn backed_bytes(&self) -> usize {
        self.pages.lock_unpoisoned().backed_bytes()
    }

    /// Signals `waker`, for as long as it exists, whenever [`backed_bytes`](Self::backed_bytes) rises from 0.
    pub fn signal_first_use(&self, waker: &Arc<SyncSender<()>>) {
        self.pages.lock_unpoisoned().first_use = Arc::downgrade(waker);
    }

    /// Removes the caches that are not to be kept, and frees their memory.
    pub fn retain(&self, keeps: impl Fn(u64) -> bool) {
        let removed: Vec<_> = self.by_id.lock_unpoisoned().extract_if(|id, _| !keeps(*id)).collect();
        if !removed.is_empty() {
            drop(removed);
            self.pages.lock_unpoisoned().release(0);
            trim_heap();
        }
    }

    /// Evicts blocks until a cache takes at most `share_bytes`.
    pub fn shrink(&self, id: u64, share_bytes: u64) {
        if let Some(cache) = self.by_id.lock_unpoisoned().get_mut(&id) {
            cache.evict_down_to(share_bytes);
        }
        self.pages.lock_unpoisoned().release(0);
    }

    /// Returns what is no longer needed to the kernel: expired blocks, free pages, and the free part of each index.
    pub fn tidy(&self) {
        let now = clock::now();
        {
            let mut tidied_at = self.tidied_at.lock_unpoisoned();
            if tidied_at.is_some_and(|at| now < at + TIDY_PAUSE) {
                return;
            }
            *tidied_at = Some(now);
        }
        let mut has_shrunk = false;
        for cache in self.by_id.lock_unpoisoned().values_mut() {
            cache.remove_expired(now);
            cache.claims.remove_expired(now);
            has_shrunk |= cache.shrink_index();
        }
        self.pages.lock_unpoisoned().release(0);
        if has_shrunk {
            trim_heap();
        }
    }

    /// Refuses later requests for a cache. The node removes it when the coordinator confirms that it is gone.
    pub(super) fn retire(&self, id: u64) {
        let mut retired = self.retired.lock_unpoisoned();
        if retired.len() == CACHES_MAX {
            retired.pop_front();
        }
        retired.push_back((id, clock::now()));
    }

    /// Notes a request's epoch.
    ///
    /// # Errors
    /// `StaleGeneration` if the client must ask the coordinator first.
    pub(super) fn admit(&self, head: CacheHead) -> Result<(), Refusal> {
        let now = clock::now();
        let is_retired = {
            let mut retired = self.retired.lock_unpoisoned();
            while retired.front().is_some_and(|(_, at)| *at + FENCED <= now) {
                retired.pop_front();
            }
            retired.iter().any(|(id, _)| *id == head.cache)
        };
        if is_retired {
            return Err(Refusal::new(Code::StaleGeneration, "this cache was cleared or deleted"));
        }
        if head.epoch == 0 {
            return Ok(());
        }
        let mut caches = self.by_id.lock_unpoisoned();
        let Some(cache) = open(&mut caches, head.cache) else { return Ok(()) };
        if cache.first_epoch == 0 {
            cache.first_epoch = head.epoch;
        }
        if head.epoch >= cache.newest_epoch.0 || cache.newest_epoch.1 + FENCED <= now {
            cache.newest_epoch = (head.epoch, now);
        } else if head.has(CacheHead::STRICT) {
            return Err(Refusal::new(Code::StaleGeneration, "the lenders of this cache have changed"));
        }
        Ok(())
    }

    /// The counts of each cache, by its id.
    pub fn counts(&self) -> HashMap<u64, CacheCounts> {
        let of = |cache: &Cache| CacheCounts {
            blocks: cache.entries.len() as u64,
            oldest_ms: cache.oldest().map_or(0, |at| clock::since(at).as_millis() as u64),
            ..cache.counts
        };
        self.by_id.lock_unpoisoned().iter().map(|(id, cache)| (*id, of(cache))).collect()
    }

    /// The block of each key, if it `fits` the size in the request.
    pub(super) fn find(
        &self,
        head: CacheHead,
        names: &[BlockName<'_>],
        fits: impl Fn(u64, &Block) -> bool,
    ) -> Vec<Option<Arc<Block>>> {
        let (mut caches, now) = (self.by_id.lock_unpoisoned(), clock::now());
        let mut found = vec![None; names.len()];
        let Some(cache) = open(&mut caches, head.cache) else { return found };
        for (name, block) in names.iter().zip(&mut found).rev() {
            let entry = cache.touch_current(*name, head.epoch, head.has(CacheHead::STRICT), now);
            *block = entry.filter(|entry| fits(name.size, &entry.block)).map(|entry| Arc::clone(&entry.block));
            cache.counts.hits += u64::from(block.is_some() && !head.has(CacheHead::UNCOUNTED_HITS));
            cache.counts.misses += u64::from(block.is_none() && !head.has(CacheHead::UNCOUNTED_MISSES));
        }
        found
    }

    /// The size of each block, or [`CLAIMED`]. For any other key, the caller is to fetch the block.
    pub(super) fn claim(&self, head: CacheHead, names: &[BlockName<'_>]) -> Vec<Option<u64>> {
        let (mut caches, now) = (self.by_id.lock_unpoisoned(), clock::now());
        let limit_bytes = head.share_bytes.min(self.pages.lock_unpoisoned().limit_bytes() as u64);
        let Some(cache) = open(&mut caches, head.cache) else { return vec![None; names.len()] };
        let mut claim = |name: &BlockName<'_>| {
            if let Some(entry) = cache.touch_current(*name, head.epoch, false, now) {
                return Some(entry.block.size);
            }
            if cache.coming.contains_key(name.key)
                || !head.has(CacheHead::RENEWS) && cache.claims.is_taken(name.key, now)
            {
                return Some(CLAIMED);
            }
            // Others would wait in vain for a block that cannot be stored.
            if let Some(until) = expiry(head, now).filter(|_| footprint(name.size) as u64 <= limit_bytes) {
                cache.claims.grant(name.key, until);
            }
            cache.counts.misses += u64::from(head.has(CacheHead::FROM_SOURCE));
            None
        };
        names.iter().map(&mut claim).collect()
    }

    /// Marks a block as used.
    pub(super) fn touch(&self, id: u64, key: &[u8]) {
        if let Some(cache) = self.by_id.lock_unpoisoned().get_mut(&id) {
            cache.touch(key, clock::now());
        }
    }

    /// Removes a block, and returns its size. A reservation for its key stores nothing.
    pub(super) fn remove(&self, id: u64, key: &[u8]) -> Option<u64> {
        let mut caches = self.by_id.lock_unpoisoned();
        let cache = caches.get_mut(&id)?;
        cache.coming.remove(key);
        cache.claims.end(key);
        cache.remove(key)
    }

    /// Makes room for a block. An immutable one that is there with this size stays, and gets the request's lifetime.
    /// Any other is removed even if there is no space, and an earlier reservation for the key stores nothing.
    pub(super) fn reserve(self: &Arc<Self>, head: CacheHead, name: BlockName<'_>, is_mutable: bool) -> Reserved {
        let BlockName { key, size, .. } = name;
        let (mut caches, bytes, now) = (self.by_id.lock_unpoisoned(), footprint(size), clock::now());
        let coming_bytes: usize = caches.values().map(|cache| cache.coming_bytes).sum();
        let capacity = head.has(CacheHead::KEEPS).then(|| self.capacity(&caches, head));
        let Some(cache) = open(&mut caches, head.cache) else { return Reserved::NoSpace };
        cache.claims.end(key);
        if head.has(CacheHead::FROM_SOURCE) {
            cache.counts.source_bytes = cache.counts.source_bytes.saturating_add(size);
        }
        if !is_mutable {
            if cache.coming.contains_key(key) {
                return Reserved::There(key.into());
            }
            if let Some(entry) = cache.touch_current(name, head.epoch, true, now).filter(|one| one.block.size == size) {
                if !entry.is_mutable {
                    entry.expires_at = expiry(head, now);
                    cache.note_expiry(expiry(head, now));
                }
                return Reserved::There(key.into());
            }
        }
        cache.coming.remove(key);
        cache.remove(key);
        let needed_bytes = bytes.saturating_add(cache.coming_bytes) as u64;
        // No block may leave for one that would not fit anyway.
        if needed_bytes > head.share_bytes
            || bytes.saturating_add(coming_bytes) > self.pages.lock_unpoisoned().limit_bytes()
        {
            return Reserved::NoSpace;
        }
        let is_passing = capacity.is_some_and(|capacity| cache.admit(key, bytes as u64, capacity, now));
        cache.evict_down_to(head.share_bytes - needed_bytes);
        self.make_room(&mut caches, bytes as i128);
        let Some(block) = Block::new(&self.pages, size) else { return Reserved::NoSpace };
        let cache = caches.get_mut(&head.cache).expect("opened above, under the same lock");
        let number = self.reservation_count.fetch_add(1, Ordering::Relaxed);
        cache.coming.insert(key.into(), number);
        cache.coming_bytes += bytes;
        let (caches, key, block) = (Arc::clone(self), key.into(), Arc::new(block));
        Reserved::Space(Reservation { caches, head, key, number, is_mutable, is_passing, block })
    }

    /// How much a cache may hold: its share, within what is left by those that are in use more recently than it.
    fn capacity(&self, caches: &HashMap<u64, Cache>, head: CacheHead) -> u64 {
        let own = caches.get(&head.cache).and_then(Cache::oldest);
        let others = caches.iter().filter(|(id, other)| **id != head.cache && own.is_some() && other.oldest() >= own);
        let others_bytes: u64 = others.map(|(_, other)| other.counts.used_bytes).sum();
        head.share_bytes.min((self.pages.lock_unpoisoned().limit_bytes() as u64).saturating_sub(others_bytes))
    }

    /// Evicts the oldest blocks of all caches. One that is being sent frees its pages only afterwards.
    fn make_room(&self, caches: &mut HashMap<u64, Cache>, bytes: i128) {
        while self.pages.lock_unpoisoned().space_bytes() < bytes
            && let Some(cache) = caches.values_mut().filter(|cache| cache.oldest().is_some()).min_by_key(|c| c.oldest())
        {
            cache.evict();
        }
    }
}

fn open(caches: &mut HashMap<u64, Cache>, id: u64) -> Option<&mut Cache> {
    if caches.len() >= CACHES_MAX && !caches.contains_key(&id) {
        return None;
    }
    Some(caches.entry(id).or_insert_with(Cache::new))
}

fn expiry(head: CacheHead, now: Instant) -> Option<Instant> {
    now.checked_add(Duration::from_millis(head.lasts_ms)).filter(|_| head.lasts_ms != 0)
}

/// A block that one writer fills. Nobody can read it before [`Reservation::complete`].
pub(super) struct Reservation {
    caches: Arc<Caches>,
    head: CacheHead,
    key: Box<[u8]>,
    number: u64,
    is_mutable: bool,
    is_passing: bool,
    pub block: Arc<Block>,
}

impl Reservation {
    /// Puts the block into the index, unless its key was written or dropped meanwhile, or its cache removed.
    pub fn complete(self) {
        let (mut caches, now) = (self.caches.by_id.lock_unpoisoned(), clock::now());
        if let Some(cache) = caches.get_mut(&self.head.cache).filter(|cache| self.is_newest(cache)) {
            cache.remove(&self.key);
            let (block, expires_at) = (Arc::clone(&self.block), expiry(self.head, now));
            let epoch = if self.head.epoch == 0 { cache.newest_epoch.0 } else { self.head.epoch };
            let entry = Entry { block, used_at: now, expires_at, epoch, is_mutable: self.is_mutable };
            cache.entries.put(self.key.clone(), entry);
            cache.note_expiry(expires_at);
            cache.peak_len = cache.peak_len.max(cache.entries.len());
            cache.counts.used_bytes += footprint(self.block.size) as u64;
            cache.counts.stores += 1;
            if self.is_passing {
                cache.admission.add_passing(self.key.clone(), footprint(self.block.size) as u64);
            }
        }
    }

    fn is_newest(&self, cache: &Cache) -> bool {
        cache.coming.get(&self.key) == Some(&self.number)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(cache) = self.caches.by_id.lock_unpoisoned().get_mut(&self.head.cache) {
            if self.is_newest(cache) {
                cache.coming.remove(&self.key);
            }
            // A cache that was removed and opened again has not counted this reservation.
            cache.coming_bytes = cache.coming_bytes.saturating_sub(footprint(self.block.size));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: CacheHead = CacheHead { cache: 1, share_bytes: u64::MAX, lasts_ms: 0, epoch: 5, flags: 0 };

    fn caches() -> Arc<Caches> {
        let caches = Arc::new(Caches::default());
        caches.set_limit(1 << 20);
        caches
    }

    fn replace(caches: &Arc<Caches>, size: u64) -> Reservation {
        let Reserved::Space(reservation) = caches.reserve(HEAD, BlockName { key: b"k", size, since: 0 }, true) else {
            panic!("there is room")
        };
        reservation
    }

    fn size(caches: &Caches, epoch: u64, since: u64) -> Option<u64> {
        let found = caches.find(CacheHead { epoch, ..HEAD }, &[BlockName { key: b"k", size: 0, since }], |_, _| true);
        found[0].as_ref().map(|block| block.size)
    }

    #[test]
    fn first_use_of_memory_is_signalled_each_time() {
        let (caches, (waker, woken)) = (caches(), std::sync::mpsc::sync_channel(1));
        let waker = Arc::new(waker);
        caches.signal_first_use(&waker);
        for _ in 0..2 {
            let blocks = [(); 2].map(|()| (replace(&caches, 10), woken.try_recv().is_ok()));
            assert_eq!(blocks.map(|(_, is_signalled)| is_signalled), [true, false]);
            assert!(caches.give_back(1 << 20));
            caches.set_limit(1 << 20);
        }
    }

    /// Reads the blocks of a dataset, of one to three pages, in the order of an epoch. Returns the share of hits.
    fn epoch(caches: &Arc<Caches>, dataset: u8, count: u16, number: u64) -> f64 {
        let mut keys: Vec<[u8; 3]> = (0..count).map(|block| [dataset, (block >> 8) as u8, block as u8]).collect();
        keys.sort_by_key(|key| twox_hash::XxHash3_64::oneshot_with_seed(number, key));
        let is_hit = |key: &&[u8; 3]| {
            let name = BlockName { key: *key, size: footprint(1) as u64 * (1 + u64::from(key[2] % 3)), since: 0 };
            let is_hit = caches.find(HEAD, &[name], |_, _| true)[0].is_some();
            if !is_hit
                && let Reserved::Space(space) =
                    caches.reserve(CacheHead { flags: CacheHead::KEEPS, ..HEAD }, name, false)
            {
                space.complete();
            }
            is_hit
        };
        keys.iter().filter(is_hit).count() as f64 / f64::from(count)
    }

    #[test]
    fn dataset_keeps_its_half_until_another_is_read() {
        let caches = caches();
        caches.set_limit(2000 * footprint(1));
        let half: Vec<f64> = (0..8).map(|number| epoch(&caches, 1, 2000, number)).collect();
        assert!(half[1..].iter().all(|hits| *hits > 0.47), "{half:?}");
        let other: Vec<f64> = (0..5).map(|number| epoch(&caches, 2, 900, number)).collect();
        assert!(other[1] < 0.1 && other[4] > 0.98, "{other:?}");
    }

    #[test]
    fn one_client_fetches_until_it_stores_gives_up_or_its_claim_expires() {
        let (caches, name) = (caches(), BlockName { key: b"k", size: 7, since: 0 });
        let claim = |lasts_ms, flags| caches.claim(CacheHead { lasts_ms, flags, ..HEAD }, &[name])[0];
        assert_eq!([claim(60_000, 0), claim(60_000, 0)], [None, Some(CLAIMED)]);
        caches.remove(HEAD.cache, b"k");
        assert_eq!([claim(60_000, 0), claim(1, CacheHead::RENEWS)], [None, None]);
        std::thread::sleep(Duration::from_millis(2));
        assert_eq!(claim(60_000, 0), None);
        let coming = replace(&caches, 7);
        assert_eq!(claim(60_000, 0), Some(CLAIMED));
        coming.complete();
        assert_eq!(claim(60_000, 0), Some(7));
        caches.set_limit(0);
        assert_eq!([claim(60_000, 0), claim(60_000, 0)], [None, None]);
    }

    #[test]
    fn slow_writer_does_not_undo_a_later_write_or_drop() {
        let caches = caches();
        let slow = replace(&caches, 1);
        replace(&caches, 2).complete();
        slow.complete();
        assert_eq!(size(&caches, 5, 0), Some(2));
        let slow = replace(&caches, 3);
        caches.remove(HEAD.cache, b"k");
        slow.complete();
        assert_eq!(size(&caches, 5, 0), None);
    }

    #[test]
    fn value_is_a_miss_once_its_key_has_been_elsewhere() {
        let caches = caches();
        replace(&caches, 1).complete();
        assert_eq!([size(&caches, 6, 5), size(&caches, 7, 6), size(&caches, 9, 9)], [Some(1), Some(1), None]);
    }

    #[test]
    fn client_with_an_earlier_epoch_gets_no_value_that_can_change() {
        let caches = caches();
        replace(&caches, 1).complete();
        caches.admit(CacheHead { epoch: 6, ..HEAD }).expect("the newest");
        assert!(caches.admit(CacheHead { flags: CacheHead::STRICT, ..HEAD }).is_err());
        assert!(caches.admit(HEAD).is_ok());
        assert_eq!(size(&caches, 5, 0), None);
    }
}
