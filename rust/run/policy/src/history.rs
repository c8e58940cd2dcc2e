//! What readahead must know of a process's past, and the page table does not show.

use std::collections::VecDeque;

use crate::groups::Groups;
use crate::hot_set::HotSet;

/// One block in so many is always a sample. It is prime, so that samples follow no stride of the program.
const SAMPLE_BLOCKS: u32 = 17;
/// So many samples are watched at a time.
const WATCHED_MAX: usize = 32;
/// The newest sample has this part of the weight.
const NEWEST_PART: u64 = 8;

#[derive(Debug, Default)]
pub struct History {
    /// For each of the last 64 blocks that became resident, whether it was evicted too early: just before, or while sparse.
    pub refaults: u64,
    /// Counts the pages that have arrived.
    pub time: u64,
    /// Rises while evicted pages return in small groups, and falls otherwise.
    pub scatter: u64,
    pub new: Locality,
    pub evicted: Locality,
    pub groups: Groups,
    pub hot_set: HotSet,
}

/// Measures whether a process that touches one page of a block soon touches the others.
///
/// The pager cannot see whether a page that it has brought in is used. So some blocks are *samples*, which get only what their own
/// faults justify. How full they are a little later decides what one fault brings into all other blocks.
#[derive(Debug, Default)]
pub struct Locality {
    /// Blocks, each with the time at which its first page arrived.
    watched: VecDeque<(u32, u64)>,
    percent: u64,
}

/// Whether a block gets only what its own faults justify.
pub fn is_sample(block: u32) -> bool {
    block.is_multiple_of(SAMPLE_BLOCKS)
}

impl Locality {
    /// Which part of a block is expected to be touched soon after a fault.
    pub fn percent(&self, block: u32) -> u64 {
        if is_sample(block) { 0 } else { self.percent }
    }

    /// A single page has arrived in a block that had none.
    pub fn watch(&mut self, block: u32, now: u64) {
        if self.watched.len() < WATCHED_MAX {
            self.watched.push_back((block, now));
        }
    }

    /// Judges the samples from `before` a time, and those that are full already. `percent_of` is `None` for one that has been
    /// evicted.
    pub fn update(&mut self, before: u64, percent_of: impl Fn(u32) -> Option<u64>) {
        while let Some(&(block, since)) = self.watched.front() {
            match percent_of(block) {
                Some(..100) if since >= before => return,
                Some(percent) => self.percent = (self.percent * (NEWEST_PART - 1) + percent) / NEWEST_PART,
                None => {}
            }
            self.watched.pop_front();
        }
    }
}
