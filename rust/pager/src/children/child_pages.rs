//! Which inherited pages a forked child has in local memory, and which of them count against the budget.
//!
//! A page that is still shared with the parent takes no memory of its own. It is charged once one of them has written to it, or
//! the parent has evicted or freed it. Pages that the child fetches are charged at once.
//!
//! An *orphan* is a page that only children share. Each of them is charged for it, because it is freed only when all have
//! evicted it, and because any of them may copy it unnoticed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use weft_paging::residency::{BLOCK_PAGES, blocks_of};

use crate::children::child_budget::ChildBudget;
use weft_paging::page_bits::bits_of;

/// The charged pages of a block.
pub(super) struct Charged {
    pub pages: u64,
    pub orphans: u64,
    /// The checksum of what the child would fetch of each; 0 if that is not its content.
    pub sums: Box<[u64; BLOCK_PAGES as usize]>,
}

/// The resident pages of one child.
pub(super) struct ChildPages {
    budget: Arc<ChildBudget>,
    shared: BTreeMap<u32, u64>,
    charged: BTreeMap<u32, Charged>,
    /// The blocks of `charged`, oldest first.
    queue: VecDeque<u32>,
    count: u64,
    orphans: u64,
    /// How many samples of `shared` were taken.
    samples: usize,
}

impl ChildPages {
    /// The pages of a child that shares these with its parent.
    pub fn new(budget: Arc<ChildBudget>, shared: BTreeMap<u32, u64>) -> Self {
        Self { budget, shared, charged: BTreeMap::new(), queue: VecDeque::new(), count: 0, orphans: 0, samples: 0 }
    }

    /// The budget that they count against.
    pub fn budget(&self) -> &ChildBudget {
        &self.budget
    }

    /// How many are charged.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// All of them, by block: what a child of the child shares with it.
    pub fn all(&self) -> BTreeMap<u32, u64> {
        let mut all = self.shared.clone();
        self.charged.iter().for_each(|(block, each)| *all.entry(*block).or_default() |= each.pages);
        all
    }

    /// Charges pages of a block. `sum_of` has the checksum for each index.
    pub fn charge(&mut self, block: u32, pages: u64, sum_of: impl Fn(u32) -> u64) {
        if pages == 0 {
            return;
        }
        self.unshare(block, pages);
        let each = self.charged.entry(block).or_insert_with(|| {
            self.queue.push_back(block);
            Charged { pages: 0, orphans: 0, sums: Box::new([0; BLOCK_PAGES as usize]) }
        });
        let new = u64::from((pages & !each.pages).count_ones());
        each.pages |= pages;
        bits_of(pages).for_each(|index| each.sums[index as usize] = sum_of(index));
        self.count += new;
        self.budget.change(new, 0);
    }

    /// Marks charged pages of a block as orphans.
    pub fn mark_orphans(&mut self, block: u32, pages: u64) {
        let Some(each) = self.charged.get_mut(&block) else { return };
        let new = pages & each.pages & !each.orphans;
        each.orphans |= new;
        self.set_orphans(self.orphans + u64::from(new.count_ones()));
    }

    /// Charges again those `pages` of a block that have stayed in the child.
    pub fn put_back(&mut self, block: u32, taken: &Charged, pages: u64) {
        self.charge(block, pages, |index| taken.sums[index as usize]);
        self.mark_orphans(block, taken.orphans & pages);
    }

    /// The child has dropped pages `first..end`.
    pub fn dropped(&mut self, first: u64, end: u64) {
        for (block, pages) in blocks_of(first, end) {
            self.unshare(block, pages);
            let Some(each) = self.charged.get_mut(&block) else { continue };
            let (gone, orphans) = (each.pages & pages, each.orphans & pages);
            each.pages &= !pages;
            each.orphans &= !pages;
            self.uncharge(gone, orphans);
        }
    }

    /// The charged pages of the blocks that [`take_oldest`](Self::take_oldest) returns next.
    pub fn oldest(&self, blocks: usize) -> Vec<(u32, u64)> {
        let all = self.queue.iter().map(|block| (*block, self.charged[block].pages));
        all.filter(|(_, pages)| *pages != 0).take(blocks).collect()
    }

    /// Removes the block that was charged first. Pages that stay in the child must be charged again.
    pub fn take_oldest(&mut self) -> Option<(u32, Charged)> {
        loop {
            let block = self.queue.pop_front()?;
            let each = self.charged.remove(&block).expect("the queue has each block once");
            if each.pages != 0 {
                self.uncharge(each.pages, each.orphans);
                return Some((block, each));
            }
        }
    }

    /// How many blocks have shared pages.
    pub fn shared_blocks(&self) -> usize {
        self.shared.len()
    }

    /// Every `stride`-th block with shared pages. Each call starts one block later.
    pub fn sample_shared(&mut self, stride: usize) -> Vec<(u32, u64)> {
        self.samples += 1;
        self.shared.iter().skip(self.samples % stride).step_by(stride).map(|(block, pages)| (*block, *pages)).collect()
    }

    fn unshare(&mut self, block: u32, pages: u64) {
        let left = self.shared.remove(&block).unwrap_or(0) & !pages;
        self.shared.extend((left != 0).then_some((block, left)));
    }

    fn uncharge(&mut self, pages: u64, orphans: u64) {
        self.count -= u64::from(pages.count_ones());
        self.set_orphans(self.orphans - u64::from(orphans.count_ones()));
        self.budget.change(0, pages.count_ones().into());
    }

    fn set_orphans(&mut self, now: u64) {
        let before = std::mem::replace(&mut self.orphans, now);
        if before != now {
            self.budget.change_orphans(before, now);
        }
    }
}

impl Drop for ChildPages {
    fn drop(&mut self) {
        while self.take_oldest().is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::children::child_budget::UNCHARGED_PAGES;
    use crate::residency::free_room::Budget;

    #[test]
    fn budget_follows_the_pages_of_a_child() {
        let budget = Arc::new(Budget::new(1000));
        let children = Arc::new(ChildBudget::new(Arc::clone(&budget)));
        children.change(UNCHARGED_PAGES, 0);
        let mut pages = ChildPages::new(children, [(1, 0b1111), (2, 1)].into());
        pages.charge(5, 0b11, |index| 7 + u64::from(index));
        pages.charge(1, 0b0110, |_| 0);
        assert_eq!(
            (budget.used(), pages.sample_shared(2), pages.sample_shared(2)),
            (4, vec![(2, 1)], vec![(1, 0b1001)])
        );
        pages.dropped(64, 66);
        assert_eq!((budget.used(), pages.all()), (3, [(1, 0b1100), (2, 1), (5, 0b11)].into()));
        let (block, oldest) = pages.take_oldest().expect("two blocks are charged");
        assert_eq!((block, oldest.pages, oldest.sums[1], budget.used()), (5, 0b11, 8, 1));
        pages.dropped(0, 128);
        (10..30).for_each(|block| pages.charge(block, u64::MAX, |_| 0));
        assert_eq!((budget.used(), pages.take_oldest().map(|(block, _)| block)), (500, Some(10)));
        drop(pages);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn orphans_are_charged_to_each_child_and_count_once_in_an_excess() {
        let budget = Arc::new(Budget::new(64_000));
        let children = Arc::new(ChildBudget::new(Arc::clone(&budget)));
        let mut both = [(); 2].map(|()| ChildPages::new(Arc::clone(&children), BTreeMap::new()));
        for pages in &mut both {
            (0..1000).for_each(|block| pages.charge(block, u64::MAX, |_| 0));
        }
        assert!(children.is_far_exceeded());
        for pages in &mut both {
            (0..1000).for_each(|block| pages.mark_orphans(block, u64::MAX));
        }
        assert_eq!(
            (children.used(), budget.used(), children.is_far_exceeded()),
            (128_000, 64_000 - UNCHARGED_PAGES, false)
        );
        both[0].dropped(0, 100);
        drop(both);
        assert_eq!((budget.used(), children.orphans()), (0, 0));
    }
}
