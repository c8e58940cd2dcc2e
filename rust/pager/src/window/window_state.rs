//! The memory a pager serves, and the state its threads share.
//!
//! Three locks order all effects. They are always taken in this order, and never held while waiting for a home node:
//! * `window`: exclusive while reading userfaultfd messages and handling their events, and while pages are evicted; shared
//!   while installing pages.
//!   The kernel lets the program continue as soon as an event is *read*. This lock ensures that no thread is between
//!   the check "this content is still valid" and the `ioctl` that installs it while another thread reads that the
//!   content was dropped.
//! * `in_flight`: which pages of the reads in flight are stale.
//! * the compressed tier.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use weft_page_io::page_source::{PAGE, PageSource};
use weft_page_io::{Dialers, FetchError, RefusingLenders};
use weft_page_removal::{EvictionMethod, span_at};
use weft_paging::PAGE_BYTES;
use weft_paging::directory::{Owner, PageDirectory};
use weft_paging::inflight::{InFlight, Slot};
use weft_paging::mapped_addresses::Window;
use weft_paging::readahead::{Prefetcher, Run, WINDOW_PAGES_MAX};
use weft_paging::sharing::{Mode, Terms};
use weft_paging::statistics::Statistics;
use weft_paging::touch_order::TouchRecorder;
use weft_paging::written_ranges::RunSet;
use weft_sys::lock::{MutexExt, RwLockExt};
use weft_sys::memory::{Mapping, Span};
use weft_sys::pagemap::Pagemap;
use weft_sys::uffd::{Uffd, Why};

use crate::announcer::Announcer;
use crate::compressed::tier::Tier;
use crate::counters::{Counters, Tally};
use crate::error_messages::PagerError;
use crate::event_collector::EventCollector;
use crate::lost_pages::{Covers, LostPages};
use crate::mapped_lender_memory::SharedParts;
use crate::options::{LocalBudget, Options, RegionMode};
use crate::page_hash::checksum;
use crate::page_operations::Installer;
use crate::residency::pinned_page_checksums::PinnedWrites;
use crate::residency::share_of_free_memory::{Share, limit_of};
use crate::setup::{check_options, needs_signals, open_uffd};
use crate::window::backend::Backend;
use crate::window::inbox::Inbox;
use crate::window::keeper::Keeper;
use crate::window::local_memory::LocalMemory;

/// How many times to yield while the address space changes, before sleeping between tries.
const YIELDS_MAX: u32 = 64;
/// How long to sleep between tries: the thread that makes the change only has to be scheduled.
const CHANGE_PAUSE: Duration = Duration::from_micros(50);

/// Where a window's pages come from.
pub(crate) enum Origin {
    /// Every page has a home node.
    Homes(Arc<dyn PageSource>),
    /// A page is unknown until touched, and local from then on. Pages that the directory lists as remote have a home
    /// node.
    Directory(Arc<PageDirectory>, Option<Arc<dyn PageSource>>),
}

impl Origin {
    pub fn source(&self) -> Option<&Arc<dyn PageSource>> {
        match self {
            Self::Homes(source) => Some(source),
            Self::Directory(_, source) => source.as_ref(),
        }
    }
}

/// What the threads of one window share.
pub(crate) struct WindowState {
    pages: u64,
    mode: RegionMode,
    origin: Origin,
    /// `None` unless the window is part of a shared range.
    terms: Option<Terms>,
    kernel: Kernel,
    /// One for each fault loop.
    inboxes: Vec<Inbox>,
    dialers: Arc<Dialers>,
    fault_deadline: Duration,
    outage_timeout: Duration,
    fetches: Fetches,
    local: Option<LocalMemory>,
    share: Share,
    writes: Writes,
    failures: Failures,
    tally: Tally,
    stopping: AtomicBool,
}

/// The window as the kernel has it.
struct Kernel {
    window: RwLock<Window>,
    backend: Backend,
    keeper: Arc<Keeper>,
    zeros: Mapping,
    collector: Arc<EventCollector>,
    /// `None` where pages can be poisoned.
    covers: Option<Covers>,
}

/// What is being fetched, and what should be next.
struct Fetches {
    in_flight: Mutex<InFlight>,
    prefetcher: Mutex<Box<dyn Prefetcher>>,
    touches: Mutex<TouchRecorder>,
}

/// What is known of the program's writes, besides the kernel's marks.
#[derive(Default)]
struct Writes {
    /// `None` if no written page can be evicted.
    method: Option<EvictionMethod>,
    have_ended: AtomicBool,
    unsent: Mutex<RunSet>,
    pinned: Mutex<PinnedWrites>,
    /// The pages of a coherent range that the program has discarded since the fault loop last looked.
    discarded: Mutex<Vec<Range<u64>>>,
}

/// What the home nodes failed to do.
struct Failures {
    lost: LostPages,
    refusing: RefusingLenders,
}

impl WindowState {
    /// The state of a window over `span`, not yet registered with the userfaultfd.
    pub fn new(
        name: &str,
        span: Span,
        mode: RegionMode,
        origin: Origin,
        terms: Option<Terms>,
        shared: &SharedParts,
        options: &Options,
    ) -> Result<Self, PagerError> {
        check_options(mode, options)?;
        let mut window = Window::new(span.base() as u64, span.len() as u64);
        for (_, part) in shared.iter() {
            window.unmap(part.base() as u64, part.base() as u64 + part.len() as u64);
        }
        let pages = (span.len() / PAGE) as u64;
        let limit = limit_of(span.len() as u64, options.local)?;
        let evicts = matches!(origin, Origin::Homes(_));
        let method = (evicts && mode != RegionMode::Read).then(EvictionMethod::of_this_machine);
        let announcer = Arc::new(Announcer::new(name));
        let is_coherent = terms.is_some_and(|terms| terms.mode == Mode::Coherent);
        let backend = if !needs_signals(is_coherent) {
            Backend::userfaultfd(open_uffd(mode, method, is_coherent, options)?)?
        } else if evicts {
            let parts: Vec<_> = window.pieces().iter().map(|piece| span_at(piece.address, piece.len)).collect();
            Backend::signals(span, &parts, mode != RegionMode::Read, Arc::clone(&announcer))?
        } else {
            Backend::signals_in_place(span, is_coherent, Arc::clone(&announcer))?
        };
        if method == Some(EvictionMethod::Copy) && limit.is_some() && matches!(options.local, LocalBudget::Bytes(_)) {
            weft_sys::reclaim::probe().map_err(PagerError::cannot_evict)?;
        }
        let local = match evicts.then(|| LocalMemory::new(pages, limit, options, method, &backend)) {
            // Copying needs its checksums, even if nothing is evicted.
            Some(Err(error))
                if matches!(options.local, LocalBudget::Bytes(_)) || method.is_some_and(EvictionMethod::copies) =>
            {
                return Err(PagerError::System { what: "set up the staging area for evicted pages", error });
            }
            made => made.and_then(Result::ok),
        };
        let covers = (!backend.can_poison()).then(Covers::new).transpose();
        Ok(Self {
            pages,
            mode,
            origin,
            terms,
            kernel: Kernel {
                window: RwLock::new(window),
                backend,
                keeper: Arc::default(),
                collector: Arc::default(),
                covers: covers.map_err(PagerError::system("create a file for lost pages"))?,
                zeros: Mapping::missing(WINDOW_PAGES_MAX as usize * PAGE, false)
                    .map_err(PagerError::system("map a page of zeros"))?,
            },
            inboxes: std::iter::repeat_with(Inbox::new)
                .take(options.threads)
                .collect::<Result<_, _>>()
                .map_err(PagerError::system("create an eventfd"))?,
            dialers: Arc::default(),
            fault_deadline: options.fault_deadline,
            outage_timeout: options.outage_timeout,
            fetches: Fetches {
                in_flight: Mutex::default(),
                prefetcher: Mutex::new(options.readahead.prefetcher(limit.unwrap_or(pages))),
                touches: Mutex::new(TouchRecorder::new(pages)),
            },
            local,
            share: Share::new(pages, limit.unwrap_or(pages) * PAGE_BYTES),
            writes: Writes { method, ..Writes::default() },
            failures: Failures { lost: LostPages::new(announcer), refusing: RefusingLenders::default() },
            tally: Tally::default(),
            stopping: AtomicBool::new(false),
        })
    }

    /// How many pages the window has.
    pub fn pages(&self) -> u64 {
        self.pages
    }

    /// How the window may be used.
    pub fn mode(&self) -> RegionMode {
        self.mode
    }

    /// Where its pages come from.
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// The terms of its shared range.
    pub fn terms(&self) -> Option<Terms> {
        self.terms
    }

    /// Whether it is part of a coherent range.
    pub fn is_coherent(&self) -> bool {
        self.terms.is_some_and(|terms| terms.mode == Mode::Coherent)
    }

    /// The least that can be installed or marked as lost.
    pub fn page_bytes(&self) -> usize {
        self.terms.map_or(PAGE, |terms| terms.page_bytes as usize)
    }

    /// Records that the program has discarded pages, which the other members of a coherent range have to learn.
    pub fn note_discarded(&self, pages: Range<u64>) {
        if self.is_coherent() {
            self.writes.discarded.lock_unpoisoned().push(pages);
            self.inboxes[0].waker.wake();
        }
    }

    /// The pages that were recorded since the last call.
    pub fn take_discarded(&self) -> Vec<Range<u64>> {
        std::mem::take(&mut self.writes.discarded.lock_unpoisoned())
    }

    /// Where the pages are mapped. While this is held, no event is read and no page is evicted.
    pub fn addresses(&self) -> RwLockReadGuard<'_, Window> {
        self.kernel.window.read_unpoisoned()
    }

    /// The same, exclusively: no page is installed either.
    pub fn addresses_mut(&self) -> RwLockWriteGuard<'_, Window> {
        self.kernel.window.write_unpoisoned()
    }

    /// Reports the window's faults, and changes its pages.
    pub fn backend(&self) -> &Backend {
        &self.kernel.backend
    }

    /// The userfaultfd, for what only that backend does: events, write tracking and covers.
    pub fn uffd(&self) -> &Arc<Uffd> {
        let Backend::Userfaultfd { uffd, .. } = self.backend() else { unreachable!("signals need no userfaultfd") };
        uffd
    }

    /// Reads the messages while the pager itself changes the window.
    pub fn collector(&self) -> &Arc<EventCollector> {
        &self.kernel.collector
    }

    /// Whether it ever does.
    pub fn causes_events(&self) -> bool {
        let sets_aside = self.is_coherent() && matches!(self.backend(), Backend::Userfaultfd { .. });
        self.covers().is_some() || self.method() == Some(EvictionMethod::Copy) || sets_aside
    }

    /// What marks lost pages; `None` if poison does.
    pub fn covers(&self) -> Option<&Covers> {
        self.kernel.covers.as_ref()
    }

    /// Keeps the userfaultfd open.
    pub fn keeper(&self) -> &Arc<Keeper> {
        &self.kernel.keeper
    }

    /// Changes the window's pages.
    pub fn installer(&self) -> &dyn Installer {
        self.backend().installer()
    }

    /// Tells which pages are present or written, for the same uses as [`uffd`](Self::uffd).
    pub fn pagemap(&self) -> &Arc<Pagemap> {
        let Backend::Userfaultfd { pagemap, .. } = self.backend() else { unreachable!("signals need no page map") };
        pagemap
    }

    /// `len` bytes of zeros, at most those of a run, for writes to pages without content.
    pub fn zeros(&self, len: usize) -> Span {
        self.kernel.zeros.span().part(0, len).expect("no longer than a run")
    }

    /// The inboxes of the fault loops. The first loop reads the userfaultfd.
    pub fn inboxes(&self) -> &[Inbox] {
        &self.inboxes
    }

    /// The threads that make connections.
    pub fn dialers(&self) -> &Arc<Dialers> {
        &self.dialers
    }

    /// How long a fault may take.
    pub fn fault_deadline(&self) -> Duration {
        self.fault_deadline
    }

    /// How long a fault may take if the node that it needs does not respond.
    pub fn outage_deadline(&self) -> Duration {
        self.fault_deadline + self.outage_timeout
    }

    /// Whether the program has to wait for unreachable lenders, instead of exceeding its budget.
    pub fn waits_out_outage(&self) -> bool {
        weft_sys::outage::is_waited_out(self.outage_timeout)
    }

    /// The pages that are being fetched or evicted.
    pub fn in_flight(&self) -> MutexGuard<'_, InFlight> {
        self.fetches.in_flight.lock_unpoisoned()
    }

    /// Decides what is fetched ahead.
    pub fn prefetcher(&self) -> MutexGuard<'_, Box<dyn Prefetcher>> {
        self.fetches.prefetcher.lock_unpoisoned()
    }

    /// The order in which pages were first touched.
    pub fn touches(&self) -> MutexGuard<'_, TouchRecorder> {
        self.fetches.touches.lock_unpoisoned()
    }

    /// The capacity for pages in local memory; `None` if pages of the window cannot be evicted.
    pub fn local(&self) -> Option<&LocalMemory> {
        self.local.as_ref()
    }

    /// Locks the compressed tier, if the window has one.
    pub fn tier(&self) -> Option<MutexGuard<'_, Tier>> {
        self.local.as_ref()?.tier()
    }

    /// Which pages are in local memory, and how much the budgets of later windows must leave to this one.
    pub fn share(&self) -> &Share {
        &self.share
    }

    /// Whether the kernel tracks which pages are written.
    pub fn tracks_writes(&self) -> bool {
        self.method() == Some(EvictionMethod::Move)
    }

    /// How written pages are evicted; `None` if there are none, or they stay.
    pub fn method(&self) -> Option<EvictionMethod> {
        self.writes.method
    }

    /// The local memory, if arriving pages get checksums: once some had to be evicted, or if nothing else shows writes.
    pub fn with_checksums(&self) -> Option<&LocalMemory> {
        self.local().filter(|_| self.limit().is_some() || self.method().is_some_and(EvictionMethod::copies))
    }

    /// Whether a writable window was made read-only.
    pub fn is_read_only(&self) -> bool {
        self.writes.have_ended.load(Ordering::Acquire)
    }

    /// Notes that the window is being made read-only.
    pub fn note_read_only(&self) {
        self.writes.have_ended.store(true, Ordering::Release);
    }

    /// Ranges of the region that were taken as written and are not yet acknowledged by their home nodes.
    pub fn unsent(&self) -> MutexGuard<'_, RunSet> {
        self.writes.unsent.lock_unpoisoned()
    }

    /// Pages that may be written without the kernel's write tracking seeing it.
    pub fn pinned_writes(&self) -> MutexGuard<'_, PinnedWrites> {
        self.writes.pinned.lock_unpoisoned()
    }

    /// The pages that were given up.
    pub fn lost(&self) -> &LostPages {
        &self.failures.lost
    }

    /// Home nodes that refused pages lately.
    pub fn refusing(&self) -> &RefusingLenders {
        &self.failures.refusing
    }

    /// All that is counted.
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// The counters.
    pub fn counters(&self) -> &Counters {
        self.tally.counters()
    }

    /// The faults, with their service times.
    pub fn statistics(&self) -> &Statistics {
        self.tally.statistics()
    }

    /// Tells the window's threads to end.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.inboxes.iter().for_each(|inbox| inbox.waker.wake());
    }

    /// Whether they are to end.
    pub fn stopped(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// How many pages from `page` on one request may fetch; 0 if `page` has no home node.
    pub fn run_at(&self, page: u64) -> u32 {
        let Some(source) = self.origin.source().filter(|_| page < self.pages) else { return 0 };
        let rest = u32::try_from(self.pages - page).unwrap_or(u32::MAX);
        let run = source.run_at(page).min(rest).min(WINDOW_PAGES_MAX);
        let Origin::Directory(directory, _) = &self.origin else { return run };
        let owner = directory.entry(page);
        if !matches!(owner, Owner::Remote(_)) {
            return 0;
        }
        (1..run).find(|&next| directory.entry(page + u64::from(next)) != owner).unwrap_or(run)
    }

    /// Whether `page` is claimed memory that no other node owns.
    pub fn is_local(&self, page: u64) -> bool {
        let Origin::Directory(directory, _) = &self.origin else { return false };
        !matches!(directory.entry(page), Owner::Remote(_))
    }

    /// The home node of `page`, for messages.
    pub fn home(&self, page: u64) -> Arc<str> {
        self.origin.source().map_or_else(|| "none".into(), |source| source.home(page))
    }

    /// How many pages may be in local memory; `None` if none ever had to be evicted.
    pub fn limit(&self) -> Option<u64> {
        Some(self.local.as_ref()?.limit()?.min(self.pages))
    }

    /// A run without the pages at both ends that are in local memory.
    pub fn trim(&self, run: Run) -> Run {
        let pages = if self.local.is_some() { self.share.trim(run.first, run.pages().end) } else { run.pages() };
        Run { first: pages.start, count: (pages.end - pages.start) as u32 }
    }

    /// The pages of a run that are known to be in local memory, as bits.
    pub fn resident(&self, run: Run) -> u64 {
        let pages = run.pages().rev().filter(|_| self.local.is_some());
        pages.fold(0, |bits, page| bits << 1 | u64::from(self.share.has(page)))
    }

    /// Returns when every page that was in the window before the call is recorded as being there, with its checksum.
    pub fn await_installs(&self) {
        // Installing a page and recording it is one step under this lock.
        drop(self.addresses_mut());
    }

    /// The checksum of a page in the window; `None` if it cannot be read. Fetches a missing page, so call it without any lock
    /// that a fault thread takes.
    pub fn read_checksum(&self, local: &LocalMemory, page: u64) -> Option<u64> {
        let (address, _) = self.addresses().address_of(page * PAGE_BYTES)?;
        let mut content = [0; PAGE];
        local.read(address, &mut content).ok()?;
        Some(checksum(&content))
    }

    /// Whether a page is known to be as its home nodes have it.
    pub fn is_unchanged(&self, local: &LocalMemory, page: u64) -> bool {
        let sum = local.home_checksums.get(page);
        sum.is_some() && sum == self.read_checksum(local, page)
    }

    /// Forgets what the home nodes had of these pages before they were sent, and drops what is being fetched of it.
    pub fn forget_homes(&self, runs: impl IntoIterator<Item = Range<u64>>) {
        let Some(local) = self.with_checksums() else { return };
        // No page is between being installed and being recorded.
        let _window = self.addresses_mut();
        let mut in_flight = self.in_flight();
        for Range { start: first, end } in runs {
            in_flight.drop_range(first, end);
            local.home_checksums.forget(first, end);
        }
    }

    /// Gives back the capacity for pages that are not fetched.
    pub fn release_capacity(&self, count: u32) {
        if let Some(local) = &self.local {
            local.budget.give_back(count.into());
        }
    }

    /// Records a fetch of `count` pages from `first` on. Pages that are in the compressed tier will not be installed: their
    /// home nodes may have older content.
    pub fn begin_fetch(&self, first: u64, count: u32) -> Slot {
        let mut in_flight = self.in_flight();
        let slot = in_flight.begin(first, count);
        in_flight.drop_pages(slot, self.tier().map_or(0, |tier| tier.unfetchable(first, count)));
        slot
    }

    /// Ends a fetch for which capacity was taken.
    pub fn end_fetch(&self, slot: Slot, count: u32) {
        self.release_capacity(count);
        self.in_flight().end(slot);
    }

    /// Gives `page` up: announces the loss, and makes every touch raise SIGBUS, also for the threads that wait now.
    pub fn give_up(&self, page: u64, error: &FetchError) {
        if self.restore_one(page) {
            return;
        }
        if self.lost().insert(page, &Arc::new(error.clone())) {
            self.lost().announcer().page_lost(page * PAGE_BYTES, &error.node, error.code, &error.detail);
            self.counters().pages_lost.add(1);
        }
        if let Some(Err(why)) = self.mark_lost(page) {
            // The page is present after all, or no longer ours, or there is no memory even for the mark. The waiting threads try
            // again, and fault anew if it is still missing.
            self.lost().remove(page, page + 1);
            if let Why::Failed(error) = why {
                let reason = format!("cannot be marked ({error})");
                self.lost().announcer().page_lost(page * PAGE_BYTES, "here", "internal", &reason);
            }
            self.wake(page);
        }
    }

    /// Wakes the threads that wait for a page; they try again.
    pub fn wake(&self, page: u64) {
        if let Some((address, _)) = self.addresses().address_of(page * PAGE_BYTES) {
            let _ = self.installer().wake(address, PAGE);
        }
    }

    /// Pages cannot be installed while the address space changes. Reads the event that blocks it, or waits for the thread
    /// that caused the event to resume.
    pub fn await_change(&self, tries: &mut u32) {
        if self.handle_events() {
            return;
        }
        *tries += 1;
        if *tries <= YIELDS_MAX { std::thread::yield_now() } else { std::thread::sleep(CHANGE_PAUSE) }
    }

    /// The parts of `writes` of which no home node is among those that `failed`.
    pub fn without(&self, writes: &[(u64, Span)], failed: &[FetchError]) -> Vec<(u64, Span)> {
        let Some(source) = self.origin.source() else { return Vec::new() };
        let mut kept = Vec::new();
        for (offset, span) in writes {
            let mut done = 0;
            while done < span.len() {
                let page = (offset + done as u64) / PAGE_BYTES;
                let len = (source.run_at(page).max(1) as usize * PAGE).min(span.len() - done);
                if !failed.iter().any(|error| source.is_home(page, &error.node)) {
                    kept.push((offset + done as u64, span.part(done, len).expect("within the span")));
                }
                done += len;
            }
        }
        kept
    }
}

/// The runs of pages that these writes cover.
pub(crate) fn pages_of(writes: &[(u64, Span)]) -> impl Iterator<Item = Range<u64>> {
    writes.iter().map(|(offset, span)| offset / PAGE_BYTES..(offset + span.len() as u64) / PAGE_BYTES)
}
