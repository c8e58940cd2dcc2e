//! Pages that stay in the window because they do not compress and no lender takes them.
//!
//! Without this record the evictor would try them again and again, and would compress every other page as soon as it
//! arrives, because the window stays over its budget. The program would hardly run any more.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_paging::residency::BLOCK_PAGES;

use weft_paging::page_bits::bits_between;

/// The program may have changed them, so they are tried again: after this long, plus 40 times as long as that takes.
const KEPT_MIN: Duration = Duration::from_secs(5);
const KEPT_PER_PAGE_US: u64 = 200;

/// Such pages of one window.
#[derive(Default)]
pub(crate) struct Incompressible {
    blocks: BTreeMap<u32, u64>,
    count: u64,
    since: Option<Instant>,
}

impl Incompressible {
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Those of a block.
    pub fn bits(&self, block: u32) -> u64 {
        self.blocks.get(&block).copied().unwrap_or(0)
    }

    pub fn add(&mut self, block: u32, pages: u64, now: Instant) {
        if pages != 0 {
            let known = self.blocks.entry(block).or_default();
            self.count += u64::from((pages & !*known).count_ones());
            *known |= pages;
            self.since.get_or_insert(now);
        }
    }

    /// The program dropped pages `first..end`.
    pub fn dropped(&mut self, first: u64, end: u64) {
        for (block, known) in self.blocks.range_mut((first / BLOCK_PAGES) as u32..=(end / BLOCK_PAGES) as u32) {
            let start = u64::from(*block) * BLOCK_PAGES;
            let gone = *known & bits_between(first.saturating_sub(start), end - start);
            self.count -= u64::from(gone.count_ones());
            *known &= !gone;
        }
    }

    /// Forgets all of them if the pager `can_evict` them now, or are due for another try.
    pub fn expire(&mut self, can_evict: bool, now: Instant) {
        let kept = KEPT_MIN + Duration::from_micros(self.count * KEPT_PER_PAGE_US);
        if self.since.is_some_and(|since| can_evict || now > since + kept) {
            *self = Self::default();
        }
    }
}
