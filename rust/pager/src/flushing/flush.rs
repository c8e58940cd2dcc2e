//! Writes modified pages back to their home nodes.
//!
//! For every page of an exclusive window, the kernel tracks whether it was written since it was last write-protected.
//! One scan takes the written pages and protects them again atomically. They are sent straight from the window's
//! memory. Where the kernel cannot do that, every resident page is a candidate; see [`super::compared_copies`].
//!
//! The awkward questions:
//! * What if a page is written while it is sent? It was protected before, so it counts as written again, and the next
//!   flush sends it. Until then the home node may hold a mix of old and new bytes. A program that wants a consistent
//!   state does not write while it flushes.
//! * What if sending fails? Ranges that were taken but not acknowledged are kept as *unsent*, and the next flush begins
//!   with them. Sending a range twice is harmless.
//! * What if the program drops a written page (`MADV_DONTNEED`)? Then it does not need the content: the page is not
//!   sent, and is fetched from its home node when touched again.
//! * What if a page was lost? It was never here to be written, so it is not sent. Once recovered, it is an ordinary
//!   page.
//! * What if one home node is gone? The pages of the others are sent all the same, and the error says which were not.
//! * What if a page is evicted before it is sent? Then the evictor has sent it; see
//!   [`crate::eviction::evictor`].
//! * What if it is in the compressed tier? See [`crate::compressed`].
//! * What if a page is written through a pin, which the kernel does not track? See
//!   [`crate::residency::pinned_page_checksums`].
//! * What if a page counts as written, but still has the content of its home node? Its checksum tells, and it is not
//!   sent; see [`crate::residency::lender_checksums`].

use std::time::{Duration, Instant};

use weft_page_io::FetchError;
use weft_page_io::page_source::{PAGE, PageSink};
use weft_page_removal::span_at;
use weft_paging::PAGE_BYTES;
use weft_paging::page_bits::bits_between;
use weft_paging::residency::BLOCK_PAGES;
use weft_paging::written_ranges::{RUNS_MAX, RunSet};
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::calls::pager::Pager;
use crate::error_messages::PagerError;
use crate::eviction::pace::Pace;
use crate::flushing::compared_copies::{COPIED_BYTES_MAX, ChangedPages};
use crate::options::RegionMode;
use crate::page_hash::checksum_of;
use crate::window::local_memory::{Exempt, LocalMemory};
use crate::window::window_state::{WindowState, pages_of};
use crate::window::write_back::Outgoing;
use crate::window::write_back::WRITTEN_PAGES_MAX;

/// Most ranges given to the sink at once. Bounds the list, and how much is sent again when one write fails.
const WRITES_MAX: usize = 256;
/// Most bytes given to the sink at once, however fast it is.
const BATCH_BYTES_MAX: u64 = 64 << 20;

/// Bytes compared at a time, so that pages can be evicted in between.
const SECTION_BYTES: u64 = 16 << 20;

/// A flush in progress.
struct Progress {
    /// When it must end. A patient flush may take as long again after each part that arrived.
    deadline: Instant,
    timeout: Option<Duration>,
    pace: Pace,
    /// Ranges to give to the sink next, and their bytes.
    writes: Vec<(u64, Span)>,
    bytes: u64,
    /// Bytes that the home nodes acknowledged.
    flushed: u64,
    /// Home nodes that did not take their pages, each with its first error. This flush does not try them again.
    failed: Vec<FetchError>,
}

/// Keeps changed pages out of the compressed tier until it is dropped.
struct Flushing<'a>(&'a WindowState);

impl<'a> Flushing<'a> {
    fn begin(target: &'a WindowState) -> Self {
        target.tier().into_iter().for_each(|mut tier| tier.set_flushing(true));
        Self(target)
    }
}

impl Drop for Flushing<'_> {
    fn drop(&mut self) {
        self.0.tier().into_iter().for_each(|mut tier| tier.set_flushing(false));
    }
}

impl Pager {
    /// Sends home every page of an exclusive window that was written since it was last sent, and returns the number of
    /// bytes. Every write that happened before the call began is then at its home node.
    ///
    /// # Errors
    /// [`PagerError::NotFlushed`]: some pages were not written home by the deadline. They stay dirty.
    pub fn flush(&self, deadline: Instant) -> Result<u64, PagerError> {
        self.flush_until(deadline, None)
    }

    /// As [`Pager::flush`], but it continues for as long as a part arrives within `timeout`, however slow the link is.
    ///
    /// # Errors
    /// As [`Pager::flush`].
    pub fn flush_patiently(&self, timeout: Duration) -> Result<u64, PagerError> {
        self.flush_until(clock::now() + timeout, Some(timeout))
    }

    fn flush_until(&self, deadline: Instant, timeout: Option<Duration>) -> Result<u64, PagerError> {
        let _inside = self.gate.enter()?;
        // One flush at a time: this one would miss pages that another has taken and not yet sent.
        let _one = self.flushing.lock_unpoisoned();
        if self.target.mode() != RegionMode::Exclusive {
            return Ok(0);
        }
        let is_tracked = self.target.tracks_writes();
        if is_tracked {
            self.target.pinned_writes().begin();
        }
        let batch_bytes = if is_tracked { BATCH_BYTES_MAX } else { COPIED_BYTES_MAX };
        let pace = Pace::new(batch_bytes.min(self.fitting_bytes() / 4 / PAGE_BYTES * PAGE_BYTES));
        let mut progress =
            Progress { deadline, timeout, pace, writes: Vec::new(), bytes: 0, flushed: 0, failed: Vec::new() };
        let _flushing = Flushing::begin(&self.target);
        self.send_compressed(&mut progress)?;
        loop {
            let refused = self.target.counters().evictions_refused.get();
            let written = self.take_written()?;
            if is_tracked {
                self.target.pinned_writes().note_new_pins();
            }
            for (start, end) in written {
                let mut offset = start;
                while offset < end {
                    let capacity = (progress.pace.bytes() - progress.bytes).min(end - offset);
                    // The program has unmapped it since, so it can be neither read nor sent.
                    let Some((address, contiguous)) = self.target.addresses().address_of(offset) else {
                        break;
                    };
                    let len = contiguous.min(capacity);
                    progress.writes.push((offset, span_at(address, len)));
                    progress.bytes += len;
                    offset += len;
                    if progress.writes.len() == WRITES_MAX || progress.bytes == progress.pace.bytes() {
                        self.send(&mut progress)?;
                    }
                }
            }
            self.send(&mut progress)?;
            // Pages that were being evicted when the written ones were taken, and that their home node refused, are back.
            if refused == self.target.counters().evictions_refused.get() || !progress.failed.is_empty() {
                break;
            }
        }
        if progress.failed.is_empty()
            && let Some(sink) = self.sink.lock_unpoisoned().as_mut()
        {
            match (sink.writer().commit(progress.deadline), self.target.local()) {
                (Err(errors), _) => progress.failed = errors,
                (Ok(()), Some(local)) => drop(local.unflushed.remove_range(0, self.target.pages())),
                (Ok(()), None) => {}
            }
        }
        if progress.failed.is_empty() {
            self.target.pinned_writes().end();
            self.forget_unpinned().map_err(PagerError::system("find out which pages are pinned"))?;
            return Ok(progress.flushed);
        }
        self.target.refusing().note(&progress.failed);
        let compressed = self.target.tier().map_or(0, |tier| tier.changed_pages()) * PAGE_BYTES;
        Err(PagerError::NotFlushed {
            flushed: progress.flushed,
            unsent: self.unsent_bytes() + compressed,
            errors: progress.failed,
        })
    }

    /// Bytes that a flush tried and failed to send. (Writes since the last flush are known only to the kernel until the
    /// next.)
    pub fn unsent_bytes(&self) -> u64 {
        self.target.unsent().bytes()
    }

    /// Bytes that were written and are not yet at their home nodes, as far as write tracking shows.
    ///
    /// # Errors
    /// The kernel's, while scanning for written pages.
    pub fn dirty_bytes(&self) -> Result<u64, PagerError> {
        if self.target.mode() != RegionMode::Exclusive {
            return Ok(0);
        }
        let _inside = self.gate.enter()?;
        // While the evictor sends pages, they are in neither the window nor their home nodes.
        let sink = self.sink.lock_unpoisoned();
        let mut dirty = self.target.unsent().clone();
        for piece in self.target.addresses().pieces() {
            let add = |start: u64, end: u64| {
                let offset = piece.offset + (start - piece.address);
                dirty.insert(offset, offset + (end - start));
            };
            let end = piece.address + piece.len;
            match self.target.tracks_writes() {
                true => self.target.pagemap().written(piece.address, end, add),
                false => self.target.backend().resident(piece.address, end, add),
            }
            .map_err(PagerError::system("scan the window for dirty pages"))?;
        }
        self.target.lost().each(|page| dirty.remove(page * PAGE_BYTES, (page + 1) * PAGE_BYTES));
        drop(sink);
        if let Some(local) = self.target.with_checksums() {
            self.remove_unchanged(local, &mut dirty);
        }
        let _sink = self.sink.lock_unpoisoned();
        let evicted = self.target.local().into_iter().flat_map(|local| local.unflushed.blocks());
        let only_evicted = evicted.map(|(block, pages)| {
            let first = u64::from(block) * BLOCK_PAGES;
            let here = dirty.within(first * PAGE_BYTES, (first + BLOCK_PAGES) * PAGE_BYTES);
            let bits_of = |(start, end): (u64, u64)| bits_between(start / PAGE_BYTES - first, end / PAGE_BYTES - first);
            u64::from((pages & !here.map(bits_of).fold(0, |bits, more| bits | more)).count_ones()) * PAGE_BYTES
        });
        Ok(dirty.bytes() + only_evicted.sum::<u64>())
    }

    /// Removes from `dirty` what is as the home nodes have it, and what has been evicted: the home nodes have that.
    fn remove_unchanged(&self, local: &LocalMemory, dirty: &mut RunSet) {
        self.target.await_installs();
        for (start, end) in dirty.clone().iter() {
            for section in (start..end).step_by(SECTION_BYTES as usize) {
                // Nothing is evicted while this is locked. The evictor waits for it, so faults of this thread must not wait
                // for capacity.
                let _sink = self.sink.lock_unpoisoned();
                let _exempt = local.exempt(Exempt::Flusher);
                for page in section / PAGE_BYTES..end.min(section + SECTION_BYTES) / PAGE_BYTES {
                    if !self.target.share().has(page) || self.target.is_unchanged(local, page) {
                        dirty.remove(page * PAGE_BYTES, (page + 1) * PAGE_BYTES);
                    }
                }
            }
        }
    }

    /// Takes the pages that the kernel reports as written, and returns everything to send: these and the ranges left
    /// unsent.
    fn take_written(&self) -> Result<Vec<(u64, u64)>, PagerError> {
        let changed = self.changed_through_pins()?;
        let _sink = self.sink.lock_unpoisoned();
        let window = self.target.addresses();
        let mut unsent = self.target.unsent();
        let mut exact = unsent.is_empty();
        for piece in window.pieces() {
            let take = |start: u64, end: u64| {
                let offset = piece.offset + (start - piece.address);
                unsent.insert(offset, offset + (end - start));
            };
            let end = piece.address + piece.len;
            match self.target.tracks_writes() {
                true => self.target.pagemap().take_written(piece.address, end, take),
                false => self.target.backend().resident(piece.address, end, take),
            }
            .map_err(PagerError::system("scan the window for dirty pages"))?;
        }
        changed.iter().for_each(|page| unsent.insert(page * PAGE_BYTES, (page + 1) * PAGE_BYTES));
        // For the scan, poisoned pages count as written.
        self.target.lost().each(|page| unsent.remove(page * PAGE_BYTES, (page + 1) * PAGE_BYTES));
        exact &= unsent.len() < RUNS_MAX;
        if exact {
            return Ok(unsent.iter().collect());
        }
        // Ranges that were left unsent, or merged because there were too many, may contain missing pages. Sending one
        // would fetch it first.
        let mut here = Vec::with_capacity(unsent.len());
        for (start, end) in unsent.iter() {
            for piece in window.pieces() {
                let (from, to) = (start.max(piece.offset), end.min(piece.offset + piece.len));
                if from >= to {
                    continue;
                }
                let address_of = |offset: u64| piece.address + (offset - piece.offset);
                let keep = |start: u64, end: u64| {
                    here.push((piece.offset + (start - piece.address), piece.offset + (end - piece.address)));
                };
                self.target
                    .backend()
                    .resident(address_of(from), address_of(to), keep)
                    .map_err(PagerError::system("scan the window for resident pages"))?;
            }
        }
        *unsent = here.iter().copied().collect();
        Ok(here)
    }

    /// Pages that changed since they were sent, regardless of the kernel's write tracking.
    fn changed_through_pins(&self) -> Result<Vec<u64>, PagerError> {
        let mut changed = Vec::new();
        let suspects = self.target.pinned_writes().suspects();
        self.target.counters().pages_compared.add(suspects.len() as u64);
        for (page, sum) in suspects {
            let Some((address, _)) = self.target.addresses().address_of(page * PAGE_BYTES) else {
                continue;
            };
            let mut is_here = false;
            self.target
                .backend()
                .resident(address, address + PAGE_BYTES, |_, _| is_here = true)
                .map_err(PagerError::system("scan the window for resident pages"))?;
            let is_lost = self.target.lost().first_in(page, page + 1).is_some();
            if is_here && !is_lost && checksum_of(span_at(address, PAGE_BYTES)) != sum {
                changed.push(page);
            }
        }
        Ok(changed)
    }

    /// Sends the gathered ranges. What a home node does not take stays unsent, and this flush skips that node from then
    /// on.
    fn send(&self, progress: &mut Progress) -> Result<(), PagerError> {
        let mut writes = std::mem::take(&mut progress.writes);
        progress.bytes = 0;
        if let Some(local) = self.target.local().filter(|_| !self.target.tracks_writes()) {
            self.send_copies(local, &writes, progress);
            return Ok(());
        }
        if !progress.failed.is_empty() {
            writes = self.target.without(&writes, &progress.failed);
        }
        // Nothing is evicted while this is locked. The evictor waits for it, so faults of this thread must not wait for
        // capacity.
        let local = self.target.local();
        if let Some(local) = local {
            local.let_evictor_pass();
        }
        let mut sink = self.sink.lock_unpoisoned();
        let _exempt = local.map(|local| local.exempt(Exempt::Flusher));
        if let Some(local) = local {
            writes = self.still_here(&writes)?;
            if self.target.limit().is_some() {
                writes = self.changed(local, &writes);
            }
        }
        let Some(sink) = sink.as_mut().filter(|_| !writes.is_empty()) else { return Ok(()) };
        self.note_if_pinned(&writes);
        let came_home = self.write_part(sink.writer(), writes.clone(), progress);
        self.target.forget_homes(pages_of(&writes));
        let mut unsent = self.target.unsent();
        came_home.iter().for_each(|(offset, span)| unsent.remove(*offset, offset + span.len() as u64));
        Ok(())
    }

    /// As [`send`](Self::send), for ranges of which only checksums tell what has changed.
    fn send_copies(&self, local: &LocalMemory, ranges: &[(u64, Span)], progress: &mut Progress) {
        local.let_evictor_pass();
        let mut sink = self.sink.lock_unpoisoned();
        self.target.await_installs();
        let changed = ChangedPages::among(local, ranges);
        let mut writes = changed.writes();
        {
            let mut unsent = self.target.unsent();
            ranges.iter().for_each(|(offset, span)| unsent.remove(*offset, offset + span.len() as u64));
            writes.iter().for_each(|(offset, span)| unsent.insert(*offset, offset + span.len() as u64));
        }
        if !progress.failed.is_empty() {
            writes = self.target.without(&writes, &progress.failed);
        }
        let Some(sink) = sink.as_mut().filter(|_| !writes.is_empty()) else {
            // Comparing gigabytes takes longer than a lender may.
            progress.deadline = progress.timeout.map_or(progress.deadline, |timeout| clock::now() + timeout);
            return;
        };
        let came_home = self.write_part(sink.writer(), writes.clone(), progress);
        self.target.forget_homes(pages_of(&writes));
        pages_of(&came_home).for_each(|pages| changed.note_arrived(local, pages));
        let mut unsent = self.target.unsent();
        came_home.iter().for_each(|(offset, span)| unsent.remove(*offset, offset + span.len() as u64));
    }

    /// Sends the changed pages of the compressed tier.
    fn send_compressed(&self, progress: &mut Progress) -> Result<(), PagerError> {
        let Some(local) = self.target.local() else { return Ok(()) };
        // A round of the evictor that began before the flush may still add some.
        let sink = self.sink.lock_unpoisoned();
        let changed = local.tier().map(|tier| tier.changed_blocks()).unwrap_or_default();
        drop(sink);
        let mut rest = &changed[..];
        while !rest.is_empty() {
            let pages = (progress.pace.bytes() / PAGE_BYTES).min(WRITTEN_PAGES_MAX);
            let blocks;
            (blocks, rest) = rest.split_at(((pages / BLOCK_PAGES) as usize).clamp(1, rest.len()));
            local.let_evictor_pass();
            let mut sink = self.sink.lock_unpoisoned();
            let Some(sink) = sink.as_mut() else { break };
            let send = |writes: Vec<_>| {
                let writes =
                    if progress.failed.is_empty() { writes } else { self.target.without(&writes, &progress.failed) };
                if writes.is_empty() { writes } else { self.write_part(sink.writer(), writes, progress) }
            };
            self.target
                .write_back(blocks, &mut Outgoing::default(), |outgoing| outgoing.send_uncompressed(send))
                .map_err(PagerError::system("map memory for compressed pages"))?;
        }
        Ok(())
    }

    /// Writes one part of a flush, and returns what came home.
    fn write_part(
        &self,
        sink: &mut dyn PageSink,
        writes: Vec<(u64, Span)>,
        progress: &mut Progress,
    ) -> Vec<(u64, Span)> {
        let began = clock::now();
        let result = sink.write(&writes, progress.deadline);
        progress.pace = progress.pace.after(clock::since(began));
        let came_home = match result {
            Ok(()) => {
                progress.deadline = progress.timeout.map_or(progress.deadline, |timeout| clock::now() + timeout);
                writes
            }
            Err(errors) => {
                let came_home = self.target.without(&writes, &errors);
                progress.failed.extend(errors);
                came_home
            }
        };
        let bytes = came_home.iter().map(|(_, span)| span.len() as u64).sum();
        progress.flushed += bytes;
        self.target.counters().bytes_flushed.add(bytes);
        came_home
    }

    /// The parts of `writes` that are still in the window. The others have been evicted to their home nodes.
    fn still_here(&self, writes: &[(u64, Span)]) -> Result<Vec<(u64, Span)>, PagerError> {
        let mut here = Vec::with_capacity(writes.len());
        for (offset, span) in writes {
            let start = span.base() as u64;
            let keep = |from: u64, to: u64| here.push((offset + (from - start), span_at(from, to - from)));
            self.target
                .backend()
                .resident(start, start + span.len() as u64, keep)
                .map_err(PagerError::system("scan the window for resident pages"))?;
        }
        Ok(here)
    }

    /// The parts of `writes` that their home nodes may not have yet.
    fn changed(&self, local: &LocalMemory, writes: &[(u64, Span)]) -> Vec<(u64, Span)> {
        self.target.await_installs();
        let mut changed = Vec::with_capacity(writes.len());
        for (offset, span) in writes {
            let first = offset / PAGE_BYTES;
            let pages: Vec<bool> =
                (first..first + (span.len() / PAGE) as u64).map(|page| self.target.is_unchanged(local, page)).collect();
            let mut done = 0;
            for run in pages.chunk_by(|one, next| one == next) {
                let (start, len) = (offset + done as u64, run.len() * PAGE);
                if run[0] {
                    self.target.unsent().remove(start, start + len as u64);
                    self.note_unchanged(local, start / PAGE_BYTES, run.len() as u64);
                } else {
                    changed.push((start, span.part(done, len).expect("inside")));
                }
                done += len;
            }
        }
        changed
    }

    /// Records pages that are not sent because they did not change, if pinned pages may change untracked afterwards.
    fn note_unchanged(&self, local: &LocalMemory, first: u64, count: u64) {
        let mut pinned_writes = self.target.pinned_writes();
        if pinned_writes.is_wanted() {
            let known = (first..first + count).filter_map(|page| Some((page, local.home_checksums.get(page)?)));
            known.for_each(|(page, sum)| pinned_writes.note(page, sum));
        }
    }

    /// Records checksums of the pages about to be sent, if pinned pages may change untracked afterwards.
    fn note_if_pinned(&self, writes: &[(u64, Span)]) {
        if !self.target.pinned_writes().is_wanted() {
            return;
        }
        for (offset, span) in writes {
            for index in 0..span.len() / PAGE {
                let sum = checksum_of(span.part(index * PAGE, PAGE).expect("within the span"));
                self.target.pinned_writes().note(offset / PAGE_BYTES + index as u64, sum);
            }
        }
    }
}
