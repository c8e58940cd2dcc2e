//! Reads ahead of scans as [`super::StridedReadahead`] does, for each thread, and detects a new working set: a block of 64 pages in which
//! several recent faults lie is fetched as a whole.
//!
//! A program that turns to another part of its data faults all over it, in no order, and each page would cost a fault
//! of its own. Faults that are spread evenly over much memory do not meet in one block so soon, and stay single.
//!
//! What if there is no capacity for the working set? Then each block would only push out another that is needed as much, and
//! the fault after it would wait for 64 pages. So blocks are left alone while the recent faults are spread over more
//! memory than there is capacity for.
//!
//! What if the working set is only a little larger than the budget? Its resident part causes no faults, so the rest seems to
//! fit. Two signs show that it does not: the blocks that were just evicted fault too (thrashing), or a block must be
//! fetched again soon. Neither is proof. Eviction cannot see reads, so now and then it passes through a working set that
//! fits, and whole blocks end that sooner. So each sign costs credit, and each block without one earns some.

use super::per_thread::PerThread;
use super::{Advice, Ahead, Prefetcher, Run, Touch, WINDOW_PAGES_MAX};
use crate::recent_blocks::RecentBlocks;

/// The faults of the short history, which finds a small working set at once.
const SHORT_FAULTS: u64 = 1024;
/// The long history has so many for each block of the budget, and so finds any working set that fits, up to about 256 GiB.
const LONG_FAULTS_PER_BLOCK: u64 = 2;
const LONG_FAULTS_MAX: u64 = 1 << 21;
/// Recent faults in one block after which it is fetched.
const DENSE_FAULTS: u32 = 6;
/// The credit in blocks, at first and at most.
const CREDIT_INITIAL: i32 = 32;
const CREDIT_MAX: i32 = 256;
/// What it costs to fetch a block again soon: within this part of the long history's length, in blocks.
const REFETCH_COST: i32 = 16;
const FETCHED_PART: u64 = 4;
/// So many faults earn a block too, so that block readahead is tried again.
const FAULTS_PER_CREDIT: u64 = 256;

/// Read-ahead for scans, and for blocks with many faults.
#[derive(Clone, Debug)]
pub struct DenseReadahead {
    scans: PerThread,
    /// The short and the long history of the faults that continued no scan.
    recent: [RecentBlocks; 2],
    /// How many blocks may be in local memory.
    capacity: u64,
    /// The faults that fetched a block.
    fetched: RecentBlocks,
    faults: u64,
    /// Blocks are fetched only while this is positive.
    credit: i32,
}

impl DenseReadahead {
    /// For a window of which `capacity_pages` may be in local memory.
    pub fn new(capacity_pages: u64) -> Self {
        let capacity = capacity_pages / u64::from(WINDOW_PAGES_MAX);
        let lengths = [SHORT_FAULTS, (capacity * LONG_FAULTS_PER_BLOCK).clamp(SHORT_FAULTS, LONG_FAULTS_MAX)];
        Self {
            scans: PerThread::default(),
            recent: lengths.map(|length| RecentBlocks::new(length as usize)),
            capacity,
            fetched: RecentBlocks::new((lengths[1] / FETCHED_PART) as usize),
            faults: 0,
            credit: CREDIT_INITIAL,
        }
    }
}

impl Prefetcher for DenseReadahead {
    fn advise(&mut self, page: u64, under_way: bool, limit: &dyn Fn(u64) -> u32) -> Advice {
        self.advise_touch(&Touch {
            page,
            thread: 0,
            under_way,
            limit,
            is_resident: &|_| false,
            is_thrashing: &|| false,
        })
    }

    fn advise_touch(&mut self, touch: &Touch<'_>) -> Advice {
        let Touch { page, under_way, limit, .. } = *touch;
        let advice = self.scans.advise(touch);
        if under_way || advice != Advice::ONE {
            return advice;
        }
        let block = page / u64::from(WINDOW_PAGES_MAX);
        self.faults += 1;
        let is_dense =
            self.recent.each_mut().map(|recent| recent.add(block) >= DENSE_FAULTS && recent.fit(self.capacity));
        if self.faults.is_multiple_of(FAULTS_PER_CREDIT) {
            self.credit = CREDIT_MAX.min(self.credit + 1);
        }
        if self.credit <= 0 || !is_dense.contains(&true) {
            return advice;
        }
        self.recent.iter_mut().for_each(|recent| recent.forget(block));
        let cost = if self.fetched.has(block) {
            REFETCH_COST
        } else if (touch.is_thrashing)() {
            1
        } else {
            -1
        };
        self.credit = CREDIT_MAX.min(self.credit - cost);
        if self.credit < 0 {
            // This refetch costs more than is left. The debt pauses block readahead.
            return advice;
        }
        self.fetched.add(block);
        let first = block * u64::from(WINDOW_PAGES_MAX);
        Advice { now: 1, ahead: Ahead::one(Run { first, count: limit(first) }) }
    }

    fn may_read_around(&self) -> bool {
        true
    }

    fn set_batches_ahead(&mut self, batches: usize) {
        self.scans.set_batches_ahead(batches);
    }
}
