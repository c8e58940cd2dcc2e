//! Holds the content of slots: compressed in the tier, or on its way through [`writeback`] to temporary regions.

mod failed_writes;
mod leases;
pub mod reads;
mod writeback;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use weft_page_io::{FetchError, IoOptions};
use weft_page_store::{Admission, Entry, Regions, RemoteCapacity, Tier, TierPolicy, expand, slot_of};
use weft_paging::slots::{Location, SlotId, Slots};
use weft_run_policy::Job;
use weft_sys::memory::PAGE_BYTES as PAGE;
use weft_sys::readiness::Waker;

use crate::disk::{DiskFile, Disks};
use crate::settings::Settings;
use crate::supervisor::Excess;
use leases::Lease;
use writeback::Writeback;

/// One slot in so many has a time of arrival in the tier.
const STAMPED_SLOTS: usize = 16;

pub struct Storage {
    pub tier: Tier,
    pub policy: TierPolicy,
    /// Whether a page that is fetched now keeps its slot, which spares a write if it stays unchanged.
    pub keeps_copies: bool,
    /// The job's count of evicted pages, and for some slots, that count when they entered the tier.
    evictions: u64,
    stamps: Vec<u64>,
    regions: Regions,
    /// The regions on lenders, by their numbers.
    leases: BTreeMap<usize, Lease>,
    /// Those on disks.
    files: BTreeMap<usize, DiskFile>,
    disks: Disks,
    /// Whether a disk is expected to take more pages.
    has_disk: bool,
    writeback: Writeback,
    /// The last error for which a region on lenders was given up, until another region is added.
    lender_failure: Option<String>,
    /// Those of disks, until Python is told.
    disk_failures: Vec<FetchError>,
    /// Since when the regions on lenders are suspended.
    suspended_since: Option<Instant>,
    settings: Settings,
}

impl Storage {
    pub fn new(settings: &Settings, options: &IoOptions, waker: &Arc<Waker>) -> io::Result<Self> {
        Ok(Self {
            tier: Tier::default(),
            policy: TierPolicy::new(options),
            keeps_copies: false,
            evictions: 0,
            stamps: Vec::new(),
            regions: Regions::default(),
            leases: BTreeMap::new(),
            files: BTreeMap::new(),
            disks: Disks::new(options.limits().fault_max()),
            writeback: Writeback::new(settings.shards, options, waker)?,
            has_disk: settings.has_disk,
            lender_failure: None,
            disk_failures: Vec::new(),
            suspended_since: None,
            settings: *settings,
        })
    }

    /// How many sectors are in use on disks.
    pub fn disk_pages(&self) -> u64 {
        self.regions.sectors.used_count(|number| self.files.contains_key(&number))
    }

    /// Periodic work.
    pub fn maintain(&mut self) {
        for (number, file) in &mut self.files {
            file.note_use(self.regions.sectors.used_count(|other| other == *number));
        }
        self.resume_lenders_if_due();
    }

    /// Whether no more regions are to be had than the job has.
    pub fn is_scarce(&self) -> bool {
        !(self.settings.has_lenders || self.settings.has_disk) || self.regions.refusal().is_some()
    }

    /// Whether that is used up too.
    pub fn is_full(&self) -> bool {
        self.is_scarce() && self.regions.sectors.free_count() < self.writeback.wanted_sectors()
    }

    /// Why it is.
    pub fn shortage(&self) -> Option<(Excess, String)> {
        let refusal = self.regions.refusal().filter(|_| self.is_full())?.to_owned();
        Some(self.lender_failure.clone().map_or((Excess::NoRemote, refusal), |error| (Excess::WriteFailed, error)))
    }

    /// Whether eviction must wait for writeback.
    pub fn is_congested(&self) -> bool {
        self.writeback.is_congested() && !self.is_full()
    }

    pub fn admission(&self) -> Admission {
        self.policy.admission(match (self.is_scarce(), self.is_full()) {
            (_, true) => RemoteCapacity::Full,
            (true, false) => RemoteCapacity::Scarce,
            (false, false) => RemoteCapacity::Ample,
        })
    }

    /// Stores a compressed page: in the tier, unless it is worth less than its capacity there.
    pub fn keep(&mut self, bytes: &[u8], checksum: u64, slots: &mut Slots) -> SlotId {
        match self.admission() {
            Admission::Sampled { bytes_max, .. } if bytes.len() > bytes_max => self.write(bytes, checksum, slots),
            _ => slots.insert(checksum, |id| self.push_to_tier(id, bytes, true)),
        }
    }

    fn stamp_of(&mut self, id: SlotId) -> Option<&mut u64> {
        let number = Some(id.0.get() as usize).filter(|number| number.is_multiple_of(STAMPED_SLOTS))? / STAMPED_SLOTS;
        self.stamps.resize(self.stamps.len().max(number + 1), 0);
        Some(&mut self.stamps[number])
    }

    /// Records a fault that brings a few pages, and needs this slot.
    pub fn note_fault(&mut self, id: SlotId, slots: &Slots) {
        if let Location::Tier { .. } = slots.location(id)
            && let Some(&mut stamp) = self.stamp_of(id)
        {
            self.policy.note_hit(self.evictions - stamp, self.tier.used_pages());
        }
    }

    /// Unless its page `is_just_evicted`, that counts as long ago.
    fn push_to_tier(&mut self, id: SlotId, bytes: &[u8], is_just_evicted: bool) -> Location {
        let evictions = if is_just_evicted { self.evictions } else { 0 };
        self.stamp_of(id).into_iter().for_each(|stamp| *stamp = evictions);
        let pushed = self.tier.push(id.0.get().into(), bytes);
        let Entry { index, len } = pushed.expect("the compressed tier is out of address space");
        Location::Tier { index, len }
    }

    /// Moves the oldest page of the tier to writeback.
    fn spill_oldest(&mut self, slots: &mut Slots) {
        let (key, entry) = self.tier.pop_oldest(slots).expect("it is not empty");
        let id = slot_of(key);
        slots.relocate(id, self.writeback.push(id, self.tier.read(entry, &mut [0; PAGE])));
        self.tier.remove(entry, slots);
    }

    /// Stores a page in a region.
    pub fn write(&mut self, page: &[u8], checksum: u64, slots: &mut Slots) -> SlotId {
        slots.insert(checksum, |id| self.writeback.push(id, page))
    }

    /// Moves a remote slot to the tier, given its compressed content. It returns to lenders packed with others.
    pub fn repack(&mut self, id: SlotId, bytes: &[u8], is_just_evicted: bool, slots: &mut Slots) {
        if let Location::Remote { sector, .. } = slots.location(id) {
            slots.relocate(id, self.push_to_tier(id, bytes, is_just_evicted));
            self.regions.sectors.release(sector);
        }
    }

    /// Copies the content of a slot that is not remote.
    pub fn read_local(&self, location: Location, page: &mut [u8]) {
        let mut buffer = [0; PAGE];
        let stored = match location {
            Location::Tier { index, len } => self.tier.read(Entry { index, len }, &mut buffer),
            Location::Writeback { buffer, page, offset, len } => self.writeback.read(buffer, page, offset, len),
            Location::Remote { .. } => unreachable!("remote slots are fetched"),
        };
        assert!(expand(stored, page), "local content is intact");
    }

    /// Frees what has no references, moves content on towards the lenders, and charges the rest to the budget.
    pub fn advance(&mut self, job: &mut Job) {
        self.evictions = job.evictions();
        job.slots.sweep();
        while let Some(location) = job.slots.reclaim() {
            match location {
                Location::Tier { index, len } => self.tier.remove(Entry { index, len }, &mut job.slots),
                Location::Writeback { buffer, .. } => self.writeback.forget(buffer),
                Location::Remote { sector, .. } => self.regions.sectors.release(sector),
            }
        }
        for failure in self.writeback.collect(&mut job.slots, &mut self.regions, &mut self.policy) {
            self.give_up(failure);
        }
        self.policy.expire();
        let tier_max = self.policy.pages_max(job.budget.limit);
        while self.tier.used_pages() > tier_max && !self.is_full() && !self.writeback.is_congested() {
            self.spill_oldest(&mut job.slots);
        }
        self.writeback.send(&mut self.regions, self.has_disk);
        self.tier.trim(&job.slots);
        // Others may need the pool. On a disk alone, each write costs more than its space.
        self.keeps_copies =
            !self.is_scarce() && (self.leases.is_empty() || self.regions.sectors.has_space_for_copies(job.evicted()));
        job.budget.is_tier_full = self.tier.used_pages().abs_diff(tier_max) <= tier_max / 8;
        job.budget.storage = self.tier.memory_pages() + self.writeback.excess_pages();
    }
}
