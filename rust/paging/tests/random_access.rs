//! Block readahead and eviction together, on random reads.

use std::ops::Range;

use weft_paging::eviction::{EvictionPolicy, FarthestFirst};
use weft_paging::readahead::{DenseReadahead, Prefetcher, Run, Touch, WINDOW_PAGES_MAX};
use weft_paging::residency::{BLOCK_PAGES, Residency};

const PAGES: u64 = 1 << 16;

struct Window {
    resident: Residency,
    count: u64,
    capacity: u64,
    policy: FarthestFirst,
}

impl Window {
    fn has(&self, page: u64) -> bool {
        self.resident.bits((page / BLOCK_PAGES) as u32) >> (page % BLOCK_PAGES) & 1 == 1
    }

    /// Installs pages of one block, and returns how many were missing.
    fn install(&mut self, pages: Range<u64>) -> u64 {
        while self.count + BLOCK_PAGES > self.capacity {
            self.count -= u64::from(self.resident.remove(self.policy.next().expect("a resident block"), u64::MAX));
        }
        let block = (pages.start / BLOCK_PAGES) as u32;
        let missing = u64::from(self.resident.add(block, pages.fold(0, |bits, page| bits | 1 << (page % BLOCK_PAGES))));
        self.policy.arrived(block);
        self.count += missing;
        missing
    }
}

/// The faults and the fetched pages of `trace`, after all pages were filled in order.
fn replay(pages: u64, local_percent: u64, trace: impl Iterator<Item = u64>) -> (u64, u64) {
    let capacity = pages * local_percent / 100;
    let mut window =
        Window { resident: Residency::new(pages), count: 0, capacity, policy: FarthestFirst::new(pages / BLOCK_PAGES) };
    for first in (0..pages).step_by(BLOCK_PAGES as usize) {
        window.install(first..first + BLOCK_PAGES);
    }
    let (mut prefetcher, mut faults, mut fetched) = (DenseReadahead::new(capacity), 0, 0);
    for page in trace {
        if window.has(page) {
            continue;
        }
        let advice = prefetcher.advise_touch(&Touch {
            page,
            thread: 0,
            under_way: false,
            limit: &|first| WINDOW_PAGES_MAX - (first % BLOCK_PAGES) as u32,
            is_resident: &|_| false,
            is_thrashing: &|| window.policy.is_thrashing(),
        });
        faults += 1;
        for run in advice.ahead.runs().chain([Run { first: page, count: advice.now }]).filter(|run| run.first < pages) {
            fetched += window.install(run.pages());
        }
    }
    (faults, fetched)
}

/// SplitMix64.
fn random(step: u64) -> u64 {
    let mix = |value: u64, shift: u32, factor: u64| (value ^ value >> shift).wrapping_mul(factor);
    let value =
        mix(mix(step.wrapping_mul(0x9E37_79B9_7F4A_7C15), 30, 0xBF58_476D_1CE4_E5B9), 27, 0x94D0_49BB_1331_11EB);
    mix(value, 31, 1)
}

#[test]
fn uniform_reads_fetch_little_more_than_they_touch() {
    for (pages, local_percent) in
        [PAGES, 16 * PAGES].into_iter().flat_map(|pages| [50, 60, 70, 75].map(|it| (pages, it)))
    {
        let (faults, fetched) = replay(pages, local_percent, (0..pages / 2).map(|step| random(step) % pages));
        assert!(fetched < faults * 3 / 2, "{faults} faults fetched {fetched} pages at {local_percent}%");
    }
}

#[test]
fn moving_hot_set_is_fetched_in_blocks() {
    // 19 of 20 reads go to a fifth of the pages, which moves eight times.
    let (hot, reads) = (PAGES / 5, PAGES / 4);
    let page = |step: u64| match step % 20 {
        0 => random(step) % PAGES,
        _ => step / reads * (PAGES - hot) / 7 + random(step) % hot,
    };
    for local_percent in [50, 60, 75] {
        let (faults, fetched) = replay(PAGES, local_percent, (0..8 * reads).map(page));
        assert!(fetched > faults * 6, "{faults} faults fetched {fetched} pages at {local_percent}%");
    }
}

#[test]
fn column_that_fits_is_fetched_in_blocks_at_any_size() {
    for column in [32, 512, 8192].map(|mib| mib * 256) {
        let (faults, fetched) = replay(4 * column, 50, (0..column).map(|step| random(step) % column));
        assert!(fetched > column / 2 && faults < fetched / 4, "{faults} faults fetched {fetched} of {column} pages");
    }
}
