//! Which inherited pages a forked child has in local memory, and which of them count against the budget.
//!
//! A page that is still shared with the parent takes no memory of its own. It is charged once one of them has written to it, or
//! the parent has evicted or freed it. Pages that the child fetches are charged at once.
//!
//! An *orphan* is a page that only children share. Each of them is charged for it, because it is freed only when all have
//! evicted it, and because any of them may copy it unnoticed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use weft_paging::residency::{BLOCK_PAGES, blocks_of};
use weft_sys::lock::MutexExt;

use crate::page_bits::bits_of;
use crate::residency::free_room::Budget;

/// All children together take at most this part of the budget. If they cannot evict, the parent still gets the rest.
const BUDGET_PART: u64 = 2;
/// While they evict an excess, it is charged too, which holds the parent back. The parent keeps this part, and 32 MiB if it can.
const PARENT_PART_MIN: u64 = 16;
const PARENT_PAGES_MIN: u64 = 8192;
/// They have 48 MiB more, which are not charged, within the 64 MiB that the limit allows on top. The short-lived child of a
/// small program then need not evict, nor its parent.
const UNCHARGED_PAGES: u64 = 12_288;
/// A budget that is exceeded by this part, and by 8 MiB, is not merely waiting for the parent's next batch.
const OVERDRAFT_PART: u64 = 32;
const OVERDRAFT_PAGES_MIN: u64 = 2048;
/// An excess that eviction is still reducing is reported from this part of the budget on, and from 48 MiB.
const REPORTED_PART: u64 = 10;
const REPORTED_PAGES_MIN: u64 = 12_288;

/// The children's part of their parent's budget.
pub(super) struct ChildBudget {
    budget: Arc<Budget>,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    pages: u64,
    /// Those of them that are orphans.
    orphans: u64,
    /// For each number of orphans, how many children have so many.
    orphan_counts: BTreeMap<u64, u64>,
    /// Those that the parent has stopped sharing since the last scan. They are charged until a scan has found them.
    unscanned: u64,
    /// How many of both the budget counts.
    counted: u64,
    /// Whether they have an excess that they cannot evict.
    is_stuck: bool,
}

impl Usage {
    /// How many different orphans there are. Siblings have the same ones, and evict them in the same order.
    fn distinct_orphans(&self) -> u64 {
        self.orphan_counts.last_key_value().map_or(0, |(count, _)| *count)
    }

    /// How many pages they really take.
    fn distinct(&self) -> u64 {
        self.pages - self.orphans + self.distinct_orphans()
    }

    /// One child had `before` orphans, and has `now`.
    fn change_orphans(&mut self, before: u64, now: u64) {
        self.orphans = self.orphans + now - before;
        let others = self.orphan_counts.remove(&before).map_or(0, |children| children - 1);
        self.orphan_counts.extend((others > 0).then_some((before, others)));
        if now > 0 {
            *self.orphan_counts.entry(now).or_default() += 1;
        }
    }
}

impl ChildBudget {
    pub fn new(budget: Arc<Budget>) -> Self {
        Self { budget, usage: Mutex::default() }
    }

    /// How many pages they may have together.
    pub fn limit(&self) -> u64 {
        self.budget.limit() / BUDGET_PART + UNCHARGED_PAGES
    }

    /// The same for a child that `is_sharing` pages with its parent, or while there are orphans. The parent frees nothing by
    /// evicting those, so the children get only the room that there is.
    pub fn limit_now(&self, is_sharing: bool) -> u64 {
        let (usage, whole) = (self.usage.lock_unpoisoned(), self.budget.limit());
        if !is_sharing && usage.orphans == 0 {
            return self.limit();
        }
        let tolerated = whole.saturating_add((whole / OVERDRAFT_PART).max(OVERDRAFT_PAGES_MIN) + UNCHARGED_PAGES);
        let taken = self.budget.used().saturating_sub(usage.counted) + usage.unscanned + usage.distinct_orphans();
        tolerated.saturating_sub(taken).clamp(UNCHARGED_PAGES, self.limit())
    }

    /// Whether they take far more memory than their parent leaves them.
    pub fn is_far_exceeded(&self) -> bool {
        let (usage, whole) = (self.usage.lock_unpoisoned(), self.budget.limit());
        let parents = self.budget.used().saturating_sub(usage.counted).min(whole);
        (parents + usage.distinct()).saturating_sub(whole)
            > UNCHARGED_PAGES + (whole / REPORTED_PART).max(REPORTED_PAGES_MIN)
    }

    /// How many they have.
    pub fn used(&self) -> u64 {
        self.usage.lock_unpoisoned().pages
    }

    /// How many pages of the budget they take.
    pub fn counted(&self) -> u64 {
        self.usage.lock_unpoisoned().counted
    }

    /// Stops charging their excess until they have no pages left: the parent would wait in vain.
    pub fn note_stuck(&self) {
        self.update(|usage| usage.is_stuck = true);
    }

    /// The parent has copied shared pages to evict them, which frees no memory.
    pub fn note_unshared(&self, pages: u64) {
        self.update(|usage| usage.unscanned += pages);
    }

    /// How many of those no scan has covered.
    pub fn unscanned(&self) -> u64 {
        self.usage.lock_unpoisoned().unscanned
    }

    /// A scan has covered so many of them.
    pub fn note_scanned(&self, pages: u64) {
        self.update(|usage| usage.unscanned = usage.unscanned.saturating_sub(pages));
    }

    fn change(&self, more: u64, fewer: u64) {
        self.update(|usage| usage.pages = usage.pages + more - fewer);
    }

    fn update(&self, change: impl FnOnce(&mut Usage)) {
        let mut usage = self.usage.lock_unpoisoned();
        change(&mut usage);
        // Beyond their part, orphans are about to be evicted. Counting those once keeps the parent from evicting all it shares.
        let charged = usage.distinct().max(usage.pages.min(self.limit()));
        let Usage { pages, unscanned, counted, is_stuck, .. } = &mut *usage;
        *is_stuck &= *pages > 0;
        let whole = self.budget.limit();
        let (part, parents) = (whole / BUDGET_PART, (whole / PARENT_PART_MIN).max(PARENT_PAGES_MIN));
        let most = if *is_stuck { part } else { whole.saturating_sub(parents).max(part) };
        let before = std::mem::replace(counted, (charged + *unscanned).saturating_sub(UNCHARGED_PAGES).min(most));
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
            self.budget.update(|usage| usage.change_orphans(before, now));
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
    fn pages_that_the_parent_unshares_are_charged_until_a_scan() {
        let budget = Arc::new(Budget::new(1000));
        let children = ChildBudget::new(Arc::clone(&budget));
        children.note_unshared(UNCHARGED_PAGES + 100);
        assert_eq!((budget.used(), children.used()), (100, 0));
        children.note_scanned(70);
        assert_eq!(budget.used(), 30);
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
        assert_eq!((budget.used(), children.usage.lock_unpoisoned().orphans), (0, 0));
    }

    #[test]
    fn sharing_children_grow_only_while_the_budget_has_room() {
        let budget = Arc::new(Budget::new(160_000));
        let children = ChildBudget::new(Arc::clone(&budget));
        budget.take_always(160_000);
        children.change(UNCHARGED_PAGES + 9000, 0);
        assert_eq!(children.limit_now(true), UNCHARGED_PAGES + 5000);
        assert_eq!(children.limit_now(false), children.limit());
        budget.give_back(4000);
        assert_eq!(children.limit_now(true), UNCHARGED_PAGES + 9000);
        children.update(|usage| usage.change_orphans(0, 1000));
        assert_eq!(children.limit_now(false), UNCHARGED_PAGES + 8000);
    }

    #[test]
    fn excess_holds_the_parent_back_unless_it_cannot_be_evicted() {
        let budget = Arc::new(Budget::new(160_000));
        let children = ChildBudget::new(Arc::clone(&budget));
        for _ in 0..2 {
            children.change(200_000, 0);
            assert_eq!(budget.used(), 150_000);
            children.note_stuck();
            assert_eq!(budget.used(), 80_000);
            children.change(0, 200_000);
        }
    }
}
