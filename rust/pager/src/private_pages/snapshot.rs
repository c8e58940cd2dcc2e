//! What the changed pages of a private window were when the process forked.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::page_source::{ForkedPages, PageChannel};
use crate::private_pages::fetching::PrivateChannel;
use crate::private_pages::slots::{ForkedSlots, slot_in};
use crate::private_pages::space_on_lenders::PrivatePages;

/// The pages of one child. Those without a slot are zeros: only windows over memory that begins as zeros are passed on to
/// children.
pub(crate) struct Snapshot {
    pages: Arc<PrivatePages>,
    slots: ForkedSlots,
    /// Pages that were on their way to a slot.
    leaving: BTreeMap<u64, Arc<[u8]>>,
}

impl Snapshot {
    pub fn of(pages: &Arc<PrivatePages>) -> Self {
        let slots = Arc::new(Mutex::new(pages.slots.lock_unpoisoned().share()));
        Self { pages: Arc::clone(pages), slots, leaving: BTreeMap::new() }
    }
}

impl ForkedPages for Snapshot {
    fn again(&self) -> Box<dyn ForkedPages> {
        self.pages.slots.lock_unpoisoned().share_again();
        let slots = Arc::new(Mutex::new(self.slots.lock_unpoisoned().clone()));
        Box::new(Self { pages: Arc::clone(&self.pages), slots, leaving: self.leaving.clone() })
    }

    fn keep(&mut self, page: u64, content: Arc<[u8]>) {
        self.leaving.insert(page, content);
    }

    fn dropped(&mut self, first: u64, end: u64) {
        let mut slots = self.slots.lock_unpoisoned();
        let len = slots.len();
        slots[(first as usize).min(len)..(end as usize).min(len)].fill(0);
        self.leaving.retain(|page, _| !(first..end).contains(page));
    }

    fn next_page(&self, page: u64) -> Option<u64> {
        let slots = self.slots.lock_unpoisoned();
        let stored = (page..slots.len() as u64).find(|page| slot_in(&slots, *page).is_some());
        let leaving = self.leaving.range(page..).next().map(|(page, _)| *page);
        stored.into_iter().chain(leaving).min()
    }

    fn is_remote(&self, page: u64) -> bool {
        slot_in(&self.slots.lock_unpoisoned(), page).is_some() && !self.leaving.contains_key(&page)
    }

    fn restore(&self, page: u64, into: Span) -> bool {
        self.leaving.get(&page).map(|content| into.copy_from(content)).is_some()
    }

    fn channel(&self) -> Box<dyn PageChannel> {
        Box::new(PrivateChannel::new(Arc::clone(&self.pages), Some(Arc::clone(&self.slots))))
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.pages.slots.lock_unpoisoned().unshare();
    }
}
