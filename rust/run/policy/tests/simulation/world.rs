//! A model of the kernel and of the server around the real policy. A page's content is one number, which is also its checksum.

use std::collections::BTreeMap;
use std::ops::Range;

use weft_paging::page_bits::bridged;
use weft_paging::sectors::{Sector, Sectors};
use weft_paging::slots::Location;
use weft_run_policy::{Event, Job, Load, Pages, Plan, Removal, SpaceId, batch_of};

#[derive(Clone, Default)]
pub struct Memory {
    /// What the process would read natively, except for zeros.
    pub native: BTreeMap<u64, u64>,
    /// The kernel's page table.
    pub present: BTreeMap<u64, u64>,
}

struct Taken {
    victim: Pages,
    removed: u64,
    /// With the evicted pages between those.
    reported: u64,
    values: [u64; 64],
}

pub struct World {
    pub job: Job,
    pub processes: BTreeMap<SpaceId, Memory>,
    pub sectors: Sectors,
    /// Reads in flight. They take their content when they complete, so a reused sector shows.
    pub loads: Vec<Load>,
    /// A removal whose result the pager has not seen yet, with the content that the eviction thread has taken.
    removal: Option<(SpaceId, Removal, Vec<Taken>)>,
    lender: BTreeMap<Sector, u64>,
    pub faults: u64,
    pub fetched: u64,
    pub written: u64,
}

impl World {
    pub fn new(limit: u64) -> Self {
        let (processes, loads, lender, mut sectors): (_, _, _, Sectors) = Default::default();
        sectors.add(0, 4 << 30);
        Self {
            job: Job::new(limit),
            processes,
            sectors,
            loads,
            removal: None,
            lender,
            faults: 0,
            fetched: 0,
            written: 0,
        }
    }

    pub fn spawn(&mut self, mapping: Range<u64>) -> SpaceId {
        let id = self.job.add_space();
        self.job.space_mut(id).registered.insert(mapping);
        self.processes.insert(id, Memory::default());
        id
    }

    pub fn fork(&mut self, parent: SpaceId) -> SpaceId {
        self.end_removal();
        let child = self.job.fork(parent);
        self.processes.insert(child, self.processes[&parent].clone());
        child
    }

    pub fn kill(&mut self, id: SpaceId) {
        self.removal.take_if(|removal| removal.0 == id);
        self.processes.remove(&id);
        self.job.exit(id);
        self.reclaim();
    }

    fn memory(&mut self, id: SpaceId) -> &mut Memory {
        self.processes.get_mut(&id).unwrap()
    }

    /// A raw system call, which does not wait for a removal.
    pub fn change(&mut self, id: SpaceId, event: Event) {
        let Memory { native, present } = self.memory(id);
        for table in [native, present] {
            let (Event::Remove(from) | Event::Unmap(from) | Event::Remap(from, _)) = &event;
            let taken: Vec<_> = from.clone().filter_map(|page| table.remove_entry(&page)).collect();
            if let Event::Remap(_, to) = event {
                (to..to + from.end - from.start).for_each(|page| _ = table.remove(&page));
                table.extend(taken.into_iter().map(|(page, value)| (page - from.start + to, value)));
            }
        }
        match &mut self.removal {
            Some((owner, removal, ..)) if *owner == id => removal.filter(event),
            _ => vec![event],
        }
        .into_iter()
        .for_each(|event| self.job.apply(id, event));
    }

    /// Reads a page and checks it, and then may write it.
    pub fn touch(&mut self, id: SpaceId, page: u64, written: Option<u64>) {
        if !self.processes[&id].present.contains_key(&page) {
            self.fault(id, page);
        }
        let memory = self.memory(id);
        assert_eq!(memory.present[&page], memory.native.get(&page).copied().unwrap_or(0), "page {page} of {id:?}");
        if let Some(value) = written {
            memory.native.insert(page, value);
            memory.present.insert(page, value);
            self.job.unshare(id, Pages::one(page));
        }
    }

    fn fault(&mut self, id: SpaceId, page: u64) {
        self.faults += 1;
        self.unblock(id, Pages::one(page).block);
        while self.job.is_short() {
            assert!(self.begin_removal(0) || self.complete_load(0), "the job is stuck");
            self.end_removal();
        }
        // A load from before a change may have to end first.
        while !self.processes[&id].present.contains_key(&page) {
            match self.job.plan(id, page, true).unwrap() {
                Plan::Zero(pages) => Pages::of(pages).for_each(|pages| self.install(id, pages, |_| 0)),
                Plan::Fetch(wanted) => {
                    for pages in wanted {
                        self.fetched += pages.count();
                        self.loads.push(self.job.begin_load(id, pages));
                    }
                    self.complete_load(self.loads.iter().position(|it| it.space == id && it.pages.has(page)).unwrap());
                }
            }
        }
    }

    fn unblock(&mut self, id: SpaceId, block: u32) {
        if self.removal.as_ref().is_some_and(|(owner, removal, ..)| *owner == id && removal.blocks(block)) {
            self.end_removal();
        }
    }

    fn install(&mut self, id: SpaceId, pages: Pages, content: impl Fn(usize) -> u64) {
        for index in pages.indices() {
            assert_eq!(self.memory(id).present.insert(pages.page(index), content(index)), None);
        }
        if pages.bits != 0 {
            self.job.installed(id, pages, true);
        }
    }

    pub fn complete_load(&mut self, position: usize) -> bool {
        if position >= self.loads.len() {
            return false;
        }
        let (load, mut content) = (self.loads.remove(position), [0; 64]);
        self.unblock(load.space, load.pages.block);
        for index in load.pages.indices() {
            content[index] = self.lender[&self.job.slots.location(load.slot(index)).sector()];
        }
        self.install(load.space, self.job.installable(&load), |index| content[index]);
        self.job.end_load(load);
        self.reclaim();
        true
    }

    /// Removes the next batch by copying, except for `pinned` pages.
    pub fn begin_removal(&mut self, pinned: u64) -> bool {
        self.end_removal();
        let Some(id) = self.job.choose_space(self.processes.keys().copied()) else { return false };
        let size = 1 + self.faults as usize % 3;
        let victims = batch_of(std::iter::from_fn(|| self.job.next_victim(id)).take(size));
        let joined =
            |job: &Job, pages: Pages| pages.with(bridged(pages.bits, job.space(id).block(pages.block).evicted()));
        let (mut removal, mut batch) = (Removal::new(victims.iter().map(|it| joined(&self.job, *it))), Vec::new());
        for victim in victims {
            let (removed, reported, mut values) =
                (victim.and(!pinned), joined(&self.job, victim.and(!pinned)), [0; 64]);
            for page in reported.indices().map(|index| victim.page(index)) {
                assert_eq!(removal.filter(Event::Remove(page..page + 1)), []);
            }
            for index in removed.indices() {
                values[index] = self.memory(id).present.remove(&victim.page(index)).unwrap();
            }
            batch.push(Taken { victim, removed: removed.bits, reported: reported.bits, values });
        }
        self.removal = (!batch.is_empty()).then_some((id, removal, batch));
        true
    }

    /// The first page of the removal in progress.
    pub fn victim(&self) -> Option<(SpaceId, u64)> {
        self.removal.as_ref().map(|(id, _, batch)| (*id, batch[0].victim.page(0)))
    }

    pub fn end_removal(&mut self) {
        let Some((id, removal, batch)) = self.removal.take() else { return };
        batch.iter().for_each(|taken| self.store(id, taken));
        removal.finish(|position| batch[position].reported).for_each(|event| self.job.apply(id, event));
        self.reclaim();
    }

    fn store(&mut self, id: SpaceId, &Taken { victim, removed, values, .. }: &Taken) {
        let filled = victim.filter(|index| values[index] != 0);
        let (mut content, before) = (self.job.find_copies(id, filled, &values), self.written);
        for index in filled.indices() {
            content[index].get_or_insert_with(|| {
                let sector = self.sectors.allocate(1).unwrap()[0];
                assert_eq!(self.lender.insert(sector, values[index]), None, "the sector is in use");
                self.written += 1;
                self.job.slots.insert(values[index], |_| Location::Remote { sector, offset: 0, len: 4096 })
            });
        }
        self.job.evicted_from(id, victim, removed, &content, self.written > before);
    }

    pub fn reclaim(&mut self) {
        self.job.slots.sweep();
        while let Some(sector) = self.job.slots.reclaim().map(Location::sector) {
            self.lender.remove(&sector).unwrap();
            self.sectors.release(sector);
        }
    }
}
