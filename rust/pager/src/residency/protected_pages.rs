//! Paging without userfaultfd: a missing page has no permissions, and its SIGSEGV is [queued](FaultQueue) for a fault loop.
//!
//! ```text
//!            fill            reveal
//!  missing ───────► hidden ─────────► accessible
//!          ◄───────        ◄─────────
//!            free             hide
//! ```
//!
//! Content is copied in and out only while a page is hidden, so no thread sees half a page or loses a write. In a
//! coherent range, a page may also be filled as *protected*: it is then revealed without write permission, and a write is a fault.
//!
//! * What if the accessible pages are scattered? Each run takes two of the kernel's mappings. At half of
//!   `vm.max_map_count`, all pages are hidden, and a touch reveals its run again without a fetch.
//! * What if a device writes to a page that is evicted? No written page is evicted while that is
//!   [possible](weft_sys::pinning_files).
//! * What if the program changes the permissions itself? The C library's `mprotect` refuses. After a raw system call, a touch
//!   of a missing page allocates it. The next operation finds the count wrong, and aborts the process.

use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Mutex, MutexGuard};

use rangemap::RangeSet;
use weft_page_io::page_source::PAGE;
use weft_page_removal::{Pages, span_at};
use weft_paging::PAGE_BYTES;
use weft_paging::page_bits::{runs_of, where_possible};
use weft_sys::io_rings::IoRings;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Mapping, Span};
use weft_sys::protection::{Backing, FaultQueue, Verdict, Waiter};
use weft_sys::uffd::{Halt, Message, Why};
use weft_sys::{pinning_files, pins};

use crate::announcer::Announcer;
use crate::error_messages::ALLOW_USERFAULTFD;
use crate::page_operations::Installer;

/// The kernel's default for `vm.max_map_count`.
const MAPPINGS_DEFAULT: usize = 65_530;
/// See [`State::reach`].
const REVEALED_BYTES_MAX: u64 = 1 << 20;

/// The pages of one window.
pub(crate) struct ProtectedPages {
    backing: Backing,
    queue: FaultQueue,
    /// The addresses that are paged. Lenders' memory may be mapped between them.
    parts: RangeSet<u64>,
    /// How many mappings all windows may take. The program keeps the other half.
    mappings_max: usize,
    /// Whether pages can be protected.
    is_coherent: bool,
    announcer: Arc<Announcer>,
    state: Mutex<State>,
    pin_check: Mutex<PinCheck>,
}

/// The sets hold addresses.
#[derive(Default)]
struct State {
    /// The hidden and the accessible pages, and their size.
    resident: RangeSet<u64>,
    resident_bytes: u64,
    accessible: RangeSet<u64>,
    /// The resident pages whose first write is a fault, and those of them that are accessible.
    protected: RangeSet<u64>,
    read_only: RangeSet<u64>,
    lost: RangeSet<u64>,
    is_writable: bool,
    is_closed: bool,
    waiters: Vec<Waiter>,
    /// The threads that have faulted on an accessible page since any page was revealed, each with that page.
    suspects: Vec<(u32, u64)>,
}

struct PinCheck {
    rings: IoRings,
    has_failed: bool,
}

impl ProtectedPages {
    /// Pages `parts` of `span`. All are missing, except the `resident` ones, which must be accessible.
    pub fn new(
        span: Span,
        parts: &[Span],
        backing: Backing,
        resident: RangeSet<u64>,
        is_writable: bool,
        announcer: Arc<Announcer>,
    ) -> io::Result<Self> {
        let limit =
            std::fs::read_to_string("/proc/sys/vm/max_map_count").ok().and_then(|text| text.trim().parse().ok());
        let resident_bytes = resident.iter().map(len_of).sum();
        let queue = FaultQueue::open(span)?;
        if backing.is_anonymous_region() {
            queue.refuse_discard();
        }
        Ok(Self {
            backing,
            queue,
            is_coherent: false,
            parts: parts.iter().copied().map(range_of).collect(),
            mappings_max: limit.unwrap_or(MAPPINGS_DEFAULT) / 2,
            announcer,
            state: Mutex::new(State { resident, resident_bytes, is_writable, ..State::default() }),
            pin_check: Mutex::new(PinCheck { rings: IoRings::open(), has_failed: false }),
        })
    }

    /// Makes them the pages of a coherent range, whose other members would not learn of a discarded page.
    pub fn coherent(self) -> Self {
        self.queue.refuse_discard();
        Self { is_coherent: true, ..self }
    }

    /// Makes the missing pages of a part fault.
    pub fn register(&self, part: Span) {
        let mut state = self.state();
        state.accessible.insert(range_of(part));
        let missing: Vec<_> = state.resident.gaps(&range_of(part)).collect();
        missing.into_iter().for_each(|range| self.hide(&mut state, range));
    }

    /// Resolves the new faults that need no content, and passes the others to `each`.
    pub fn read_faults(&self, mut each: impl FnMut(Message)) {
        let mut state = self.state();
        let waiters = self.queue.take();
        self.shrink_if_asked(&mut state);
        for waiter in waiters {
            let Waiter { page, write, thread, .. } = waiter;
            if let Some(verdict) = self.judge(&mut state, &waiter) {
                waiter.resume(verdict);
            } else {
                let write = write && state.is_writable || state.protected.contains(&page);
                each(Message::Fault { address: page, write, thread });
                state.waiters.push(waiter);
            }
        }
    }

    /// The runs of resident pages in a range.
    pub fn resident(&self, range: Range<u64>) -> Vec<Range<u64>> {
        within(&self.audited().resident, &range)
    }

    /// Copies resident pages, hidden or not.
    pub fn read(&self, address: u64, into: &mut [u8]) -> io::Result<()> {
        let state = self.audited();
        if state.resident.get(&address).is_none_or(|run| run.end < address + into.len() as u64) {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.backing.read(address, Span::of(into))
    }

    /// Makes the resident pages of a range accessible, so that system calls can use them.
    pub fn reveal_resident(&self, span: Span) {
        let mut state = self.state();
        let runs = within(&state.resident, &range_of(span)).into_iter().filter(|run| !run.is_empty());
        runs.for_each(|run| self.reveal(&mut state, run));
    }

    /// Takes resident pages to their positions in `slot`, and returns them as bits. Locked pages and io_uring's buffers stay.
    /// No fault may be read meanwhile.
    ///
    /// # Errors
    /// A write to them could be lost; none was taken.
    pub fn take(&self, pages: Pages, slot: Span) -> io::Result<u64> {
        let mut check = self.pin_check.lock_unpoisoned();
        if check.has_failed {
            // Hiding pages in vain would make the program's system calls fail.
            check.unpinned(pages)?;
        }
        let mut state = self.audited();
        let hidden =
            pages.with(where_possible(pages.bits, |index, count| !pages.span(index, count).is_locked_or_unmapped()));
        bridge(&state, hidden).into_iter().for_each(|range| self.hide(&mut state, range));
        // Hidden pages cannot be pinned anew, so the result holds until they are freed.
        let copied = check.unpinned(hidden).and_then(|bits| {
            for (index, count) in runs_of(bits) {
                let target = slot.part(index as usize * PAGE, count as usize * PAGE).expect("a slot has a block");
                self.backing.read(pages.span(index, count).base() as u64, target)?;
            }
            Ok(bits)
        });
        let taken = hidden.with(*copied.as_ref().unwrap_or(&0));
        bridge(&state, taken).into_iter().for_each(|range| self.free(&mut state, range));
        hidden.with(hidden.bits & !taken.bits).ranges().into_iter().for_each(|range| self.reveal(&mut state, range));
        copied
    }

    /// Makes a page of private memory missing, and moves its content to a new mapping without permissions. Pins stay valid.
    ///
    /// # Errors
    /// The process has too many mappings; the page stays.
    pub fn set_aside(&self, page: Span) -> io::Result<Mapping> {
        let mut state = self.audited();
        self.hide(&mut state, range_of(page));
        let moved = Mapping::set_aside(page)?;
        state.forget(range_of(page));
        Ok(moved)
    }

    /// Makes pages missing, also lost ones.
    ///
    /// # Errors
    /// The program has locked or unmapped some; all stay.
    pub fn discard(&self, span: Span) -> io::Result<()> {
        if span.is_empty() || span.is_locked_or_unmapped() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let mut state = self.audited();
        self.hide(&mut state, range_of(span));
        self.free(&mut state, range_of(span));
        state.lost.remove(range_of(span));
        Ok(())
    }

    /// Makes later writes raise SIGSEGV.
    pub fn make_read_only(&self) -> io::Result<()> {
        let mut state = self.state();
        state.is_writable = false;
        state.accessible.iter().try_for_each(|run| span_of(run).make_read_only())
    }

    /// Calls `finish` to give the memory its final permissions, and lets the waiting threads meet those.
    pub fn close(&self, finish: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut state = self.audited();
        if 2 * state.mappings() > self.mappings_max {
            // `finish` may need the mappings.
            self.hide_all(&mut state);
        }
        state.is_closed = true;
        let finished = finish();
        self.queue.close();
        state.resume(&(0..u64::MAX), Verdict::Retry);
        finished
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock_unpoisoned()
    }

    /// The state, after checking that the program has neither created nor removed a page.
    fn audited(&self) -> MutexGuard<'_, State> {
        let state = self.state();
        self.backing.check(state.resident_bytes).unwrap_or_else(|cause| self.abort(cause));
        state
    }

    /// The verdict on a fault; `None` if the page is missing, or is protected and to be written.
    fn judge(&self, state: &mut State, &Waiter { page, write, thread, .. }: &Waiter) -> Option<Verdict> {
        // The first fault may have come just before the page was revealed. The second cannot have.
        let is_repeated = state.accessible.contains(&page) && state.suspects.contains(&(thread, page));
        // Only x86-64 tells whether a fault is a write.
        if state.protected.contains(&page) && (write || is_repeated) {
            return None;
        }
        if state.accessible.contains(&page) {
            if is_repeated {
                return Some(Verdict::Violation);
            }
            state.suspects.retain(|(other, _)| *other != thread);
            state.suspects.push((thread, page));
        } else if let Some(run) = state.resident.get(&page).cloned() {
            // More than one mapping could exceed the limit, and hide this page again.
            let run =
                run.start.max(page.saturating_sub(state.reach()))..run.end.min(page.saturating_add(state.reach()));
            let mut parts = state.split(&run).into_iter().map(|(part, _)| part);
            self.reveal(state, parts.find(|part| part.contains(&page)).expect("they cover the run"));
        } else if self.parts.contains(&page) {
            return state.lost.contains(&page).then_some(Verdict::Lost);
        } else {
            return Some(Verdict::Violation);
        }
        Some(Verdict::Retry)
    }

    /// Has `write` fill the missing pages at the start of a range, and wakes their threads.
    fn fill(
        &self,
        address: u64,
        len: usize,
        protect: bool,
        write: impl FnOnce(Span) -> io::Result<()>,
    ) -> Result<(), Halt> {
        let (mut state, wanted) = (self.audited(), address..address + len as u64);
        let end = state.resident.overlapping(&wanted).next().map_or(wanted.end, |run| run.start.max(address));
        let missing = address..end;
        if !missing.is_empty() {
            let written =
                if state.is_closed { Err(io::ErrorKind::NotConnected.into()) } else { write(span_of(&missing)) };
            if let Err(error) = written {
                self.free(&mut state, missing);
                return Err(Halt { done: 0, why: Why::Failed(error) });
            }
            state.resident.insert(missing.clone());
            state.resident_bytes += len_of(&missing);
            state.lost.remove(missing.clone());
            if protect {
                state.protected.insert(missing.clone());
            }
            self.reveal(&mut state, missing.clone());
            if len_of(&missing) > PAGE_BYTES {
                // One call is faster than a minor fault for each page.
                span_of(&missing).map_ahead();
            }
            state.resume(&missing, Verdict::Retry);
        }
        if missing == wanted { Ok(()) } else { Err(Halt { done: len_of(&missing) as usize, why: Why::Present }) }
    }

    /// The pages must be hidden or missing.
    fn free(&self, state: &mut State, range: Range<u64>) {
        if state.is_closed {
            return;
        }
        if let Err(error) = self.backing.free(span_of(&range)) {
            self.abort(&format!("pages cannot be freed ({error})"));
        }
        state.forget(range);
    }

    fn reveal(&self, state: &mut State, range: Range<u64>) {
        if state.accessible.gaps(&range).next().is_none() {
            return;
        }
        for (part, is_protected) in state.split(&range) {
            let is_writable = state.is_writable && !is_protected;
            self.permit(state, &part, if is_writable { Span::allow_writing } else { Span::allow_reading });
            if is_protected {
                state.read_only.insert(part.clone());
            }
            state.accessible.insert(part);
            state.suspects.clear();
        }
    }

    fn hide(&self, state: &mut State, range: Range<u64>) {
        if state.accessible.overlaps(&range) {
            self.permit(state, &range, Span::forbid);
            state.read_only.remove(range.clone());
            state.accessible.remove(range);
        }
    }

    /// Changes permissions, within the limit on mappings.
    fn permit(&self, state: &mut State, range: &Range<u64>, change: fn(Span) -> io::Result<()>) {
        if state.is_closed {
            return;
        }
        self.queue.count_mappings(state.mappings(), self.mappings_max);
        self.shrink_if_asked(state);
        let changed = change(span_of(range)).or_else(|_| {
            // The program has taken more than its half.
            self.hide_all(state);
            change(span_of(range))
        });
        if let Err(error) = changed {
            self.abort(&format!("mprotect failed ({error}): pages were unmapped, or vm.max_map_count must be raised"));
        }
    }

    fn shrink_if_asked(&self, state: &mut State) {
        if self.queue.must_shrink() {
            self.hide_all(state);
        }
    }

    fn hide_all(&self, state: &mut State) {
        // Before Linux 5.19, that would detach the pins of private memory.
        if state.is_closed || self.backing.is_private() && pins::any_long_lived() {
            return;
        }
        for part in self.parts.iter().filter(|part| span_of(part).forbid().is_ok()) {
            state.accessible.remove(part.clone());
            state.read_only.remove(part.clone());
        }
        self.queue.count_mappings(state.mappings(), usize::MAX);
    }

    fn abort(&self, cause: &str) -> ! {
        self.announcer.warn(&format!("paging without userfaultfd cannot continue: {cause}"));
        std::process::abort()
    }
}

impl AsFd for ProtectedPages {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.queue.as_fd()
    }
}

/// Pages cannot be moved. They can be protected only as they are filled, and only in a coherent range.
impl Installer for ProtectedPages {
    fn copy(&self, address: u64, source: Span, protect: bool) -> Result<(), Halt> {
        self.fill(address, source.len(), protect && self.is_coherent, |pages| {
            self.backing.write(address, source.part(0, pages.len()).expect("no longer"))
        })
    }

    fn zero(&self, address: u64, len: usize) -> Result<(), Halt> {
        self.fill(address, len, false, |pages| self.backing.allocate(pages))
    }

    fn poison(&self, address: u64, len: usize) -> Result<(), Halt> {
        let (mut state, range) = (self.state(), address..address + len as u64);
        if state.resident.overlaps(&range) {
            return Err(Halt { done: 0, why: Why::Present });
        }
        state.resume(&range, Verdict::Lost);
        state.lost.insert(range);
        Ok(())
    }

    fn wake(&self, address: u64, len: usize) -> io::Result<()> {
        self.state().resume(&(address..address + len as u64), Verdict::Retry);
        Ok(())
    }

    fn move_in(&self, _address: u64, _source: Span) -> Result<(), Halt> {
        unsupported()
    }

    fn protect(&self, address: u64, len: usize, on: bool) -> Result<(), Halt> {
        if on || !self.is_coherent {
            return unsupported();
        }
        let (mut state, range) = (self.state(), address..address + len as u64);
        for run in within(&state.protected, &range).into_iter().filter(|run| !run.is_empty()) {
            // It counts as hidden, so that it gets its new permissions.
            state.accessible.remove(run.clone());
            state.read_only.remove(run.clone());
            state.protected.remove(run.clone());
            self.reveal(&mut state, run);
        }
        state.resume(&range, Verdict::Retry);
        Ok(())
    }

    fn take_out(&self, _address: u64, _into: Span) -> Result<(), Halt> {
        unsupported()
    }
}

impl State {
    /// How many mappings the window takes, at most.
    fn mappings(&self) -> usize {
        2 * (self.accessible.len() + self.read_only.len())
    }

    /// How far from a fault hidden pages are revealed. Splitting a range takes time for each protected run.
    fn reach(&self) -> u64 {
        if self.protected.is_empty() { u64::MAX } else { REVEALED_BYTES_MAX }
    }

    /// The parts of a range, each with whether it is protected.
    fn split(&self, range: &Range<u64>) -> Vec<(Range<u64>, bool)> {
        let protected = within(&self.protected, range).into_iter().map(|part| (part, true));
        self.protected.gaps(range).map(|part| (part, false)).chain(protected).collect()
    }

    /// Records that hidden pages are missing.
    fn forget(&mut self, range: Range<u64>) {
        self.resident_bytes -= within(&self.resident, &range).iter().map(len_of).sum::<u64>();
        self.protected.remove(range.clone());
        self.resident.remove(range);
    }

    fn resume(&mut self, range: &Range<u64>, verdict: Verdict) {
        self.waiters.extract_if(.., |waiter| range.contains(&waiter.page)).for_each(|waiter| waiter.resume(verdict));
    }
}

impl PinCheck {
    /// Those of the pages that nothing can be writing to through a pin, as bits.
    fn unpinned(&mut self, pages: Pages) -> io::Result<u64> {
        let writer = pinning_files::possible_writer();
        self.has_failed = writer.is_some();
        if let Some(writer) = writer {
            return Err(io::Error::other(format!(
                "{writer}, and without userfaultfd a write could be lost; {ALLOW_USERFAULTFD}"
            )));
        }
        let buffers = if self.rings.are_in_use() { self.rings.buffers() } else { Some(Vec::new()) };
        Ok(buffers.map_or(0, |buffers| buffers.iter().fold(pages.bits, |bits, buffer| bits & !pages.within(buffer))))
    }
}

/// The runs of these pages, joined across missing ones, because each system call interrupts all CPUs that run the program.
fn bridge(state: &State, pages: Pages) -> Vec<Range<u64>> {
    let mut ranges = pages.ranges();
    ranges.dedup_by(|next, last| {
        let is_joined = !state.resident.overlaps(&(last.end..next.start));
        last.end = if is_joined { next.end } else { last.end };
        is_joined
    });
    ranges
}

fn within(set: &RangeSet<u64>, range: &Range<u64>) -> Vec<Range<u64>> {
    set.overlapping(range).map(|run| run.start.max(range.start)..run.end.min(range.end)).collect()
}

fn unsupported() -> Result<(), Halt> {
    Err(Halt { done: 0, why: Why::Failed(io::ErrorKind::Unsupported.into()) })
}

fn len_of(range: &Range<u64>) -> u64 {
    range.end - range.start
}

fn range_of(span: Span) -> Range<u64> {
    span.base() as u64..span.base() as u64 + span.len() as u64
}

fn span_of(range: &Range<u64>) -> Span {
    span_at(range.start, len_of(range))
}
