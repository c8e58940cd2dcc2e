//! The extents that a node's reports may be about. A lender can hold tens of thousands of small ones, nearly all idle.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};

use weft_sys::lock::MutexExt;

use crate::Extent;

/// So many of the newest stay although they are idle, so that their traffic is reported.
const RECENT_COUNT: usize = 256;

/// In the order in which they were added.
#[derive(Default)]
pub(crate) struct Watched(Mutex<Vec<Weak<Extent>>>);

impl Watched {
    /// Call it after each change that can end [`Extent::is_idle`], without any lock of the extent.
    pub fn add(&self, extent: &Arc<Extent>) {
        if !extent.is_watched.load(Ordering::SeqCst) && !extent.is_watched.swap(true, Ordering::SeqCst) {
            self.0.lock_unpoisoned().push(Arc::downgrade(extent));
        }
    }

    /// All extents that are not idle, and some others.
    pub fn all(&self) -> Vec<Arc<Extent>> {
        let mut watched = self.0.lock_unpoisoned();
        let mut extents: Vec<_> = watched.iter().filter_map(Weak::upgrade).filter(|one| !one.is_released()).collect();
        let older = extents.len().saturating_sub(RECENT_COUNT);
        extents.extract_if(..older, |extent| leaves(extent)).for_each(drop);
        *watched = extents.iter().map(Arc::downgrade).collect();
        extents
    }
}

/// The flag is cleared first, so a change that this check misses adds the extent again.
fn leaves(extent: &Extent) -> bool {
    if !extent.is_idle() {
        return false;
    }
    extent.is_watched.store(false, Ordering::SeqCst);
    extent.is_idle() || extent.is_watched.swap(true, Ordering::SeqCst)
}
