//! The window and the threads that serve it: creation, and public calls.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use weft_page_io::duplex::Network;
use weft_page_io::page_source::{PAGE, PageSink, PageSource};
use weft_page_io::spawn;
use weft_page_removal::{EvictionMethod, span_at};
use weft_paging::PAGE_BYTES;
use weft_paging::directory::PageDirectory;
use weft_paging::residency::blocks_of;
use weft_paging::sharing::Mode;
use weft_paging::statistics::Snapshot;
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Mapping, Span};
use weft_sys::protection::redirect_libraries;
use weft_sys::reserved_addresses::Reservation;

use crate::calls::idle_channels::Lanes;
use crate::calls::running_calls::Gate;
use crate::compressed::tier::Tier;
use crate::counters::Counters;
use crate::error_messages::PagerError;
use crate::eviction::evictor::{Evictor, SharedSink};
use crate::faults::inline_faults::InlineFaults;
use crate::faults::window_faults::WindowFaults;
use crate::mapped_lender_memory::{SharedPart, SharedParts};
use crate::options::{LocalBudget, Options, RegionMode, SERVERS};
use crate::private_pages::sink::Sink;
use crate::private_pages::storing::PrivateSink;
use crate::sharing::range_loop::RangeLoop;
use crate::sharing::shared_range::SharedRange;
use crate::sharing::terms::terms_of;
use crate::window::backend::Backend;
use crate::window::window_state::{Origin, WindowState};

/// How often [`Pager::forget`] tries to reclaim a page.
const RECLAIM_TRIES: u32 = 4;

/// The memory behind a window, as first mapped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory {
    pub span: Span,
    /// Whether the pager mapped it, and so must unmap it.
    pub ours: bool,
}

/// The pages of a window that are in local memory, compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compressed {
    /// Their size in the window.
    pub bytes: u64,
    /// The local memory that they take.
    pub memory_bytes: u64,
}

/// How a pager takes part in a shared range.
pub struct Sharing {
    /// `None` keeps its pages to itself.
    pub mode: Option<Mode>,
    /// Its node's number.
    pub node: u32,
    /// Its access to the other members.
    pub network: Arc<dyn Network>,
}

/// A window served by fault threads.
pub struct Pager {
    pub(crate) target: Arc<WindowState>,
    pub(crate) gate: Gate,
    pub(crate) lanes: Lanes,
    pub(crate) sink: SharedSink,
    /// Held by the flush in progress.
    pub(crate) flushing: Mutex<()>,
    pub(crate) memory: Memory,
    /// Parts of the window that need no pager.
    pub(crate) shared: SharedParts,
    /// Keeps the window's addresses free in forked children.
    _reservation: Reservation,
    /// Serves faults in the threads that touch pages, if wanted.
    pub(super) inline_faults: Mutex<Option<InlineFaults>>,
    pub(super) threads: Mutex<Vec<JoinHandle<()>>>,
    /// The thread of [`WindowState::collector`], which ends last.
    pub(super) collecting: Mutex<Option<JoinHandle<()>>>,
    pub(super) released: AtomicBool,
    pub(super) range: Option<SharedRange>,
    /// The process that created the pager. A forked child has neither the window nor the threads.
    pub(super) process: rustix::process::Pid,
}

impl Pager {
    /// Maps a window of `bytes` (a whole number of pages) for a region whose pages come from `source`, and serves it.
    /// An exclusive window sends written pages home through `sink`, and a private one keeps them in local memory. A read-only
    /// window shows the `shared` parts without fetching them.
    ///
    /// # Errors
    /// The kernel lacks what the window needs. The error says what would help.
    pub fn region(
        name: &str,
        bytes: u64,
        mode: RegionMode,
        source: Arc<dyn PageSource>,
        sink: Option<Box<dyn PageSink>>,
        shared: &[SharedPart],
        options: &Options,
    ) -> Result<Self, PagerError> {
        if (mode == RegionMode::Exclusive) != sink.is_some() {
            let detail = "an exclusive window needs a page sink, and no other takes one".to_owned();
            return Err(PagerError::BadArgument { detail });
        }
        Self::map(name, bytes, mode, source, sink.map(Sink::Homes), shared, options)
    }

    /// As [`Pager::region`], for a private window whose written pages can be evicted; see [`PrivatePages`](crate::PrivatePages).
    ///
    /// # Errors
    /// As [`Pager::region`].
    pub fn private(
        name: &str,
        bytes: u64,
        source: Arc<dyn PageSource>,
        sink: PrivateSink,
        options: &Options,
    ) -> Result<Self, PagerError> {
        Self::map(name, bytes, RegionMode::Private, source, Some(Sink::Private(sink)), &[], options)
    }

    fn map(
        name: &str,
        bytes: u64,
        mode: RegionMode,
        source: Arc<dyn PageSource>,
        sink: Option<Sink>,
        shared: &[SharedPart],
        options: &Options,
    ) -> Result<Self, PagerError> {
        let len = usize::try_from(bytes).unwrap_or(0);
        check_len(len)?;
        let mapping = Mapping::missing(len, mode != RegionMode::Read).map_err(PagerError::system("map the window"))?;
        let shared = SharedParts::map(mapping.span(), if mode == RegionMode::Read { shared } else { &[] });
        // If this fails, the mapping is dropped.
        let target = WindowState::new(name, mapping.span(), mode, Origin::Homes(source), None, &shared, options)?;
        redirect_libraries();
        Self::serve(target, Memory { span: mapping.into_span(), ours: true }, sink, shared, None, options)
    }

    /// In a child process, serves the window of its parent for reading. `span` is the reserved address range, still
    /// empty.
    ///
    /// # Errors
    /// As [`Pager::region`].
    pub fn inherit(name: &str, span: Span, source: Arc<dyn PageSource>, options: &Options) -> Result<Self, PagerError> {
        span.allow_reading().map_err(PagerError::system("open the reserved window"))?;
        let shared = SharedParts::default();
        let target = WindowState::new(name, span, RegionMode::Read, Origin::Homes(source), None, &shared, options)?;
        Self::serve(target, Memory { span, ours: true }, None, shared, None, options)
    }

    /// Serves memory that the caller mapped: private, anonymous, whole pages, and still empty. The first touch of a
    /// page that `directory` does not know claims it for this process, and it begins as zeros; a page that the
    /// directory lists as remote comes from `source`. The span must stay mapped until the pager is dropped or
    /// [closed](Pager::close).
    ///
    /// # Errors
    /// As [`Pager::region`], or the memory cannot be registered.
    pub fn claim(
        name: &str,
        span: Span,
        directory: Arc<PageDirectory>,
        source: Option<Arc<dyn PageSource>>,
        options: &Options,
    ) -> Result<Self, PagerError> {
        Self::share(name, span, directory, source, None, options)
    }

    /// As [`Pager::claim`], but the pages that `directory` does not know are those of a shared range. Their faults wait until
    /// the [`range`](Self::range) is joined.
    ///
    /// # Errors
    /// As there, or this memory or kernel cannot be shared in that way.
    pub fn share(
        name: &str,
        span: Span,
        directory: Arc<PageDirectory>,
        source: Option<Arc<dyn PageSource>>,
        sharing: Option<Sharing>,
        options: &Options,
    ) -> Result<Self, PagerError> {
        check_len(span.len())?;
        if !(span.base() as usize).is_multiple_of(PAGE) || directory.pages() < (span.len() / PAGE) as u64 {
            let detail = "the memory must be page-aligned, and its directory must cover exactly its pages".to_owned();
            return Err(PagerError::BadArgument { detail });
        }
        let terms = sharing.as_ref().map(|sharing| terms_of(span, sharing.mode)).transpose()?.flatten();
        let origin = Origin::Directory(directory, source);
        let shared = SharedParts::default();
        let target = WindowState::new(name, span, RegionMode::Private, origin, terms, &shared, options)?;
        redirect_libraries();
        Self::serve(target, Memory { span, ours: false }, None, shared, sharing, options)
    }

    fn serve(
        target: WindowState,
        memory: Memory,
        sink: Option<Sink>,
        shared: SharedParts,
        sharing: Option<Sharing>,
        options: &Options,
    ) -> Result<Self, PagerError> {
        let span = memory.span;
        // From here on, dropping the pager undoes each step.
        let mut pager = Self {
            gate: Gate::default(),
            lanes: Lanes::new(),
            sink: Arc::new(Mutex::new(sink)),
            flushing: Mutex::new(()),
            memory,
            shared,
            _reservation: Reservation::of(span),
            inline_faults: Mutex::default(),
            threads: Mutex::new(Vec::with_capacity(options.threads + 4)),
            collecting: Mutex::default(),
            released: AtomicBool::new(false),
            range: None,
            process: rustix::process::getpid(),
            target: Arc::new(target),
        };
        pager.watch_whole()?;
        let is_alone = sharing.as_ref().is_some_and(|sharing| sharing.mode.is_none());
        pager.start(sharing, options)?;
        pager.range.iter().filter(|_| is_alone).try_for_each(SharedRange::join_alone)?;
        if options.inline_faults && matches!(pager.target.backend(), Backend::Userfaultfd { .. }) {
            pager.inline_faults = Mutex::new(Some(pager.serve_inline(options)?));
        }
        Ok(pager)
    }

    /// Serves all of the window, in this process only.
    fn watch_whole(&self) -> Result<(), PagerError> {
        let span = self.memory.span;
        // The kernel answers ENOMEM to an advice for a hole, and EINVAL when it cannot watch a mapping.
        let refused = |what, error: io::Error, unfit| {
            if error.kind() == unfit && !self.memory.ours {
                let detail = "the memory must be mapped and anonymous; a pager cannot serve a file mapping";
                return PagerError::BadArgument { detail: detail.to_owned() };
            }
            PagerError::system(what)(error)
        };
        span.keep_small()
            .map_err(|error| refused("disable huge pages for the window", error, io::ErrorKind::OutOfMemory))?;
        for piece in self.target.addresses().pieces() {
            let registered = self.target.backend().register(span_at(piece.address, piece.len));
            registered.map_err(|error| refused("register the window", error, io::ErrorKind::InvalidInput))?;
        }
        // This comes last, so that children still inherit memory that was refused.
        span.keep_from_children()
            .map_err(|error| refused("exclude the window from fork", error, io::ErrorKind::OutOfMemory))
    }

    fn serve_inline(&self, options: &Options) -> Result<InlineFaults, PagerError> {
        let mut servers = Vec::with_capacity(SERVERS);
        for _ in 0..SERVERS {
            let server = WindowFaults::new_loop(&self.target, None, options);
            servers.push(Box::new(server.map_err(PagerError::system("create a fault loop"))?));
        }
        let servers = servers.try_into().unwrap_or_else(|_| unreachable!("as many as there are slots"));
        InlineFaults::serve(self.memory.span, servers)
    }

    fn start(&mut self, sharing: Option<Sharing>, options: &Options) -> Result<(), PagerError> {
        let (mut range, mut range_loop) = (None, None);
        if let (Some(sharing), Some(terms), Origin::Directory(directory, _)) =
            (sharing, self.target.terms(), self.target.origin())
        {
            let (calls, commands) =
                SharedRange::new(Arc::clone(&self.target), terms, sharing.node, Arc::clone(&sharing.network));
            let made = RangeLoop::new(&self.target, Arc::clone(directory), terms, sharing.network, commands);
            (range, range_loop) = (Some(calls), Some(made.map_err(PagerError::system("set up the shared range"))?));
        }
        let threads = self.threads.get_mut().unwrap_or_else(std::sync::PoisonError::into_inner);
        if let Backend::Userfaultfd { uffd, .. } = self.target.backend() {
            threads.push(self.target.keeper().start(uffd)?);
        }
        self.target.dialers().start(threads).map_err(PagerError::no_thread)?;
        if self.target.causes_events() {
            let thread =
                self.target.collector().start(Arc::clone(self.target.uffd())).map_err(PagerError::no_thread)?;
            *self.collecting.get_mut().unwrap_or_else(std::sync::PoisonError::into_inner) = Some(thread);
        }
        for index in 0..options.threads {
            let fault_loop = WindowFaults::new_loop(&self.target, Some(index), options);
            let mut fault_loop = fault_loop.map_err(PagerError::system("create a fault loop"))?;
            fault_loop.memory().range = range_loop.take();
            threads.push(
                spawn(&format!("weft-fault-{index}"), move || fault_loop.serve()).map_err(PagerError::no_thread)?,
            );
        }
        self.range = range;
        if self.target.local().is_some() {
            Evictor::new(Arc::clone(&self.target), Arc::clone(&self.sink)).start(threads)?;
        }
        Ok(())
    }

    /// The shared range that the window is part of.
    pub fn range(&self) -> Option<&SharedRange> {
        self.range.as_ref()
    }

    /// The window's memory. It stays mapped until the pager is dropped; touching it after [`Pager::close`] raises
    /// SIGSEGV.
    pub fn span(&self) -> Span {
        self.memory.span
    }

    /// The faults so far, with their service times.
    pub fn statistics(&self) -> Snapshot {
        self.target.tally().await_counts();
        self.target.statistics().snapshot()
    }

    /// The pager's other counters.
    pub fn counters(&self) -> &Counters {
        self.target.tally().await_counts();
        self.target.counters()
    }

    /// Evicts the whole pages of `offset..offset + len` that are in local memory, and returns the number of bytes that
    /// were evicted.
    ///
    /// # Errors
    /// The range is outside the window, or its pages cannot be evicted.
    pub fn forget(&self, offset: u64, len: u64) -> Result<u64, PagerError> {
        let _inside = self.gate.enter()?;
        self.check_range(offset, len)?;
        let local = self.target.local().ok_or_else(cannot_evict)?;
        let evictor = Evictor::new(Arc::clone(&self.target), Arc::clone(&self.sink));
        let (first, end) = (offset.div_ceil(PAGE_BYTES), (offset + len) / PAGE_BYTES);
        self.target.await_installs();
        let (mut evicted, mut tries) = (0, 0);
        loop {
            if self.target.method() == Some(EvictionMethod::Copy) {
                weft_sys::reclaim::collect_new_pages();
            }
            let mut blocks = blocks_of(first, end).peekable();
            while blocks.peek().is_some() {
                evicted += evictor.evict(&mut || blocks.next(), u64::MAX).map_err(PagerError::system("evict pages"))?;
            }
            evicted += evictor.release_range(local, first, end);
            tries += 1;
            // Reclaim passes over a page that is in use for a moment.
            let may_be_passing = self.target.method() == Some(EvictionMethod::Copy)
                && tries < RECLAIM_TRIES
                && blocks_of(first, end).any(|(block, pages)| self.target.share().bits(block) & pages != 0);
            if evicted == end - first || !may_be_passing && !evictor.await_capacity() {
                return Ok(evicted * PAGE_BYTES);
            }
        }
    }

    /// The order in which pages were first touched, for [`weft_paging::touch_order::parse`].
    pub fn touch_order(&self) -> Vec<u8> {
        self.target.touches().to_bytes()
    }

    /// How many bytes of the window may be in local memory.
    pub fn budget_bytes(&self) -> u64 {
        self.target.limit().map_or(self.memory.span.len() as u64, |pages| pages * PAGE_BYTES)
    }

    /// Changes how much of the window may be in local memory.
    ///
    /// # Errors
    /// The budget is too small, or pages of this window cannot be evicted.
    pub fn set_local(&self, budget: LocalBudget) -> Result<(), PagerError> {
        let _inside = self.gate.enter()?;
        match self.target.local() {
            Some(local) => local.set_wanted(self.target.share(), self.target.pages(), budget),
            None => Err(cannot_evict()),
        }
    }

    /// How many bytes of the window are in local memory, including those on their way here or home.
    ///
    /// # Errors
    /// The kernel's, while scanning a window without a budget.
    pub fn resident_bytes(&self) -> Result<u64, PagerError> {
        if let Some(local) = self.target.local().filter(|_| self.target.limit().is_some()) {
            return Ok(local.budget.used() * PAGE_BYTES);
        }
        let mut bytes = 0;
        for piece in self.target.addresses().pieces() {
            self.target
                .backend()
                .resident(piece.address, piece.address + piece.len, |start, end| bytes += end - start)
                .map_err(PagerError::system("scan the window for resident pages"))?;
        }
        Ok(bytes)
    }

    /// The pages that are in local memory, compressed. Their memory is part of [`resident_bytes`](Self::resident_bytes).
    pub fn compressed(&self) -> Compressed {
        let of = |tier: &Tier| Compressed {
            bytes: tier.pages() * PAGE_BYTES,
            memory_bytes: tier.charged_pages() * PAGE_BYTES,
        };
        self.target.tier().as_deref().map(of).unwrap_or_default()
    }

    /// Bytes of the window that are the memory of lenders on this machine.
    pub fn shared_bytes(&self) -> u64 {
        self.shared.bytes()
    }

    /// Tells new home nodes about writes without a commit. Returns `false` if that was not possible just now; nodes that
    /// refuse are among the next [`take_refusing`](Self::take_refusing).
    pub fn tell_newcomers(&self, deadline: Instant) -> bool {
        loop {
            // A flush may take long, and the caller has other things to do.
            if let Ok(mut sink) = self.sink.try_lock() {
                let told = sink.as_mut().map_or(Ok(()), |sink| sink.writer().tell_newcomers(deadline));
                return told.map_err(|errors| self.target.refusing().note(&errors)).is_ok();
            }
            if clock::now() >= deadline {
                return false;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// The home nodes that did not take pages since the last call.
    pub fn take_refusing(&self) -> Vec<String> {
        self.target.refusing().take()
    }

    /// The bytes that each home node sent.
    pub fn bytes_by_home(&self) -> Vec<(String, u64)> {
        self.target.tally().bytes_by_home()
    }

    /// Whether a system call that meets a missing page of the window waits for it (`true`). Otherwise it fails with
    /// `EFAULT`, because this process may only handle faults of its own code.
    pub fn serves_system_calls(&self) -> bool {
        self.target.backend().serves_system_calls() && self.inline_faults.lock_unpoisoned().is_none()
    }

    /// Makes the window read-only, because writes from now on would not be sent home. Missing pages are still fetched
    /// when read.
    ///
    /// # Errors
    /// The kernel's.
    pub fn make_read_only(&self) -> Result<(), PagerError> {
        let window = self.target.addresses();
        self.target.note_read_only();
        let parts = window.pieces().iter().map(|piece| span_at(piece.address, piece.len));
        self.target.backend().make_read_only(parts).map_err(PagerError::system("make the window read-only"))
    }
}

fn cannot_evict() -> PagerError {
    PagerError::NotSupported { detail: "pages of this window cannot be evicted".to_owned() }
}

fn check_len(len: usize) -> Result<(), PagerError> {
    if len > 0 && len.is_multiple_of(PAGE) {
        return Ok(());
    }
    Err(PagerError::BadArgument { detail: format!("a window must be a whole number of pages, not {len} bytes") })
}

impl std::fmt::Debug for Pager {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Pager")
            .field("region", &self.target.lost().region())
            .field("span", &self.span())
            .finish()
    }
}
