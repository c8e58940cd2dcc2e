//! Decides which part of local memory holds compressed pages.
//!
//! Each page of memory that the tier gains holds several compressed pages, so fewer faults wait for a lender. It holds one
//! uncompressed page less, so more faults go to the tier. Both effects can be observed, as in the adaptive replacement cache
//! (Megiddo and Modha, 2003):
//! * A fault on a page that was compressed just now would not have happened with a little more uncompressed memory.
//!   Nor would one on a page that went straight to a lender just now, because it does not compress.
//! * A fault on a page that went to a lender lately would have been short with a larger tier.
//!
//! Each such fault moves the size by what it cost, and so does readahead from a lender that is slower than the tier.
//! The size rests where both costs are equal.

/// The part of local memory that the tier may take at first, and the range of that part. The smallest tier still tells
/// whether a larger one would pay.
const PART_FIRST: f64 = 0.5;
const PART_MIN: f64 = 1.0 / 32.0;
const PART_MAX: f64 = 0.75;
/// The part of local memory that counts as "a little more".
const STEP_PART: f64 = 1.0 / 32.0;
/// What a fault on a compressed page costs, with waking both threads and compressing the page again.
const NEAR_US: f64 = 15.0;
/// What a fault on a lender's page costs besides the measured wait: the same, and sending the page.
const FAR_EXTRA_US: f64 = 25.0;
/// Longer waits count as this long: they tell of a busy machine, and not of the link.
const FAR_US_MAX: u64 = 2000;
/// Pages by which one fault on a compressed page moves the size. With more, the size follows a program's phases sooner and
/// swings more.
const PAGES_PER_FAULT: f64 = 4.0;

/// The size that the compressed tier should have.
#[derive(Clone, Copy, Debug)]
pub struct TierSize {
    part: f64,
}

impl Default for TierSize {
    fn default() -> Self {
        Self { part: PART_FIRST }
    }
}

impl TierSize {
    /// How many of `limit` pages of local memory the tier should take.
    pub fn pages(self, limit: u64) -> u64 {
        (self.part * limit as f64) as u64
    }

    /// A fault found its page in the tier, and `age` pages had followed it out of uncompressed memory.
    pub fn near_fault(&mut self, age: u64, limit: u64) {
        if (age as f64) < STEP_PART * limit as f64 {
            self.grow(-PAGES_PER_FAULT, limit);
        }
    }

    /// A fault waited for a page that had passed the tier by, and that `age` pages had followed out of uncompressed memory.
    pub fn passed_fault(&mut self, age: u64, waited_us: u64, limit: u64) {
        if (age as f64) < STEP_PART * limit as f64 {
            self.grow(-PAGES_PER_FAULT * far_us(waited_us) / NEAR_US, limit);
        }
    }

    /// A fault waited for a page that had been evicted from the tier, and that `age` pages had followed since. The tier
    /// holds `ratio` pages in the memory of one.
    pub fn far_fault(&mut self, age: u64, waited_us: u64, ratio: f64, limit: u64) {
        self.far_return(age, far_us(waited_us) - NEAR_US, ratio, limit);
    }

    /// The same for pages that returned in any way, and would have cost `saved_us` less in the tier.
    pub fn far_return(&mut self, age: u64, saved_us: f64, ratio: f64, limit: u64) {
        let needed = age as f64 / (ratio - 1.0).max(f64::MIN_POSITIVE) / limit as f64;
        if self.part + needed > PART_MAX + STEP_PART {
            return;
        }
        // A program that scans round its data gains nothing from a little more, and all from enough. So faults that need a
        // larger step count too, by their share of it.
        let share = STEP_PART / needed.max(STEP_PART);
        self.grow(PAGES_PER_FAULT * share * saved_us / NEAR_US, limit);
    }

    fn grow(&mut self, pages: f64, limit: u64) {
        self.part = (self.part + pages / limit as f64).clamp(PART_MIN, PART_MAX);
    }
}

fn far_us(waited_us: u64) -> f64 {
    waited_us.min(FAR_US_MAX) as f64 + FAR_EXTRA_US
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};

    use super::*;

    const LIMIT: u64 = 2048;
    const RATIO: u64 = 4;
    const WAITED_US: u64 = 45;

    #[derive(Clone, Copy)]
    enum PageState {
        Untouched,
        Uncompressed,
        Tier(u64),
        Away(u64),
    }

    /// The microseconds that a trace waits, with a tier of a `fixed` part of the memory or one that finds its size.
    fn waited_us(trace: &[usize], fixed: Option<f64>) -> f64 {
        let mut size = TierSize::default();
        let mut states = vec![PageState::Untouched; trace.iter().max().expect("touches") + 1];
        let (mut uncompressed, mut tier) = (VecDeque::new(), BTreeMap::new());
        let (mut entered, mut evicted, mut waited) = (0, 0, 0.0);
        for &page in trace {
            match std::mem::replace(&mut states[page], PageState::Uncompressed) {
                PageState::Uncompressed => continue,
                PageState::Untouched => {}
                PageState::Tier(at) => {
                    tier.remove(&at);
                    size.near_fault(entered - at, LIMIT);
                    waited += NEAR_US;
                }
                PageState::Away(at) => {
                    size.far_fault(evicted - at, WAITED_US, RATIO as f64, LIMIT);
                    waited += WAITED_US as f64 + FAR_EXTRA_US;
                }
            }
            uncompressed.push_back(page);
            let wanted = fixed.map_or(size, |part| TierSize { part }).pages(LIMIT);
            while uncompressed.len() as u64 + tier.len() as u64 / RATIO > LIMIT {
                if tier.len() as u64 > wanted * RATIO {
                    states[tier.pop_first().expect("it is too large").1] = PageState::Away(evicted);
                    evicted += 1;
                } else {
                    let oldest = uncompressed.pop_front().expect("the tier is not all");
                    states[oldest] = PageState::Tier(entered);
                    tier.insert(entered, oldest);
                    entered += 1;
                }
            }
        }
        waited
    }

    /// Touches at random in `all` pages, of which `hot_percent` go to the first `hot` ones.
    fn touches(all: u64, hot: u64, hot_percent: u64) -> Vec<usize> {
        let mut state = 88_172_645_463_325_252_u64;
        let mut next = move || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state >> 8
        };
        (0..100_000).map(|_| (if next() % 100 < hot_percent { next() % hot } else { next() % all }) as usize).collect()
    }

    #[test]
    fn size_comes_near_the_best_fixed_one() {
        let even = touches(3 * LIMIT, 1, 0);
        let hot_core = [(0..20 * LIMIT as usize).collect(), touches(20 * LIMIT, LIMIT * 3 / 4, 99)].concat();
        let round: Vec<usize> = (0..100_000).map(|step| step % (3 * LIMIT as usize)).collect();
        let phases = [hot_core.clone(), round.clone(), hot_core.clone()].concat();
        for (name, trace) in [("even", even), ("hot core", hot_core), ("round", round), ("phases", phases)] {
            let fixed = [PART_MIN, PART_FIRST, PART_MAX].map(|part| waited_us(&trace, Some(part)));
            let (best, found) = (fixed.into_iter().fold(f64::MAX, f64::min), waited_us(&trace, None));
            assert!(found < 1.2 * best, "{name}: {found} µs, and {fixed:?} with fixed sizes");
            assert!(fixed[1] > 1.2 * best, "{name}: the first size is as good: {fixed:?}");
        }
    }
}
