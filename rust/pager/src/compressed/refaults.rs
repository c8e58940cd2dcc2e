//! Keeps pages in the window that were needed again soon after they had left.
//!
//! The pager sees no reads of pages that are here, so the index of a database would leave as often as its values do. But a
//! page that is in use comes back soon: few others have left since. That number is the *refault distance* of Linux
//! (`mm/workingset.c`). Such a page stays for a while, and then has to show again that it is in use.
//!
//! All times count pages that left the window.

use std::collections::BTreeMap;

use weft_paging::residency::BLOCK_PAGES;

/// A page is in use if fewer than this part of the plain pages left after it. With all of them, a sort waits half as often
/// again, because pages stay that came back by chance.
const SOON_PART: u64 = 4;
/// A generation lasts until the plain pages have been replaced so many times, and a page stays for one or two generations.
/// With 12, Redis gains nothing more, and a sort keeps what it is done with.
const GENERATION_TURNS: u64 = 4;
/// At least this part of the plain pages is left to those that come and go.
const PASSING_PART: u64 = 7;

/// Pages that came back in one period, by block.
#[derive(Default)]
struct Generation {
    blocks: BTreeMap<u32, u64>,
    pages: u64,
}

/// The pages of one window that stay.
#[derive(Default)]
pub(crate) struct Refaults {
    newer: Generation,
    older: Generation,
    /// When the newer generation began.
    began: u32,
}

impl Refaults {
    /// A fault needs a page that `distance` pages have followed out of the window, which has room for `plain_pages`.
    pub fn note(&mut self, page: u64, distance: u64, plain_pages: u64) {
        let has_room = self.newer.pages + self.older.pages < plain_pages - plain_pages / PASSING_PART;
        if distance < plain_pages / SOON_PART && has_room {
            *self.newer.blocks.entry((page / BLOCK_PAGES) as u32).or_default() |= 1 << (page % BLOCK_PAGES);
            self.newer.pages += 1;
        }
    }

    /// The pages of a block that stay `now`.
    pub fn staying(&mut self, block: u32, now: u32, plain_pages: u64) -> u64 {
        let generation = plain_pages.saturating_mul(GENERATION_TURNS).min(u64::from(u32::MAX / 2));
        if u64::from(now.wrapping_sub(self.began)) > generation {
            (self.older, self.began) = (std::mem::take(&mut self.newer), now);
        }
        [&self.newer, &self.older].iter().filter_map(|each| each.blocks.get(&block)).fold(0, |all, bits| all | bits)
    }

    /// Lets all pages leave again. Returns whether any had to stay.
    pub fn clear(&mut self) -> bool {
        std::mem::take(&mut self.newer).pages + std::mem::take(&mut self.older).pages > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_that_came_back_soon_stays_for_two_generations_at_most() {
        let mut refaults = Refaults::default();
        refaults.note(65, 10, 100);
        refaults.note(66, 90, 100);
        assert_eq!([0, 401, 802].map(|now| refaults.staying(1, now, 100)), [0b10, 0b10, 0]);
    }

    #[test]
    fn some_pages_can_always_leave() {
        let mut refaults = Refaults::default();
        (0..64).for_each(|page| refaults.note(page, 0, 35));
        assert_eq!(refaults.staying(0, 0, 35).count_ones(), 30);
    }
}
