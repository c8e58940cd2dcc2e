//! Ends a pager, so that no thread can read zeros in place of a page that is elsewhere.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rangemap::RangeSet;
use weft_page_io::page_source::PAGE;
use weft_page_removal::span_at;
use weft_paging::PAGE_BYTES;
use weft_paging::directory::Owner;
use weft_paging::faults::Fault;
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::lost_memory::{EmptyFile, RUNS_MAX};
use weft_sys::memory::Span;

use crate::calls::pager::Pager;
use crate::error_messages::PagerError;
use crate::sharing::shared_range::SharedRange;
use crate::window::backend::Backend;
use crate::window::window_state::Origin;

/// How long `Drop` waits for the threads to end: longer than it takes to give a fault up. `close` may allow more.
const DROP_DEADLINE: Duration = Duration::from_secs(10);

/// Most remote runs that are left unfetched where each takes a mapping. Other nodes may add some until the pager has left.
const UNFETCHED_RUNS_MAX: usize = RUNS_MAX * 3 / 4;
/// How many pages are requested together, and how often they are looked for.
const FETCHED_PAGES_MAX: usize = 256;
const FETCH_PAUSE: Duration = Duration::from_micros(200);

impl Pager {
    /// Comes before the pager leaves its range. Where each run of remote pages will take a mapping, this fetches the shortest runs
    /// until the others can be marked. If a node does not respond, it gives up, and [`close`](Self::close) reports the result.
    pub fn fetch_scattered(&self) {
        let can_poison = matches!(self.target.backend(), Backend::Userfaultfd { .. }) && self.target.covers().is_none();
        if can_poison || rustix::process::getpid() != self.process || self.target.page_bytes() > PAGE {
            return;
        }
        let mut runs: Vec<_> = self.remote_pages().into_iter().collect();
        runs.sort_by_key(|run| run.end - run.start);
        runs.truncate(runs.len().saturating_sub(UNFETCHED_RUNS_MAX));
        let mut pages = runs.into_iter().flatten().filter(|page| self.is_missing(*page)).peekable();
        while pages.peek().is_some() {
            let (mut wanted, since): (Vec<_>, _) = (pages.by_ref().take(FETCHED_PAGES_MAX).collect(), clock::now());
            wanted
                .iter()
                .for_each(|&page| self.target.inboxes()[0].push(Fault { page, write: false, thread: 0, since }));
            while !wanted.is_empty() {
                if clock::since(since) > self.target.fault_deadline() {
                    return;
                }
                std::thread::sleep(FETCH_PAUSE);
                wanted.retain(|page| self.is_missing(*page));
            }
        }
    }

    /// Whether a page is neither resident, nor lost, nor unmapped.
    fn is_missing(&self, page: u64) -> bool {
        let Some((address, _)) = self.target.addresses().address_of(page * PAGE_BYTES) else { return false };
        let mut is_found = self.target.lost().first_in(page, page + 1).is_some();
        self.target.backend().resident(address, address + PAGE_BYTES, |_, _| is_found = true).is_ok() && !is_found
    }

    /// The pages of claimed memory whose content may be on other nodes only.
    fn remote_pages(&self) -> RangeSet<u64> {
        let mut remote: RangeSet<u64> = self.range.iter().flat_map(SharedRange::absent).collect();
        if let Origin::Directory(directory, _) = self.target.origin() {
            let count = (self.target.page_bytes() / PAGE) as u64;
            let whole = |run: Range<u64>| run.start / count * count..run.end.next_multiple_of(count);
            if !self.target.is_coherent() {
                directory.runs(|owner| owner == Owner::Local).into_iter().for_each(|run| remote.remove(whole(run)));
            }
            remote.extend(directory.runs(|owner| owner != Owner::Local).into_iter().map(whole));
        }
        remote
    }

    /// Ends the window's operations and threads, and takes the window out of use. The caller must make sure that no
    /// references to the window's memory remain. Writes that were not flushed are lost. In claimed memory, pages that
    /// are present stay, missing remote pages raise SIGBUS when touched, and all others become ordinary zeros. Closing
    /// a second time does nothing.
    ///
    /// # Errors
    /// An operation or a thread was still running at the deadline. The window is out of use all the same, and the rest
    /// ends by its own deadline. The same holds if pages could not be handed over, or were too scattered to be marked.
    pub fn close(&self, deadline: Instant) -> Result<(), PagerError> {
        if rustix::process::getpid() != self.process || self.released.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        let began = clock::now();
        let left = self.range.as_ref().map_or(Ok(()), |range| range.leave(|| true));
        let remote = self.remote_pages();
        // Handing pages over takes as long as it makes progress.
        let deadline = deadline + clock::since(began);
        let alone = self.gate.close(deadline);
        self.target.stop();
        if let Some(local) = self.target.local() {
            // Faults that wait for capacity end now.
            local.budget.exceed(u64::MAX);
            local.budget.wake_evictor();
        }
        self.target.keeper().end();
        self.target.dialers().stop();
        let ended = self.join(deadline);
        // Waits for faults that are being served.
        drop(self.inline_faults.lock_unpoisoned().take());
        let released = self.release(&remote);
        self.target.collector().stop();
        // It holds the userfaultfd, and ends within its tick.
        drop(self.collecting.lock_unpoisoned().take().map(JoinHandle::join));
        released.map_err(PagerError::system("take the window out of use"))?;
        left?;
        if alone && ended { Ok(()) } else { Err(PagerError::TimedOut { what: "closing the window" }) }
    }

    /// Joins the threads that end by the deadline; returns `false` if some did not.
    fn join(&self, deadline: Instant) -> bool {
        let mut threads = self.threads.lock_unpoisoned();
        // Threads end in microseconds unless they wait for a home node, so a short sleep between checks costs nothing.
        while threads.iter().any(|thread| !thread.is_finished()) && clock::now() < deadline {
            std::thread::sleep(Duration::from_micros(200));
        }
        let all = threads.iter().all(JoinHandle::is_finished);
        for thread in threads.drain(..).filter(JoinHandle::is_finished) {
            // A panicking fault thread would already have aborted the process.
            let _ = thread.join();
        }
        all
    }

    /// Ends the registration. No thread can read a zero in place of a page's content, however late it comes. Other members
    /// of the range have the `remote` pages.
    fn release(&self, remote: &RangeSet<u64>) -> io::Result<()> {
        if let Backend::Signals(pages) = self.target.backend() {
            let span = self.memory.span;
            if self.memory.ours {
                return pages.close(|| span.forbid());
            }
            let remote = self.missing_remote(remote, span.base() as u64, 0, span.len() as u64)?;
            return pages.close(|| unprotect(span, &remote)).and_then(|()| check_marked(&remote));
        }
        let pieces = self.target.addresses().pieces().to_vec();
        let mut marked = Ok(());
        if self.memory.ours {
            // Ending the registration wakes the threads that still wait; they must meet a range without permissions.
            for piece in &pieces {
                span_at(piece.address, piece.len).forbid()?;
            }
            self.shared.iter().try_for_each(|(_, span)| span.forbid())?;
        } else {
            marked = self.poison(remote);
        }
        // Unregister each piece where it is mapped now. (A range that `mremap` added or left behind is not a piece: it
        // stays registered until the process ends, and a touch of it waits instead of reading zeros.)
        pieces.iter().try_for_each(|piece| self.target.uffd().unregister(piece.address, piece.len as usize))?;
        marked
    }

    /// In claimed memory, makes missing pages that other nodes own raise SIGBUS instead of reading as zeros.
    fn poison(&self, remote: &RangeSet<u64>) -> io::Result<()> {
        let mut window = self.target.addresses_mut();
        let mut marked = Ok(());
        for piece in window.pieces().to_vec() {
            let whole = span_at(piece.address, piece.len);
            let parts = self
                .missing_remote(remote, piece.address, piece.offset, piece.len)
                .and_then(|parts| self.target.mark_parts_lost(&mut window, whole, &parts).map(|()| parts));
            marked = marked.and(match parts {
                Ok(parts) if self.target.covers().is_some() => check_marked(&parts),
                Ok(_) => Ok(()),
                // This takes no further mapping. A touch raises SIGSEGV.
                Err(error) => whole.forbid().and(Err(error)),
            });
        }
        marked
    }

    /// The runs of such pages among the `len` bytes at `start`, which show the window from `offset` on.
    fn missing_remote(&self, remote: &RangeSet<u64>, start: u64, offset: u64, len: u64) -> io::Result<Vec<Span>> {
        let (shown, mut missing) = (offset / PAGE_BYTES..(offset + len) / PAGE_BYTES, RangeSet::new());
        for run in remote.overlapping(&shown) {
            let [from, to] =
                [run.start.max(shown.start), run.end.min(shown.end)].map(|page| start + (page * PAGE_BYTES - offset));
            missing.insert(from..to);
            self.target.backend().resident(from, to, |from, to| missing.remove(from..to))?;
        }
        Ok(missing.into_iter().map(|run| span_at(run.start, run.end - run.start)).collect())
    }
}

impl Drop for Pager {
    fn drop(&mut self) {
        if rustix::process::getpid() != self.process {
            // In a forked child the window was never mapped, and its address may belong to something else.
            return;
        }
        // Whatever has not ended by now ends by its own deadline, and a destructor has no caller to report it to.
        let _ = self.close(clock::now() + DROP_DEADLINE);
        if self.memory.ours {
            self.unmap();
        }
    }
}

impl Pager {
    /// Unmaps what is left of the window at its original address. The program took over whatever it unmapped there or
    /// moved elsewhere; what it moved has no permissions left.
    #[expect(unsafe_code, reason = "the one place where a window is unmapped")]
    fn unmap(&self) {
        let (start, end) =
            (self.memory.span.base() as u64, self.memory.span.base() as u64 + self.memory.span.len() as u64);
        for piece in self.target.addresses().shown_in(start, end) {
            // SAFETY: the pager mapped this range and the program has not unmapped it. The pager is being dropped, so
            // by the contract of `close` the range is not in use.
            let _ = unsafe { span_at(piece.address, piece.len).unmap() };
        }
        for (_, span) in self.shared.iter() {
            // SAFETY: as above.
            let _ = unsafe { span.unmap() };
        }
    }
}

/// Fails if covering these runs has also covered resident pages.
fn check_marked(runs: &[Span]) -> io::Result<()> {
    let Some(first) = runs.get(RUNS_MAX) else { return Ok(()) };
    Err(io::Error::other(format!(
        "over {RUNS_MAX} runs of pages could not be fetched from other nodes, so all pages from {:p} on raise SIGBUS; use \
         userfaultfd on Linux 6.6 or newer",
        first.base()
    )))
}

/// Makes claimed memory that signals have served ordinary again, except for its ascending `remote` parts.
fn unprotect(span: Span, remote: &[Span]) -> io::Result<()> {
    if EmptyFile::new().and_then(|file| file.cover_parts(span, remote)).is_ok() {
        return span.allow_writing();
    }
    // The remote pages stay without permissions, and raise SIGSEGV instead.
    let starts = [span.base()].into_iter().chain(remote.iter().map(|run| run.base().wrapping_add(run.len())));
    let ends = remote.iter().map(|run| run.base()).chain([span.base().wrapping_add(span.len())]);
    starts.zip(ends).try_for_each(|(start, end)| span_at(start as u64, end as u64 - start as u64).allow_writing())
}
