//! `Window`: mapped memory whose pages come from other machines, for Python.

use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use pyo3::exceptions::PyBufferError;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyDict};
use pyo3::{PyTraverseError, PyVisit};
use weft_engine::{Endpoint as Engine, IpcUpgrade};
use weft_page_io::page_source::PageSource;
use weft_pager::{
    LocalBudget, NotInherited, Options, Pager, PrivateSink, PrivateSource, Readahead, RegionMode, Sharing,
    TemporaryRegionSink,
};
use weft_paging::directory::{Owner, PageDirectory};
use weft_paging::sharing::Mode;
use weft_paging::statistics::Snapshot;
use weft_paging::touch_order;
use weft_sys::clock;
use weft_sys::clock::now_ms;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{PAGE_BYTES, Span};
use weft_transport::{
    BandRecord, ClaimedPages, ClaimedSource, GREET_DEADLINE, LenderRecord, NODES_MAX, RangeNetwork, RegionSource,
    RegionSpec, read_layout,
};

use crate::buffer::Held;
use crate::connection::{SPIN_US, connect_options, deadline, identity};
use crate::errors;
use crate::host_names::{addresses_of, resolve};
use crate::lender_transports::{PyPeer, lent_here, upgrade};
use crate::mounting::RegionFile;
use crate::number::Timeout;
use crate::numpy_allocator::{ArrayAllocator, ArrayMemory};
use crate::pager_over_own_memory::{check_page, node_number};
use crate::private_pages::PrivatePages;
use crate::rdma::{self, PyRecord};
use crate::server::Server;
use crate::shared_range::SharedRange;

/// Time limit for connecting to a lender; shorter than a fault's deadline.
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
/// Time limit for telling new lenders about writes; if it does not suffice, the caller asks again.
const SETTLE_DEADLINE: Duration = Duration::from_millis(200);
/// How long the threads of a window have to end; a fault in progress ends by its own deadline.
const CLOSE_DEADLINE: Duration = Duration::from_secs(10);

/// Where the window's pages come from.
enum Homes {
    /// A forked child of the process that attached the region has a source of its own.
    Region(Mutex<Arc<RegionSource>>),
    Claimed {
        source: Arc<ClaimedSource>,
        directory: Arc<PageDirectory>,
        node: u32,
        server: Arc<Engine>,
    },
}

#[derive(Default)]
struct WindowState {
    pager: Option<Arc<Pager>>,
    exports: usize,
    /// A weak reference to the object that keeps the window valid.
    keeper: Option<Py<PyAny>>,
    /// That object itself, while buffers of the window exist.
    kept: Option<Py<PyAny>>,
    /// The arrays whose data NumPy allocated here.
    arrays: Option<Arc<ArrayMemory>>,
}

impl WindowState {
    /// The buffers and arrays that lie in the window.
    fn exports(&self) -> usize {
        self.exports + self.arrays.as_ref().map_or(0, |arrays| arrays.count())
    }
}

/// A mapped range whose pages come from other machines when they are touched.
#[pyclass(frozen, module = "weft._native")]
pub struct Window {
    state: Mutex<WindowState>,
    homes: Homes,
    #[pyo3(get)]
    base: usize,
    #[pyo3(get, name = "size_bytes")]
    len: usize,
    writable: bool,
    /// Whether system calls fail on missing pages, instead of waiting for them.
    #[pyo3(get)]
    user_mode_only: bool,
    /// Reads the memory of lenders on this host directly, if wanted.
    near: Option<IpcUpgrade>,
    spin: Duration,
    options: Options,
    /// The newest grant.
    grant: Mutex<Arc<[u8]>>,
    /// The changed pages of a private window.
    private: Option<Arc<weft_pager::PrivatePages>>,
    /// Whether the program had a buffer of the window, or wrote to it.
    is_used: Arc<AtomicBool>,
    is_read_only: AtomicBool,
}

#[pymethods]
impl Window {
    #[staticmethod]
    #[pyo3(signature = (*, region, size_bytes, mode, bands, peers, grant, cluster_id, secret, name, incarnation,
                        congestion=None, fault_timeout_ms=None, outage_timeout_ms=0, near=true, greet=false,
                        local_bytes=None, replicas=Vec::new(), copies=Vec::new(), touch_order=None, inline_faults=false))]
    #[expect(clippy::too_many_arguments, reason = "keyword-only in Python, where each has its name")]
    fn attach_region(
        py: Python<'_>,
        region: &str,
        size_bytes: u64,
        mode: &str,
        bands: Vec<BandRecord>,
        peers: Vec<PyPeer>,
        grant: &[u8],
        cluster_id: &[u8],
        secret: &[u8],
        name: String,
        incarnation: u64,
        congestion: Option<String>,
        fault_timeout_ms: Option<u64>,
        outage_timeout_ms: u64,
        near: bool,
        greet: bool,
        local_bytes: Option<u64>,
        replicas: Vec<LenderRecord>,
        copies: Vec<LenderRecord>,
        touch_order: Option<&[u8]>,
        inline_faults: bool,
    ) -> PyResult<Self> {
        let identity = Arc::new(identity(cluster_id, secret, name, incarnation)?);
        let mode = match mode {
            "read" => RegionMode::Read,
            "exclusive" => RegionMode::Exclusive,
            "private" => RegionMode::Private,
            other => {
                return Err(errors::argument(&format!(
                    "mode must be \"read\", \"exclusive\" or \"private\", not {other:?}"
                )));
            }
        };
        let (layout, extents) = read_layout(bands, replicas, copies).map_err(|what| errors::argument(&what))?;
        let bytes = whole_pages(size_bytes)?;
        if bytes > layout.bytes() {
            return Err(errors::argument(&format!(
                "size_bytes is {size_bytes}, the bands hold {} bytes",
                layout.bytes()
            )));
        }
        let grant: Arc<[u8]> = grant.into();
        let options = connect_options(congestion, SPIN_US, CONNECT_DEADLINE);
        let mut pager_options = Options::default();
        pager_options.fault_deadline = fault_timeout_ms.map_or(pager_options.fault_deadline, Duration::from_millis);
        pager_options.outage_timeout = Duration::from_millis(outage_timeout_ms);
        pager_options.local = local_bytes.map_or(LocalBudget::Share, LocalBudget::Bytes);
        pager_options.inline_faults = inline_faults;
        if mode != RegionMode::Exclusive && touch_order.is_none() {
            let first_replicas = extents.iter().filter_map(|extent| extent.replicas.first());
            pager_options.scanned_lenders = first_replicas.collect::<std::collections::BTreeSet<_>>().len();
        }
        if let Some(bytes) = touch_order {
            let order = touch_order::parse(bytes)
                .ok_or_else(|| errors::argument("touch_order is not what `touch_order()` of an attachment returned"))?;
            pager_options.readahead = Readahead::Recorded(order.into());
        }
        let spin = options.spin;
        let mut by_rdma = Vec::new();
        for (node, _, _, registered) in &peers {
            by_rdma.push((node.clone(), registered.clone().map(rdma::record).transpose()?));
        }
        py.detach(|| {
            // A lender whose name does not resolve is contacted when one of its pages is touched, like one that is
            // gone.
            let addresses = addresses_of(&peers);
            let spec = RegionSpec { layout, extents, addresses, grant };
            let source = Arc::new(RegionSource::new(spec.clone(), Arc::clone(&identity), options));
            // Without free descriptors, lenders on this host are reached like all others.
            let near = near.then(|| IpcUpgrade::new(identity, now_ms, None).ok()).flatten();
            for (node, record) in by_rdma {
                source.set_upgrade(&node, upgrade(near.as_ref(), record, spin));
            }
            if greet {
                source.connect_all(clock::now() + GREET_DEADLINE).map_err(errors::home)?;
            }
            let shared = match &near {
                Some(near) if mode == RegionMode::Read => lent_here(near, &spec),
                _ => Vec::new(),
            };
            let private = (mode == RegionMode::Private)
                .then(|| weft_pager::PrivatePages::new(Arc::clone(&source) as Arc<_>, bytes / PAGE_BYTES as u64));
            let pager = if let Some(pages) = &private {
                let (source, sink) = (PrivateSource(Arc::clone(pages)), PrivateSink(Arc::clone(pages)));
                Pager::private(region, bytes, Arc::new(source), sink, &pager_options)
            } else {
                let sink = (mode == RegionMode::Exclusive).then(|| Box::new(source.sink()) as Box<_>);
                Pager::region(region, bytes, mode, Arc::clone(&source) as Arc<_>, sink, &shared, &pager_options)
            };
            let pager = pager.map_err(errors::pager)?;
            let len = usize::try_from(size_bytes).expect("the pager mapped it");
            let mut made = Self::over(pager, Homes::Region(Mutex::new(source)), len, mode != RegionMode::Read);
            made.grant = Mutex::new(spec.grant);
            (made.near, made.spin, made.options, made.private) = (near, spin, pager_options, private);
            Ok(made)
        })
    }

    #[staticmethod]
    #[pyo3(signature = (*, base, size_bytes, node_id, server, cluster_id, secret, name, incarnation, congestion,
                        sharing="off"))]
    #[expect(clippy::too_many_arguments, reason = "keyword-only in Python, where each has its name")]
    fn claim_memory(
        py: Python<'_>,
        base: usize,
        size_bytes: u64,
        node_id: u32,
        server: &Server,
        cluster_id: &[u8],
        secret: &[u8],
        name: String,
        incarnation: u64,
        congestion: Option<String>,
        sharing: &str,
    ) -> PyResult<Self> {
        let mode = Mode::parse(sharing).map_err(|reason| errors::argument(&reason))?;
        let identity = Arc::new(identity(cluster_id, secret, name, incarnation)?);
        if node_id >= NODES_MAX {
            return Err(errors::argument(&format!("node_id must be below {NODES_MAX}")));
        }
        let len = usize::try_from(size_bytes).map_err(|_| errors::argument("len does not fit this machine"))?;
        let options = connect_options(congestion, SPIN_US, CONNECT_DEADLINE);
        let server = Arc::clone(&server.engine);
        py.detach(|| {
            // SAFETY: `start_pager` requires its caller to keep the range mapped until `stop`, which is when this ends.
            let span = unsafe { Span::from_raw(base as *mut u8, len) };
            let pager_options = Options::of_start_pager().map_err(errors::pager)?;
            weft_pager::prepare_memory(span, mode).map_err(errors::pager)?;
            let directory = ClaimedPages::directory_of(span)
                .map_err(|error| errors::system_or_argument("the memory could not be looked at", &error))?;
            let source = Arc::new(ClaimedSource::new(Arc::clone(&directory), identity, options));
            let network = Arc::new(RangeNetwork::new(server.server(), &source));
            let pager = Pager::share(
                &format!("window-{node_id}"),
                span,
                Arc::clone(&directory),
                Some(Arc::clone(&source) as Arc<_>),
                Some(Sharing { mode, node: node_id, network }),
                &pager_options,
            )
            .map_err(errors::pager)?;
            ClaimedPages::serve(server.server().store(), node_id, span, &source, mode == Some(Mode::Coherent))
                .map_err(errors::refusal)?;
            Ok(Self::over(pager, Homes::Claimed { source, directory, node: node_id, server }, len, true))
        })
    }

    #[getter]
    fn exports(&self) -> usize {
        self.state().exports()
    }

    /// Serves the window in a forked child, at the same addresses as in the parent. It uses connections of the child's
    /// own. If a `refusal` is given, a touch instead ends the child with that message.
    #[pyo3(signature = (region, refusal=None))]
    fn inherit(&self, region: &str, refusal: Option<String>) -> PyResult<()> {
        let Homes::Region(source) = &self.homes else {
            return Err(errors::argument("memory that was claimed is not served in a child"));
        };
        let served: Arc<dyn PageSource> = match refusal {
            Some(sentence) => Arc::new(NotInherited::new(sentence)),
            None => {
                let again = Arc::new(locked(source).for_child());
                *locked(source) = Arc::clone(&again);
                again
            }
        };
        let bytes = whole_pages(self.len as u64)?;
        let len = usize::try_from(bytes).expect("it was mapped in the parent");
        // SAFETY: the range is reserved in every child of the process that mapped it.
        let span = unsafe { Span::from_raw(self.base as *mut u8, len) };
        let pager = Pager::inherit(region, span, served, &self.options).map_err(errors::pager)?;
        let parents = self.state().pager.replace(Arc::new(pager));
        // The parent's pager has neither threads nor a window in this process, and its locks may have been held when
        // the process forked: do not touch it.
        std::mem::forget(parents);
        Ok(())
    }

    /// Keeps the libraries that were loaded since the last attachment from replacing a child's SIGSEGV handler.
    #[staticmethod]
    fn prepare_fork() {
        weft_sys::protection::redirect_libraries();
    }

    /// From now on, buffers of the window keep `keeper` alive. While there are none, it is held by a weak reference.
    fn set_keeper(&self, keeper: &Bound<'_, PyAny>) -> PyResult<()> {
        let reference = keeper.py().import("weakref")?.getattr("ref")?.call1((keeper,))?;
        self.state().keeper = Some(reference.unbind());
        Ok(())
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        // The garbage collector runs while no other Python thread is active. If the lock is taken all the same, skip
        // this object for now.
        let Ok(state) = self.state.try_lock() else { return Ok(()) };
        visit.call(&state.keeper)?;
        visit.call(&state.kept)
    }

    fn __clear__(&self) {
        let _kept = self.state().kept.take();
    }

    /// # Safety
    /// Called by Python with a view to fill in, as in the buffer protocol.
    unsafe fn __getbuffer__(slf: Bound<'_, Self>, view: *mut ffi::Py_buffer, flags: c_int) -> PyResult<()> {
        let window = slf.get();
        let keeper = window.keeper(slf.py())?;
        let mut state = window.state();
        if state.pager.is_none() {
            return Err(PyBufferError::new_err("the window is closed"));
        }
        let len = ffi::Py_ssize_t::try_from(window.len).expect("a mapping fits");
        let (base, is_read_only) = (window.base as *mut c_void, c_int::from(!window.writable));
        // SAFETY: the view is Python's to fill in. The memory stays mapped until the export is released, because
        // closing is refused while one exists.
        let filled = unsafe { ffi::PyBuffer_FillInfo(view, slf.as_ptr(), base, len, is_read_only, flags) };
        if filled != 0 {
            return Err(PyErr::fetch(slf.py()));
        }
        window.is_used.store(true, Ordering::Release);
        state.exports += 1;
        state.kept = state.kept.take().or(keeper);
        Ok(())
    }

    /// # Safety
    /// Called by Python with a view that `__getbuffer__` filled in.
    unsafe fn __releasebuffer__(&self, _view: *mut ffi::Py_buffer) {
        let mut state = self.state();
        state.exports -= 1;
        let kept = if state.exports == 0 { state.kept.take() } else { None };
        // Dropping the keeper may end it, and that closes this window, so do it without the lock.
        drop(state);
        drop(kept);
    }

    fn read(
        &self,
        py: Python<'_>,
        offset: u64,
        into: &Bound<'_, PyAny>,
        timeout_ms: Option<Timeout>,
    ) -> PyResult<usize> {
        let mut held = Held::writable(into)?;
        let len = held.span().len();
        let (pager, deadline) = (self.pager()?, deadline(timeout_ms, len));
        let target = held.bytes_mut();
        py.detach(|| pager.read(offset, target, deadline)).map_err(errors::pager)?;
        Ok(len)
    }

    fn write(
        &self,
        py: Python<'_>,
        offset: u64,
        data: &Bound<'_, PyAny>,
        timeout_ms: Option<Timeout>,
    ) -> PyResult<usize> {
        self.is_used.store(true, Ordering::Release);
        let held = Held::readable(data)?;
        let source = held.bytes();
        let (pager, deadline) = (self.pager()?, deadline(timeout_ms, source.len()));
        py.detach(|| pager.write(offset, source, deadline)).map_err(errors::pager)?;
        Ok(source.len())
    }

    fn prefetch(&self, py: Python<'_>, offset: u64, size_bytes: usize, timeout_ms: Option<Timeout>) -> PyResult<u64> {
        let (pager, deadline) = (self.pager()?, deadline(timeout_ms, size_bytes));
        py.detach(|| pager.prefetch(offset, size_bytes as u64, deadline)).map_err(errors::pager)
    }

    fn forget(&self, py: Python<'_>, offset: u64, size_bytes: u64) -> PyResult<u64> {
        let pager = self.pager()?;
        py.detach(|| pager.forget(offset, size_bytes)).map_err(errors::pager)
    }

    /// The order in which pages were first touched.
    fn touch_order(&self) -> PyResult<Vec<u8>> {
        Ok(self.pager()?.touch_order())
    }

    /// The changed pages of a private window, which may have to be evicted.
    fn private_pages(&self) -> Option<PrivatePages> {
        self.private.as_ref().map(|pages| PrivatePages(Arc::clone(pages)))
    }

    /// Changes how much of the window may be in local memory; `None` for half of what is free.
    fn set_local(&self, local_bytes: Option<u64>) -> PyResult<()> {
        let budget = local_bytes.map_or(LocalBudget::Share, LocalBudget::Bytes);
        self.pager()?.set_local(budget).map_err(errors::pager)
    }

    /// Lets the region behind this window store the changed pages of another one. This window must be exclusive, stay
    /// open as long as the other, and have no other use.
    fn store_pages_of(&self, pages: &PrivatePages) -> PyResult<()> {
        let source = self.source().ok_or_else(|| errors::argument("only a region can store private pages"))?;
        if !self.writable || self.private.is_some() {
            return Err(errors::argument("only an exclusive window can store private pages"));
        }
        let sink = Box::new(TemporaryRegionSink(self.pager()?));
        pages.0.add_region(source, sink, (self.len / PAGE_BYTES) as u64);
        Ok(())
    }

    /// The region as a file, which passes this window's memory by. The window must stay open and have no other use.
    fn file(&self, region: &str, outage_timeout_ms: u64) -> PyResult<RegionFile> {
        let source = self.source().ok_or_else(|| errors::argument("only a region can be a file"))?;
        if self.private.is_some() {
            return Err(errors::argument("a private window cannot be a file"));
        }
        let sink = if self.writable { Some(Box::new(TemporaryRegionSink(self.pager()?)) as Box<_>) } else { None };
        let outage_timeout = Duration::from_millis(outage_timeout_ms);
        let file = weft_mount::RegionFile::new(region, self.len as u64, source, sink, outage_timeout)
            .map_err(|error| errors::system("a thread could not be started", &error))?;
        Ok(RegionFile(Arc::new(file)))
    }

    /// Whether an earlier writer was stopped in the middle of a flush.
    fn is_torn(&self, py: Python<'_>) -> PyResult<bool> {
        let Some(source) = self.source() else { return Ok(false) };
        py.detach(|| source.is_torn(clock::now() + GREET_DEADLINE)).map_err(errors::home)
    }

    /// Has the next flush reach every extent, so that none of them counts as torn afterwards.
    fn commit_everywhere(&self) {
        if let Some(source) = self.source() {
            source.commit_everywhere();
        }
    }

    fn flush(&self, py: Python<'_>, timeout_ms: Option<Timeout>) -> PyResult<u64> {
        let (pager, deadline) = (self.pager()?, deadline(timeout_ms, self.len));
        py.detach(|| match timeout_ms {
            Some(_) => pager.flush(deadline),
            None => pager.flush_patiently(deadline - clock::now()),
        })
        .map_err(errors::pager)
    }

    fn dirty_bytes(&self, py: Python<'_>) -> PyResult<u64> {
        let pager = self.pager()?;
        py.detach(|| pager.dirty_bytes()).map_err(errors::pager)
    }

    /// An allocator for the data of NumPy arrays. `is_new` says that the region was never written.
    fn arrays(&self, py: Python<'_>, is_new: bool) -> PyResult<ArrayAllocator> {
        if self.is_read_only.load(Ordering::Acquire) {
            return Err(errors::raise(
                "read_only",
                "arrays need memory that can be written, and this is read-only",
                &[],
            ));
        }
        let (pager, keeper) = (self.pager()?, self.keeper(py)?);
        let mut state = self.state();
        if state.exports > 0 {
            return Err(errors::argument(
                "buffers or arrays of this memory exist already, and new arrays would overwrite them; use another region",
            ));
        }
        let span = pager.span();
        let made = || Arc::new(ArrayMemory::new(pager, span, is_new, Arc::clone(&self.is_used)));
        let arrays = state.arrays.get_or_insert_with(made);
        let arrays = Arc::clone(arrays);
        drop(state);
        ArrayAllocator::new(py, arrays, keeper)
    }

    fn make_read_only(&self) -> PyResult<()> {
        self.is_read_only.store(true, Ordering::Release);
        if let Some(arrays) = &self.state().arrays {
            arrays.close();
        }
        self.pager()?.make_read_only().map_err(errors::pager)
    }

    fn renew_grant(&self, grant: &[u8]) -> PyResult<()> {
        let source =
            self.source().ok_or_else(|| errors::argument("a window over memory of one's own needs no grant"))?;
        let grant: Arc<[u8]> = grant.into();
        source.renew(&grant);
        *locked(&self.grant) = grant;
        Ok(())
    }

    /// Uses another layout of the same region from now on.
    fn set_layout(
        &self,
        py: Python<'_>,
        bands: Vec<BandRecord>,
        replicas: Vec<LenderRecord>,
        copies: Vec<LenderRecord>,
        peers: Vec<PyPeer>,
    ) -> PyResult<()> {
        let source =
            self.source().ok_or_else(|| errors::argument("a window over memory of one's own has no layout"))?;
        let (layout, extents) = read_layout(bands, replicas, copies).map_err(|what| errors::argument(&what))?;
        let addresses = py.detach(|| addresses_of(&peers));
        source.set_layout(RegionSpec { layout, extents, addresses, grant: Arc::clone(&locked(&self.grant)) });
        for (node, _, _, record) in peers {
            let record = record.map(rdma::record).transpose()?;
            source.set_upgrade(&node, upgrade(self.near.as_ref(), record, self.spin));
        }
        Ok(())
    }

    /// Whether no request uses an earlier layout any more, and new lenders know of writes that are not flushed.
    fn is_settled(&self, py: Python<'_>) -> PyResult<bool> {
        let Some(source) = self.source() else { return Ok(true) };
        let pager = self.pager()?;
        Ok(py.detach(|| pager.tell_newcomers(clock::now() + SETTLE_DEADLINE)) && source.is_settled())
    }

    /// Whether all known lenders of a page have failed since the last call. A newer layout may name others.
    fn take_failing(&self) -> bool {
        self.source().is_some_and(|source| source.take_failing())
    }

    /// For each extent, by index: how many reads its lenders answered, how many were timed, and their microseconds.
    fn heat(&self) -> Vec<(u64, u64, u64)> {
        self.source().map_or_else(Vec::new, |source| source.heat())
    }

    /// The lenders that refused pages since the last call.
    fn take_refusing(&self) -> PyResult<Vec<String>> {
        Ok(self.pager()?.take_refusing())
    }

    fn set_peer(&self, py: Python<'_>, node_id: &str, host: &str, port: u16, rdma: Option<PyRecord>) -> PyResult<()> {
        let record = rdma.map(rdma::record).transpose()?;
        let address = py.detach(|| resolve(node_id, host, port))?;
        match &self.homes {
            Homes::Region(source) => {
                let source = locked(source);
                source.set_address(node_id, address);
                source.set_upgrade(node_id, upgrade(self.near.as_ref(), record, self.spin));
            }
            Homes::Claimed { source, .. } => {
                source.set_peer(node_number(node_id)?, address, rdma::upgrade_to_pager(record, self.spin))
            }
        }
        Ok(())
    }

    fn is_near(&self, node_id: &str, incarnation: u64) -> bool {
        self.near.as_ref().is_some_and(|near| near.finds(node_id, incarnation))
    }

    fn stats<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let pager = self.pager()?;
        let stats = fault_stats(py, &pager.statistics())?;
        stats.set_item("budget_bytes", pager.budget_bytes())?;
        let resident = pager.resident_bytes().map_err(errors::pager)?;
        stats.set_item("resident_bytes", resident)?;
        let compressed = pager.compressed();
        stats.set_item("compressed_bytes", compressed.bytes)?;
        stats.set_item("compressed_memory_bytes", compressed.memory_bytes)?;
        let here = resident.saturating_sub(compressed.memory_bytes) + compressed.bytes + pager.shared_bytes();
        stats.set_item("away_bytes", (pager.span().len() as u64).saturating_sub(here))?;
        stats.set_item("shared_bytes", pager.shared_bytes())?;
        stats.set_item("bytes_by_lender", pager.bytes_by_home().into_py_dict(py)?)?;
        let of_neighbours = self.near.iter().flat_map(|near| near.counters().all());
        for (name, count) in pager.counters().all().into_iter().chain(of_neighbours) {
            stats.set_item(name, count)?;
        }
        Ok(stats)
    }

    /// The shared range that the memory is part of.
    fn shared_range(&self) -> PyResult<Option<SharedRange>> {
        Ok(self.pager()?.range().cloned().map(SharedRange))
    }

    fn owner(&self, py: Python<'_>, page: u64) -> PyResult<String> {
        let (directory, _) = self.directory()?;
        check_page(directory, page)?;
        let range = self.pager()?.range().cloned().filter(|_| !directory.is_set(page));
        let owner = py.detach(|| range.map_or_else(|| Ok(directory.entry(page)), |range| range.get_owner(page)));
        Ok(match owner.map_err(errors::pager)? {
            Owner::Unknown => "unknown".to_owned(),
            Owner::Local => "local".to_owned(),
            Owner::Remote(node) => node.to_string(),
        })
    }

    fn claim(&self, py: Python<'_>, page: u64) -> PyResult<bool> {
        let (directory, _) = self.directory()?;
        check_page(directory, page)?;
        let range = self.pager()?.range().cloned().filter(|_| !directory.is_set(page));
        py.detach(|| range.map_or_else(|| Ok(directory.touch(page)), |range| range.claim_page(page)))
            .map_err(errors::pager)
    }

    fn set_owner(&self, py: Python<'_>, page: u64, node_id: Option<&str>) -> PyResult<()> {
        let (directory, own) = self.directory()?;
        check_page(directory, page)?;
        let owner = match node_id.map(node_number).transpose()? {
            None => Owner::Unknown,
            Some(node) if node == own => Owner::Local,
            Some(node) => Owner::Remote(node),
        };
        let range = self.pager()?.range().cloned();
        if !py.detach(|| range.map_or(Ok(false), |range| range.confirm_owner(page, owner))).map_err(errors::pager)? {
            directory.set_entry(page, owner);
        }
        Ok(())
    }

    fn fetch_scattered(&self, py: Python<'_>) -> PyResult<()> {
        let pager = self.pager()?;
        py.detach(|| pager.fetch_scattered());
        Ok(())
    }

    fn page_count(&self) -> PyResult<u64> {
        Ok(self.directory()?.0.page_count())
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        let pager = {
            let mut state = self.state();
            if state.exports() > 0 {
                let message = format!(
                    "{} buffers or arrays still point into this memory; release or delete them before closing it",
                    state.exports()
                );
                return Err(errors::raise("still_exported", &message, &[]));
            }
            if let Some(arrays) = state.arrays.take() {
                arrays.close();
            }
            state.pager.take()
        };
        let Some(pager) = pager else { return Ok(()) };
        py.detach(|| {
            if let Homes::Claimed { node, server, .. } = &self.homes {
                ClaimedPages::withdraw(server.server().store(), *node);
            }
            let closed = pager.close(clock::now() + CLOSE_DEADLINE);
            // Pages may be evicted to their temporary regions until now.
            self.private.iter().for_each(|pages| pages.close());
            closed
        })
        .map_err(errors::pager)
    }
}

impl Window {
    fn over(pager: Pager, homes: Homes, len: usize, writable: bool) -> Self {
        let (base, user_mode_only) = (pager.span().base() as usize, !pager.serves_system_calls());
        let state = Mutex::new(WindowState { pager: Some(Arc::new(pager)), ..WindowState::default() });
        Self {
            state,
            homes,
            base,
            len,
            writable,
            user_mode_only,
            near: None,
            spin: Duration::ZERO,
            options: Options::default(),
            grant: Mutex::new(Arc::default()),
            private: None,
            is_used: Arc::default(),
            is_read_only: AtomicBool::new(!writable),
        }
    }

    fn state(&self) -> MutexGuard<'_, WindowState> {
        self.state.lock_unpoisoned()
    }

    /// The object that a new buffer must keep alive.
    fn keeper(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        let reference = self.state().keeper.as_ref().map(|keeper| keeper.clone_ref(py));
        let keeper = reference.map(|reference| reference.call0(py)).transpose()?;
        Ok(keeper.filter(|keeper| !keeper.is_none(py)))
    }

    pub(crate) fn pager(&self) -> PyResult<Arc<Pager>> {
        self.state().pager.clone().ok_or_else(|| errors::raise("closed", "the window was closed", &[]))
    }

    /// The source of a region's pages; `None` for memory that was claimed.
    fn source(&self) -> Option<Arc<RegionSource>> {
        let Homes::Region(source) = &self.homes else { return None };
        Some(Arc::clone(&locked(source)))
    }

    fn directory(&self) -> PyResult<(&Arc<PageDirectory>, u32)> {
        match &self.homes {
            Homes::Claimed { directory, node, .. } => Ok((directory, *node)),
            Homes::Region(_) => {
                Err(errors::argument("a region's pages have no owner; its layout determines where they are stored"))
            }
        }
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        // An export keeps the object alive, so there is none. A window that was never closed stops being served here.
        if let (Some(_), Homes::Claimed { node, server, .. }) = (&self.state().pager, &self.homes) {
            ClaimedPages::withdraw(server.server().store(), *node);
        }
        if let Some(pages) = &self.private {
            drop(self.state().pager.take());
            pages.close();
        }
    }
}

/// Locks the mutex. No lock of a window is held across a fork, because all are taken by threads that hold the GIL, as
/// does the thread that forks.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock_unpoisoned()
}

fn whole_pages(size_bytes: u64) -> PyResult<u64> {
    size_bytes
        .checked_next_multiple_of(PAGE_BYTES as u64)
        .filter(|bytes| *bytes > 0)
        .ok_or_else(|| errors::argument("size_bytes must be at least 1 and fit this machine"))
}

/// The statistics of faults that windows and guests have in common.
pub fn fault_stats<'py>(py: Python<'py>, snapshot: &Snapshot) -> PyResult<Bound<'py, PyDict>> {
    let stats = PyDict::new(py);
    stats.set_item("local_faults", snapshot.local_faults)?;
    stats.set_item("remote_faults", snapshot.remote_faults)?;
    stats.set_item("median_latency_us", snapshot.median_us())?;
    stats.set_item("p99_latency_us", snapshot.p99_us())?;
    stats.set_item("remote_miss_ratio", snapshot.remote_miss_ratio())?;
    for (prefix, distribution) in [("local", &snapshot.local), ("remote", &snapshot.remote)] {
        stats.set_item(format!("{prefix}_median_latency_us"), distribution.median_us())?;
        stats.set_item(format!("{prefix}_p99_latency_us"), distribution.p99_us())?;
        stats.set_item(format!("{prefix}_histogram"), distribution.counted())?;
    }
    Ok(stats)
}
