//! Replays page touches through the policy, without latency or a compressed tier.

use std::collections::BTreeMap;

use weft_paging::sectors::Sector;
use weft_paging::slots::{Location, SlotId};
use weft_run_policy::{Job, Pages, Plan, SpaceId};

#[derive(Default)]
pub struct Counts {
    pub faults: u64,
    pub installs: u64,
    pub pages: u64,
    /// Those that were touched before their eviction.
    pub used: u64,
}

pub struct Replay {
    pub job: Job,
    pub id: SpaceId,
    /// All evicted pages share it.
    slot: SlotId,
    /// By block, the resident pages that were not touched yet.
    untouched: BTreeMap<u32, u64>,
    /// The pages of each block that are always zeros, as bits.
    pub zeros: u64,
    pub new: Counts,
    pub fetched: Counts,
}

impl Replay {
    pub fn new(limit: u64) -> Self {
        let (mut job, (untouched, new, fetched)) = (Job::new(limit), Default::default());
        let id = job.add_space();
        job.space_mut(id).registered.insert(0..1 << 36);
        let slot = job.slots.insert(0, |_| Location::Remote { sector: Sector(0), offset: 0, len: 0 });
        Self { job, id, slot, untouched, zeros: 0, new, fetched }
    }

    pub fn touch(&mut self, page: u64) {
        let one = Pages::one(page);
        if self.job.space(self.id).block(one.block).resident & one.bits == 0 {
            self.make_room();
            self.fault(page);
        }
        let untouched = self.untouched.entry(one.block).or_default();
        let is_new = self.job.space(self.id).block(one.block).stored & one.bits == 0;
        *if is_new { &mut self.new.used } else { &mut self.fetched.used } += one.and(*untouched).count();
        *untouched &= !one.bits;
    }

    fn fault(&mut self, page: u64) {
        let plan = self.job.plan(self.id, page, true).expect("it may overdraw");
        self.job.served(self.id, page, &plan);
        let (counts, installs, wanted) = match plan {
            Plan::Zero(pages) => (&mut self.new, 1, Pages::of(pages).collect()),
            Plan::Fetch(wanted) => {
                (&mut self.fetched, wanted.iter().map(|pages| pages.and(!(pages.bits << 1)).count()).sum(), wanted)
            }
        };
        counts.faults += 1;
        counts.installs += installs;
        for pages in wanted {
            counts.pages += pages.count();
            *self.untouched.entry(pages.block).or_default() |= pages.bits;
            self.job.installed(self.id, pages, true);
        }
    }

    /// Traces do not tell writes, so only new pages count as dirty.
    fn make_room(&mut self) {
        while self.job.is_short()
            && let Some(victim) = self.job.next_victim(self.id)
        {
            let (stored, mut content) = (self.job.space(self.id).block(victim.block).stored, [None; 64]);
            let filled = victim.and(stored | !self.untouched[&victim.block]).and(!self.zeros);
            filled.indices().for_each(|index| content[index] = Some(self.job.slots.acquire(self.slot)));
            self.job.evicted_from(self.id, victim, victim.bits, &content, filled.bits & !stored != 0);
        }
    }
}
