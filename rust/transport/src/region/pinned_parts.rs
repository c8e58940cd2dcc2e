//! Decides which pages of a program's own memory a device may pin, so that peers read them by RDMA.
//!
//! Pinning the whole window would touch every page, and so claim it. The window is therefore pinned in parts, as peers
//! ask for them, and of each part only the longest run of pages that this node owns.
//!
//! What if the program discards a pinned page, as the balloon of a virtual machine does? The device would go on reading
//! the old page, whatever the program writes afterwards. So all keys are revoked before the program gets a new page, and
//! that part is never pinned again.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use weft_paging::directory::{Owner, PageDirectory};
use weft_wire::{PAGE_BYTES, Range};

use crate::Extent;

/// The size of a part.
pub const PART_BYTES: u64 = 2 << 20;
const PART_PAGES: u64 = PART_BYTES / PAGE_BYTES;

const UNPINNED: u8 = 0;
const OFFERED: u8 = 1;
const DISCARDED: u8 = 2;

/// The parts of one window.
pub(crate) struct PinnedParts {
    pub directory: Arc<PageDirectory>,
    /// The window as it is served, once it is.
    pub extent: OnceLock<Weak<Extent>>,
    states: Box<[AtomicU8]>,
}

impl PinnedParts {
    pub fn new(directory: Arc<PageDirectory>) -> Self {
        let states = (0..directory.pages().div_ceil(PART_PAGES)).map(|_| AtomicU8::new(UNPINNED)).collect();
        Self { directory, extent: OnceLock::new(), states }
    }

    /// The bytes of a part that may be pinned, if any.
    pub fn offer(&self, part: u64) -> Option<Range> {
        let state = self.states.get(usize::try_from(part).ok()?)?;
        if state.fetch_max(OFFERED, Ordering::AcqRel) == DISCARDED {
            return None;
        }
        let mut run_first = part * PART_PAGES;
        let mut longest = run_first..run_first;
        for page in part * PART_PAGES..(part + 1) * PART_PAGES {
            if self.directory.entry(page) != Owner::Local {
                run_first = page + 1;
            } else if page + 1 - run_first > longest.end - longest.start {
                longest = run_first..page + 1;
            }
        }
        let length = (longest.end - longest.start) * PAGE_BYTES;
        (length > 0).then_some(Range { offset: longest.start * PAGE_BYTES, length })
    }

    /// The program discards pages `first..end`. Returns when no device reads them any more.
    pub fn discard(&self, first: u64, end: u64) {
        let mut was_offered = false;
        for state in &self.states[(first / PART_PAGES) as usize..end.div_ceil(PART_PAGES) as usize] {
            was_offered |= state.swap(DISCARDED, Ordering::AcqRel) == OFFERED;
        }
        if was_offered && let Some(extent) = self.extent.get().and_then(Weak::upgrade) {
            extent.gate.bypasses.release(&extent.region_id, extent.index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_owned_run_of_a_part_is_offered_until_a_page_is_discarded() {
        let parts = PinnedParts::new(Arc::new(PageDirectory::new(PART_PAGES + 100)));
        for page in (3..6).chain(500..520).chain(530..PART_PAGES + 100) {
            parts.directory.claim_page(page);
        }
        parts.directory.set_owner(600, Owner::Remote(1));
        let pages = |part| parts.offer(part).map(|range| (range.offset / PAGE_BYTES, range.length / PAGE_BYTES));
        assert_eq!([pages(0), pages(1), pages(2), pages(u64::MAX)], [Some((500, 12)), Some((530, 70)), None, None]);
        parts.discard(3, 4);
        assert_eq!([pages(0), pages(1)], [None, Some((530, 70))]);
    }
}
