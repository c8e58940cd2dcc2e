//! The compressed pages of one window: which there are, which came first, and how much capacity they may take.

use std::collections::VecDeque;
use std::time::Duration;

use weft_paging::PAGE_BYTES;
use weft_paging::faults::Fault;
use weft_paging::residency::{BLOCK_PAGES, blocks_of};
use weft_paging::tier_admission::{Admission, Candidate};
use weft_paging::tier_size::TierSize;

use crate::compressed::incompressible::Incompressible;
use crate::compressed::records::{Entry, Record, Records};
use crate::compressed::refaults::Refaults;
use crate::residency::budget::Budget;
use weft_page_io::codec::CopyBuffer;
use weft_page_store::size_classes::SizeClasses;
use weft_paging::page_bits::{bits_of, first_of};

/// What the tables take for each compressed page, roughly.
const RECORD_BYTES: u64 = 24;
/// This part of the budget stays uncompressed in any case, and at least 4 MiB: capacity for all that the fault threads fetch at a time.
const UNCOMPRESSED_PART_MIN: u64 = 8;
const UNCOMPRESSED_PAGES_MIN: u64 = 1024;
/// The queue is cleared of groups without pages when it has doubled, and is at least this long.
const QUEUE_GROUPS_MIN: usize = 1024;

/// Pages of one block that entered together.
#[derive(Clone, Copy)]
struct Group {
    block: u32,
    stamp: u32,
}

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
    memory: SizeClasses,
    records: Records,
    /// Oldest first.
    queue: VecDeque<Group>,
    queue_groups_max: usize,
    /// How many pages have left the window, and how many have left the tier for their lenders, plus 1.
    entered: u32,
    left: u32,
    pages: u64,
    changed: u64,
    sending: Vec<Sending>,
    /// Whether a flush is under way, so that changed pages may not enter.
    is_flushing: bool,
    size: TierSize,
    admission: Admission,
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
            memory: SizeClasses::default(),
            records: Records::default(),
            queue: VecDeque::new(),
            queue_groups_max: QUEUE_GROUPS_MIN,
            entered: 1,
            left: 1,
            pages: 0,
            changed: 0,
            sending: Vec::new(),
            is_flushing: false,
            size: TierSize::default(),
            admission: Admission::default(),
            admits_all,
            has_sent_packed: false,
            charged: 0,
            incompressible: Incompressible::default(),
            refaults: Refaults::default(),
        }
    }

    /// How many pages it holds.
    pub fn pages(&self) -> u64 {
        self.pages
    }

    /// How many of them their lenders do not have.
    pub fn changed_pages(&self) -> u64 {
        self.changed
    }

    /// How many pages of the budget it takes.
    pub fn charged_pages(&self) -> u64 {
        self.charged
    }

    /// Whether it holds a page.
    pub fn has(&self, page: u64) -> bool {
        self.entry(page).is_some()
    }

    /// Which of the `count` pages from `first` on it holds, as bits.
    pub fn bits(&self, first: u64, count: u32) -> u64 {
        self.bits_where(first, count, |_, _| true)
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
        let Entry { slot, len, is_changed } = self.entry(page)?;
        let bytes = &mut buffer[..len.into()];
        self.memory.copy(slot, bytes);
        Some(Copied { bytes, is_changed })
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
        self.admits_all || self.admission.admits(candidate, is_full, packs)
    }

    /// `pages` were compressed to `bytes` and inserted in this time.
    pub fn note_compressed(&mut self, pages: u64, bytes: u64, took: Duration) {
        self.admission.compressed(pages, bytes, took);
    }

    /// None of the `pages` of an admitted block compressed.
    pub fn note_incompressible(&mut self, pages: u64) {
        self.admission.did_not_compress(pages);
    }

    /// A lender has returned `pages` in this time.
    pub fn note_read(&mut self, pages: u32, took: Duration) {
        if pages == 1 || !self.has_sent_packed {
            self.admission.read(pages.into(), took);
        }
    }

    /// Lenders have taken `bytes` in this time, which `are_packed` compressed pages or not.
    pub fn note_written(&mut self, bytes: u64, are_packed: bool, took: Duration) {
        self.has_sent_packed |= are_packed;
        self.admission.wrote(bytes / PAGE_BYTES, took);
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
    pub fn insert<'a>(&mut self, block: u32, pages: impl Iterator<Item = (u32, &'a [u8])>, changed: u64) -> u64 {
        let mut inserted = 0_u64;
        for (index, compressed) in pages {
            let page = u64::from(block) * BLOCK_PAGES + u64::from(index);
            self.remove(page);
            let Ok(slot) = self.memory.push(page, compressed) else { break };
            let is_changed = changed >> index & 1 == 1;
            let entry = Some(Entry { slot, len: compressed.len() as u16, is_changed });
            self.records.set(page, Record { entry, stamp: self.entered, ..Record::default() });
            self.pages += 1;
            self.changed += u64::from(is_changed);
            inserted |= 1 << index;
        }
        if inserted != 0 {
            self.enqueue(Group { block, stamp: self.entered });
            self.entered = self.entered.wrapping_add(inserted.count_ones());
        }
        inserted
    }

    /// Pages of a block have left the window. Those that did not enter go straight to their lenders.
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
        let (before, is_alone) = (self.pages, end - first == 1);
        if !is_alone {
            self.note_readahead(first, end - first, limit);
        }
        for page in first..end.min(self.records.end()) {
            let record = self.records.get(page);
            self.remove(page);
            if record.stamp != 0 {
                // The fault on a remote page is noted next, and needs to know when it left.
                let left = if record.entry.is_none() { record } else { Record::default() };
                self.records.set(page, Record { has_faulted: is_alone, ..left });
            }
        }
        self.admission.left(before - self.pages, 0);
    }

    /// Grows for `pages` that return together from a lender that is slower than the tier. If it is faster, such pages bypass the
    /// tier, and say nothing about its size. The first stands for all: neighbours mostly left together.
    fn note_readahead(&mut self, first: u64, pages: u64, limit: u64) {
        let Record { entry: None, stamp: stamp @ 1.., has_passed: false, .. } = self.records.get(first) else { return };
        let saved_us = (self.admission.lender_us() - self.admission.tier_us()).max(0.0);
        self.size.far_return(self.left.wrapping_sub(stamp).into(), pages as f64 * saved_us, self.ratio(), limit);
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
        self.memory.trim();
        let pages = self.memory.resident_frames() + self.pages * RECORD_BYTES / PAGE_BYTES;
        let before = std::mem::replace(&mut self.charged, pages);
        if pages > before {
            budget.take_always(pages - before)
        } else {
            budget.give_back(before - pages)
        }
        budget.set_crowded(self.refaults.is_crowded(budget.limit().saturating_sub(pages)));
    }

    /// A fault is about to bring a page back.
    pub fn note_near_fault(&mut self, page: u64, limit: u64) {
        if self.has(page) {
            let distance = self.entered.wrapping_sub(self.records.get(page).stamp).into();
            self.size.near_fault(distance, limit);
            self.refaults.note(page, distance, limit.saturating_sub(self.charged));
        }
    }

    /// A fault has waited for a page from a lender. If the page was not read `alone`, the size was adjusted when it arrived.
    pub fn note_far_fault(&mut self, fault: &Fault, waited_us: u64, alone: bool, limit: u64) {
        let (page, waited_us) = (fault.page, if alone { self.admission.faulted(fault.thread, waited_us) } else { 0 });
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
            self.size.far_fault(self.left.wrapping_sub(stamp).into(), waited_us, self.ratio(), limit);
            self.refaults.note(page, u64::MAX, limit.saturating_sub(self.charged));
        }
    }

    /// The pages of a block that should stay in the window, because they are in use.
    pub fn in_use(&mut self, block: u32, limit: u64) -> u64 {
        self.refaults.staying(block, self.entered, limit.saturating_sub(self.charged))
    }

    /// Lets pages that are in use leave again. Returns whether there were any.
    pub fn forget_use(&mut self) -> bool {
        self.refaults.clear()
    }

    /// By how many pages of memory it is larger than it should be.
    pub fn excess(&self, limit: u64) -> u64 {
        self.used_pages().saturating_sub(self.wanted_pages(limit))
    }

    /// The oldest pages, by block: those that take `memory_pages`, or about `pages_max` of them. They count as the newest
    /// afterwards, so that pages which cannot leave keep no others back.
    pub fn oldest(&mut self, memory_pages: u64, pages_max: u64) -> Vec<(u32, u64)> {
        let (mut blocks, mut bytes, mut pages) = (Vec::new(), 0, 0);
        for _ in 0..self.queue.len() {
            if bytes >= memory_pages * PAGE_BYTES || pages >= pages_max {
                break;
            }
            let Some(group) = self.queue.pop_front() else { break };
            let bits = self.pages_of(group);
            if bits != 0 {
                let entries = bits_of(bits).filter_map(|index| self.entry(first_of(group.block) + u64::from(index)));
                bytes += entries.map(|entry| u64::from(entry.len) + RECORD_BYTES).sum::<u64>();
                pages += u64::from(bits.count_ones());
                blocks.push((group.block, bits));
                self.queue.push_back(group);
            }
        }
        merged(blocks)
    }

    /// All changed pages, by block, ascending.
    pub fn changed_blocks(&self) -> Vec<(u32, u64)> {
        let blocks = merged(self.queue.iter().filter(|_| self.changed > 0).map(|group| (group.block, 0)).collect());
        blocks.into_iter().map(|(block, _)| (block, self.changed_in(block))).filter(|(_, bits)| *bits != 0).collect()
    }

    /// The changed pages of a block.
    pub fn changed_in(&self, block: u32) -> u64 {
        self.bits_where(first_of(block), BLOCK_PAGES as u32, |_, entry| entry.is_changed)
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
        for page in first..end {
            if self.entry(page).is_some_and(|entry| entry.is_changed) {
                self.records.change(page, |entry| Entry { is_changed: false, ..entry });
                self.changed -= 1;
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

    /// Removes those of these pages that their lenders have. Returns how many.
    pub fn release(&mut self, block: u32, pages: u64) -> u64 {
        let unchanged = pages & self.bits_where(first_of(block), BLOCK_PAGES as u32, |_, entry| !entry.is_changed);
        for page in bits_of(unchanged).map(|index| first_of(block) + u64::from(index)) {
            self.remove(page);
            self.records.set(page, Record { stamp: self.left, ..Record::default() });
        }
        self.admission.left(0, unchanged.count_ones().into());
        self.left = self.left.wrapping_add(unchanged.count_ones());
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
        self.pages as f64 / self.used_pages().max(1) as f64
    }

    fn used_pages(&self) -> u64 {
        self.memory.used_frames() + self.pages * RECORD_BYTES / PAGE_BYTES
    }

    fn entry(&self, page: u64) -> Option<Entry> {
        self.records.get(page).entry
    }

    fn bits_where(&self, first: u64, count: u32, wanted: impl Fn(u64, Entry) -> bool) -> u64 {
        let pages = (first..(first + u64::from(count)).min(self.records.end()))
            .filter(|page| self.entry(*page).is_some_and(|entry| wanted(*page, entry)));
        pages.fold(0, |bits, page| bits | 1 << (page - first))
    }

    /// The pages of a group that are still here.
    fn pages_of(&self, group: Group) -> u64 {
        self.bits_where(first_of(group.block), BLOCK_PAGES as u32, |page, _| {
            self.records.get(page).stamp == group.stamp
        })
    }

    fn enqueue(&mut self, group: Group) {
        if self.queue.len() >= self.queue_groups_max {
            let mut queue = std::mem::take(&mut self.queue);
            queue.retain(|group| self.pages_of(*group) != 0);
            self.queue_groups_max = QUEUE_GROUPS_MIN.max(2 * queue.len());
            self.queue = queue;
        }
        self.queue.push_back(group);
    }

    fn remove(&mut self, page: u64) {
        let Some(Entry { slot, len, is_changed }) = self.entry(page) else { return };
        if let Some(moved) = self.memory.remove(len.into(), slot) {
            self.records.change(moved, |entry| Entry { slot, ..entry });
        }
        self.records.set(page, Record::default());
        self.pages -= 1;
        self.changed -= u64::from(is_changed);
    }
}

/// The most pages of a budget of `limit` that a tier takes.
fn ceiling(limit: u64) -> u64 {
    limit.saturating_sub((limit / UNCOMPRESSED_PART_MIN).max(UNCOMPRESSED_PAGES_MIN))
}

/// The same pages, ascending, with each block once.
fn merged(mut blocks: Vec<(u32, u64)>) -> Vec<(u32, u64)> {
    blocks.sort_unstable();
    let merge = |same: &[(u32, u64)]| (same[0].0, same.iter().fold(0, |bits, (_, more)| bits | more));
    blocks.chunk_by(|one, next| one.0 == next.0).map(merge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 4096;

    /// The pages of a block that stay resident after it was evicted, and a fault fetched `pages` of it at once.
    fn in_use_after_refault(pages: u64) -> u64 {
        let mut tier = Tier::new(false);
        tier.note_passed(0, u64::MAX);
        tier.arrived(0, pages, LIMIT);
        let fault = Fault { page: 0, write: false, thread: 1, since: weft_sys::clock::now() };
        tier.note_far_fault(&fault, 50, pages == 1, LIMIT);
        tier.in_use(0, LIMIT)
    }

    /// The size that a tier of this many blocks wants after many pages that bypassed it were needed again at once.
    fn wanted_after_refaults(blocks: u32) -> u64 {
        let mut tier = Tier::new(false);
        for block in 1..=blocks {
            tier.insert(block, (0..BLOCK_PAGES as u32).map(|index| (index, &[1; 2000][..])), 0);
        }
        for _ in 0..1000 {
            tier.note_passed(0, 1);
            tier.arrived(0, 1, LIMIT);
            tier.note_far_fault(
                &Fault { page: 0, write: false, thread: 1, since: weft_sys::clock::now() },
                50,
                true,
                LIMIT,
            );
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
