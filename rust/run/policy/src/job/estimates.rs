//! Tells the [shadows](crate::shadow) which pages the job uses.

use super::{Job, SpaceId};
use crate::pages::{CLUSTER_PAGES, Pages};
use weft_paging::residency::BLOCK_PAGES;

/// A block is in recent use until this part of the limit has arrived after it.
const RECENT_PART: u64 = 8;

impl Job {
    /// The pages that it would have fetched with a quarter more memory, and with a half more.
    pub fn estimates(&self) -> [u64; 2] {
        self.shadows.each_ref().map(|shadow| shadow.fetched)
    }

    pub(super) fn touch_shadows(&mut self, id: SpaceId, pages: Pages) {
        let (room, time) = (self.budget.limit.saturating_sub(self.budget.storage + self.budget.reserve()), self.time);
        self.shadows.iter_mut().for_each(|shadow| shadow.touch(id, pages, room));
        self.update(id, pages.block, |block, _| block.used_at = time);
    }

    /// A scan that fetches these pages has read the resident blocks below them, which no fault shows. Without that, a loop would
    /// seem as short as its evicted part.
    pub(super) fn infer_scanned_blocks(&mut self, id: SpaceId, pages: Pages) {
        let space = self.space(id);
        if pages.and(space.block(pages.block).evicted()).count() < CLUSTER_PAGES {
            return;
        }
        let recent = self.time.saturating_sub(self.budget.limit / BLOCK_PAGES / RECENT_PART);
        let is_unseen =
            |number: &u32| space.block(*number).resident == u64::MAX && space.block(*number).used_at < recent;
        let first = (0..pages.block).rev().take_while(is_unseen).last().unwrap_or(pages.block);
        for block in first..pages.block {
            self.touch_shadows(id, Pages { block, bits: !self.space(id).block(block).shared });
        }
    }
}
