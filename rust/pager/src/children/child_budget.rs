//! How much of their parent's budget its forked children may use, and how much of it they are charged.
//!
//! `child_pages` decides which pages of a child count, and defines orphans.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use weft_sys::lock::MutexExt;

use crate::residency::free_room::Budget;

/// All children together take at most this part of the budget. If they cannot evict, the parent still gets the rest.
const BUDGET_PART: u64 = 2;
/// While they evict an excess, it is charged too, which holds the parent back. The parent keeps this part, and 32 MiB if it can.
const PARENT_PART_MIN: u64 = 16;
const PARENT_PAGES_MIN: u64 = 8192;
/// They have 48 MiB more, which are not charged, within the 64 MiB that the limit allows on top. The short-lived child of a
/// small program then need not evict, nor its parent.
pub(super) const UNCHARGED_PAGES: u64 = 12_288;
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

    /// How many of those are orphans.
    #[cfg(test)]
    pub fn orphans(&self) -> u64 {
        self.usage.lock_unpoisoned().orphans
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

    /// A child has `more` pages, and `fewer`.
    pub fn change(&self, more: u64, fewer: u64) {
        self.update(|usage| usage.pages = usage.pages + more - fewer);
    }

    /// A child had `before` orphans, and has `now`.
    pub fn change_orphans(&self, before: u64, now: u64) {
        self.update(|usage| usage.change_orphans(before, now));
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

#[cfg(test)]
mod tests {
    use super::*;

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
    fn sharing_children_grow_only_while_the_budget_has_room() {
        let budget = Arc::new(Budget::new(160_000));
        let children = ChildBudget::new(Arc::clone(&budget));
        budget.take_always(160_000);
        children.change(UNCHARGED_PAGES + 9000, 0);
        assert_eq!(children.limit_now(true), UNCHARGED_PAGES + 5000);
        assert_eq!(children.limit_now(false), children.limit());
        budget.give_back(4000);
        assert_eq!(children.limit_now(true), UNCHARGED_PAGES + 9000);
        children.change_orphans(0, 1000);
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
