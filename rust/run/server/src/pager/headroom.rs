//! Chooses the budget within the range that Python grants. A job may use nearly all of its cgroup only while the pager can throttle
//! its growth. It cannot throttle copies on write, shared memory, or a process that has not joined, so it keeps memory free for those.

use std::time::{Duration, Instant};

use weft_paging::PAGE_BYTES;
use weft_run_policy::{Phase, SpaceId};
use weft_sys::clock;

use super::Pager;
use super::leaving::Stage;

/// About the size at which a process joins. A job that has several is likely to start more.
const PROCESS_PAGES: u64 = (8 << 20) / PAGE_BYTES;
/// How long requested memory stays free, so that a series of forks evicts it once.
const REQUEST_MEMORY: Duration = Duration::from_secs(10);
/// More than any machine has, and safe to add.
const PAGES_MAX: u64 = 1 << 40;

/// In pages.
pub struct Grant {
    pub least: u64,
    pub most: u64,
    /// The largest recent request for room, and its time.
    requested: Option<(u64, Instant)>,
    lasting: u64,
}

impl Grant {
    pub fn new(pages: u64) -> Self {
        Self { least: pages, most: pages, requested: None, lasting: 0 }
    }
}

impl Pager {
    pub(super) fn choose_budget(&mut self) {
        if self.stage == Stage::Serving {
            self.grant.requested.take_if(|(_, at)| clock::since(*at) > REQUEST_MEMORY);
            let soon = self.job.possible_copies().max(self.grant.requested.map_or(0, |(pages, _)| pages));
            let headroom = soon + self.grant.lasting + PROCESS_PAGES * self.processes.len().saturating_sub(1) as u64;
            self.job.budget.limit = self.grant.most.saturating_sub(headroom).max(self.grant.least);
        }
    }

    /// Returns whether so many pages are free, or as many as will be.
    pub(super) fn make_room(&mut self, id: SpaceId, pages: u64, is_lasting: bool) -> bool {
        let (grant, pages) = (&mut self.grant, pages.min(PAGES_MAX));
        let (largest, range) =
            (grant.requested.map_or(0, |(largest, _)| largest), grant.most.saturating_sub(grant.least));
        if is_lasting {
            grant.lasting = (grant.lasting + pages).min(PAGES_MAX);
        } else if pages > largest.min(range) / 2 {
            grant.requested = Some((pages.max(largest), clock::now()));
        }
        self.choose_budget();
        self.start_paging_if_due(0);
        let is_counted = self.job.phase() == Phase::Native || !self.job.space(id).registered.is_empty();
        let is_hopeless = self.storage.is_full() || !self.processes[&id].can_evict();
        range == 0 || is_hopeless || is_counted && !self.job.is_over_budget()
    }
}
