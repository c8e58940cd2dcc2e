//! A lender's caches: which block has which key, and which leaves next.
//!
//! Each cache has a share that its clients name, and all together have a limit that the node sets. When either is
//! reached, the block that was unused for longest leaves: of that cache, or of all.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lru::LruCache;
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_wire::{BlockName, CacheHead};

use super::pages::{Block, Pages, footprint};

/// Most caches of one lender. A coordinator has fewer.
const CACHES_MAX: usize = 1024;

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
}

impl CacheCounts {
    /// The counts in the order of the wire.
    pub fn to_array(self) -> [u64; 7] {
        [self.blocks, self.used_bytes, self.hits, self.misses, self.stores, self.evictions, self.oldest_ms]
    }
}

struct Entry {
    block: Arc<Block>,
    used_at: Instant,
    expires_at: Option<Instant>,
}

struct Cache {
    entries: LruCache<Box<[u8]>, Entry>,
    /// The keys that writers have reserved, and the memory that these take.
    coming: HashSet<Box<[u8]>>,
    coming_bytes: usize,
    counts: CacheCounts,
}

impl Cache {
    fn new() -> Self {
        Self { entries: LruCache::unbounded(), coming: HashSet::new(), coming_bytes: 0, counts: CacheCounts::default() }
    }

    /// The block of a key, which counts as used.
    fn touch(&mut self, key: &[u8], now: Instant) -> Option<&Arc<Block>> {
        let entry = self.entries.get_mut(key)?;
        entry.used_at = now;
        if entry.expires_at.is_some_and(|at| at <= now) {
            self.remove(key);
            return None;
        }
        // The block that was just used is the first; this saves hashing the key again.
        self.entries.peek_mru().map(|(_, entry)| &entry.block)
    }

    fn remove(&mut self, key: &[u8]) -> Option<u64> {
        let size = self.entries.pop(key)?.block.size;
        self.counts.used_bytes -= footprint(size) as u64;
        Some(size)
    }

    fn evict(&mut self) -> Option<()> {
        let (_, entry) = self.entries.pop_lru()?;
        self.counts.used_bytes -= footprint(entry.block.size) as u64;
        self.counts.evictions += 1;
        Some(())
    }

    fn oldest(&self) -> Option<Instant> {
        self.entries.peek_lru().map(|(_, entry)| entry.used_at)
    }
}

/// All caches of a lender. They have no room until [`Caches::set_limit`] gives them some.
#[derive(Default)]
pub struct Caches {
    /// Locked before `pages`.
    by_id: Mutex<HashMap<u64, Cache>>,
    pages: Arc<Mutex<Pages>>,
}

/// The answer to a writer.
pub(super) enum Reserved {
    /// The block is there, or another writer brings it.
    There,
    /// The writer may fill this block.
    Room(Reservation),
    NoRoom,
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

    /// Removes the caches that are not to be kept, and frees their memory.
    pub fn retain(&self, keeps: impl Fn(u64) -> bool) {
        let removed: Vec<_> = self.by_id.lock_unpoisoned().extract_if(|id, _| !keeps(*id)).collect();
        if !removed.is_empty() {
            drop(removed);
            self.pages.lock_unpoisoned().release(0);
        }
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

    /// Passes each block that `fits` to `found`, and `None` for the other keys.
    pub(super) fn find(
        &self,
        id: u64,
        names: &[BlockName<'_>],
        fits: impl Fn(u64, &Block) -> bool,
        mut found: impl FnMut(Option<&Arc<Block>>),
    ) {
        let (mut caches, now) = (self.by_id.lock_unpoisoned(), clock::now());
        let Some(cache) = open(&mut caches, id) else { return names.iter().for_each(|_| found(None)) };
        for (key, size) in names {
            let block = cache.touch(key, now).filter(|block| fits(*size, block));
            let is_hit = block.is_some();
            found(block);
            cache.counts.hits += u64::from(is_hit);
            cache.counts.misses += u64::from(!is_hit);
        }
    }

    /// Removes a block, and returns its size.
    pub(super) fn remove(&self, id: u64, key: &[u8]) -> Option<u64> {
        self.by_id.lock_unpoisoned().get_mut(&id)?.remove(key)
    }

    /// Makes room for a block that is not there. One of another size leaves.
    pub(super) fn reserve(self: &Arc<Self>, head: CacheHead, (key, size): BlockName<'_>) -> Reserved {
        let (mut caches, bytes) = (self.by_id.lock_unpoisoned(), footprint(size));
        let coming_bytes: usize = caches.values().map(|cache| cache.coming_bytes).sum();
        let Some(cache) = open(&mut caches, head.cache) else { return Reserved::NoRoom };
        if cache.coming.contains(key) || cache.touch(key, clock::now()).is_some_and(|block| block.size == size) {
            return Reserved::There;
        }
        cache.remove(key);
        let needed_bytes = bytes.saturating_add(cache.coming_bytes) as u64;
        // No block may leave for one that would not fit anyway.
        if needed_bytes > head.share_bytes
            || bytes.saturating_add(coming_bytes) > self.pages.lock_unpoisoned().limit_bytes()
        {
            return Reserved::NoRoom;
        }
        while cache.counts.used_bytes > head.share_bytes - needed_bytes && cache.evict().is_some() {}
        self.make_room(&mut caches, bytes as i128);
        let Some(block) = Block::new(&self.pages, size) else { return Reserved::NoRoom };
        let cache = caches.get_mut(&head.cache).expect("opened above, under the same lock");
        cache.coming.insert(key.into());
        cache.coming_bytes += bytes;
        Reserved::Room(Reservation { caches: Arc::clone(self), head, key: key.into(), block: Arc::new(block) })
    }

    /// Evicts the oldest blocks of all caches. One that is being sent frees its pages only afterwards.
    fn make_room(&self, caches: &mut HashMap<u64, Cache>, bytes: i128) {
        while self.pages.lock_unpoisoned().room_bytes() < bytes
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

/// A block that one writer fills. Nobody can read it before [`Reservation::complete`].
pub(super) struct Reservation {
    caches: Arc<Caches>,
    head: CacheHead,
    key: Box<[u8]>,
    pub block: Arc<Block>,
}

impl Reservation {
    /// Puts the block into the index, unless its cache was removed meanwhile.
    pub fn complete(self) {
        let (mut caches, now) = (self.caches.by_id.lock_unpoisoned(), clock::now());
        if let Some(cache) = caches.get_mut(&self.head.cache) {
            cache.remove(&self.key);
            let lasts = Some(Duration::from_millis(self.head.lasts_ms)).filter(|lasts| !lasts.is_zero());
            let expires_at = lasts.and_then(|lasts| now.checked_add(lasts));
            cache.entries.put(self.key.clone(), Entry { block: Arc::clone(&self.block), used_at: now, expires_at });
            cache.counts.used_bytes += footprint(self.block.size) as u64;
            cache.counts.stores += 1;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(cache) = self.caches.by_id.lock_unpoisoned().get_mut(&self.head.cache)
            && cache.coming.remove(&self.key)
        {
            // A cache that was removed and opened again may know the key from another writer, with another size.
            cache.coming_bytes = cache.coming_bytes.saturating_sub(footprint(self.block.size));
        }
    }
}
