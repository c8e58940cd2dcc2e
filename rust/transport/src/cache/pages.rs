//! The memory of a lender's caches: a range of addresses whose pages are backed when a block needs them.
//!
//! A block takes any free pages, so blocks of every size can take each other's place. Free pages stay backed for the next
//! block, because the kernel takes longer to provide a page than the network to fill it.
//!
//! Pages are the kernel's, which may have 16 or 64 KiB: the kernel discards whole pages, so two blocks must not share one.

use std::collections::BTreeMap;
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, Weak};

use smallvec::SmallVec;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Mapping, Span, discarded_page_bytes};

/// The addresses that are reserved at a time.
const AREA_BYTES: usize = 1 << 30;

/// Runs of free pages by their address. Neighbours are joined.
#[derive(Default)]
struct Runs {
    by_address: BTreeMap<usize, usize>,
    bytes: usize,
}

impl Runs {
    fn add(&mut self, (mut start, mut bytes): (usize, usize)) {
        self.bytes += bytes;
        bytes += self.by_address.remove(&(start + bytes)).unwrap_or(0);
        if let Some((&before, length)) = self.by_address.range(..start).next_back()
            && before + length == start
        {
            (start, bytes) = (before, bytes + length);
        }
        self.by_address.insert(start, bytes);
    }

    /// Takes the lowest run, or its first `bytes_max`.
    fn take(&mut self, bytes_max: usize) -> Option<(usize, usize)> {
        let (start, length) = self.by_address.pop_first()?;
        if length > bytes_max {
            self.by_address.insert(start + bytes_max, length - bytes_max);
        }
        self.bytes -= length.min(bytes_max);
        Some((start, length.min(bytes_max)))
    }
}

/// All pages. Addresses here count through the areas, with a gap of one page after each so that no run spans two.
#[derive(Default)]
pub struct Pages {
    areas: Vec<Mapping>,
    backed: Runs,
    unbacked: Runs,
    /// What blocks have taken.
    taken_bytes: usize,
    limit_bytes: usize,
    /// Signalled when the pages take memory after they took none.
    pub first_use: Weak<SyncSender<()>>,
}

impl Pages {
    /// The memory that the pages take now.
    pub fn backed_bytes(&self) -> usize {
        self.taken_bytes + self.backed.bytes
    }

    /// How much more blocks may take; negative if they have too much.
    pub fn space_bytes(&self) -> i128 {
        self.limit_bytes as i128 - self.taken_bytes as i128
    }

    pub fn limit_bytes(&self) -> usize {
        self.limit_bytes
    }

    /// Sets how much memory the pages may take, and gives free ones beyond it to the kernel.
    pub fn set_limit(&mut self, limit_bytes: usize) {
        self.limit_bytes = limit_bytes / discarded_page_bytes() * discarded_page_bytes();
        self.release(self.limit_bytes);
    }

    /// Gives free pages to the kernel until at most `kept_bytes` are backed.
    pub fn release(&mut self, kept_bytes: usize) {
        while self.backed_bytes() > kept_bytes
            && let Some(run) =
                self.backed.take((self.backed_bytes() - kept_bytes).next_multiple_of(discarded_page_bytes()))
        {
            if self.span(run).unlock_and_discard().is_err() {
                // The memory is still in use, so it still counts.
                return self.backed.add(run);
            }
            self.unbacked.add(run);
        }
    }

    fn span(&self, (start, bytes): (usize, usize)) -> Span {
        let page_bytes = discarded_page_bytes();
        let (area, offset) = (&self.areas[start / (AREA_BYTES + page_bytes)], start % (AREA_BYTES + page_bytes));
        area.span().part(area.base().align_offset(page_bytes) + offset, bytes).expect("a run lies in one area")
    }

    fn grow(&mut self) -> Option<()> {
        let with_gap = AREA_BYTES + discarded_page_bytes();
        let area = Mapping::anonymous(with_gap, true).ok()?;
        // The kernel would join small pages to huge ones, and so take back those that were given to it.
        let _ = area.span().keep_small();
        self.unbacked.add((self.areas.len() * with_gap, AREA_BYTES));
        self.areas.push(area);
        Some(())
    }
}

/// The memory that a block of this size takes: whole pages, and at least one.
pub fn footprint(size: u64) -> usize {
    usize::try_from(size)
        .ok()
        .and_then(|size| size.max(1).checked_next_multiple_of(discarded_page_bytes()))
        .unwrap_or(usize::MAX)
}

/// A block's pages. They are free again when it is dropped.
pub struct Block {
    pages: Arc<Mutex<Pages>>,
    runs: SmallVec<(usize, usize), 1>,
    /// Its bytes, in order.
    pub spans: SmallVec<Span, 1>,
    pub size: u64,
    /// Whether the kernel has yet to provide some of the pages.
    pub is_unbacked: bool,
}

impl Block {
    /// Takes pages for a block; `None` without space.
    pub fn new(shared: &Arc<Mutex<Pages>>, size: u64) -> Option<Self> {
        let (mut pages, bytes) = (shared.lock_unpoisoned(), footprint(size));
        if pages.space_bytes() < bytes as i128 {
            return None;
        }
        while pages.backed.bytes + pages.unbacked.bytes < bytes {
            pages.grow()?;
        }
        if pages.backed_bytes() == 0
            && let Some(waker) = pages.first_use.upgrade()
        {
            // If the channel is full, its reader wakes up anyway.
            let _ = waker.try_send(());
        }
        let is_unbacked = pages.backed.bytes < bytes;
        let (mut runs, mut spans, mut at) = (SmallVec::new(), SmallVec::new(), 0);
        while at < bytes {
            let run = pages.backed.take(bytes - at).or_else(|| pages.unbacked.take(bytes - at)).expect("counted above");
            spans.extend(pages.span(run).part(0, run.1.min(size as usize - at)).filter(|span| !span.is_empty()));
            runs.push(run);
            at += run.1;
        }
        pages.taken_bytes += bytes;
        Some(Self { pages: Arc::clone(shared), runs, spans, size, is_unbacked })
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        let mut pages = self.pages.lock_unpoisoned();
        for run in self.runs.drain(..) {
            pages.taken_bytes -= run.1;
            pages.backed.add(run);
        }
        let limit_bytes = pages.limit_bytes;
        pages.release(limit_bytes);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn blocks_never_share_a_byte(steps in prop::collection::vec((0..40_000u64, 0..6usize), 1..200)) {
            let pages = Arc::new(Mutex::new(Pages::default()));
            pages.lock_unpoisoned().set_limit(32 * discarded_page_bytes());
            let mut blocks: [Option<Block>; 6] = Default::default();
            for (size, index) in steps {
                blocks[index] = None;
                let taken: usize = blocks.iter().flatten().map(|block| footprint(block.size)).sum();
                blocks[index] = Block::new(&pages, size);
                prop_assert_eq!(blocks[index].is_some(), taken + footprint(size) <= 32 * discarded_page_bytes());
                let mut spans: Vec<_> = blocks.iter().flatten().flat_map(|block| block.spans.clone()).collect();
                spans.sort_by_key(|span| span.base());
                prop_assert!(spans.windows(2).all(|pair| pair[0].base().wrapping_add(pair[0].len()) <= pair[1].base()));
                let bytes: usize = spans.iter().map(|span| span.len()).sum();
                prop_assert_eq!(bytes as u64, blocks.iter().flatten().map(|block| block.size).sum::<u64>());
                prop_assert!(pages.lock_unpoisoned().backed_bytes() <= 32 * discarded_page_bytes());
            }
        }
    }
}
