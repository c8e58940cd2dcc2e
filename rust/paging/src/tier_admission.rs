//! Decides whether an evicted block is worth compressing, or should bypass the compressed tier.
//!
//! The tier replaces transfers by compression, so the answer depends on the link, the CPU and the content. All three are
//! measured. It also depends on how the pages will return, and a block is assumed to return as it did last time:
//! * A page that returns by its own fault saves a round trip, which nearly always outweighs compressing it.
//! * A page that returns by readahead saves only a part of its transfer. On a fast link, that is cheaper than compression.
//!
//! If a program uses far more than fits, few pages are found in the tier. Most blocks then bypass it, so that those that
//! enter stay longer (bimodal insertion; Qureshi and others, 2007).

use std::time::Duration;

use crate::PAGE_BYTES;

/// The whole cost of a page in the tier, as a multiple of compressing it: it is also decompressed and copied, and it
/// displaces uncompressed pages.
const TIER_COST_FACTOR: f64 = 2.0;
/// What a remote fault costs beyond its round trip and beyond a fault in the tier: the CPU time of both sides.
const REMOTE_FAULT_EXTRA_US: f64 = 10.0;
/// One of so many rejected blocks enters anyway, to keep the estimates current: more of them if only the hit rate is too low.
const HIT_RATE_SAMPLE_BLOCKS: u32 = 8;
const COST_SAMPLE_BLOCKS: u32 = 64;
/// After this many consecutive pages that did not compress, only one of so many blocks is tried. Each try costs a hand-over to
/// another thread, even if that thread gives up early.
const INCOMPRESSIBLE_PAGES_MAX: u64 = 1024;
const INCOMPRESSIBLE_SAMPLE_BLOCKS: u32 = 13;
/// A transfer or a compression of fewer pages says little about the cost of each.
const MEASURED_PAGES_MIN: u64 = 16;
/// The faults by which it is judged how many threads take turns, and over which their cost is averaged.
const FAULTS_COMPARED: usize = 32;
/// Longer waits count as this long: they tell of a busy machine.
const WAITED_US_MAX: u64 = 1000;
/// The hit rate starts from this many hits.
const ASSUMED_HITS: u64 = 64;
/// Earlier pages count half when this many have been removed from the tier.
const PAGES_MAX: u64 = 4096;

/// Follows the lowest recent samples of a time. Higher ones mostly measure how busy the CPUs are.
#[derive(Clone, Copy, Debug, Default)]
struct Estimate(Option<f64>);

impl Estimate {
    fn add(&mut self, us: f64) {
        self.0 = Some(match self.0 {
            None => us,
            Some(old) if us < old => old.midpoint(us),
            Some(old) => old + (us - old).min(old) / 16.0,
        });
    }

    /// Zero before the first sample, so that whatever is unknown gets tried.
    fn us(self) -> f64 {
        self.0.unwrap_or(0.0)
    }
}

/// An evicted block, in pages.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// How many are evicted.
    pub pages: u32,
    /// Those that would have to be written back.
    pub modified: u32,
    /// Those that last returned by a fault of their own.
    pub faulted: u32,
}

/// The measured costs of one window, and why pages were removed from its tier lately.
#[derive(Debug, Default)]
pub struct CostModel {
    round_trip: Estimate,
    /// The wall time that a remote fault costs the program, on average.
    fault_us: f64,
    /// The threads of the last remote faults, in a ring.
    threads: [u32; FAULTS_COMPARED],
    faults: usize,
    /// Per page, in batches.
    transfer: Estimate,
    compression: Estimate,
    /// The part of a page that compression saves, on average.
    saving: Option<f64>,
    /// Pages that were tried since the last one that compressed.
    incompressible: u64,
    restored: u64,
    unused: u64,
    rejected: u32,
}

impl CostModel {
    /// A read of `pages` from a lender has ended.
    pub fn read(&mut self, pages: u64, took: Duration) {
        if pages == 1 {
            self.round_trip.add(micros(took));
        } else if !took.is_zero() {
            // Zero means that it ended in the turn of the event loop in which it was sent.
            self.wrote(pages, took);
        }
    }

    /// A lender has acknowledged `pages`.
    pub fn wrote(&mut self, pages: u64, took: Duration) {
        if pages >= MEASURED_PAGES_MIN {
            let sending_us = (micros(took) - self.round_trip.us()).max(micros(took) / 4.0);
            self.transfer.add(sending_us / pages as f64);
        }
    }

    /// `pages` were compressed to `bytes`, and stored.
    pub fn compressed(&mut self, pages: u64, bytes: u64, took: Duration) {
        if pages > 0 {
            self.incompressible = 0;
        }
        if pages >= MEASURED_PAGES_MIN {
            let saving = 1.0 - bytes as f64 / (pages * PAGE_BYTES) as f64;
            self.saving = Some(self.saving.map_or(saving, |old| old + (saving - old) / 8.0));
            self.compression.add(micros(took) / pages as f64);
        }
    }

    /// None of the `pages` of an admitted block compressed.
    pub fn did_not_compress(&mut self, pages: u64) {
        self.incompressible += pages;
    }

    /// Pages were removed from the tier: `restored` ones for the window, `unused` ones for their lenders.
    pub fn removed(&mut self, restored: u64, unused: u64) {
        let older = if self.restored + self.unused >= PAGES_MAX { 2 } else { 1 };
        self.restored = self.restored / older + restored;
        self.unused = self.unused / older + unused;
    }

    /// A `thread` has waited for a single remote page. Returns what such a fault costs the program: the waits of several
    /// threads overlap, and mostly measure how long the others had the CPUs.
    pub fn faulted(&mut self, thread: u32, waited_us: u64) -> u64 {
        self.faults += 1;
        self.threads[self.faults % FAULTS_COMPARED] = thread;
        let own_part = self.threads.iter().filter(|each| **each == thread).count() as f64 / FAULTS_COMPARED as f64;
        let cost_us = waited_us.min(WAITED_US_MAX) as f64 * own_part;
        self.fault_us += (cost_us - self.fault_us) / FAULTS_COMPARED as f64;
        self.remote_fault_us() as u64
    }

    fn remote_fault_us(&self) -> f64 {
        self.fault_us.max(self.round_trip.us())
    }

    /// What a page costs that enters the tier and returns by readahead.
    pub fn tier_us(&self) -> f64 {
        TIER_COST_FACTOR * self.compression.us()
    }

    /// What a page costs that is written back and returns by readahead.
    pub fn lender_us(&self) -> f64 {
        2.0 * self.transfer.us()
    }

    /// Whether a block should enter the tier. If that `is_full`, the block displaces older pages. With `packs`,
    /// lenders store those compressed, which shortens their transfers too.
    pub fn admits(&mut self, block: Candidate, is_full: bool, packs: bool) -> bool {
        // The block takes the capacity of uncompressed pages, which are then transferred instead.
        let transfers_us = f64::from(block.pages + block.modified) * self.transfer.us() * self.saving.unwrap_or(1.0);
        let hit_us = transfers_us + f64::from(block.faulted) * (self.remote_fault_us() + REMOTE_FAULT_EXTRA_US);
        let hits = (self.restored + ASSUMED_HITS) as f64;
        let hit_rate = if is_full { hits / (hits + self.unused as f64) } else { 1.0 };
        let cost_us = f64::from(block.pages) * self.tier_us();
        let pays = hit_rate * hit_us + (1.0 - hit_rate) * f64::from(u8::from(packs)) * transfers_us >= cost_us;
        let sample_blocks = match (pays, self.incompressible >= INCOMPRESSIBLE_PAGES_MAX) {
            (true, false) => return true,
            (true, true) => INCOMPRESSIBLE_SAMPLE_BLOCKS,
            (false, _) if hit_us >= cost_us => HIT_RATE_SAMPLE_BLOCKS,
            (false, _) => COST_SAMPLE_BLOCKS,
        };
        self.rejected = self.rejected.wrapping_add(1);
        self.rejected.is_multiple_of(sample_blocks)
    }
}

fn micros(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCANNED: Candidate = Candidate { pages: 64, modified: 64, faulted: 1 };
    const RANDOM: Candidate = Candidate { pages: 8, modified: 0, faulted: 8 };

    /// After a round trip of 40 µs, compression to a half at 5 µs a page, and transfers of this many.
    fn measured(transfer_us: u64) -> CostModel {
        let mut model = CostModel::default();
        model.read(1, Duration::from_micros(40));
        model.wrote(1000, Duration::from_millis(transfer_us));
        model.compressed(1000, 500 * PAGE_BYTES, Duration::from_millis(5));
        model
    }

    fn admitted(model: &mut CostModel, block: Candidate, packs: bool) -> usize {
        (0..640).filter(|_| model.admits(block, true, packs)).count()
    }

    #[test]
    fn scans_bypass_the_tier_only_on_a_fast_link() {
        assert_eq!([2, 8, 35].map(|transfer_us| admitted(&mut measured(transfer_us), SCANNED, false)), [10, 10, 640]);
        assert_eq!(admitted(&mut measured(2), RANDOM, false), 640);
    }

    #[test]
    fn only_samples_enter_while_few_pages_return() {
        let mut model = measured(2);
        let mut admitted_after = |restored, unused| {
            (0..200).for_each(|_| model.removed(restored, unused));
            admitted(&mut model, RANDOM, false)
        };
        assert_eq!([admitted_after(4, 60), admitted_after(32, 32)], [80, 640]);
    }

    #[test]
    fn compression_pays_without_hits_if_it_shortens_slow_transfers() {
        let mut model = measured(35);
        (0..200).for_each(|_| model.removed(0, 64));
        assert_eq!([false, true].map(|packs| admitted(&mut model, SCANNED, packs)), [80, 640]);
    }

    #[test]
    fn only_samples_are_tried_until_one_compresses() {
        let mut model = measured(35);
        let mut admitted_after = |failed_blocks, compressed_pages| {
            (0..failed_blocks).for_each(|_| model.did_not_compress(64));
            model.compressed(compressed_pages, 100 * compressed_pages, Duration::ZERO);
            admitted(&mut model, SCANNED, false)
        };
        assert_eq!([admitted_after(15, 0), admitted_after(1, 0), admitted_after(1, 1)], [640, 49, 640]);
    }

    #[test]
    fn waits_of_several_threads_overlap() {
        let cost_us = |threads: u32| {
            let mut model = measured(2);
            (0..400).map(|fault| model.faulted(1 + fault % threads, 401)).last()
        };
        assert_eq!([1, 4, 32].map(cost_us), [400, 100, 40].map(Some));
    }

    #[test]
    fn busy_moments_hardly_move_an_estimate_and_a_slower_link_does() {
        let mut model = measured(2);
        for step in 0..100 {
            model.wrote(1000, Duration::from_millis(if step % 4 == 0 { 2 } else { 50 }));
        }
        assert_eq!(admitted(&mut model, SCANNED, false), 10);
        (0..40).for_each(|_| model.read(64, Duration::ZERO));
        (0..40).for_each(|_| model.wrote(1000, Duration::from_millis(35)));
        assert_eq!(admitted(&mut model, SCANNED, false), 640);
    }
}
