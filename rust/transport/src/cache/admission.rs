//! Decides which blocks of a dataset stay in a full cache.
//!
//! A job reads each block once per epoch, in a new order each time. LRU would evict most blocks shortly before their next
//! use, so a full cache *keeps* what it has. Further blocks only *pass* through a small part of it, where other hosts that
//! read at the same time find them.
//!
//! A block that is fetched for the third time replaces those that were not used since its first. A whole epoch lies between
//! the two, so they belong to no dataset that is still being read with it.

use std::collections::HashMap;
use std::time::Instant;

use lru::LruCache;
use twox_hash::XxHash3_64;

/// The part of a cache for passing blocks. It lowers the hit rate by as much.
pub(super) const PASSING_PART: u64 = 32;
/// Fetches are remembered for this many keys, or for a multiple of the cached ones.
const REMEMBERED_MIN: usize = 1 << 16;
const REMEMBERED_PER_BLOCK: usize = 4;

/// The passing blocks of one cache, and the fetches of those that were not kept.
pub(super) struct Admission {
    passing: LruCache<Box<[u8]>, u64>,
    pub passing_bytes: u64,
    /// By the hash of a key: its last fetch, and the one before.
    fetches: HashMap<u64, (Instant, Option<Instant>)>,
    thinnings: u32,
}

impl Admission {
    pub fn new() -> Self {
        Self { passing: LruCache::unbounded(), passing_bytes: 0, fetches: HashMap::new(), thinnings: 0 }
    }

    /// Notes that a block was fetched which cannot be kept yet. Blocks that are unused since the result give way to it.
    pub fn note_fetch(&mut self, key: &[u8], cached_blocks: usize, now: Instant) -> Option<Instant> {
        if self.fetches.len() >= REMEMBERED_MIN.max(REMEMBERED_PER_BLOCK * cached_blocks) {
            // A random half. Forgetting the oldest would forget every key of a larger dataset before its next epoch.
            self.thinnings += 1;
            let seed = u64::from(self.thinnings);
            self.fetches.retain(|hash, _| XxHash3_64::oneshot_with_seed(seed, &hash.to_le_bytes()) & 1 == 0);
        }
        let hash = XxHash3_64::oneshot(key);
        let (last, before) = self.fetches.get(&hash).map_or((None, None), |(last, before)| (Some(*last), *before));
        self.fetches.insert(hash, (now, last));
        before
    }

    pub fn note_kept(&mut self, key: &[u8]) {
        self.fetches.remove(&XxHash3_64::oneshot(key));
    }

    pub fn add_passing(&mut self, key: Box<[u8]>, bytes: u64) {
        self.passing.put(key, bytes);
        self.passing_bytes += bytes;
    }

    pub fn note_removed(&mut self, key: &[u8]) {
        if !self.passing.is_empty() {
            self.passing_bytes -= self.passing.pop(key).unwrap_or(0);
        }
    }

    pub fn oldest_passing(&self) -> Option<Box<[u8]>> {
        self.passing.peek_lru().map(|(key, _)| key.clone())
    }
}
