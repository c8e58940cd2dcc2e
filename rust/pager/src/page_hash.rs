//! Checksums that tell whether a page has changed. They never leave this process.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use twox_hash::XxHash3_64;
use weft_sys::memory::{PAGE_BYTES, Span};

/// A checksum of a page's content.
pub fn checksum(page: &[u8]) -> u64 {
    XxHash3_64::oneshot_with_seed(seed(), page)
}

/// Random, so that no pair of contents collides in every run. A `OnceLock` could stay locked in a forked child.
fn seed() -> u64 {
    static SEED: AtomicU64 = AtomicU64::new(0);
    if SEED.load(Relaxed) == 0 {
        let _ = SEED.compare_exchange(0, RandomState::new().hash_one(0) | 1, Relaxed, Relaxed);
    }
    SEED.load(Relaxed)
}

/// A checksum of a page that other threads may write to. Reading may fault, so call it without any lock that a fault
/// thread takes.
pub(crate) fn checksum_of(page: Span) -> u64 {
    let mut bytes = [0u8; PAGE_BYTES];
    page.copy_to(&mut bytes);
    checksum(&bytes)
}
