//! Estimates how many pages a job would fetch with more memory.
//!
//! A refault's *distance* is the number of pages that were evicted since its own. Under LRU, more memory would avoid exactly the
//! refaults with a shorter distance than that memory. This policy is not LRU, so the threshold is soft. Its two constants are fitted
//! to real jobs; `docs/reference/benchmarks.md` has the error.

/// The additional memory of each estimate, as a part of the limit.
const MORE_MEMORY: [f64; 2] = [0.25, 0.5];
/// Half of the refaults are avoided whose distance is so many times the additional memory.
const HALVING_DISTANCE: f64 = 1.5;
const STEEPNESS: i32 = 3;

/// The job's refaults so far.
#[derive(Debug, Default)]
pub struct Refaults {
    unavoidable: [f64; 2],
}

impl Refaults {
    /// So many pages have returned at a distance, in a job with this limit.
    pub(crate) fn note(&mut self, count: u64, distance: u64, limit: u64) {
        for (unavoidable, more) in self.unavoidable.iter_mut().zip(MORE_MEMORY) {
            let odds = (distance as f64 / (HALVING_DISTANCE * more * limit.max(1) as f64)).powi(STEEPNESS);
            *unavoidable += count as f64 * odds / (1.0 + odds);
        }
    }

    /// The pages that it would have fetched with a quarter more memory, and with a half more.
    pub fn estimates(&self) -> [u64; 2] {
        self.unavoidable.map(|pages| pages as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_memory_avoids_the_refaults_at_short_distances() {
        let estimates = |distance| {
            let mut refaults = Refaults::default();
            refaults.note(1000, distance, 800);
            refaults.estimates()
        };
        assert_eq!([10, 300, 600, 80_000].map(estimates), [[0, 0], [500, 111], [888, 500], [999, 999]]);
    }
}
