//! Reads ahead of walks as [`super::StridedReadahead`] does, for each thread, and detects a new working set: a block of 64 pages in which
//! several recent faults lie is fetched as a whole.
//!
//! A program that turns to another part of its data faults all over it, in no order, and each page would cost a fault
//! of its own. Faults that are spread evenly over much memory do not meet in one block so soon, and stay single.
//!
//! What if there is no room for the working set? Then each block would only push out another that is needed as much, and
//! the fault after it would wait for 64 pages. So blocks are left alone while the recent faults are spread over more
//! memory than there is room for.
//!
//! What if the working set is only a little larger than the room? Its resident part causes no faults, so the rest seems to
//! fit. Two signs show that it does not: the blocks that were just evicted fault too (thrashing), or a block must be
//! fetched again soon. Neither is proof. Eviction cannot see reads, so now and then it passes through a working set that
//! fits, and whole blocks end that sooner. So each sign costs credit, and each block without one earns some.

use super::per_thread::PerThread;
use super::{Advice, Ahead, Prefetcher, Run, Touch, WINDOW_PAGES_MAX};

/// Recent faults that count. Spread evenly over 256 MiB, one of them lies in each block.
const RECENT_MAX: usize = 1024;
/// Recent faults in one block after which it is fetched. Evenly spread ones reach this once in 1 700 times.
const DENSE_FAULTS: usize = 6;
/// The credit in blocks, at first and at most.
const CREDIT_INITIAL: i32 = 32;
const CREDIT_MAX: i32 = 256;
/// What it costs to fetch one of the last [`FETCHED_MAX`] blocks again.
const REFETCH_COST: i32 = 16;
const FETCHED_MAX: usize = 256;
/// So many faults earn a block too, so that block readahead is tried again.
const FAULTS_PER_CREDIT: u64 = 256;

/// Groups of blocks whose recent faults are counted, so that most faults need no look at all recent ones.
const GROUPS: usize = 4096;

/// Stands for no block.
const NONE: u64 = u64::MAX;

/// Read-ahead for walks, and for blocks with many faults.
#[derive(Clone, Debug)]
pub struct DenseReadahead {
    scans: PerThread,
    /// The blocks of the last faults that continued no walk, in a ring.
    recent: [u64; RECENT_MAX],
    /// How many of them lie in each group.
    in_group: Box<[u16; GROUPS]>,
    /// How many of them there are, and in how many pairs of them both lie in one group.
    recent_count: u64,
    pairs: u64,
    /// How many blocks may be in local memory.
    room: u64,
    /// The blocks fetched last, in a ring.
    fetched: [u64; FETCHED_MAX],
    /// Faults and fetched blocks so far.
    faults: u64,
    fetches: usize,
    /// Blocks are fetched only while this is positive.
    credit: i32,
}

impl DenseReadahead {
    /// For a window of which `room_pages` may be in local memory.
    pub fn new(room_pages: u64) -> Self {
        Self {
            scans: PerThread::default(),
            recent: [NONE; RECENT_MAX],
            in_group: Box::new([0; GROUPS]),
            recent_count: 0,
            pairs: 0,
            room: room_pages / u64::from(WINDOW_PAGES_MAX),
            fetched: [NONE; FETCHED_MAX],
            faults: 0,
            fetches: 0,
            credit: CREDIT_INITIAL,
        }
    }

    fn remember(&mut self, block: u64) {
        let oldest = std::mem::replace(&mut self.recent[self.faults as usize % RECENT_MAX], block);
        if oldest != NONE {
            self.forget_one(oldest);
        }
        let others = &mut self.in_group[group_of(block)];
        self.pairs += u64::from(*others);
        *others += 1;
        self.recent_count += 1;
    }

    fn forget_one(&mut self, block: u64) {
        let others = &mut self.in_group[group_of(block)];
        *others -= 1;
        self.pairs -= u64::from(*others);
        self.recent_count -= 1;
    }

    /// Whether there is room for all blocks with recent faults. Of n faults spread evenly over b blocks, n² / 2b pairs lie
    /// in one block. Few faults elsewhere hardly change that.
    fn fits(&self) -> bool {
        self.recent_count.pow(2) <= (2 * self.pairs).saturating_mul(self.room)
    }
}

fn group_of(block: u64) -> usize {
    block as usize % GROUPS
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
        self.remember(block);
        if self.faults.is_multiple_of(FAULTS_PER_CREDIT) {
            self.credit = CREDIT_MAX.min(self.credit + 1);
        }
        if self.credit <= 0
            || usize::from(self.in_group[group_of(block)]) < DENSE_FAULTS
            || !self.fits()
            || self.recent.iter().filter(|&&other| other == block).count() < DENSE_FAULTS
        {
            return advice;
        }
        for index in 0..RECENT_MAX {
            if self.recent[index] == block {
                self.recent[index] = NONE;
                self.forget_one(block);
            }
        }
        let cost = if self.fetched.contains(&block) {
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
        self.fetches += 1;
        self.fetched[self.fetches % FETCHED_MAX] = block;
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
