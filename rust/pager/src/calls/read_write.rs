//! Reading and writing a window by calls that fetch its pages first.
//!
//! A failed touch can only raise SIGBUS; these calls return an error if a page cannot be fetched. They run on the caller's
//! thread, on channels that are kept between calls.
//!
//! * What if a page is evicted again before the call touches it? It faults like any other. If its home node is gone by
//!   then, the process gets SIGBUS. Reading through [`OwnMemory`](weft_sys::memory::OwnMemory) would return an error, but
//!   it cannot fetch missing pages where the kernel reports only faults of the program's own code.

use std::time::Instant;

use weft_page_io::page_source::PAGE;
use weft_page_removal::span_at;
use weft_paging::PAGE_BYTES;
use weft_sys::memory::Span;
use weft_sys::uffd::{Halt, Why};

use crate::calls::idle_channels::warm_landing;
use crate::calls::pager::Pager;
use crate::calls::prefetch::SECTION_PAGES;
use crate::error_messages::PagerError;
use crate::options::RegionMode;

impl Pager {
    /// Copies the region's bytes from `offset` on into `into`, fetching missing pages.
    ///
    /// # Errors
    /// [`PagerError::Unavailable`] for the first page that is lost, or that its home node did not return by the
    /// deadline.
    pub fn read(&self, offset: u64, into: &mut [u8], deadline: Instant) -> Result<(), PagerError> {
        let _inside = self.gate.enter()?;
        self.check_range(offset, into.len() as u64)?;
        let fitting = self.fitting_bytes().min(SECTION_PAGES * PAGE_BYTES) as usize;
        let mut at = offset;
        for section in into.chunks_mut(fitting) {
            self.fetch_range(at, section.len() as u64, deadline)?;
            // Closing does not wait for ever, and then takes the memory out of use.
            self.gate.check()?;
            let mut rest = section;
            while !rest.is_empty() {
                let part = self.mapped(at, rest.len() as u64)?;
                let (head, tail) = rest.split_at_mut(part.len());
                part.copy_to(head);
                at += head.len() as u64;
                rest = tail;
            }
        }
        Ok(())
    }

    /// Writes `data` to the region's bytes from `offset` on, in this window. In an exclusive window, the next flush
    /// sends them home. A missing page that is overwritten whole is not fetched; pages written in part, at either end,
    /// are fetched first. Overwriting a lost page whole makes it an ordinary page again.
    ///
    /// # Errors
    /// As [`Pager::read`], for the pages at either end. What was written before the error stays.
    pub fn write(&self, offset: u64, data: &[u8], deadline: Instant) -> Result<(), PagerError> {
        let _inside = self.gate.enter()?;
        self.check_range(offset, data.len() as u64)?;
        if self.target.mode() == RegionMode::Read {
            return Err(PagerError::ReadOnly);
        }
        let mut lane_landing = None;
        let mut rest = data;
        let mut at = offset;
        while !rest.is_empty() {
            self.gate.check()?;
            let into_page = at % PAGE_BYTES;
            let whole = if into_page == 0 { rest.len() / PAGE } else { 0 };
            let part = if whole == 0 {
                let len = rest.len().min(PAGE - into_page as usize);
                self.fetch_range(at, len as u64, deadline)?;
                self.gate.check()?;
                self.overwrite(at, &rest[..len])?;
                len
            } else {
                let landing = match &lane_landing {
                    Some(landing) => landing,
                    None => lane_landing.insert(warm_landing().map_err(PagerError::system("map a receive buffer"))?),
                };
                let len = (whole * PAGE).min(landing.len());
                if let Some(local) = self.target.local()
                    && !local.budget.take((len / PAGE) as u64, deadline)
                {
                    return Err(PagerError::TimedOut { what: "evicting pages from local memory" });
                }
                let written = self.write_pages(at, &rest[..len], landing.span());
                // Each page took its own capacity when it arrived.
                self.target.release_capacity((len / PAGE) as u32);
                written?;
                len
            };
            at += part as u64;
            rest = &rest[part..];
        }
        Ok(())
    }

    /// Drops the whole pages of `offset..offset + len` without writing them back, as `MADV_DONTNEED` does where there is a
    /// userfaultfd.
    ///
    /// # Errors
    /// The range is outside the window, or the program has locked or unmapped some of it.
    pub fn discard(&self, offset: u64, len: u64) -> Result<(), PagerError> {
        let _inside = self.gate.enter()?;
        self.check_range(offset, len)?;
        let (mut at, end) = (offset.next_multiple_of(PAGE_BYTES), (offset + len) / PAGE_BYTES * PAGE_BYTES);
        while at < end {
            let part = self.mapped(at, end - at)?;
            self.target.discard(part).map_err(PagerError::system("drop pages"))?;
            at += part.len() as u64;
        }
        Ok(())
    }

    /// Writes whole pages. The data is first copied to the pager's own buffer: the caller's buffer may lie in a window
    /// itself, and a fault on it while the window is locked would deadlock.
    fn write_pages(&self, offset: u64, data: &[u8], landing: Span) -> Result<(), PagerError> {
        landing.copy_from(data);
        let first = offset / PAGE_BYTES;
        for index in 0..data.len() / PAGE {
            let page = first + index as u64;
            let source = landing.part(index * PAGE, PAGE).expect("as long as the data");
            if self.target.lost().first_in(page, page + 1).is_some() {
                // Discarding removes the poison mark; the resulting event clears the record of the loss.
                let mapped = self.mapped(page * PAGE_BYTES, PAGE_BYTES)?;
                self.target.discard(mapped).map_err(PagerError::system("release a lost page"))?;
                self.target.lost().remove(page, page + 1);
            }
            if !self.install_written(page, source)? {
                self.overwrite(page * PAGE_BYTES, &data[index * PAGE..(index + 1) * PAGE])?;
            }
        }
        Ok(())
    }

    /// Installs a missing page as written; returns `false` if it is already present.
    fn install_written(&self, page: u64, source: Span) -> Result<bool, PagerError> {
        let mut tries = 0;
        loop {
            let window = self.target.addresses();
            let (address, _) =
                window.address_of(page * PAGE_BYTES).ok_or_else(|| self.not_mapped(page * PAGE_BYTES))?;
            match self.target.installer().copy(address, source, false) {
                Ok(()) => {
                    self.target.arrived(page, 1, None);
                    self.target.counters().pages_installed.add(1);
                    return Ok(true);
                }
                Err(Halt { why: Why::Present, .. }) => return Ok(false),
                Err(Halt { why: Why::Failed(error), .. }) => {
                    return Err(PagerError::System { what: "install a page", error });
                }
                Err(_) => {
                    drop(window);
                    self.target.await_change(&mut tries);
                }
            }
        }
    }

    /// Writes to pages that are present, as the program itself would.
    fn overwrite(&self, offset: u64, data: &[u8]) -> Result<(), PagerError> {
        let mut rest = data;
        let mut at = offset;
        while !rest.is_empty() {
            let part = self.mapped(at, rest.len() as u64)?;
            let (head, tail) = rest.split_at(part.len());
            part.copy_from(head);
            at += head.len() as u64;
            rest = tail;
        }
        Ok(())
    }

    pub(crate) fn check_range(&self, offset: u64, len: u64) -> Result<(), PagerError> {
        let window = self.target.pages() * PAGE_BYTES;
        if offset <= window && len <= window - offset {
            return Ok(());
        }
        Err(PagerError::OutOfRange { offset, len, window })
    }

    /// The memory that shows the region's bytes from `offset` on, at most `len` of them.
    pub(super) fn mapped(&self, offset: u64, len: u64) -> Result<Span, PagerError> {
        if let Some(shared) = self.shared.at(offset) {
            return Ok(shared
                .part(0, shared.len().min(usize::try_from(len).unwrap_or(usize::MAX)))
                .expect("no longer"));
        }
        let window = self.target.addresses();
        let (address, contiguous) = window.address_of(offset).ok_or_else(|| self.not_mapped(offset))?;
        Ok(span_at(address, contiguous.min(len)))
    }

    fn not_mapped(&self, offset: u64) -> PagerError {
        PagerError::BadArgument { detail: format!("the program has unmapped offset {offset:#x} of the window") }
    }
}
