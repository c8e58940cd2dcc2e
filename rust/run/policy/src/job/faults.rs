//! Admits faults, and keeps reads in flight from installing stale content.

use weft_paging::slots::SlotId;

use super::{Job, SpaceId};
use crate::hot_set::Pressure;
use crate::pages::Pages;
use crate::readahead::Plan;

/// Evicted pages on their way back. It holds references, so an equal slot means equal content until [`Job::end_load`].
#[derive(Debug)]
#[must_use]
pub struct Load {
    /// Whose pages they are.
    pub space: SpaceId,
    /// Which.
    pub pages: Pages,
    slots: [Option<SlotId>; 64],
}

impl Load {
    /// The slot of one of its pages.
    pub fn slot(&self, index: usize) -> SlotId {
        self.slots[index].expect("an evicted page has a slot")
    }
}

impl Job {
    /// How to resolve a fault. Without capacity, that is only the page itself if it `may_overdraw`, and otherwise it must wait.
    pub fn plan(&self, id: SpaceId, page: u64, may_overdraw: bool) -> Option<Plan> {
        let window = if self.capacity() > 0 { self.budget.window() } else { may_overdraw.then_some(0)? };
        Some(self.space(id).plan(page, window, self.pressure()))
    }

    /// Records that a fault is served with this plan.
    pub fn served(&mut self, id: SpaceId, page: u64, plan: &Plan) {
        if matches!(plan, Plan::Fetch(_)) {
            self.space_mut(id).history.groups.note_fault(page, plan.count() == 1);
        }
    }

    fn pressure(&self) -> Pressure {
        Pressure { evictions: self.evictions, limit: self.budget.limit }
    }

    /// Begins to load evicted pages that are not loading yet.
    pub fn begin_load(&mut self, space: SpaceId, pages: Pages) -> Load {
        let block = self.space(space).block(pages.block);
        assert_eq!(pages, pages.and(block.evicted() & !self.space(space).loading(pages.block)));
        let load = Load { space, pages, slots: block.slots() };
        pages.indices().for_each(|index| _ = self.slots.acquire(load.slot(index)));
        *self.space_mut(space).loading.entry(pages.block).or_default() |= pages.bits;
        self.loading += pages.count();
        load
    }

    /// Records that the pages of a load are for the program's use, in the order in which it will use them.
    pub fn requested(&mut self, load: &Load) {
        let pages = load.pages.and(!self.space(load.space).block(load.pages.block).probe);
        if pages.bits != 0 {
            self.space_mut(load.space).victims.policy.requested(pages.block);
            self.touch_shadows(load.space, pages);
        }
    }

    /// The pages of a load that may be installed: those that were not dropped, moved or replaced since it began.
    pub fn installable(&self, load: &Load) -> Pages {
        let Some(space) = self.spaces.get(&load.space) else { return load.pages.with(0) };
        let block = space.block(load.pages.block);
        load.pages.and(block.evicted()).filter(|index| block.slot(index) == load.slots[index])
    }

    /// Ends a load, whether or not its pages were installed.
    pub fn end_load(&mut self, load: Load) {
        load.pages.indices().for_each(|index| self.slots.release(load.slot(index)));
        self.loading -= load.pages.count();
        if let Some(space) = self.spaces.get_mut(&load.space) {
            match space.loading(load.pages.block) & !load.pages.bits {
                0 => space.loading.remove(&load.pages.block),
                rest => space.loading.insert(load.pages.block, rest),
            };
        }
    }

    /// Records that pages were installed. If it `keeps_slots`, their next eviction needs no write unless they change.
    pub fn installed(&mut self, id: SpaceId, pages: Pages, keeps_slots: bool) {
        self.fetched += pages.and(self.space(id).block(pages.block).evicted()).count();
        let probe = self.space(id).block(pages.block).probe & pages.bits;
        if pages.bits != probe {
            let now = self.pressure();
            let returns = self.space_mut(id).note_arrival(pages, now);
            self.adopt(id, pages, 0);
            self.update(id, pages.block, |block, _| (block.evicted_at, block.returns) = (None, returns));
        }
        self.update(id, pages.block, |block, slots| {
            block.resident |= probe;
            block.probe &= !probe;
            block.clear_slots(pages.and(if keeps_slots { 0 } else { u64::MAX }), slots);
        });
        if probe != 0 {
            self.touch_group(id, pages.block);
        }
    }

    /// Drops the slots of all resident pages, to free remote memory.
    pub fn drop_clean_copies(&mut self) {
        for space in self.spaces.values_mut().filter(|space| space.counts().cached > 0) {
            for pages in space.select(0..u64::MAX, |block| block.resident & block.stored).collect::<Vec<_>>() {
                space.update(pages.block, &mut self.sharing, |block| block.clear_slots(pages, &mut self.slots));
            }
        }
    }
}
