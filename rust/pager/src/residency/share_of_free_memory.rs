//! How much of a window may be in local memory: what the program wants, or half of what is free here.

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use weft_paging::PAGE_BYTES;
use weft_paging::residency::Residency;
use weft_sys::memory_left_for_others::{self, Memory};

use crate::error_messages::PagerError;
use crate::options::{LOCAL_BYTES_MIN, LocalBudget};

/// What the windows of this process may hold in local memory, and what they hold, in bytes.
static PROMISED: AtomicU64 = AtomicU64::new(0);
static HELD: AtomicU64 = AtomicU64::new(0);

/// The pages of one window that are in local memory, and its part of the two sums above.
#[derive(Debug)]
pub(crate) struct Share {
    promised: AtomicU64,
    pub held: AtomicU64,
    residency: Residency,
}

impl Share {
    /// A window of `pages` that may hold `promised` bytes.
    pub fn new(pages: u64, promised: u64) -> Self {
        PROMISED.fetch_add(promised, Ordering::Relaxed);
        Self { promised: AtomicU64::new(promised), held: AtomicU64::new(0), residency: Residency::new(pages) }
    }

    /// Changes how much the window may hold.
    pub fn promise(&self, bytes: u64) {
        PROMISED.fetch_add(bytes, Ordering::Relaxed);
        PROMISED.fetch_sub(self.promised.swap(bytes, Ordering::Relaxed), Ordering::Relaxed);
    }

    /// What the other windows of this process may still come to hold.
    pub fn promised_to_others(&self) -> u64 {
        let own = self.promised.load(Ordering::Relaxed).saturating_sub(self.held.load(Ordering::Relaxed));
        unheld_promises().saturating_sub(own)
    }

    /// Records that pages of `block` are here. Returns how many were not before.
    pub fn add(&self, block: u32, bits: u64) -> u64 {
        let new = u64::from(self.residency.add(block, bits));
        self.held.fetch_add(new * PAGE_BYTES, Ordering::Relaxed);
        HELD.fetch_add(new * PAGE_BYTES, Ordering::Relaxed);
        new
    }

    /// Records that pages of `block` are gone. Returns how many were here.
    pub fn remove(&self, block: u32, bits: u64) -> u64 {
        let gone = u64::from(self.residency.remove(block, bits));
        self.held.fetch_sub(gone * PAGE_BYTES, Ordering::Relaxed);
        HELD.fetch_sub(gone * PAGE_BYTES, Ordering::Relaxed);
        gone
    }

    /// The pages of `block` that are here.
    pub fn bits(&self, block: u32) -> u64 {
        self.residency.bits(block)
    }

    /// Whether a page is here.
    pub fn has(&self, page: u64) -> bool {
        self.residency.has(page)
    }

    /// Pages `first..end` without those at both ends that are here.
    pub fn trim(&self, first: u64, end: u64) -> Range<u64> {
        self.residency.trim(first, end)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        PROMISED.fetch_sub(self.promised.load(Ordering::Relaxed), Ordering::Relaxed);
        HELD.fetch_sub(self.held.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

fn unheld_promises() -> u64 {
    PROMISED.load(Ordering::Relaxed).saturating_sub(HELD.load(Ordering::Relaxed))
}

/// How many pages of a window of `bytes` may be in local memory; `None` if all of them may.
///
/// # Errors
/// The budget is too small.
pub(crate) fn limit_of(bytes: u64, budget: LocalBudget) -> Result<Option<u64>, PagerError> {
    let limit = match budget {
        LocalBudget::Whole => return Ok(None),
        LocalBudget::Bytes(limit) if limit >= bytes => return Ok(None),
        LocalBudget::Bytes(limit) if limit < LOCAL_BYTES_MIN => {
            let detail =
                format!("a local memory budget of {limit} bytes is too small: the minimum is {LOCAL_BYTES_MIN}");
            return Err(PagerError::BadArgument { detail });
        }
        LocalBudget::Bytes(limit) => limit,
        LocalBudget::Share => {
            // If the kernel does not say, nothing can be shared out.
            let Some(memory) = memory_left_for_others::memory(Path::new("/")) else { return Ok(None) };
            (memory.available.saturating_sub(unheld_promises()) / 2).max(LOCAL_BYTES_MIN)
        }
    };
    Ok((limit < bytes).then_some(limit / PAGE_BYTES))
}

/// How much of a window may be here while it holds `held` bytes, in bytes; `None` if all of it may. `others` is what other
/// windows may still come to hold.
pub fn fitting_limit(wanted: LocalBudget, window: u64, held: u64, others: u64, memory: Memory) -> Option<u64> {
    let limit = match wanted {
        // The same rule as at the beginning: half of what is free without this window.
        LocalBudget::Share => (held + memory.available).saturating_sub(others) / 2,
        LocalBudget::Whole => window,
        LocalBudget::Bytes(limit) => limit,
    };
    let short = memory.margin().saturating_sub(memory.available);
    let fits = if short > 0 { held.saturating_sub(short) } else { held + memory.spare() / 2 };
    let limit = limit.min(fits).max(LOCAL_BYTES_MIN);
    (limit < window).then_some(limit)
}

#[cfg(test)]
mod tests {
    use weft_paging::residency::blocks_of;

    use super::*;

    #[test]
    fn share_is_half_of_what_evict_others() {
        let whole = 1 << 50;
        let alone = limit_of(whole, LocalBudget::Share).expect("a share").expect("no machine has that much");
        let other = Share::new(alone, alone * PAGE_BYTES);
        let second = limit_of(whole, LocalBudget::Share).expect("a share").expect("less");
        assert!(second < alone * 3 / 4, "{second} of {alone} pages");
        for (block, bits) in blocks_of(0, alone) {
            other.add(block, bits);
        }
        drop(other);
        assert_eq!(limit_of(4096, LocalBudget::Bytes(4096)).expect("enough"), None);
    }

    #[test]
    fn limit_follows_free_memory() {
        const GIB: u64 = 1 << 30;
        let memory = |available| Memory { total: 8 * GIB, available };
        let limit = |wanted, held, available| fitting_limit(wanted, 4 * GIB, held, 0, memory(available));
        assert_eq!(
            limit(LocalBudget::Bytes(2 * GIB), GIB, 4 * GIB),
            Some(2 * GIB),
            "there is enough for what was wanted"
        );
        assert_eq!(limit(LocalBudget::Whole, 3 * GIB, 4 * GIB), None);
        assert_eq!(limit(LocalBudget::Share, GIB, 3 * GIB), Some(2 * GIB), "half of what is free without the window");
        assert_eq!(limit(LocalBudget::Share, 2 * GIB, GIB), Some(3 * GIB / 2), "the program took memory for itself");
        let short = limit(LocalBudget::Bytes(2 * GIB), 2 * GIB, GIB / 8);
        assert_eq!(short, Some(2 * GIB - GIB / 8), "an eighth is missing to the margin");
        assert_eq!(limit(LocalBudget::Whole, 0, 0), Some(LOCAL_BYTES_MIN));
    }
}
