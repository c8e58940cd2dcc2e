//! Estimates how many pages a job would fetch with more memory.
//!
//! A refault's *distance* is the number of pages that were evicted since its own. More memory avoids it if that holds the whole
//! distance, and otherwise in proportion, as under a scan. That alone overrates the gain at short distances: this policy cannot see
//! reads, and evicts pages in use at any size. So the estimate is the mean of this and of a second one, which depends on how much
//! is evicted. `docs/reference/benchmarks.md` has the error.

/// The additional memory of each estimate, as a part of the limit.
const MORE_MEMORY: [f64; 2] = [0.25, 0.5];
/// By the second estimate, half of the refaults are avoided if so many times the additional memory is evicted. It is fitted to real jobs.
const HALVING_TIMES: f64 = 2.0;

/// The job's refaults so far.
#[derive(Debug, Default)]
pub struct Refaults {
    unavoidable: [f64; 2],
}

impl Refaults {
    /// So many pages have returned at a distance, in a job with this limit and so many `evicted` pages.
    pub(crate) fn note(&mut self, count: u64, distance: u64, evicted: u64, limit: u64) {
        for (unavoidable, part) in self.unavoidable.iter_mut().zip(MORE_MEMORY) {
            let more = part * limit.max(1) as f64;
            let by_distance = 1.0 - more / more.max(distance as f64);
            let by_size = evicted as f64 / (evicted as f64 + HALVING_TIMES * more);
            *unavoidable += count as f64 * by_distance.midpoint(by_size);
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
    fn more_memory_avoids_more_refaults_at_short_distances_and_if_little_is_evicted() {
        let estimates = |distance, evicted| {
            let mut refaults = Refaults::default();
            refaults.note(1024, distance, evicted, 800);
            refaults.estimates()
        };
        assert_eq!(estimates(100, 0), [0, 0]);
        assert_eq!(estimates(400, 400), [512, 170]);
        assert_eq!(estimates(800, 2400), [822, 640]);
    }
}
