//! Decides which pages are evicted first: a trait, with one file for each policy.
//!
//! A policy sees blocks of 64 pages, because moving neighbours costs little more than moving one page. The kernel does
//! not tell a process which of its pages are read, so all that a policy learns is when pages arrive.

mod arrival_order;
mod block_set;
mod farthest_first;
mod refaults;
mod scan_detection;
#[cfg(test)]
mod second_chance;

pub use farthest_first::FarthestFirst;

/// An eviction policy. It knows a block from the arrival of a page until it names the block.
pub trait EvictionPolicy: Send {
    /// Pages of `block` arrived, because they were touched or are likely to be.
    fn arrived(&mut self, block: u32);

    /// Names the block whose pages should be evicted next.
    fn next(&mut self) -> Option<u32>;

    /// Pages of a block that was named were evicted. If it `is_dirty`, some had to be written back or compressed.
    fn evicted(&mut self, _block: u32, _is_dirty: bool) {}

    /// Pages of a block that was named could not be evicted. All others should be tried first.
    fn stayed(&mut self, block: u32) {
        self.arrived(block);
    }

    /// Whether many recent faults were in blocks that had just been evicted.
    fn is_thrashing(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::second_chance::SecondChance;
    use super::*;
    use crate::residency::{BLOCK_PAGES, Residency};

    const PAGES: u64 = 4096;

    /// Counts the faults of a trace of touched pages, with capacity for `capacity` pages.
    fn faults(policy: &mut dyn EvictionPolicy, trace: impl Iterator<Item = u64>, capacity: u64) -> u64 {
        let here = Residency::new(PAGES);
        let (mut count, mut faults) = (0, 0);
        for page in trace {
            let (block, bit) = ((page / BLOCK_PAGES) as u32, 1 << (page % BLOCK_PAGES));
            if here.bits(block) & bit != 0 {
                continue;
            }
            faults += 1;
            while count >= capacity {
                let victim = policy.next().expect("every page that is here has its block in the queue");
                count -= u64::from(here.remove(victim, u64::MAX));
            }
            here.add(block, bit);
            policy.arrived(block);
            count += 1;
        }
        faults
    }

    /// A program that works on a hot eighth of its pages, and scans once through all the others.
    fn hot_and_scan() -> impl Iterator<Item = u64> {
        (0..PAGES * 8).map(|step| if step % 8 == 0 { 512 + step / 8 % (PAGES - 512) } else { step * 7919 % 512 })
    }

    #[test]
    fn policies_on_recorded_traces() {
        let in_order = || (0..3 * PAGES).map(|step| step % PAGES);
        let random = || (0..3 * PAGES).map(|step| step * 2_654_435_761 % 4093);
        let each = |trace: &dyn Fn() -> Box<dyn Iterator<Item = u64>>| {
            let blocks = PAGES / BLOCK_PAGES;
            [
                faults(&mut SecondChance::default(), trace(), PAGES / 2),
                faults(&mut FarthestFirst::new(blocks), trace(), PAGES / 2),
            ]
        };
        // In order of arrival, each page of a loop longer than the budget is evicted just before it is needed.
        let [second_chance, farthest_first] = each(&|| Box::new(in_order()));
        assert_eq!(second_chance, 12_288);
        assert!(farthest_first < 11_000, "what lies ahead of the walk stays: {farthest_first}");
        let [second_chance, farthest_first] = each(&|| Box::new(hot_and_scan()));
        assert!(farthest_first < second_chance, "the hot pages stay: {farthest_first}, {second_chance}");
        let [second_chance, farthest_first] = each(&|| Box::new(random()));
        assert!(farthest_first.abs_diff(second_chance) < second_chance / 4, "without a pattern they are alike");
    }
}
