//! Holds the content of slots: compressed in the [`tier`], or on its way through [`writeback`] to the [`regions`].

pub mod encoding;
pub mod reader;
pub mod reads;
pub mod regions;
mod tier;
mod writeback;
mod writer;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_page_io::IoOptions;
use weft_run_policy::{Job, Location, SlotId, Slots};
use weft_sys::clock;
use weft_sys::memory::PAGE_BYTES as PAGE;
use weft_sys::readiness::Waker;

use crate::supervisor::Excess;
use encoding::{Admission, Hasher, expand};
use regions::Regions;
use tier::Tier;
use writeback::Writeback;

/// On a fast link, sending a page is cheaper than compressing it, unless it shrinks to this size.
const SMALL_BYTES: usize = PAGE / 4;
/// The tier takes this part of the budget while lenders have capacity. More would cause more faults than it saves.
const TIER_PART: u64 = 16;
/// It takes this part on a slow link, and for a while after thrashing, where each remote page costs a round trip.
const LARGE_TIER_PART: u64 = 2;
const THRASHING_MEMORY: Duration = Duration::from_secs(5);
/// A round trip costs as much as trying LZ4 on so many pages, so a few that do not compress must not keep their neighbours remote.
const THRASHING_MISSES_MAX: u32 = 16;

pub struct Storage {
    pub regions: Regions,
    pub tier: Tier,
    pub hasher: Hasher,
    writeback: Writeback,
    has_remote: bool,
    /// When a process last faulted while it was thrashing, if that is recent.
    thrashed: Option<Instant>,
    options: IoOptions,
}

impl Storage {
    pub fn new(has_remote: bool, shards: usize, options: &IoOptions, waker: &Arc<Waker>) -> io::Result<Self> {
        Ok(Self {
            regions: Regions::new(shards),
            tier: Tier::default(),
            writeback: Writeback::new(shards, options, waker)?,
            has_remote,
            thrashed: None,
            options: *options,
            hasher: Hasher::new()?,
        })
    }

    /// Whether no more remote memory is to be had than the job has.
    pub fn is_scarce(&self) -> bool {
        !self.has_remote || self.regions.refusal.is_some()
    }

    /// Whether that is used up too.
    pub fn is_full(&self) -> bool {
        self.is_scarce() && self.regions.sectors.free_count() < self.writeback.wanted_sectors()
    }

    /// Why it is.
    pub fn shortage(&self) -> Option<(Excess, String)> {
        let (_, refusal) = self.regions.refusal.clone().filter(|_| self.is_full())?;
        Some(self.writeback.failure.clone().map_or((Excess::NoRemote, refusal), |error| (Excess::WriteFailed, error)))
    }

    /// Whether eviction must wait for writeback.
    pub fn is_congested(&self) -> bool {
        self.writeback.is_congested() && !self.is_full()
    }

    pub fn admission(&self) -> Admission {
        let misses_max = if self.is_thrashing() { THRASHING_MISSES_MAX } else { 1 };
        match () {
            () if !self.options.compresses => Admission::None,
            () if self.is_full() => Admission::All,
            () if self.is_scarce() || self.prefers_tier() => Admission::Sampled { bytes_max: PAGE, misses_max },
            () if self.is_thrashing() => Admission::Sampled { bytes_max: 2 * SMALL_BYTES, misses_max },
            () => Admission::Sampled { bytes_max: SMALL_BYTES, misses_max },
        }
    }

    /// Stores a compressed page: in the tier, unless it is worth less than its capacity there.
    pub fn keep(&mut self, bytes: &[u8], checksum: u64, slots: &mut Slots) -> SlotId {
        match self.admission() {
            Admission::Sampled { bytes_max, .. } if bytes.len() > bytes_max => self.write(bytes, checksum, slots),
            _ => slots.insert(checksum, |id| self.tier.push(id, bytes)),
        }
    }

    pub fn note_thrashing(&mut self, now: Instant) {
        self.thrashed = Some(now);
    }

    /// Whether that was recent. Evicted pages then enter the tier even if lenders have their content.
    pub fn is_thrashing(&self) -> bool {
        self.thrashed.is_some()
    }

    fn prefers_tier(&self) -> bool {
        self.options.always_compresses || self.writeback.is_link_slow()
    }

    /// Stores a page on lenders.
    pub fn write(&mut self, page: &[u8], checksum: u64, slots: &mut Slots) -> SlotId {
        slots.insert(checksum, |id| self.writeback.push(id, page))
    }

    /// Moves a remote slot to the tier, given its compressed content. It returns to lenders packed with others.
    pub fn repack(&mut self, id: SlotId, bytes: &[u8], slots: &mut Slots) {
        if let Location::Remote { sector, .. } = slots.location(id) {
            slots.relocate(id, self.tier.push(id, bytes));
            self.regions.sectors.release(sector);
        }
    }

    /// Copies the content of a slot that is not remote.
    pub fn read_local(&self, location: Location, page: &mut [u8]) {
        let mut capacity = [0; PAGE];
        let stored = match location {
            Location::Tier { index, len } => self.tier.read(index, &mut capacity[..len.into()]),
            Location::Writeback { buffer, page, offset, len } => self.writeback.read(buffer, page, offset, len),
            Location::Remote { .. } => unreachable!("remote slots are fetched"),
        };
        assert!(expand(stored, page), "local content is intact");
    }

    /// Frees what has no references, moves content on towards the lenders, and charges the rest to the budget.
    pub fn advance(&mut self, job: &mut Job) {
        job.slots.sweep();
        while let Some(location) = job.slots.reclaim() {
            match location {
                Location::Tier { index, len } => self.tier.remove(index, len, &mut job.slots),
                Location::Writeback { buffer, .. } => self.writeback.forget(buffer),
                Location::Remote { sector, .. } => self.regions.sectors.release(sector),
            }
        }
        self.writeback.collect(&mut job.slots, &mut self.regions);
        self.thrashed.take_if(|at| clock::since(*at) > THRASHING_MEMORY);
        let tier_max =
            job.budget.limit / if self.prefers_tier() || self.thrashed.is_some() { LARGE_TIER_PART } else { TIER_PART };
        while self.tier.used_pages() > tier_max && !self.is_full() && !self.writeback.is_congested() {
            self.tier.spill_oldest(&mut job.slots, |id, bytes| self.writeback.push(id, bytes));
        }
        self.writeback.send(&mut self.regions);
        self.tier.trim(&job.slots);
        job.budget.storage = self.tier.memory_pages() + self.writeback.excess_pages();
    }
}
