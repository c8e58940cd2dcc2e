//! What forked children see of the tier: the changed pages that it held when each was made.
//!
//! A fork copies no page. A child reads from the parent's tier, and gets a copy of a page only when that leaves the tier.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use weft_paging::PAGE_BYTES;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::compressed::codec::{COMPRESSED_BYTES_MAX, decompress_own};
use crate::compressed::heirs::Inheritance;
use crate::compressed::tier::Tier;
use crate::page_source::PAGE;
use crate::page_source::{ForkedPages, PageChannel};

/// The pages of a forked child: those of the tier, and beneath them those of the lenders.
pub(crate) struct InheritedPages {
    tier: Arc<Mutex<Tier>>,
    number: u64,
    beneath: Box<dyn ForkedPages>,
}

impl InheritedPages {
    /// The pages as they are now; `None` if `beneath` gives none. The window must be locked exclusively, so that no page
    /// enters the tier or comes back from it. A page that is sent meanwhile stays changed until that lock is free.
    pub fn now(
        tier: &Arc<Mutex<Tier>>,
        beneath: impl FnOnce() -> Option<Box<dyn ForkedPages>>,
    ) -> Option<Box<dyn ForkedPages>> {
        let mut beneath = beneath()?;
        let mut locked = tier.lock_unpoisoned();
        locked.dropped_while_sent().into_iter().for_each(|page| beneath.dropped(page, page + 1));
        let inheritance = Inheritance::new(locked.changed_blocks());
        let number = locked.heirs().add(inheritance);
        Some(Box::new(Self { tier: Arc::clone(tier), number, beneath }))
    }

    /// Writes a page to `into`. Returns `false` if the child does not have it from the tier.
    fn restore_compressed(&self, page: u64, into: Span) -> bool {
        let (mut room, mut content) = ([0; COMPRESSED_BYTES_MAX], [0; PAGE]);
        let mut tier = self.tier.lock_unpoisoned();
        if !tier.heirs().of(self.number).has(page) {
            return false;
        }
        let len =
            tier.heirs().copy(self.number, page, &mut room).or_else(|| Some(tier.copy(page, &mut room)?.bytes.len()));
        drop(tier);
        decompress_own(&room[..len.expect("a page is copied before it leaves the tier")], &mut content);
        into.copy_from(&content);
        true
    }

    fn next_compressed(&self, page: u64) -> Option<u64> {
        self.tier.lock_unpoisoned().heirs().of(self.number).next_page(page)
    }
}

impl ForkedPages for InheritedPages {
    fn again(&self) -> Box<dyn ForkedPages> {
        let beneath = self.beneath.again();
        let mut tier = self.tier.lock_unpoisoned();
        let inheritance = tier.heirs().of(self.number).clone();
        Box::new(Self { tier: Arc::clone(&self.tier), number: tier.heirs().add(inheritance), beneath })
    }

    fn keep(&mut self, page: u64, content: Arc<[u8]>) {
        self.beneath.keep(page, content);
    }

    fn dropped(&mut self, first: u64, end: u64) {
        self.tier.lock_unpoisoned().heirs().dropped(self.number, first, end);
        self.beneath.dropped(first, end);
    }

    fn store(&mut self, writes: &[(u64, Span)], patience: Duration) -> Result<(), String> {
        self.beneath.store(writes, patience)?;
        for (offset, span) in writes {
            let first = offset / PAGE_BYTES;
            self.tier.lock_unpoisoned().heirs().dropped(self.number, first, first + (span.len() / PAGE) as u64);
        }
        Ok(())
    }

    fn next_page(&self, page: u64) -> Option<u64> {
        let compressed = self.next_compressed(page);
        if compressed == Some(page) {
            return compressed;
        }
        compressed.into_iter().chain(self.beneath.next_page(page)).min()
    }

    fn is_remote(&self, page: u64) -> bool {
        // What the lenders have of a compressed page is old.
        !self.tier.lock_unpoisoned().heirs().of(self.number).has(page) && self.beneath.is_remote(page)
    }

    fn restore(&self, page: u64, into: Span) -> bool {
        self.restore_compressed(page, into) || self.beneath.restore(page, into)
    }

    fn channel(&self) -> Box<dyn PageChannel> {
        self.beneath.channel()
    }
}

impl Drop for InheritedPages {
    fn drop(&mut self) {
        self.tier.lock_unpoisoned().heirs().remove(self.number);
    }
}
