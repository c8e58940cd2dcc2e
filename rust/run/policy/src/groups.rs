//! Measures whether a process uses pages in *groups* of four, as Python's allocator arranges its objects by size.
//!
//! A garbage collection passes several times over the groups of one size, which may be a seventh of the heap. If the second fault in
//! such a group brought its cluster, the [samples](crate::history::Locality) would fill up, and every pass would fetch everything.

use crate::pages::Pages;

/// 16 KiB.
pub const GROUP_PAGES: u64 = 4;
/// So many pages that arrived alone are watched at a time.
const WATCHED: usize = 4;
/// The newest of them has this part of the weight.
const NEWEST_PART: u64 = 16;
const ALL: u64 = 1024;

/// Whether pages that arrive together are all in one group, so that they show what the program uses.
pub fn is_one_group(pages: Pages) -> bool {
    u64::from(pages.bits.trailing_zeros()) / GROUP_PAGES == u64::from(pages.bits.ilog2()) / GROUP_PAGES
}

#[derive(Debug, Default)]
pub struct Groups {
    /// The newest is the last.
    watched: [Option<u64>; WATCHED],
    /// How many of [`ALL`] were followed by a fault in their group.
    followed: u64,
}

impl Groups {
    /// Whether most faults that bring one page are soon followed by another in its group.
    pub fn are_used(&self) -> bool {
        2 * self.followed > ALL
    }

    /// A fault on an evicted page is served. If it `is_alone`, it brings no other.
    pub fn note_fault(&mut self, page: u64, is_alone: bool) {
        let is_followed = |it: &mut u64| *it != page && *it / GROUP_PAGES == page / GROUP_PAGES;
        if self.watched.iter_mut().any(|watched| watched.take_if(is_followed).is_some()) {
            self.count(ALL);
        }
        if is_alone {
            self.watched.rotate_left(1);
            if self.watched[WATCHED - 1].replace(page).is_some() {
                self.count(0);
            }
        }
    }

    fn count(&mut self, followed: u64) {
        self.followed = (self.followed * (NEWEST_PART - 1) + followed) / NEWEST_PART;
    }
}
