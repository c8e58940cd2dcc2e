//! The compressed tier of one window: which pages it holds, which of them are changed, and how large it may be.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_page_io::codec::CopyBuffer;
use weft_page_store::Index;
use weft_paging::PAGE_BYTES;
use weft_paging::faults::Fault;
use weft_paging::page_bits::{bits_of, first_of};
use weft_paging::residency::{BLOCK_PAGES, blocks_of};
use weft_paging::tier_admission::{Candidate, CostModel};
use weft_paging::tier_size::TierSize;

use crate::compressed::incompressible::Incompressible;
use crate::compressed::records::{Record, Records};
use crate::compressed::refaults::Refaults;
use crate::residency::budget::Budget;

/// What the tables take for each compressed page, roughly.
const RECORD_BYTES: u64 = 24;
/// This part of the budget stays uncompressed in any case, and at least 4 MiB: capacity for all that the fault threads fetch at a time.
const UNCOMPRESSED_PART_MIN: u64 = 8;
const UNCOMPRESSED_PAGES_MIN: u64 = 1024;

/// A copy of a compressed page.
pub(crate) struct Copied<'a> {
    pub bytes: &'a [u8],
    pub is_changed: bool,
}

/// Changed pages of a block that are being written to their lenders.
struct Sending {
    block: u32,
    pages: u64,
    /// Those that the program has dropped since.
    dropped: u64,
}

/// The compressed pages of one window. Its lock is taken after all others.
pub(crate) struct Tier {
    pages: weft_page_store::Tier,
    records: Records,
    /// The pages that their lenders do not have, by block, and their number.
    changed: BTreeMap<u32, u64>,
    changed_count: u64,
    /// How many pages have been evicted from the window, and how many have been evicted from the tier to their lenders, plus 1.
    entered: u32,
    evicted: u32,
    sending: Vec<Sending>,
    /// Whether a flush is under way, so that changed pages may not enter.
    is_flushing: bool,
    size: TierSize,
    costs: CostModel,
    admits_all: bool,
    /// Whether lenders hold compressed pages, whose reads say nothing about the link's bandwidth.
    has_sent_packed: bool,
    /// The pages of the budget that it has taken.
    charged: u64,
    incompressible: Incompressible,
    refaults: Refaults,
}

impl Tier {
    /// An empty tier. Unless it `admits_all`, blocks bypass it where their lenders are cheaper.
    pub fn new(admits_all: bool) -> Self {
        Self {
            pages: weft_page_store::Tier::default(),
            records: Records::default(),
            changed: BTreeMap::new(),
            changed_count: 0,
            entered: 1,
            evicted: 1,
            sending: Vec::new(),
            is_flushing: false,
            size: TierSize::default(),
            costs: CostModel::default(),
            admits_all,
            has_sent_packed: false,
            charged: 0,
            incompressible: Incompressible::default(),
            refaults: Refaults::default(),
        }
    }

    /// How many pages it holds.
    pub fn pages(&self) -> u64 {
        self.pages.count()
    }

    /// How many of them their lenders do not have.
    pub fn changed_pages(&self) -> u64 {
        self.changed_count
    }

    /// How many pages of the budget it takes.
    pub fn charged_pages(&self) -> u64 {
        self.charged
    }

    /// Whether it holds a page.
    pub fn has(&self, page: u64) -> bool {
        self.records.entry(page).is_some()
    }

    /// Which of the `count` pages from `first` on it holds, as bits.
    pub fn bits(&self, first: u64, count: u32) -> u64 {
        let pages = (first..(first + u64::from(count)).min(self.records.end())).filter(|page| self.has(*page));
        pages.fold(0, |bits, page| bits | 1 << (page - first))
    }

    /// Which of the `count` pages from `first` on must not be fetched from their lenders, as bits.
    pub fn unfetchable(&self, first: u64, count: u32) -> u64 {
        let is_sent = |page: u64| {
            let has = |each: &Sending| each.pages >> (page % BLOCK_PAGES) & 1 == 1;
            self.sending.iter().any(|each| u64::from(each.block) == page / BLOCK_PAGES && has(each))
        };
        (0..count)
            .filter(|index| is_sent(first + u64::from(*index)))
            .fold(self.bits(first, count), |bits, index| bits | 1 << index)
    }

    /// Copies a compressed page.
    pub fn copy<'a>(&self, page: u64, buffer: &'a mut CopyBuffer) -> Option<Copied<'a>> {
        let bytes = self.pages.read(self.records.entry(page)?, buffer);
        let (block, bit) = bit_of(page);
        Some(Copied { bytes, is_changed: self.changed_in(block) & bit != 0 })
    }

    /// Whether more pages fit after the `pending` ones, with a budget of `limit` pages.
    pub fn has_capacity(&self, pending: u64, limit: u64) -> bool {
        self.used_pages() + self.incompressible.count() + pending < ceiling(limit)
    }

    /// Whether `pages` of a block are worth compressing, if they could go to their lenders as well. With `packs`, those store
    /// pages of the tier compressed.
    pub fn admits(&mut self, block: u32, pages: u64, changed: u64, packs: bool, limit: u64) -> bool {
        let faulted = bits_of(pages).filter(|index| self.records.get(first_of(block) + u64::from(*index)).has_faulted);
        let (faulted, modified) = (faulted.count() as u32, (pages & changed).count_ones());
        let is_full = self.used_pages() >= self.wanted_pages(limit) / 8 * 7;
        let candidate = Candidate { pages: pages.count_ones(), modified, faulted };
        self.admits_all || self.costs.admits(candidate, is_full, packs)
    }

    /// `pages` were compressed to `bytes` and inserted in this time.
    pub fn note_compressed(&mut self, pages: u64, bytes: u64, took: Duration) {
        self.costs.compressed(pages, bytes, took);
    }

    /// None of the `pages` of an admitted block compressed.
    pub fn note_incompressible(&mut self, pages: u64) {
        self.costs.did_not_compress(pages);
    }

    /// A lender has returned `pages` in this time.
    pub fn note_read(&mut self, pages: u32, took: Duration) {
        if pages == 1 || !self.has_sent_packed {
            self.costs.read(pages.into(), took);
        }
    }

    /// Lenders have taken `bytes` in this time, which `are_packed` compressed pages or not.
    pub fn note_written(&mut self, bytes: u64, are_packed: bool, took: Duration) {
        self.has_sent_packed |= are_packed;
        self.costs.wrote(bytes / PAGE_BYTES, took);
    }

    /// Whether changed pages may enter.
    pub fn takes_changes(&self) -> bool {
        !self.is_flushing
    }

    /// A flush begins or ends.
    pub fn set_flushing(&mut self, is_flushing: bool) {
        self.is_flushing = is_flushing;
    }

    /// Adds compressed pages of a block, each with its index there. Returns those for which there was memory, as bits.
    pub fn insert<'a>(&mut self, block: u32, pages: impl Iterator<Item = (usize, &'a [u8])>, changed: u64) -> u64 {
        let mut inserted = 0_u64;
        for (index, compressed) in pages {
            let page = first_of(block) + index as u64;
            self.remove(page);
            let Ok(entry) = self.pages.push(page, compressed) else { break };
            self.records.set(page, Record { entry: Some(entry), stamp: self.entered, ..Record::default() });
            inserted |= 1 << index;
        }
        if inserted & changed != 0 {
            *self.changed.entry(block).or_default() |= inserted & changed;
            self.changed_count += u64::from((inserted & changed).count_ones());
        }
        self.entered = self.entered.wrapping_add(inserted.count_ones());
        inserted
    }

    /// Pages of a block have been evicted from the window. Those that did not enter go straight to their lenders.
    pub fn note_passed(&mut self, block: u32, pages: u64) {
        let passed = pages & !self.bits(first_of(block), BLOCK_PAGES as u32);
        for index in bits_of(passed) {
            self.records.set(
                first_of(block) + u64::from(index),
                Record { stamp: self.entered, has_passed: true, ..Record::default() },
            );
        }
        self.entered = self.entered.wrapping_add(passed.count_ones());
    }

    /// Pages `first..end` are in the window now.
    pub fn arrived(&mut self, first: u64, end: u64, limit: u64) {
        let (before, is_alone) = (self.pages(), end - first == 1);
        if !is_alone {
            self.note_readahead(first, end - first, limit);
        }
        for page in first..end.min(self.records.end()) {
            let record = self.records.get(page);
            self.remove(page);
            if record.stamp != 0 {
                // The fault on a remote page is noted next, and needs to know when it was evicted.
                let kept = if record.entry.is_none() { record } else { Record::default() };
                self.records.set(page, Record { has_faulted: is_alone, ..kept });
            }
        }
        self.costs.removed(before - self.pages(), 0);
    }

    /// Grows for `pages` that return together from a lender that is slower than the tier. If it is faster, such pages bypass the
    /// tier, and say nothing about its size. The first stands for all: neighbours were mostly evicted together.
    fn note_readahead(&mut self, first: u64, pages: u64, limit: u64) {
        let Record { entry: None, stamp: stamp @ 1.., has_passed: false, .. } = self.records.get(first) else { return };
        let saved_us = (self.costs.lender_us() - self.costs.tier_us()).max(0.0);
        self.size.far_return(self.evicted.wrapping_sub(stamp).into(), pages as f64 * saved_us, self.ratio(), limit);
    }

    /// The program dropped pages `first..end`.
    pub fn dropped(&mut self, first: u64, end: u64) {
        for page in first..end.min(self.records.end()) {
            self.remove(page);
            // How the old content was used says nothing about the next.
            let record = self.records.get(page);
            if record.stamp != 0 || record.has_faulted {
                self.records.set(page, Record::default());
            }
        }
        self.incompressible.dropped(first, end);
        for each in &mut self.sending {
            let start = u64::from(each.block) * BLOCK_PAGES;
            let inside = blocks_of(first.max(start), end.min(start + BLOCK_PAGES));
            each.dropped |= inside.fold(0, |bits, (_, more)| bits | more) & each.pages;
        }
    }

    /// Gives unused memory back to the kernel, and tells the budget of the rest, and of the pages that are in use.
    pub fn charge(&mut self, budget: &Budget) {
        self.pages.trim(&self.records);
        let pages = self.pages.memory_pages() + self.pages() * RECORD_BYTES / PAGE_BYTES;
        let before = std::mem::replace(&mut self.charged, pages);
        if pages > before {
            budget.take_always(pages - before)
        } else {
            budget.give_back(before - pages)
        }
        budget.set_crowded(self.refaults.is_crowded(budget.limit().saturating_sub(pages)));
    }

    /// A fault is about to restore a page.
    pub fn note_near_fault(&mut self, page: u64, limit: u64) {
        if self.has(page) {
            let distance = self.entered.wrapping_sub(self.records.get(page).stamp).into();
            self.size.near_fault(distance, limit);
            self.refaults.note(page, distance, limit.saturating_sub(self.charged));
        }
    }

    /// A fault has waited for a page from a lender. If the page was not read `alone`, the size was adjusted when it arrived.
    pub fn note_far_fault(&mut self, fault: &Fault, waited_us: u64, alone: bool, limit: u64) {
        let (page, waited_us) = (fault.page, if alone { self.costs.faulted(fault.thread, waited_us) } else { 0 });
        let Record { entry: None, stamp: stamp @ 1.., has_passed, has_faulted } = self.records.get(page) else {
            return;
        };
        self.records.set(page, Record { has_faulted, ..Record::default() });
        if !alone {
            // The page arrived with its neighbours, usually in a scan. Keeping it would keep its block resident, and hide
            // the next scan from the eviction policy.
            return;
        }
        if has_passed {
            let distance = self.entered.wrapping_sub(stamp).into();
            // Otherwise the page would have been evicted without a tier too.
            if distance < self.used_pages() {
                self.size.passed_fault(distance, waited_us, limit);
            }
            self.refaults.note(page, distance, limit.saturating_sub(self.charged));
        } else {
            self.size.far_fault(self.evicted.wrapping_sub(stamp).into(), waited_us, self.ratio(), limit);
            self.refaults.note(page, u64::MAX, limit.saturating_sub(self.charged));
        }
    }

    /// The pages of a block that should stay in the window, because they are in use.
    pub fn in_use(&mut self, block: u32, limit: u64) -> u64 {
        self.refaults.staying(block, self.entered, limit.saturating_sub(self.charged))
    }

    /// Lets pages that are in use be evicted again. Returns whether there were any.
    pub fn forget_use(&mut self) -> bool {
        self.refaults.clear()
    }

    /// By how many pages of memory it is larger than it should be.
    pub fn excess(&self, limit: u64) -> u64 {
        self.used_pages().saturating_sub(self.wanted_pages(limit))
    }

    /// The oldest pages, by ascending block: those that take `memory_pages`, or `pages_max` of them. They must be passed to
    /// [`release`](Self::release).
    pub fn oldest(&mut self, memory_pages: u64, pages_max: u64) -> Vec<(u32, u64)> {
        let (mut blocks, mut bytes, mut pages) = (BTreeMap::<u32, u64>::new(), 0, 0);
        while bytes < memory_pages * PAGE_BYTES
            && pages < pages_max
            && let Some((page, entry)) = self.pages.pop_oldest(&self.records)
        {
            let (block, bit) = bit_of(page);
            *blocks.entry(block).or_default() |= bit;
            bytes += u64::from(entry.len) + RECORD_BYTES;
            pages += 1;
        }
        blocks.into_iter().collect()
    }

    /// All changed pages, by ascending block.
    pub fn changed_blocks(&self) -> Vec<(u32, u64)> {
        self.changed.iter().map(|(block, pages)| (*block, *pages)).collect()
    }

    fn changed_in(&self, block: u32) -> u64 {
        self.changed.get(&block).copied().unwrap_or(0)
    }

    /// The changed ones among these pages are about to be written to their lenders. Returns them. Until
    /// [`end_sending`](Self::end_sending), none of them is fetched, even if the program drops it.
    pub fn begin_sending(&mut self, block: u32, pages: u64) -> u64 {
        let pages = pages & self.changed_in(block);
        if pages != 0 {
            self.sending.push(Sending { block, pages, dropped: 0 });
        }
        pages
    }

    /// The lenders have pages `first..end` now. No page may have entered since they were copied.
    pub fn sent(&mut self, first: u64, end: u64) {
        blocks_of(first, end).for_each(|(block, pages)| self.forget_changes(block, pages));
    }

    fn forget_changes(&mut self, block: u32, pages: u64) {
        if let Some(changed) = self.changed.get_mut(&block) {
            self.changed_count -= u64::from((*changed & pages).count_ones());
            *changed &= !pages;
            if *changed == 0 {
                self.changed.remove(&block);
            }
        }
    }

    /// The pages that the program has dropped while they were being sent.
    pub fn dropped_while_sent(&self) -> Vec<u64> {
        let pages = |each: &Sending| {
            let first = first_of(each.block);
            bits_of(each.dropped).map(move |index| first + u64::from(index))
        };
        self.sending.iter().flat_map(pages).collect()
    }

    /// Nothing is being sent any more.
    pub fn end_sending(&mut self) {
        self.sending.clear();
    }

    /// Removes those of these pages that their lenders have, and returns how many. The others count as the newest, so that they keep
    /// no page back.
    pub fn release(&mut self, block: u32, pages: u64) -> u64 {
        let changed = pages & self.changed_in(block);
        bits_of(changed).for_each(|index| self.pages.requeue(first_of(block) + u64::from(index)));
        let unchanged = pages & !changed & self.bits(first_of(block), BLOCK_PAGES as u32);
        for page in bits_of(unchanged).map(|index| first_of(block) + u64::from(index)) {
            self.remove(page);
            self.records.set(page, Record { stamp: self.evicted, ..Record::default() });
        }
        self.costs.removed(0, unchanged.count_ones().into());
        self.evicted = self.evicted.wrapping_add(unchanged.count_ones());
        unchanged.count_ones().into()
    }

    /// The pages that were turned away, and that no lender takes.
    pub fn incompressible(&mut self) -> &mut Incompressible {
        &mut self.incompressible
    }

    fn wanted_pages(&self, limit: u64) -> u64 {
        // A tier at its ceiling would turn pages away, and keep older ones.
        self.size.pages(limit).min(ceiling(limit) / 8 * 7)
    }

    /// How many pages it holds in the memory of one.
    fn ratio(&self) -> f64 {
        self.pages() as f64 / self.used_pages().max(1) as f64
    }

    fn used_pages(&self) -> u64 {
        self.pages.used_pages() + self.pages() * RECORD_BYTES / PAGE_BYTES
    }

    fn remove(&mut self, page: u64) {
        if let Some(entry) = self.records.entry(page) {
            self.pages.remove(entry, &mut self.records);
            self.records.set(page, Record::default());
            let (block, bit) = bit_of(page);
            self.forget_changes(block, bit);
        }
    }
}

/// The most pages of a budget of `limit` that a tier takes.
fn ceiling(limit: u64) -> u64 {
    limit.saturating_sub((limit / UNCOMPRESSED_PART_MIN).max(UNCOMPRESSED_PAGES_MIN))
}

/// The block of a page, and its bit there.
fn bit_of(page: u64) -> (u32, u64) {
    ((page / BLOCK_PAGES) as u32, 1 << (page % BLOCK_PAGES))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 4096;

    fn fault() -> Fault {
        Fault { page: 0, write: false, thread: 1, since: weft_sys::clock::now() }
    }

    #[test]
    fn changed_page_that_could_not_be_sent_is_offered_again_after_the_others() {
        let mut tier = Tier::new(false);
        tier.insert(0, (0..2).map(|index| (index, &[1; 100][..])), 0b01);
        assert_eq!((tier.oldest(1, 1), tier.changed_blocks()), (vec![(0, 0b01)], vec![(0, 0b01)]));
        assert_eq!(tier.release(0, 0b01), 0);
        assert_eq!([tier.oldest(1, 1), tier.oldest(1, 1)], [[(0, 0b10)], [(0, 0b01)]]);
    }

    /// The pages of a block that stay resident after it was evicted, and a fault fetched `pages` of it at once.
    fn in_use_after_refault(pages: u64) -> u64 {
        let mut tier = Tier::new(false);
        tier.note_passed(0, u64::MAX);
        tier.arrived(0, pages, LIMIT);
        tier.note_far_fault(&fault(), 50, pages == 1, LIMIT);
        tier.in_use(0, LIMIT)
    }

    /// The size that a tier of this many blocks wants after many pages that bypassed it were needed again at once.
    fn wanted_after_refaults(blocks: u32) -> u64 {
        let mut tier = Tier::new(false);
        for block in 1..=blocks {
            tier.insert(block, (0..BLOCK_PAGES as usize).map(|index| (index, &[1; 2000][..])), 0);
        }
        for _ in 0..1000 {
            tier.note_passed(0, 1);
            tier.arrived(0, 1, LIMIT);
            tier.note_far_fault(&fault(), 50, true, LIMIT);
        }
        tier.wanted_pages(LIMIT)
    }

    #[test]
    fn refaults_shrink_a_tier_that_is_far_below_its_size_but_not_an_empty_one() {
        assert_eq!([0, 16].map(wanted_after_refaults), [LIMIT / 2, LIMIT / 32]);
    }

    #[test]
    fn refault_keeps_a_page_resident_only_if_it_was_fetched_alone() {
        assert_eq!([1, BLOCK_PAGES].map(in_use_after_refault), [1, 0]);
    }
}
