//! Allocates the buffers that replies are received into, from a pool of fixed size.

use crate::inflight::{RUN_PAGES_MAX, low_bits};

/// The smallest pool: a batch for a fault, two ahead of it, and single pages.
pub const BUFFER_PAGES_MIN: u32 = 4 * RUN_PAGES_MAX;

/// What a buffer is for. Less urgent uses leave a part of the pool to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    /// A touched page.
    Single,
    /// A touched page and its successors.
    Batch,
    /// Readahead.
    Ahead,
}

/// The pool, as blocks of 64 pages with one bit for each page in use. A buffer never spans two blocks.
#[derive(Debug)]
pub(super) struct Buffers {
    blocks: Box<[u64]>,
    used: u32,
}

impl Buffers {
    pub fn new(pages: u32) -> Self {
        assert!(pages >= BUFFER_PAGES_MIN, "a pool has at least {BUFFER_PAGES_MIN} pages");
        Self { blocks: vec![0; (pages / RUN_PAGES_MAX) as usize].into(), used: 0 }
    }

    /// The deepest readahead whose batches all fit, with the one that is being installed.
    pub fn batches_ahead_max(&self) -> usize {
        (self.limit(Use::Ahead) / RUN_PAGES_MAX - 1) as usize
    }

    pub fn has(&self, count: u32, kind: Use) -> bool {
        self.find(count, kind).is_some()
    }

    /// Takes `count` contiguous pages, and returns the first.
    pub fn take(&mut self, count: u32, kind: Use) -> Option<u32> {
        let first = self.find(count, kind)?;
        self.blocks[(first / RUN_PAGES_MAX) as usize] |= low_bits(count) << (first % RUN_PAGES_MAX);
        self.used += count;
        Some(first)
    }

    pub fn give_back(&mut self, first: u32, count: u32) {
        self.blocks[(first / RUN_PAGES_MAX) as usize] &= !(low_bits(count) << (first % RUN_PAGES_MAX));
        self.used -= count;
    }

    fn limit(&self, kind: Use) -> u32 {
        let pages = self.blocks.len() as u32 * RUN_PAGES_MAX;
        match kind {
            Use::Single => pages,
            Use::Batch => pages / 8 * 7,
            Use::Ahead => pages / 4 * 3,
        }
    }

    /// First fit, so that a light load reuses the same few pages. Single pages come from the other end of the pool, where
    /// they split no block that a batch could use.
    fn find(&self, count: u32, kind: Use) -> Option<u32> {
        if self.used + count > self.limit(kind) {
            return None;
        }
        let fit = |(index, &used): (usize, &u64)| {
            // A bit stays set where `length` free pages begin.
            let (mut starts, mut length) = (!used, 1);
            while length < count && starts != 0 {
                let more = length.min(count - length);
                starts &= starts >> more;
                length += more;
            }
            (starts != 0).then(|| index as u32 * RUN_PAGES_MAX + starts.trailing_zeros())
        };
        let mut blocks = self.blocks.iter().enumerate();
        if count == 1 { blocks.rev().find_map(fit) } else { blocks.find_map(fit) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readahead_and_batches_leave_buffers_for_single_pages() {
        let mut buffers = Buffers::new(1024);
        let mut take_all = |count, kind| std::iter::from_fn(|| buffers.take(count, kind)).count();
        assert_eq!([take_all(64, Use::Ahead), take_all(64, Use::Batch), take_all(1, Use::Single)], [12, 2, 128]);
    }

    #[test]
    fn a_gap_is_reused_only_by_what_fits() {
        let mut buffers = Buffers::new(BUFFER_PAGES_MIN);
        assert_eq!([7, 50, 7].map(|count| buffers.take(count, Use::Batch)), [Some(0), Some(7), Some(57)]);
        buffers.give_back(7, 50);
        assert_eq!([51, 50].map(|count| buffers.take(count, Use::Batch)), [Some(64), Some(7)]);
    }
}
