//! Holds the content of slots: compressed in the [`tier`], or on its way through [`writeback`] to the [`regions`].

pub mod reads;
pub mod regions;
mod tier;
mod writeback;
mod writer;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use twox_hash::XxHash3_64;
use weft_pager::{Compressor, Options, decompress};
use weft_run_policy::{Job, Location, SlotId, Slots};
use weft_sys::clock;
use weft_sys::memory::PAGE_BYTES as PAGE;
use weft_sys::readiness::Waker;

use crate::supervisor::Excess;
use regions::Regions;
use tier::Tier;
use writeback::Writeback;

/// On a fast link, sending a page is cheaper than compressing it, unless it shrinks to this size.
const SMALL_BYTES: usize = PAGE / 4;
/// After a page that is not worth compressing, so many are not tried. The period is prime, so that it follows no column.
const SKIPPED_PAGES: u32 = 30;
/// The tier takes this part of the budget while lenders have room. More would cause more faults than it saves.
const TIER_PART: u64 = 8;
/// It takes this part on a slow link, and for a while after thrashing, where each remote page costs a round trip.
const LARGE_TIER_PART: u64 = 2;
const THRASHING_MEMORY: Duration = Duration::from_secs(5);

pub struct Storage {
    pub regions: Regions,
    pub tier: Tier,
    writeback: Writeback,
    compressor: Compressor,
    skipped: u32,
    has_remote: bool,
    /// When a process last faulted while it was thrashing, if that is recent.
    thrashed: Option<Instant>,
    options: Options,
    /// Checksums decide whether pages are equal, so a program's input must not be able to choose collisions.
    seed: u64,
}

impl Storage {
    pub fn new(has_remote: bool, options: &Options, waker: &Arc<Waker>) -> io::Result<Self> {
        Ok(Self {
            regions: Regions::default(),
            tier: Tier::default(),
            writeback: Writeback::new(options, Arc::clone(waker))?,
            compressor: Compressor::default(),
            skipped: 0,
            has_remote,
            thrashed: None,
            options: options.clone(),
            seed: weft_sys::random::number()?,
        })
    }

    pub fn checksum(&self, page: &[u8]) -> u64 {
        XxHash3_64::oneshot_with_seed(self.seed, page)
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

    /// Stores a page in the tier, if it compresses well enough.
    pub fn compress(&mut self, page: &[u8], checksum: u64, slots: &mut Slots) -> Option<SlotId> {
        self.compressed(page, |tier, bytes| slots.insert(checksum, |id| tier.push(id, bytes)))
    }

    fn compressed<T>(&mut self, page: &[u8], store: impl FnOnce(&mut Tier, &[u8]) -> T) -> Option<T> {
        self.skipped = if self.is_full() { 0 } else { self.skipped.saturating_sub(1) };
        if self.skipped > 0 || !self.options.compresses {
            return None;
        }
        let bytes_max = match self.thrashed {
            _ if self.is_scarce() || self.prefers_tier() => PAGE,
            Some(_) => 2 * SMALL_BYTES,
            None => SMALL_BYTES,
        };
        let compressed = self.compressor.compress(page).filter(|bytes| bytes.len() <= bytes_max);
        self.skipped = if compressed.is_some() { 0 } else { SKIPPED_PAGES + 1 };
        compressed.map(|bytes| store(&mut self.tier, bytes))
    }

    pub fn note_thrashing(&mut self, now: Instant) {
        self.thrashed = Some(now);
    }

    /// Whether evicted pages should enter the tier even if lenders have their content.
    pub fn wants_clean_pages(&self) -> bool {
        self.thrashed.is_some()
    }

    fn prefers_tier(&self) -> bool {
        self.options.always_compresses || self.writeback.is_link_slow()
    }

    /// Stores a page uncompressed.
    pub fn write(&mut self, page: &[u8], checksum: u64, slots: &mut Slots) -> SlotId {
        slots.insert(checksum, |id| self.writeback.push(id, page))
    }

    /// Moves a remote slot with this content to the tier, if it compresses. It returns to lenders packed with others.
    pub fn repack(&mut self, id: SlotId, page: &[u8], slots: &mut Slots) {
        if let Location::Remote { sector, .. } = slots.location(id)
            && let Some(location) = self.compressed(page, |tier, bytes| tier.push(id, bytes))
        {
            slots.relocate(id, location);
            self.regions.sectors.release(sector);
        }
    }

    /// Copies the content of a slot that is not remote.
    pub fn read_local(&self, location: Location, page: &mut [u8]) {
        let mut room = [0; PAGE];
        let stored = match location {
            Location::Tier { index, len } => self.tier.read(index, &mut room[..len.into()]),
            Location::Writeback { buffer, page, offset, len } => self.writeback.read(buffer, page, offset, len),
            Location::Remote { .. } => unreachable!("remote slots are fetched"),
        };
        assert!(expand(stored, page), "local content is intact");
    }

    /// Frees what has no references, moves content on towards the lenders, and charges the rest to the budget.
    pub fn advance(&mut self, job: &mut Job) {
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

/// Turns stored bytes into their page. Returns `false` if they are damaged.
fn expand(stored: &[u8], page: &mut [u8]) -> bool {
    if stored.len() == PAGE {
        page.copy_from_slice(stored);
    }
    stored.len() == PAGE || decompress(stored, page)
}
