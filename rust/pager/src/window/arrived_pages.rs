//! Puts pages that arrive into the window, and records them.
//!
//! All of this happens under the window's lock, so that no page is between being in the window and being recorded while
//! another thread takes the lock exclusively.

use weft_page_io::FetchError;
use weft_page_io::page_source::{PAGE, PageReply};
use weft_paging::PAGE_BYTES;
use weft_paging::inflight::{Slot, low_bits};
use weft_paging::mapped_addresses::Window;
use weft_paging::page_bits::runs_of;
use weft_paging::readahead::Run;
use weft_paging::residency::{BLOCK_PAGES, blocks_of};
use weft_sys::memory::Span;
use weft_sys::uffd::{Halt, Why};

use crate::page_hash::checksum_of;
use crate::residency::lender_checksums::Checksums;
use crate::window::backend::Backend;
use crate::window::window_state::WindowState;

/// The content to install in pages.
#[derive(Clone, Copy)]
pub(crate) enum Content {
    /// The bytes of all pages, in order.
    Bytes(Span),
    /// Zeros, for pages that were never written.
    Zeros,
}

impl Content {
    /// The content from page `index` on.
    fn after(self, index: u32) -> Self {
        match self {
            Self::Bytes(span) => Self::Bytes(rest_of(span, index)),
            Self::Zeros => Self::Zeros,
        }
    }
}

/// Consecutive pages of a run that is being fetched.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunPart {
    /// The run's slot in the table of fetches, and its first page.
    pub slot: Slot,
    pub first: u64,
    /// The pages' position in the run.
    pub index: u32,
    pub count: u32,
}

impl WindowState {
    /// Installs the pages that a read has brought, as [`install`](Self::install) does.
    ///
    /// # Errors
    /// As [`install`](Self::install).
    pub fn install_reply(&self, slot: Slot, run: Run, reply: &PageReply, written: bool) -> Result<(), FetchError> {
        // Counted first, so that a thread that resumes finds its bytes in the statistics.
        self.tally().count_fetched(&reply.home, reply.bytes as u64);
        let part = |(index, count)| RunPart { slot, first: run.first, index, count };
        for (index, count) in runs_of(!reply.zero_map & low_bits(run.count)) {
            let pages = reply.pages.part(index as usize * PAGE, count as usize * PAGE).expect("as long as the run");
            self.install(part((index, count)), Content::Bytes(pages), written)?;
        }
        runs_of(reply.zero_map).try_for_each(|zeros| self.install(part(zeros), Content::Zeros, written))
    }

    /// Installs part of a run and wakes the threads that wait for any of its pages. Pages whose content was dropped
    /// since they were requested are skipped. With `written`, the pages count as written.
    ///
    /// # Errors
    /// The machine refused, for lack of memory. The remaining pages are not installed.
    pub fn install(&self, part: RunPart, content: Content, written: bool) -> Result<(), FetchError> {
        let RunPart { slot, first, index, count } = part;
        let mut done = 0;
        let mut tries = 0;
        while done < count {
            let window = self.addresses();
            let kept = self.in_flight().keep(slot, index + done, count - done);
            let page = first + u64::from(index + done);
            let content = content.after(done);
            let halted = self.install_kept(&window, page, count - done, kept, content, written);
            match halted {
                Ok(()) => break,
                Err(halt) => {
                    drop(window);
                    done += (halt.done / PAGE) as u32;
                    if let Why::Failed(error) = halt.why {
                        return Err(FetchError::not_installed(&error));
                    }
                    self.await_change(&mut tries);
                }
            }
        }
        Ok(())
    }

    /// Like `install`, for the pages whose bit is set in `kept`.
    fn install_kept(
        &self,
        window: &Window,
        page: u64,
        count: u32,
        kept: u64,
        content: Content,
        written: bool,
    ) -> Result<(), Halt> {
        let mut index = 0;
        while index < count {
            let Some((address, contiguous)) = window.address_of((page + u64::from(index)) * PAGE_BYTES) else {
                index += 1;
                continue;
            };
            if kept >> index & 1 == 0 {
                // The content is stale, or the page no longer ours: the waiting threads fault again and get the current
                // state.
                let stale = u64::from((kept >> index).trailing_zeros().min(count - index)).min(contiguous / PAGE_BYTES);
                let _ = self.installer().wake(address, stale as usize * PAGE);
                index += stale as u32;
                continue;
            }
            let run = (kept >> index).trailing_ones().min(count - index);
            let run = run.min(u32::try_from(contiguous / PAGE_BYTES).unwrap_or(u32::MAX));
            let part = content.after(index);
            // Replace the marks of lost pages first: a thread that scans up to one must find the page there.
            self.replace_marks(window, address, page + u64::from(index), run, part)
                .and_then(|()| self.install_run(address, page + u64::from(index), run, part, written))
                .map_err(|halt| Halt { done: index as usize * PAGE + halt.done, why: halt.why })?;
            index += run;
        }
        Ok(())
    }

    /// Puts `count` pages from `first` on at `address`, except where a page is already present.
    pub fn install_run(
        &self,
        address: u64,
        first: u64,
        count: u32,
        content: Content,
        written: bool,
    ) -> Result<(), Halt> {
        let len = count as usize * PAGE;
        let watched = !written && self.tracks_writes() && self.watches(first);
        let mut done = 0;
        let sums = if written { None } else { self.checksums(first, count, content) };
        let arrived = |done: usize, more: usize| {
            let index = done / PAGE;
            self.arrived(first + index as u64, (more / PAGE) as u64, sums.as_ref().map(|sums| &sums[index..]));
        };
        let mut step = len;
        while done < len {
            let at = address + done as u64;
            step = step.min(len - done);
            let result = match content {
                Content::Bytes(span) => {
                    let source = span.part(done, step).expect("the content is as long as its pages");
                    self.installer().copy(at, source, watched)
                }
                // Signals can report a fault on claimed memory that has content, which a copy would overwrite.
                Content::Zeros if matches!(self.backend(), Backend::Signals(_)) => self.installer().zero(at, step),
                // The shared page of zeros would fault a second time for the write, and might never be evicted.
                Content::Zeros if written || !self.can_evict_zeros() => {
                    self.installer().copy(at, self.zeros(step), watched)
                }
                Content::Zeros => self.installer().zero(at, step),
            };
            match result {
                Ok(()) => {
                    arrived(done, step);
                    done += step;
                    step = len;
                }
                // One call fills one kernel mapping, and `madvise` on part of the window splits it into several.
                Err(Halt { done: 0, why: Why::Unregistered }) if step > PAGE => {
                    step = (step / 2).next_multiple_of(PAGE)
                }
                Err(Halt { done: part, why: Why::Present | Why::Unregistered | Why::Exited }) => {
                    arrived(done, part);
                    done += part;
                    // Present: another thread was faster, or the page was requested twice. Otherwise the range is no longer
                    // ours, and threads that wait there find out when they touch it again.
                    let _ = self.installer().wake(address + done as u64, PAGE);
                    self.counters().pages_present.add(1);
                    done += PAGE;
                }
                Err(Halt { done: part, why }) => {
                    arrived(done, part);
                    return Err(Halt { done: done + part, why });
                }
            }
        }
        match content {
            Content::Bytes(_) => self.counters().pages_installed.add(u64::from(count)),
            Content::Zeros => self.counters().pages_zero.add(u64::from(count)),
        }
        Ok(())
    }

    /// Replaces the poison marks of lost pages among these `count` pages with content. They are ordinary pages from
    /// then on.
    fn replace_marks(
        &self,
        window: &Window,
        address: u64,
        first: u64,
        count: u32,
        content: Content,
    ) -> Result<(), Halt> {
        while let Some(page) = self.lost().first_in(first, first + u64::from(count)) {
            let index = (page - first) as u32;
            let source = match content.after(index) {
                Content::Bytes(span) => span.part(0, PAGE).expect("the content is as long as its pages"),
                // The shared page of zeros cannot replace a mark; a copy can.
                Content::Zeros => self.zeros(PAGE),
            };
            self.uncover(window, page, page + 1);
            // If this fails, no page of the run counts as placed.
            self.install_run(address + u64::from(index) * PAGE_BYTES, page, 1, Content::Bytes(source), false)
                .map_err(|halt| Halt { done: 0, ..halt })?;
            self.lost().remove(page, page + 1);
        }
        Ok(())
    }

    /// Whether writes to `page` are to be noticed.
    fn watches(&self, page: u64) -> bool {
        self.method().is_some() && self.local().is_none_or(|local| local.forecast.must_watch(page))
    }

    /// Whether the shared page of zeros can be evicted from the window, if pages of it have to be.
    fn can_evict_zeros(&self) -> bool {
        let staging = self.local().filter(|_| self.limit().is_some()).and_then(|local| local.staging.as_ref());
        staging.is_none_or(|staging| staging.takes_zeros())
    }

    /// The checksums of pages that are about to arrive, if they may have to be evicted again and the program may not change
    /// them.
    fn checksums(&self, first: u64, count: u32, content: Content) -> Option<Checksums> {
        let staging = self.with_checksums().filter(|_| self.watches(first))?.staging.as_ref()?;
        let mut sums = [0; BLOCK_PAGES as usize];
        let wanted = &mut sums[..count as usize];
        match content {
            Content::Zeros => wanted.fill(staging.zeros_checksum),
            Content::Bytes(pages) => {
                for (index, sum) in wanted.iter_mut().enumerate() {
                    *sum = checksum_of(pages.part(index * PAGE, PAGE).expect("the content is as long as its pages"));
                }
            }
        }
        Some(sums)
    }

    /// Records that pages are in local memory now, with the checksums of what their home nodes have, if they are known.
    pub fn arrived(&self, first: u64, count: u64, sums: Option<&[u64]>) {
        if count == 0 {
            return;
        }
        let new = blocks_of(first, first + count).map(|(block, bits)| self.share().add(block, bits)).sum();
        let Some(local) = self.local() else { return };
        local.arrived(first, first + count, new);
        if let Some(sums) = sums {
            local.home_checksums.note(first, &sums[..count as usize]);
        }
    }
}

/// The span without its first `pages` pages.
fn rest_of(span: Span, pages: u32) -> Span {
    let skip = pages as usize * PAGE;
    span.part(skip, span.len() - skip).expect("the content is as long as its pages")
}
