//! Replays a trace with a compressed tier, and with more or less knowledge of which pages are in use.

use std::collections::BTreeMap;

use weft_paging::eviction::{EvictionPolicy, FarthestFirst};
use weft_paging::readahead::{DenseReadahead, Prefetcher, Run, Touch};
use weft_paging::tier_size::TierSize;

use crate::{BLOCK_PAGES, Trace};

/// Pages in the memory of one: between what SQLite and Python objects reach.
const RATIO: u64 = 3;
/// What a fault waits for a compressed page and for a lender's, and what each further page costs that comes with it.
const NEAR_US: u64 = 15;
const FAR_US: u64 = 55;
const AHEAD_US: u64 = 4;
/// What the first touch of a page costs that is watched for reads: the kernel resolves a fault.
const WATCHED_US: u64 = 1;

/// Which pages stay once more when their block is evicted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Spared {
    None,
    /// Those that a fault restored from the tier, which every kernel tells.
    Restored,
    /// Those that were touched after their block had last been looked at, which Linux 7.3 tells.
    Touched,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PageState {
    Untouched,
    Uncompressed { is_used: bool },
    Tier(u64),
    Away(u64),
}

struct Memory {
    states: Vec<PageState>,
    policy: FarthestFirst,
    tier: BTreeMap<u64, usize>,
    size: TierSize,
    capacity: u64,
    uncompressed: u64,
    entered: u64,
    evicted: u64,
}

impl Memory {
    /// Returns whether the page had to be brought from somewhere.
    fn install(&mut self, page: usize, is_used: bool) -> bool {
        let before = self.states[page];
        match before {
            PageState::Uncompressed { .. } => return false,
            PageState::Tier(at) => drop(self.tier.remove(&at)),
            PageState::Untouched | PageState::Away(_) => {}
        }
        self.uncompressed += 1;
        while self.uncompressed + self.tier.len() as u64 / RATIO > self.capacity {
            self.make_room();
        }
        self.states[page] = PageState::Uncompressed { is_used };
        self.policy.arrived((page as u64 / BLOCK_PAGES) as u32);
        before != PageState::Untouched
    }

    fn make_room(&mut self) {
        if self.tier.len() as u64 > self.size.pages(self.capacity) * RATIO {
            self.states[self.tier.pop_first().expect("it is too large").1] = PageState::Away(self.evicted);
            self.evicted += 1;
            return;
        }
        let block = self.policy.next().expect("a block that is here");
        let first = block as usize * BLOCK_PAGES as usize;
        for page in first..self.states.len().min(first + BLOCK_PAGES as usize) {
            match self.states[page] {
                PageState::Uncompressed { is_used: true } => {
                    self.states[page] = PageState::Uncompressed { is_used: false };
                    self.policy.stayed(block);
                }
                PageState::Uncompressed { is_used: false } => {
                    self.states[page] = PageState::Tier(self.entered);
                    self.tier.insert(self.entered, page);
                    (self.entered, self.uncompressed) = (self.entered + 1, self.uncompressed - 1);
                }
                _ => {}
            }
        }
    }
}

/// The seconds that a trace waits with `capacity` pages of local memory.
pub fn waited_s(trace: &Trace, capacity: u64, spared: Spared) -> f64 {
    let mut memory = Memory {
        states: vec![PageState::Untouched; trace.pages as usize],
        policy: FarthestFirst::new(trace.pages.div_ceil(BLOCK_PAGES)),
        tier: BTreeMap::new(),
        size: TierSize::default(),
        capacity,
        uncompressed: 0,
        entered: 0,
        evicted: 0,
    };
    let mut prefetcher = DenseReadahead::new(capacity);
    let limit = |page: u64| trace.pages.saturating_sub(page).min(BLOCK_PAGES) as u32;
    let mut waited_us = 0;
    for page in trace.touches.iter().map(|page| *page as usize) {
        let state = memory.states[page];
        match state {
            PageState::Uncompressed { is_used: false } if spared == Spared::Touched => {
                memory.states[page] = PageState::Uncompressed { is_used: true };
                waited_us += WATCHED_US;
                continue;
            }
            PageState::Uncompressed { .. } => continue,
            PageState::Untouched => {}
            PageState::Tier(at) => {
                memory.size.near_fault(memory.entered - at, capacity);
                waited_us += NEAR_US;
            }
            PageState::Away(at) => {
                memory.size.far_fault(memory.evicted - at, FAR_US, RATIO as f64, capacity);
                waited_us += FAR_US;
            }
        }
        memory.install(page, spared == Spared::Restored && matches!(state, PageState::Tier(_)));
        if state != PageState::Untouched {
            let advice = prefetcher.advise_touch(&Touch {
                page: page as u64,
                thread: 0,
                under_way: false,
                limit: &limit,
                is_resident: &|_| false,
                is_thrashing: &|| memory.policy.is_thrashing(),
            });
            for run in advice.ahead.runs().chain([Run { first: page as u64, count: advice.now }]) {
                for page in run.first as usize..run.first as usize + run.count as usize {
                    waited_us += AHEAD_US * u64::from(memory.install(page, false));
                }
            }
        }
    }
    waited_us as f64 / 1e6
}
