//! What the changed pages of a private window were when the process forked.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_paging::PAGE_BYTES;
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::page_source::{ForkedPages, PAGE, PageChannel};
use crate::private_pages::child_slots::ChildSlot;
use crate::private_pages::fetching::PrivateChannel;
use crate::private_pages::slots::{ForkedSlots, slot_in};
use crate::private_pages::space_on_lenders::PrivatePages;
use crate::private_pages::storing::{PrivateSink, pages_in};
use crate::refusing_lenders::REFUSAL_GRACE;

/// The pause before a refused write is repeated.
const RETRY: Duration = Duration::from_millis(50);

/// The pages of one child. Those without a slot are zeros: only windows over memory that begins as zeros are passed on to
/// children.
pub(crate) struct Snapshot {
    pages: Arc<PrivatePages>,
    slots: ForkedSlots,
    /// Pages that were on their way to a slot.
    leaving: BTreeMap<u64, Arc<[u8]>>,
    /// The slots of pages that the child, or the child that forked it, has modified and evicted.
    own: BTreeMap<u64, Arc<ChildSlot>>,
    /// Since when lenders have refused every write.
    refused_since: Option<Instant>,
}

impl Snapshot {
    pub fn of(pages: &Arc<PrivatePages>) -> Self {
        let slots = Arc::new(Mutex::new(pages.slots.lock_unpoisoned().share()));
        Self { pages: Arc::clone(pages), slots, leaving: BTreeMap::new(), own: BTreeMap::new(), refused_since: None }
    }

    /// Takes `count` free slots, and waits for another place if there are too few.
    fn take_slots(&self, count: usize) -> Result<Vec<Arc<ChildSlot>>, String> {
        loop {
            let has_room = self.pages.has_room() || self.pages.await_room();
            let mut slots = self.pages.slots.lock_unpoisoned();
            if has_room && slots.count_free() >= count as u64 {
                let take = |_| ChildSlot::new(&self.pages.child_slots, slots.take_free(false));
                return Ok((0..count).map(take).collect());
            }
            drop(slots);
            if !has_room && !self.pages.has_room() {
                return Err(self
                    .pages
                    .refusal()
                    .unwrap_or_else(|| "remote memory is slow to respond; see `weft status`".to_owned()));
            }
        }
    }

    /// Writes pages to new slots, and returns those.
    fn write_new(&mut self, writes: &[(u64, Span)], patience: Duration) -> Result<Vec<Arc<ChildSlot>>, String> {
        if writes.is_empty() {
            return Ok(Vec::new());
        }
        let taken = self.take_slots(writes.iter().map(|(_, content)| content.len() / PAGE).sum())?;
        let stored: Vec<_> = taken.iter().map(|own| self.pages.slots.lock_unpoisoned().find(own.slot)).collect();
        self.write(writes, &stored, patience).map(|()| taken)
    }

    /// Returns a slot for each page, and writes only the pages that no sibling has stored.
    fn write_once(&mut self, writes: &[(u64, Span)], patience: Duration) -> Result<Vec<Arc<ChildSlot>>, String> {
        let known = Arc::clone(&self.pages.child_slots);
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        for &(offset, content) in writes {
            let (first, before) = (offset / PAGE_BYTES, found.len());
            let part = |index: usize, count: usize| content.part(index * PAGE, count * PAGE).expect("pages of it");
            for index in 0..content.len() / PAGE {
                let key = known.key_of(first + index as u64, part(index, 1));
                found.push((key, known.find(key)));
            }
            for run in found[before..].chunk_by(|one, next| one.1.is_some() == next.1.is_some()) {
                if let ((page, _), None) = run[0] {
                    missing.push((page * PAGE_BYTES, part((page - first) as usize, run.len())));
                }
            }
        }
        let mut written = self.write_new(&missing, patience)?.into_iter();
        let mut publish = |key| known.publish(key, &written.next().expect("one for each missing page"));
        Ok(found.into_iter().map(|(key, slot)| slot.unwrap_or_else(|| publish(key))).collect())
    }

    /// Writes pages to their slots. A lender that has released an extent, or has failed, refuses them until the next layout
    /// arrives. The child waits for that, as its parent does, but only once until a write succeeds again.
    fn write(&mut self, writes: &[(u64, Span)], stored: &[(usize, u64)], patience: Duration) -> Result<(), String> {
        let sink = PrivateSink(Arc::clone(&self.pages));
        while let Err(errors) = sink.write_plain(writes, stored, clock::now() + patience) {
            if clock::since(*self.refused_since.get_or_insert_with(clock::now)) > REFUSAL_GRACE {
                return Err(errors.first().map(ToString::to_string).unwrap_or_default());
            }
            std::thread::sleep(RETRY);
        }
        self.refused_since = None;
        Ok(())
    }
}

impl ForkedPages for Snapshot {
    fn again(&self) -> Box<dyn ForkedPages> {
        self.pages.slots.lock_unpoisoned().share_again();
        let slots = Arc::new(Mutex::new(self.slots.lock_unpoisoned().clone()));
        let (leaving, own) = (self.leaving.clone(), self.own.clone());
        Box::new(Self { pages: Arc::clone(&self.pages), slots, leaving, own, refused_since: None })
    }

    fn keep(&mut self, page: u64, content: Arc<[u8]>) {
        self.leaving.insert(page, content);
    }

    fn dropped(&mut self, first: u64, end: u64) {
        let mut slots = self.slots.lock_unpoisoned();
        let len = slots.len();
        slots[(first as usize).min(len)..(end as usize).min(len)].fill(0);
        drop(slots);
        self.leaving.retain(|page, _| !(first..end).contains(page));
        while let Some((&page, _)) = self.own.range(first..end).next() {
            self.own.remove(&page);
        }
    }

    fn store(&mut self, writes: &[(u64, Span)], patience: Duration) -> Result<(), String> {
        let pages = pages_in(writes);
        let Some(last) = pages.iter().max() else { return Ok(()) };
        let has_siblings = self.pages.slots.lock_unpoisoned().has_several_children();
        let taken = if has_siblings { self.write_once(writes, patience) } else { self.write_new(writes, patience) }?;
        let mut slots = self.slots.lock_unpoisoned();
        let len = slots.len().max(*last as usize + 1);
        slots.resize(len, 0);
        for (page, own) in pages.iter().zip(taken) {
            slots[*page as usize] = u32::try_from(own.slot + 1).expect("slots are counted in 32 bits");
            self.leaving.remove(page);
            self.own.insert(*page, own);
        }
        Ok(())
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
