//! The policy that evicts what the program will reach last.
//!
//! While a program scans through its pages, what lies farthest ahead of it is needed last. A program that scans over its
//! data again and again so finds most of what fits. A sort scans from both ends to the middle, and then sorts the first
//! part: what the scan from the end has passed is farthest ahead of the other one, and is evicted. In order of arrival,
//! both programs would find that each page had just been evicted.
//!
//! * What if the program uses other pages beside its scans? One that refaults without a scan is left alone until it is
//!   the oldest.
//! * What if there is no scan, or nothing far ahead of it? Then blocks are evicted in order of arrival. A block of which
//!   pages keep arriving is in use, and goes to the end of the queue once for every time it is passed over.
//! * What if a scan is longer than the budget? It begins anew some time, so its beginning is worth most. What it has just
//!   passed is evicted. Its length includes the resident blocks that it crossed.
//! * What if it has begun anew? It will probably go as far as last time, so the blocks up to there stay.
//! * What if it then loops over only a part, which would fit? Nothing shows that the blocks which it seems to cross are unused. So in a
//!   heap, a few victims are always the oldest. If those do not return, a new and shorter scan is recognized.
//! * What if several scans run side by side, as over the columns of a table? When nothing is far ahead of the first, what
//!   it has just passed is still far ahead of the one behind it, and is evicted.
//! * What if a read-only scan evicts dirty blocks ahead of it? Once it has refetched half of the capacity, it will probably
//!   reach them, so each costs a write and a read. The clean blocks that it has just passed are evicted instead.
//! * What if the blocks are a heap? Filling a new array looks like a scan, but ends with that array, and what lies beyond it may be
//!   the next to be used. So there, a scan counts only once it has refetched some blocks.

use std::collections::BTreeMap;

use super::EvictionPolicy;
use super::arrival_order::Arrivals;
use super::block_set::BlockSet;
use super::refaults::Refaults;
use super::scan_detection::{Scan, Scans};

/// A block is far ahead of a scan if at least this part of the resident blocks would fit between. Nearer ones will
/// be needed soon.
const FAR_PART: usize = 4;
/// This part of the blocks that are here stays behind a long scan, for a program that looks back.
const BEHIND_PART: usize = 50;
/// In a heap, a scan counts once it has refetched this part of them.
const HEAP_SCAN_PART: usize = 50;
/// In a heap, one victim in so many is the oldest block, whatever the scans do.
const OLDEST_PERIOD: u32 = 512;

/// Evicts what the scans reach last, and without one, what arrived first.
#[derive(Debug)]
pub struct FarthestFirst {
    arrivals: Arrivals,
    scans: Scans,
    /// Blocks that may be evicted because of a scan.
    passing: BlockSet,
    /// Blocks of which pages arrived after the first.
    in_use: BlockSet,
    /// Blocks that were requested and have not arrived, each with whether a scan may evict it.
    requested: BTreeMap<u32, bool>,
    refaults: Refaults,
    /// Counts the victims, modulo [`OLDEST_PERIOD`].
    named: u32,
}

impl FarthestFirst {
    /// For a window of `blocks` blocks.
    pub fn new(blocks: u64) -> Self {
        Self {
            arrivals: Arrivals::default(),
            scans: Scans::new(blocks, false),
            passing: BlockSet::default(),
            in_use: BlockSet::default(),
            requested: BTreeMap::new(),
            refaults: Refaults::new(),
            named: 0,
        }
    }

    /// For an address space of `blocks` blocks, in which a block that arrives for the first time is new memory.
    pub fn for_heap(blocks: u64) -> Self {
        Self { scans: Scans::new(blocks, true), ..Self::new(blocks) }
    }

    /// Pages of a block will arrive. Replies overtake each other, so only the order of requests shows a scan.
    pub fn requested(&mut self, block: u32) {
        if !self.arrivals.has(block) && !self.requested.contains_key(&block) {
            self.requested.insert(block, self.scans.arrived(block, &self.passing));
        }
    }

    /// Forgets a block that was freed or unmapped.
    pub fn forget(&mut self, block: u32) {
        self.requested.remove(&block);
        self.arrivals.remove(block);
        self.in_use.remove(block);
        self.passing.remove(block);
        self.scans.stayed(block);
    }

    /// How many blocks it can name.
    pub fn block_count(&self) -> usize {
        self.arrivals.len()
    }

    /// A block behind a long read-only scan, if that is the only one and the blocks ahead of it are dirty.
    fn clean_behind_scan(&self) -> Option<u32> {
        let mut active = self.scans.active();
        let (Some(scan), None) = (active.next(), active.next()) else { return None };
        let is_long = scan.pass.refetched as usize > self.arrivals.len() / 2;
        (is_long && scan.pass.is_dirty_ahead && scan.pass.is_read_only()).then(|| self.just_passed(scan))?
    }

    /// The block that the scans reach last.
    fn reached_last(&self) -> Option<u32> {
        let capacity = self.arrivals.len();
        let at_end = |scan: Scan| {
            let block = self.passing.nearest(self.scans.end_of(scan), !scan.backwards)?;
            let previous = if self.scans.is_heap { scan.previous.covered } else { scan.previous.refetched };
            let is_loop = previous as usize > capacity / 2;
            (!(is_loop && scan.reached_before(block))).then_some(block)
        };
        let counts = |scan: &Scan| !self.scans.is_heap || scan.repeated as usize * HEAP_SCAN_PART >= capacity;
        let leaders = self.scans.active().filter(counts).filter(|scan| self.scans.is_followed(*scan));
        let mut long = self.scans.active().filter(|scan| scan.repeated as usize > capacity);
        self.farthest(self.scans.active().filter(counts).filter_map(at_end))
            .or_else(|| self.farthest(leaders.filter_map(|scan| self.just_passed(scan))))
            .or_else(|| long.find_map(|scan| self.just_passed(scan)))
    }

    /// Which of `blocks` is farthest ahead of the scans, if that is far.
    fn farthest(&self, blocks: impl Iterator<Item = u32>) -> Option<u32> {
        let (distance, block) = blocks.filter_map(|block| Some((self.scans.distance(block)?, block))).max()?;
        (distance as usize > self.arrivals.len() / FAR_PART).then_some(block)
    }

    /// The nearest block behind a scan, beyond those that it may look back at.
    fn just_passed(&self, scan: Scan) -> Option<u32> {
        let behind = (self.arrivals.len() / BEHIND_PART) as u32 + 1;
        let passed = if scan.backwards { scan.at.checked_add(behind) } else { scan.at.checked_sub(behind) };
        self.passing.nearest(passed?, !scan.backwards)
    }

    /// The block that arrived first.
    fn oldest(&mut self) -> Option<u32> {
        // Each pass over a block in use takes its mark away, so this ends after one round at most.
        loop {
            let block = self.arrivals.first()?;
            if !self.in_use.remove(block) {
                return Some(block);
            }
            self.arrivals.remove(block);
            self.arrivals.insert(block);
        }
    }
}

impl EvictionPolicy for FarthestFirst {
    fn arrived(&mut self, block: u32) {
        self.refaults.arrived(block);
        if !self.arrivals.insert(block) {
            self.in_use.insert(block);
        } else if self.requested.remove(&block).unwrap_or_else(|| self.scans.arrived(block, &self.passing)) {
            self.passing.insert(block);
        }
    }

    fn next(&mut self) -> Option<u32> {
        self.named = (self.named + 1) % OLDEST_PERIOD;
        let for_scan =
            (self.named != 0 || !self.scans.is_heap).then(|| self.clean_behind_scan().or_else(|| self.reached_last()));
        let block = for_scan.flatten().or_else(|| self.oldest())?;
        self.arrivals.remove(block);
        self.in_use.remove(block);
        self.passing.remove(block);
        self.scans.note_away(block);
        self.refaults.evicted(block, self.arrivals.len());
        Some(block)
    }

    fn evicted(&mut self, block: u32, is_dirty: bool) {
        self.scans.evicted(block, is_dirty);
    }

    fn stayed(&mut self, block: u32) {
        self.requested.remove(&block);
        self.scans.stayed(block);
        self.passing.remove(block);
        self.arrivals.remove(block);
        self.arrivals.insert(block);
    }

    fn is_thrashing(&self) -> bool {
        self.refaults.is_thrashing()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::eviction::second_chance::SecondChance;

    const BLOCKS: u32 = 4096;

    /// How many blocks refault, per block of the window, with capacity for `capacity` blocks.
    fn returns(policy: &mut dyn EvictionPolicy, trace: &[u32], capacity: usize) -> f64 {
        let mut here = vec![false; BLOCKS as usize];
        let (mut count, mut arrivals) = (0, 0u32);
        for &block in trace {
            if std::mem::replace(&mut here[block as usize], true) {
                continue;
            }
            if count == capacity {
                here[policy.next().expect("a block that is here") as usize] = false;
            } else {
                count += 1;
            }
            policy.arrived(block);
            arrivals += 1;
        }
        f64::from(arrivals - BLOCKS) / f64::from(BLOCKS)
    }

    /// The blocks that refault with capacity for this part of them, divided by how many do in order of arrival.
    fn compare(trace: &[u32], part: f64) -> f64 {
        let (blocks, capacity) = (u64::from(BLOCKS), (f64::from(BLOCKS) * part) as usize);
        returns(&mut FarthestFirst::new(blocks), trace, capacity)
            / returns(&mut SecondChance::default(), trace, capacity)
    }

    /// A trace after all blocks were filled in order.
    fn filled(trace: impl IntoIterator<Item = u32>) -> Vec<u32> {
        (0..BLOCKS).chain(trace).collect()
    }

    fn at_random(step: u32, blocks: u32) -> u32 {
        (step.wrapping_mul(2_654_435_761) >> 8) % blocks
    }

    /// The blocks that a quicksort touches: from both ends of a range to its pivot's place, then the same in each part.
    /// Every pivot is greater than this part of its range.
    fn sort(first: u32, end: u32, part: f64, trace: &mut Vec<u32>) {
        let (mut left, mut right) = (first, end);
        let pivot = first + (f64::from(end - first) * part) as u32;
        while left < pivot || right > pivot {
            if left < pivot && f64::from(left - first) * (1.0 - part) <= f64::from(end - right) * part {
                trace.push(left);
                left += 1;
            } else {
                right -= 1;
                trace.push(right);
            }
        }
        if first < pivot && pivot < end {
            sort(first, pivot, part, trace);
            sort(pivot, end, part, trace);
        }
    }

    #[test]
    fn sort_finds_its_first_part_here() {
        for pivot in [0.35, 0.5, 0.65] {
            let mut trace = filled([]);
            sort(0, BLOCKS, pivot, &mut trace);
            let found = [compare(&trace, 0.75), compare(&trace, 0.5), compare(&trace, 0.25)];
            assert!(found[0] < 0.7 && found[1] < 0.7 && found[2] < 0.9, "{found:?} with pivots at {pivot}");
        }
    }

    #[test]
    fn repeated_scan_finds_what_fits() {
        let scans = filled((0..7).flat_map(|_| 0..BLOCKS));
        let found = [compare(&scans, 0.75), compare(&scans, 0.5), compare(&scans, 0.25)];
        assert!(found[0] < 0.45 && found[1] < 0.6 && found[2] < 0.8, "{found:?}");
        let turning = filled((0..7).flat_map(|turn| (0..BLOCKS).map(move |step| [BLOCKS - 1 - step, step][turn % 2])));
        assert!(compare(&turning, 0.75) < 1.1, "{}", compare(&turning, 0.75));
    }

    /// Reads and write-backs after the fill, with half of the blocks resident. Every 64th block is always dirty.
    fn transfers(trace: &[u32], writes: bool, is_told: bool) -> f64 {
        let mut policy = FarthestFirst::new(u64::from(BLOCKS));
        let (mut resident, mut transfers) = (std::collections::HashMap::new(), 0);
        for (step, &block) in trace.iter().enumerate() {
            let is_fill = step < BLOCKS as usize;
            if !resident.contains_key(&block) {
                if resident.len() == BLOCKS as usize / 2 {
                    let victim = policy.next().expect("a resident block");
                    let is_dirty = resident.remove(&victim).expect("a resident block");
                    transfers += u32::from(!is_fill) * (1 + u32::from(is_dirty));
                    if is_told {
                        policy.evicted(victim, is_dirty);
                    }
                }
                policy.arrived(block);
            }
            *resident.entry(block).or_insert(false) |= is_fill || writes || block % 64 == 0;
        }
        f64::from(transfers)
    }

    /// Those transfers, divided by those of a policy that does not learn which blocks are dirty.
    fn relative_transfers(trace: impl IntoIterator<Item = u32>, writes: bool) -> f64 {
        let trace = filled(trace);
        transfers(&trace, writes, true) / transfers(&trace, writes, false)
    }

    #[test]
    fn long_read_only_scan_keeps_dirty_blocks_ahead_of_it() {
        let found = relative_transfers(0..BLOCKS, false);
        assert!(found < 0.7, "{found}");
    }

    #[test]
    fn second_pass_of_a_scan_keeps_the_blocks_ahead_of_it() {
        let passes = |count| transfers(&filled((0..count).flat_map(|_| 0..BLOCKS)), false, true) / f64::from(BLOCKS);
        // No policy refetches less than half.
        let second = passes(2) - passes(1);
        assert!(second < 0.55, "{second}");
    }

    #[test]
    fn scan_that_crosses_resident_blocks_keeps_them_for_its_next_pass() {
        let passes = |count| {
            let trace = filled((0..count).flat_map(|_| 0..BLOCKS));
            returns(&mut FarthestFirst::new(u64::from(BLOCKS)), &trace, BLOCKS as usize * 3 / 4)
        };
        // No policy refetches less than a quarter.
        let fourth = passes(4) - passes(3);
        assert!(fourth < 0.3, "{fourth}");
    }

    #[test]
    fn scans_of_two_columns_keep_the_blocks_just_ahead_of_them() {
        // The oldest blocks are the next ones of both scans, and nothing is far ahead of the second column's scan.
        let (column, mut policy) = (1000, FarthestFirst::new(u64::from(BLOCKS)));
        (100..column).chain(column + 100..column + 300).for_each(|block| policy.arrived(block));
        (0..100).flat_map(|row| [row, column + row]).for_each(|block| policy.arrived(block));
        let evicted: Vec<u32> = (0..50).filter_map(|_| policy.next()).collect();
        assert!(
            evicted.len() == 50 && evicted.iter().all(|block| (column..column + 100).contains(block)),
            "{evicted:?}"
        );
    }

    #[test]
    fn filling_an_array_in_a_heap_evicts_the_oldest_blocks_and_not_the_last_array() {
        let mut policy = FarthestFirst::for_heap(u64::from(BLOCKS));
        (2000..2500).chain(3000..3500).chain(0..100).for_each(|block| policy.arrived(block));
        assert!((2000..2100).all(|block| policy.next() == Some(block)));
    }

    /// A heap with other evicted blocks on both sides of an array, which begins at block 1,000.
    fn in_heap(passes: impl IntoIterator<Item = std::ops::Range<u32>>) -> f64 {
        let trace = filled(passes.into_iter().flat_map(|pass| pass.start + 1000..pass.end + 1000));
        returns(&mut FarthestFirst::for_heap(u64::from(BLOCKS)), &trace, 1000) * f64::from(BLOCKS)
    }

    #[test]
    fn loop_over_an_array_in_a_heap_finds_what_fits() {
        let passes = |count| in_heap(std::iter::repeat_n(0..2000, count));
        let fourth = passes(4) - passes(3);
        assert!(fourth < 1100.0, "{fourth}");
    }

    #[test]
    fn loop_that_shrinks_to_what_fits_stops_refetching() {
        let passes = |count| in_heap(std::iter::repeat_n(0..1500, 3).chain(std::iter::repeat_n(1000..1500, count)));
        assert!(passes(8) - passes(4) < 1.0, "{} and {}", passes(4), passes(8));
    }

    #[test]
    fn requests_show_a_scan_whose_replies_overtake_each_other() {
        let mut policy = FarthestFirst::new(u64::from(BLOCKS));
        (1000..2000).for_each(|block| policy.arrived(block));
        (0..200).for_each(|block| policy.requested(block));
        (0..200).for_each(|step| policy.arrived(step * 7 % 200));
        assert_eq!(policy.next(), Some(1999));
    }

    #[test]
    fn keeping_dirty_blocks_costs_other_patterns_little() {
        let mut sorting = Vec::new();
        sort(0, BLOCKS, 0.5, &mut sorting);
        let loops = |blocks| (0..20).flat_map(move |_| 0..blocks);
        let turning = (0..7).flat_map(|turn| (0..BLOCKS).map(move |step| [BLOCKS - 1 - step, step][turn % 2]));
        let found = [
            relative_transfers(sorting, true),
            relative_transfers(loops(BLOCKS), true),
            relative_transfers(loops(BLOCKS), false),
            relative_transfers(turning, false),
        ];
        assert!(found.iter().all(|ratio| *ratio < 1.02), "{found:?}");
        // The worst case is a loop that just fits: its second half is fetched twice.
        let fitting = relative_transfers(loops(BLOCKS / 2 - 64), false);
        assert!(fitting < 1.3, "{fitting}");
    }

    #[test]
    fn scan_does_not_drive_out_what_is_used_beside_it() {
        let hot = BLOCKS / 4;
        for hot_from in [0, BLOCKS - hot] {
            let beside = |step: u32| hot_from + at_random(step, hot);
            let trace = (0..8 * BLOCKS).map(|step| if step % 2 == 0 { step / 2 % BLOCKS } else { beside(step) });
            let found = compare(&filled(trace), 0.75);
            assert!(found < 0.8, "{found} with the hot blocks from {hot_from} on");
        }
    }

    #[test]
    fn blocks_that_cannot_be_evicted_are_tried_last() {
        let mut policy = FarthestFirst::new(u64::from(BLOCKS));
        // A scan at the start, with all other blocks ahead.
        (8..BLOCKS).chain(0..8).for_each(|block| policy.arrived(block));
        let mut named = Vec::new();
        for _ in 0..BLOCKS {
            let block = policy.next().expect("none is evicted");
            named.push(block);
            policy.stayed(block);
        }
        named.sort_unstable();
        assert!(named.into_iter().eq(0..BLOCKS));
    }

    #[test]
    fn without_a_scan_the_order_of_arrival_decides() {
        let found = compare(&filled((0..8 * BLOCKS).map(|step| at_random(step, BLOCKS))), 0.5);
        assert!((found - 1.0).abs() < 0.02, "{found}");
    }
}
