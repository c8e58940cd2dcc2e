//! Puts pages that arrive into the window, and records them.
//!
//! All of this happens under the window's lock, so that no page is between being in the window and being recorded while
//! another thread takes the lock exclusively.

use std::io;

use weft_paging::PAGE_BYTES;
use weft_paging::inflight::{Slot, low_bits};
use weft_paging::mapped_addresses::Window;
use weft_paging::readahead::Run;
use weft_paging::residency::{BLOCK_PAGES, blocks_of};
use weft_sys::memory::Span;
use weft_sys::uffd::{Halt, Why};

use crate::FetchError;
use crate::page_hash::checksum_of;
use crate::page_source::{PAGE, PageReply};
use crate::residency::lender_checksums::Checksums;
use crate::residency::pages_in_transit::Landing;
use crate::window::backend::Backend;
use crate::window::window_state::WindowState;
use weft_paging::page_bits::runs_of;

/// The content to install in pages.
#[derive(Clone, Copy)]
pub(crate) enum Content {
    /// The bytes of all pages, in order.
    Bytes(Span),
    /// The pages themselves, to be moved into the window, where they count as written.
    Pages(Span),
    /// Zeros, for pages that were never written.
    Zeros,
}

impl Content {
    /// The content from page `index` on.
    fn after(self, index: u32) -> Self {
        match self {
            Self::Bytes(span) => Self::Bytes(rest_of(span, index)),
            Self::Pages(span) => Self::Pages(rest_of(span, index)),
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
    /// Installs the pages that a read has brought, as [`install`](Self::install) does. If the reply's memory `is_movable`,
    /// its pages are moved instead of copied.
    ///
    /// # Errors
    /// As [`install`](Self::install).
    pub fn install_reply(
        &self,
        slot: Slot,
        run: Run,
        reply: &PageReply,
        is_movable: bool,
        written: bool,
    ) -> Result<(), FetchError> {
        // Counted first, so that a thread that resumes finds its bytes in the statistics.
        self.tally().count_fetched(&reply.home, reply.bytes as u64);
        let part = |(index, count)| RunPart { slot, first: run.first, index, count };
        for (index, count) in runs_of(!reply.zero_map & low_bits(run.count)) {
            let pages = reply.pages.part(index as usize * PAGE, count as usize * PAGE).expect("as long as the run");
            let content = if is_movable { Content::Pages(pages) } else { Content::Bytes(pages) };
            self.install(part((index, count)), content, written)?;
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
            // Replace the marks of lost pages first: a thread that walks up to one must find the page there.
            self.replace_marks(window, address, page + u64::from(index), run, part)
                .and_then(|()| self.place(address, page + u64::from(index), run, part, written))
                .map_err(|halt| Halt { done: index as usize * PAGE + halt.done, why: halt.why })?;
            index += run;
        }
        Ok(())
    }

    /// Puts `count` pages from `first` on at `address`, except where a page is already present.
    pub fn place(&self, address: u64, first: u64, count: u32, content: Content, written: bool) -> Result<(), Halt> {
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
                Content::Pages(span) => {
                    let pages = span.part(0, len).expect("the content is as long as its pages");
                    return self.move_in(at, first, pages, sums.as_ref());
                }
                // Signals can report a fault on claimed memory that has content, which a copy would overwrite.
                Content::Zeros if matches!(self.backend(), Backend::Signals(_)) => self.installer().zero(at, step),
                // The shared page of zeros would fault a second time for the write, and might never leave.
                Content::Zeros if written || !self.zeros_leave() => {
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
            Content::Bytes(_) | Content::Pages(_) => self.counters().pages_installed.add(u64::from(count)),
            Content::Zeros => self.counters().pages_zero.add(u64::from(count)),
        }
        Ok(())
    }

    /// Moves `pages` to `address`, where they count as written. Copies those that cannot move: the program may have locked
    /// or protected its memory.
    fn move_in(&self, address: u64, first: u64, pages: Span, sums: Option<&Checksums>) -> Result<(), Halt> {
        let result = self.installer().move_in(address, pages);
        let done = match result {
            Ok(()) => pages.len(),
            // Linux 6.18 may have moved more pages than it reports, but always in order.
            Err(_) => self.first_resident(pages).map_err(|error| Halt { done: 0, why: Why::Failed(error) })?,
        };
        let moved = (done / PAGE) as u64;
        self.arrived(first, moved, sums.map(|sums| &sums[..]));
        self.counters().pages_installed.add(moved);
        self.counters().pages_moved.add(moved);
        match result {
            Err(Halt { why: why @ Why::Changing, .. }) => Err(Halt { done, why }),
            Err(_) if done < pages.len() => {
                let rest = rest_of(pages, moved as u32);
                let count = (rest.len() / PAGE) as u32;
                self.place(address + done as u64, first + moved, count, Content::Bytes(rest), false)
                    .map_err(|halt| Halt { done: done + halt.done, why: halt.why })
            }
            _ => Ok(()),
        }
    }

    /// Where the first page of `span` that is present begins; its length if there is none.
    fn first_resident(&self, span: Span) -> io::Result<usize> {
        let (start, mut first) = (span.base() as u64, span.len());
        self.pagemap()
            .resident(start, start + span.len() as u64, |from, _| first = first.min((from - start) as usize))?;
        Ok(first)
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
                Content::Bytes(span) | Content::Pages(span) => {
                    span.part(0, PAGE).expect("the content is as long as its pages")
                }
                // The shared page of zeros cannot replace a mark; a copy can.
                Content::Zeros => self.zeros(PAGE),
            };
            self.uncover(window, page, page + 1);
            // If this fails, no page of the run counts as placed.
            self.place(address + u64::from(index) * PAGE_BYTES, page, 1, Content::Bytes(source), false)
                .map_err(|halt| Halt { done: 0, ..halt })?;
            self.lost().remove(page, page + 1);
        }
        Ok(())
    }

    /// Whether writes to `page` are to be noticed.
    fn watches(&self, page: u64) -> bool {
        self.method().is_some() && self.local().is_none_or(|local| local.forecast.must_watch(page))
    }

    /// Memory to receive `count` pages into, so that they can be moved into the window. `None` if there are too few to use up
    /// a landing for, or if no page has to leave: then there is no checksum to tell whether one was changed.
    pub fn movable_landing(&self, count: u32) -> Option<Landing> {
        let pays = 2 * u64::from(count) > BLOCK_PAGES && self.limit().is_some();
        self.local().filter(|_| pays)?.staging.as_ref()?.landing()
    }

    /// Whether the shared page of zeros can leave the window, if pages of it have to.
    fn zeros_leave(&self) -> bool {
        let staging = self.local().filter(|_| self.limit().is_some()).and_then(|local| local.staging.as_ref());
        staging.is_none_or(|staging| staging.takes_zeros())
    }

    /// The checksums of pages that are about to arrive, if they may have to leave again and the program may not change
    /// them.
    fn checksums(&self, first: u64, count: u32, content: Content) -> Option<Checksums> {
        let staging = self.with_checksums().filter(|_| self.watches(first))?.staging.as_ref()?;
        let mut sums = [0; BLOCK_PAGES as usize];
        let wanted = &mut sums[..count as usize];
        match content {
            Content::Zeros => wanted.fill(staging.zeros_checksum),
            Content::Pages(pages) => fill_each(wanted, pages, |page| staging.checksum(page)),
            Content::Bytes(pages) => fill_each(wanted, pages, checksum_of),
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

fn fill_each(sums: &mut [u64], pages: Span, checksum: impl Fn(Span) -> u64) {
    for (index, sum) in sums.iter_mut().enumerate() {
        *sum = checksum(pages.part(index * PAGE, PAGE).expect("the content is as long as its pages"));
    }
}

/// The span without its first `pages` pages.
fn rest_of(span: Span, pages: u32) -> Span {
    let skip = pages as usize * PAGE;
    span.part(skip, span.len() - skip).expect("the content is as long as its pages")
}
