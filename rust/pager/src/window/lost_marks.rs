//! Marks missing pages of a window, so that every touch raises SIGBUS, and takes such marks away again.
//!
//! Without `UFFDIO_POISON`, an empty file is mapped over the page. That mapping is registered too: it never faults, but the
//! kernel then reports when the program drops or unmaps it.

use std::io;

use weft_page_io::page_source::PAGE;
use weft_page_removal::{OwnEvents, span_at};
use weft_paging::PAGE_BYTES;
use weft_paging::mapped_addresses::Window;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_sys::uffd::{Halt, Why};

use crate::lost_pages::Covers;
use crate::options::RegionMode;
use crate::window::window_state::WindowState;

impl WindowState {
    /// Marks a page, and wakes the threads that wait for it. Returns `None` if the program has unmapped it.
    pub fn mark_lost(&self, page: u64) -> Option<Result<(), Why>> {
        let Some(covers) = self.covers() else { return self.poison(page) };
        let mut window = self.settled(|| self.addresses_mut());
        let (address, _) = window.address_of(page * PAGE_BYTES)?;
        if covers.pages.lock_unpoisoned().contains(&page) {
            return Some(Ok(()));
        }
        let is_present = self.pagemap().resident_bits(address).is_ok_and(|bits| bits & 1 == 1);
        if is_present || self.lost().first_in(page, page + 1).is_none() || self.in_flight().evicting(page).is_some() {
            return Some(Err(Why::Present));
        }
        // Before the events are handled: one of them may drop the page.
        covers.pages.lock_unpoisoned().insert(page);
        let span = span_at(address, PAGE_BYTES);
        self.cover_or_abort(&mut window, covers, span);
        Some(Ok(()))
    }

    /// As [`mark_lost`](Self::mark_lost), for registered memory that is not part of the window.
    pub(super) fn mark_outside(&self, window: &mut Window, address: u64) {
        if let Some(covers) = self.covers() {
            self.cover_or_abort(window, covers, span_at(address, PAGE_BYTES));
        } else if self.installer().poison(address, PAGE).is_err() {
            let _ = self.installer().wake(address, PAGE);
        }
    }

    /// Marks missing pages for good, in a window whose fault loops have ended. The `parts` of `whole` are ascending.
    ///
    /// # Errors
    /// The process has too many mappings.
    pub fn mark_parts_lost(&self, window: &mut Window, whole: Span, parts: &[Span]) -> io::Result<()> {
        if let Some(covers) = self.covers() {
            return self.cover(window, covers, whole, parts);
        }
        for part in parts {
            let (mut address, end) = (part.base() as u64, part.base() as u64 + part.len() as u64);
            while address < end
                && let Err(halt) = self.installer().poison(address, (end - address) as usize)
            {
                address += halt.done as u64;
                // One call covers one mapping of the kernel. This fails if the page has arrived, which is just as good.
                let _ = self.installer().poison(address, self.page_bytes());
                address += self.page_bytes() as u64;
            }
        }
        Ok(())
    }

    /// Makes those of pages `first..end` that are covered missing again. A poisoned page needs no such step.
    ///
    /// A touch in the middle of it raises SIGSEGV, where it would have raised SIGBUS a moment earlier.
    pub fn uncover(&self, window: &Window, first: u64, end: u64) {
        let Some(covers) = self.covers() else { return };
        covers.pages.lock_unpoisoned().retain(|page| {
            let Some((address, _)) = window.address_of(page * PAGE_BYTES) else { return false };
            !(first..end).contains(page) || self.map_again(span_at(address, PAGE_BYTES)).is_err()
        });
    }

    fn poison(&self, page: u64) -> Option<Result<(), Why>> {
        let mut tries = 0;
        loop {
            let window = self.addresses();
            let (address, _) = window.address_of(page * PAGE_BYTES)?;
            match self.installer().poison(address, PAGE) {
                Err(Halt { why: Why::Changing, .. }) => drop(window),
                result => return Some(result.map_err(|halt| halt.why)),
            }
            self.await_change(&mut tries);
        }
    }

    fn cover_or_abort(&self, window: &mut Window, covers: &Covers, page: Span) {
        if let Err(error) = self.cover(window, covers, page, &[page]) {
            // The thread would fault again for ever.
            self.lost().announcer().warn(&format!("a lost page cannot be marked ({error}); raise vm.max_map_count"));
            std::process::abort();
        }
    }

    fn cover(&self, window: &mut Window, covers: &Covers, whole: Span, parts: &[Span]) -> io::Result<()> {
        let range_of = |span: &Span| span.base() as u64..span.base() as u64 + span.len() as u64;
        let (covered, messages) = self.collector().during(|| covers.file.cover_parts(whole, parts));
        for part in parts {
            let _ = self.uffd().register(*part, false);
            let _ = part.keep_from_children();
            let _ = self.installer().wake(part.base() as u64, part.len());
        }
        let own = OwnEvents { unmapped: parts.iter().map(range_of).collect(), ..OwnEvents::default() };
        self.handle_messages(window, own.subtract_from(messages));
        covered
    }

    fn map_again(&self, span: Span) -> io::Result<()> {
        // Otherwise replacing it would wait for an event to be read.
        self.uffd().unregister(span.base() as u64, span.len())?;
        span.uncover()?;
        span.keep_small()?;
        span.keep_from_children()?;
        self.backend().register(span)?;
        if self.mode() == RegionMode::Read || self.is_read_only() {
            span.make_read_only()
        } else {
            span.allow_writing()
        }
    }
}
