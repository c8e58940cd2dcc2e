//! Chooses the budget within the range that Python grants. A job may use nearly all of its cgroup only while the pager can throttle
//! its growth. It cannot throttle copies on write, or a process that has not joined yet, so it keeps memory free for those.

use std::time::{Duration, Instant};

use weft_paging::PAGE_BYTES;
use weft_run_policy::{Phase, SpaceId};
use weft_sys::clock;

use super::Pager;
use super::leaving::Stage;

/// About the size at which a process joins. A job that has several is likely to start more.
const PROCESS_PAGES: u64 = (8 << 20) / PAGE_BYTES;
/// How long the memory stays free after a fork, so that a series of forks evicts it once.
const FORK_MEMORY: Duration = Duration::from_secs(10);

/// In pages.
pub struct Grant {
    pub least: u64,
    pub most: u64,
    /// The size of the largest process that has forked lately, and when it did.
    fork: Option<(u64, Instant)>,
}

impl Grant {
    pub fn new(pages: u64) -> Self {
        Self { least: pages, most: pages, fork: None }
    }
}

impl Pager {
    pub(super) fn choose_budget(&mut self) {
        if self.stage == Stage::Serving {
            self.grant.fork.take_if(|(_, at)| clock::since(*at) > FORK_MEMORY);
            let copies = self.job.possible_copies().max(self.grant.fork.map_or(0, |(pages, _)| pages));
            let headroom = copies + PROCESS_PAGES * self.processes.len().saturating_sub(1) as u64;
            self.job.budget.limit = self.grant.most.saturating_sub(headroom).max(self.grant.least);
        }
    }

    /// A process of this size is about to fork. Returns whether the memory for that is free.
    pub(super) fn make_room_for_fork(&mut self, id: SpaceId, mapped_pages: u64) -> bool {
        let is_paging = self.job.phase() == Phase::Paging;
        let pages = if is_paging { self.job.space(id).counts().resident } else { mapped_pages };
        if self.grant.fork.is_none_or(|(largest, _)| pages > largest / 2) {
            self.grant.fork = Some((pages.max(self.grant.fork.map_or(0, |(largest, _)| largest)), clock::now()));
        }
        self.choose_budget();
        self.start_paging_if_due(0);
        let is_counted = self.job.phase() == Phase::Native || !self.job.space(id).registered.is_empty();
        self.grant.least >= self.grant.most || is_counted && !self.job.is_over_budget()
    }
}
