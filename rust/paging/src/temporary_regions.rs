//! Sizes the temporary regions that hold the evicted pages of a job or of a private window.

use crate::PAGE_BYTES;

/// Within these limits, little is reserved in vain, and no region takes long to create.
const PAGES_MIN: u64 = (64 << 20) / PAGE_BYTES;
const PAGES_MAX: u64 = (1 << 30) / PAGE_BYTES;
/// Each region has its own lease and connections, so those of a very large program are this part of all others.
const LARGE_PART: u64 = 16;

/// The size of the region that follows others of `pages` together: one `part` of them, in whole units of `unit_pages`.
pub fn next_region_pages(pages: u64, part: u64, unit_pages: u64) -> u64 {
    (pages / part).clamp(PAGES_MIN, PAGES_MAX).max(pages / LARGE_PART).next_multiple_of(unit_pages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_are_few_and_reserve_little_in_vain() {
        for part in [2, 4] {
            let (mut pages, mut regions) = (0, 0);
            while pages < (1 << 40) / PAGE_BYTES {
                let next = next_region_pages(pages, part, 1024);
                assert!(next <= PAGES_MAX.max(pages / 15), "{next} after {pages}");
                (pages, regions) = (pages + next, regions + 1);
            }
            assert!(regions < 100, "{regions} regions for 1 TiB");
        }
    }
}
