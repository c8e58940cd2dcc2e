//! Which inherited pages a forked child has in local memory, and which of them count against the budget.
//!
//! A page that is still shared with another process takes no memory of its own. It is charged once only the child maps it,
//! because one of them wrote to it or the parent evicted it. Pages that the child fetches are charged at once.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use weft_paging::residency::{BLOCK_PAGES, blocks_of};
use weft_sys::lock::MutexExt;

use crate::page_bits::bits_of;
use crate::residency::free_room::Budget;

/// All children together take at most this part of the budget. If they cannot keep to it, the parent still needs the rest.
const BUDGET_PART: u64 = 2;
/// They have 48 MiB more, which are not charged, within the 64 MiB that the limit allows on top. The short-lived child of a
/// small program then need not evict, nor its parent.
const UNCHARGED_PAGES: u64 = 12_288;

/// The children's part of their parent's budget.
pub(super) struct ChildBudget {
    budget: Arc<Budget>,
    /// How many pages they have, and how many of them the budget counts.
    pages: Mutex<(u64, u64)>,
}

impl ChildBudget {
    pub fn new(budget: Arc<Budget>) -> Self {
        Self { budget, pages: Mutex::default() }
    }

    /// How many pages they may have together.
    pub fn limit(&self) -> u64 {
        self.budget.limit() / BUDGET_PART + UNCHARGED_PAGES
    }

    /// How many they have.
    pub fn used(&self) -> u64 {
        self.pages.lock_unpoisoned().0
    }

    fn change(&self, more: u64, fewer: u64) {
        let (pages, counted) = &mut *self.pages.lock_unpoisoned();
        *pages = *pages + more - fewer;
        let before = std::mem::replace(counted, self.limit().min(*pages).saturating_sub(UNCHARGED_PAGES));
        if *counted > before {
            self.budget.take_always(*counted - before)
        } else {
            self.budget.give_back(before - *counted)
        }
    }
}

/// The charged pages of a block.
pub(super) struct Charged {
    pub pages: u64,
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
    /// The block of `shared` that is checked next.
    next_shared: u32,
}

impl ChildPages {
    /// The pages of a child that shares these with its parent.
    pub fn new(budget: Arc<ChildBudget>, shared: BTreeMap<u32, u64>) -> Self {
        Self { budget, shared, charged: BTreeMap::new(), queue: VecDeque::new(), count: 0, next_shared: 0 }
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
            Charged { pages: 0, sums: Box::new([0; BLOCK_PAGES as usize]) }
        });
        let new = u64::from((pages & !each.pages).count_ones());
        each.pages |= pages;
        bits_of(pages).for_each(|index| each.sums[index as usize] = sum_of(index));
        self.count += new;
        self.budget.change(new, 0);
    }

    /// The child has dropped pages `first..end`.
    pub fn dropped(&mut self, first: u64, end: u64) {
        for (block, pages) in blocks_of(first, end) {
            self.unshare(block, pages);
            let Some(each) = self.charged.get_mut(&block) else { continue };
            let gone = each.pages & pages;
            each.pages &= !gone;
            self.uncharge(gone);
        }
    }

    /// Removes the block that was charged first. Pages that stay in the child must be charged again.
    pub fn take_oldest(&mut self) -> Option<(u32, Charged)> {
        loop {
            let block = self.queue.pop_front()?;
            let each = self.charged.remove(&block).expect("the queue has each block once");
            if each.pages != 0 {
                self.uncharge(each.pages);
                return Some((block, each));
            }
        }
    }

    /// The next `count` blocks with shared pages. After the last, it begins anew.
    pub fn next_shared(&mut self, count: usize) -> Vec<(u32, u64)> {
        let blocks: Vec<_> =
            self.shared.range(self.next_shared..).take(count).map(|(block, pages)| (*block, *pages)).collect();
        self.next_shared = blocks.last().filter(|_| blocks.len() == count).map_or(0, |(block, _)| block + 1);
        blocks
    }

    fn unshare(&mut self, block: u32, pages: u64) {
        let left = self.shared.remove(&block).unwrap_or(0) & !pages;
        self.shared.extend((left != 0).then_some((block, left)));
    }

    fn uncharge(&mut self, pages: u64) {
        self.count -= u64::from(pages.count_ones());
        self.budget.change(0, pages.count_ones().into());
    }
}

impl Drop for ChildPages {
    fn drop(&mut self) {
        self.budget.change(0, self.count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_follows_the_pages_of_a_child() {
        let budget = Arc::new(Budget::new(1000));
        let children = Arc::new(ChildBudget::new(Arc::clone(&budget)));
        children.change(UNCHARGED_PAGES, 0);
        let mut pages = ChildPages::new(children, [(1, 0b1111), (2, 1)].into());
        pages.charge(5, 0b11, |index| 7 + u64::from(index));
        pages.charge(1, 0b0110, |_| 0);
        assert_eq!((budget.used(), pages.next_shared(1), pages.next_shared(2)), (4, vec![(1, 0b1001)], vec![(2, 1)]));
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
}
