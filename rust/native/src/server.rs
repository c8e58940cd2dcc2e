//! `Server`: the memory that this machine lends, for Python.

use std::os::fd::{AsRawFd, RawFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use weft_engine::Endpoint as Engine;
use weft_sys::parcel::Unpacking;
use weft_transport::{Extent, Store, Ticket};
use weft_wire::{Forwarding, Refusal, STRIPE_BYTES};

use crate::array::{ArrayAccess, ArrayChannel};
use crate::buffer::Held;
use crate::endpoint::Endpoint;
use crate::errors;

/// Lends extents and receives messages, on an endpoint that keeps its messages.
#[pyclass(frozen, module = "weft._native")]
pub struct Server {
    pub engine: Arc<Engine>,
    /// Keeps the endpoint alive, which ends with its last reference.
    endpoint: Py<Endpoint>,
    /// The memory that extents and caches may take together.
    lendable_bytes: AtomicU64,
}

#[pymethods]
impl Server {
    #[new]
    fn new(endpoint: Bound<'_, Endpoint>) -> Self {
        let engine = Arc::clone(&endpoint.get().engine);
        Self { engine, endpoint: endpoint.unbind(), lendable_bytes: AtomicU64::new(0) }
    }

    /// Lets processes on this host map and read the extents too.
    fn lend_near(&self, py: Python<'_>) -> PyResult<()> {
        py.detach(|| self.engine.lend_by_ipc()).map_err(errors::failure)
    }

    /// Stops serving over every transport, and describes the extents for a successor. Returns the listening socket, the
    /// description and its files. The descriptors stay this server's.
    fn pause<'py>(&self, py: Python<'py>) -> PyResult<(RawFd, Bound<'py, PyBytes>, Vec<RawFd>)> {
        let paused = py.detach(|| {
            self.engine.stop_lending_by_ipc();
            self.engine.drop_rdma();
            self.engine.server().pause().map(|listener| (listener, self.store().pack()))
        });
        let (listener, parcel) = paused.ok_or_else(|| errors::argument("the server is closed"))?;
        if parcel.data_bytes > weft_sys::parcel::DATA_BYTES_MAX {
            return Err(errors::argument(&format!(
                "{} MiB of undo logs are in memory, because the data directory's disk is full or slow; try again when \
                 the writers have flushed",
                parcel.data_bytes >> 20
            )));
        }
        Ok((listener.as_raw_fd(), PyBytes::new(py, &parcel.content), parcel.files))
    }

    /// Adds the extents that a predecessor's `pause` has described. The descriptors stay the caller's.
    fn inherit(&self, py: Python<'_>, content: &[u8], files: Vec<RawFd>) -> PyResult<()> {
        py.detach(|| self.store().unpack(Unpacking::new(content, &files)))
            .map_err(|error| errors::system("the extents of the running node cannot be mapped", &error))
    }

    /// Serves over TCP, after `pause` or `inherit`.
    fn resume(&self) -> PyResult<()> {
        self.store().thaw();
        self.engine.server().resume().map_err(|error| errors::system("the server cannot be started", &error))
    }

    /// About how much inherited memory is still missing from this process's resident size.
    #[staticmethod]
    fn unmapped_bytes() -> u64 {
        weft_sys::promised_memory::unmapped_bytes()
    }

    /// Sets the folder on whose disk the earlier content of extents is kept until their writers flush.
    fn keep_undo_in(&self, folder: PathBuf) {
        self.store().keep_undo_in(folder);
    }

    /// Sets the folder on whose disk the kernel may move the pages of later extents.
    fn keep_extents_in(&self, folder: PathBuf) -> PyResult<()> {
        Ok(self.store().keep_extents_in(folder)?)
    }

    /// Lets later extents spill to the disk of this folder while the machine's programs need the memory.
    fn spill_to(&self, folder: PathBuf) -> PyResult<()> {
        Ok(self.store().spill_to(folder)?)
    }

    /// The bytes that are on the disk now, and why extents cannot go there.
    fn spill_report(&self) -> (u64, Option<String>) {
        let report = self.store().spill_report();
        (report.spilled_bytes, report.error.map(|trouble| trouble.message))
    }

    /// Why extents cannot go to the disk, in one word: `full`, `failed`, `unsuitable` or `off`.
    fn spill_obstacle(&self) -> Option<&'static str> {
        self.store().spill_report().error.map(|trouble| trouble.kind)
    }

    /// Extents of which the disk has lost a part.
    fn lost_extents(&self) -> Vec<(String, u32)> {
        self.store().lost()
    }

    /// Lets the caches use what the extents leave of this much memory.
    fn set_lendable(&self, py: Python<'_>, lendable_bytes: u64) {
        self.lendable_bytes.store(lendable_bytes, Ordering::Relaxed);
        py.detach(|| self.fit_caches(0));
    }

    /// Removes caches, and frees their memory.
    fn drop_caches(&self, py: Python<'_>, ids: Vec<u64>) {
        py.detach(|| self.store().caches().retain(|id| !ids.contains(&id)));
    }

    /// Evicts blocks until a cache takes at most this much memory.
    fn shrink_cache(&self, py: Python<'_>, id: u64, share_bytes: u64) {
        py.detach(|| self.store().caches().shrink(id, share_bytes));
    }

    /// Frees expired blocks, and returns the memory that the caches no longer need to the kernel.
    fn tidy_caches(&self, py: Python<'_>) {
        py.detach(|| self.store().caches().tidy());
    }

    /// The counts of each cache, by its id.
    fn cache_counts(&self, py: Python<'_>) -> Vec<(u64, [u64; 8])> {
        let counts = py.detach(|| self.store().caches().counts());
        counts.into_iter().map(|(id, counts)| (id, counts.to_array())).collect()
    }

    /// The memory that the caches take.
    fn cache_bytes(&self) -> usize {
        self.store().caches().backed_bytes()
    }

    /// Reserves an extent. The content of a copy comes by `fill_extent`, and ends with `complete_extent`.
    #[pyo3(signature = (region_id, index, size_bytes, generation, *, is_copy))]
    fn reserve(
        &self,
        py: Python<'_>,
        region_id: &str,
        index: u32,
        size_bytes: u64,
        generation: u64,
        is_copy: bool,
    ) -> PyResult<()> {
        self.engine.check_open().map_err(errors::failure)?;
        let reserve = if is_copy { Store::reserve_copy } else { Store::reserve };
        py.detach(|| self.fit_caches(size_bytes));
        py.detach(|| reserve(self.store(), region_id, index, size_bytes, generation)).map_err(errors::refusal)
    }

    /// Reserves the first `small_bytes` of an extent of one stripe.
    #[pyo3(signature = (region_id, index, small_bytes, generation, *, is_copy))]
    fn reserve_small(
        &self,
        py: Python<'_>,
        region_id: &str,
        index: u32,
        small_bytes: u64,
        generation: u64,
        is_copy: bool,
    ) -> PyResult<()> {
        py.detach(|| self.fit_caches(small_bytes));
        py.detach(|| self.store().reserve_small(region_id, index, small_bytes, generation, is_copy))
            .map_err(errors::refusal)
    }

    /// Stores whole pages of another replica, except where a writer has written since.
    fn fill_extent(
        &self,
        py: Python<'_>,
        region_id: &str,
        index: u32,
        offset: u64,
        content: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let held = Held::readable(content)?;
        let (bytes, extent) = (held.bytes(), self.extent(region_id, index)?);
        py.detach(|| extent.fill(offset, bytes)).map_err(errors::refusal)
    }

    /// Records that the extent gets its content from a replica whose last flush was interrupted.
    fn set_torn(&self, region_id: &str, index: u32, mark: u64) -> PyResult<()> {
        self.extent(region_id, index)?.set_torn(mark);
        Ok(())
    }

    /// The extents whose last flush was interrupted, each with the number that replicas of the same content share.
    fn torn_extents(&self) -> Vec<(String, u32, u64)> {
        self.store().torn()
    }

    /// The extent has all its content, and answers reads from now on.
    fn complete_extent(&self, region_id: &str, index: u32) -> PyResult<()> {
        self.extent(region_id, index)?.complete();
        Ok(())
    }

    /// Extents whose content is useless if their writer ends without a flush, because it wrote to them while they were
    /// being copied.
    fn provisional_extents(&self) -> Vec<(String, u32)> {
        self.store().provisional()
    }

    /// Extents whose content is useless, because a writer wrote to them while they were being copied, and then ended
    /// without a flush.
    fn spoiled_extents(&self) -> Vec<(String, u32)> {
        self.store().spoiled()
    }

    /// The next extent with writes to forward. It is not returned again before `forward` has succeeded.
    fn next_backlog(&self, py: Python<'_>, timeout_ms: u64) -> Option<(String, u32)> {
        let extent = py.detach(|| self.engine.server().next_backlog(Duration::from_millis(timeout_ms)))?;
        Some((extent.region_id.to_string(), extent.index))
    }

    /// The extents with writes that their other replicas do not have yet.
    fn extents_with_backlog(&self) -> Vec<(String, u32)> {
        self.store().with_backlog()
    }

    /// Sends an extent's backlog to its followers in the layout of `generation`. False if a writer had a newer layout.
    fn forward(
        &self,
        py: Python<'_>,
        region_id: &str,
        index: u32,
        generation: u64,
        channel: &ArrayChannel,
        access: Option<&ArrayAccess>,
    ) -> PyResult<bool> {
        let Some(extent) = self.store().find(region_id, index) else { return Ok(true) };
        let access = access.map(|access| &*access.access);
        channel.run(py, |channel| self.engine.server().forward(&extent, generation, access.map(|it| (channel, it))))
    }

    /// Adds stripes to an extent's backlog.
    fn forward_again(&self, region_id: &str, index: u32, stripes: Vec<u64>) -> PyResult<()> {
        let extent = self.extent(region_id, index)?;
        if stripes.iter().any(|stripe| *stripe >= extent.size_bytes() / STRIPE_BYTES) {
            return Err(errors::argument("a stripe is outside the extent"));
        }
        stripes.into_iter().for_each(|stripe| self.engine.server().forward_again(&extent, stripe));
        Ok(())
    }

    /// Tells the writers that wait for an extent's backlog which node has not taken it.
    fn fail_writers(&self, region_id: &str, index: u32, node: String, is_timeout: bool, detail: String) {
        if let Some(extent) = self.store().find(region_id, index) {
            self.engine.server().answer_writers(&extent, &Ok(Forwarding::Failed { node, is_timeout, detail }));
        }
    }

    /// Refuses the writers that wait for an extent's backlog.
    fn refuse_writers(&self, region_id: &str, index: u32, code: &str, detail: String) -> PyResult<()> {
        let refusal = Refusal::new(errors::refusal_code(code)?, detail);
        if let Some(extent) = self.store().find(region_id, index) {
            self.engine.server().answer_writers(&extent, &Err(refusal));
        }
        Ok(())
    }

    fn raise_generation(&self, py: Python<'_>, region_id: &str, generation: u64, timeout_ms: u64) -> PyResult<()> {
        self.engine.check_open().map_err(errors::failure)?;
        let timeout = Duration::from_millis(timeout_ms);
        if py.detach(|| self.store().raise_generation(region_id, generation, timeout)) {
            return Ok(());
        }
        Err(errors::raise(
            "timed_out",
            &format!("a request of an older generation of region {region_id} did not finish within {timeout_ms} ms"),
            &[],
        ))
    }

    fn release_extent(&self, py: Python<'_>, region_id: &str, index: u32) {
        py.detach(|| self.store().release(region_id, index));
    }

    fn extents(&self) -> Vec<(String, u32, u64, u64)> {
        self.store().list()
    }

    fn receive_message<'py>(&self, py: Python<'py>, timeout_ms: u64) -> Option<Received<'py>> {
        let message = py.detach(|| self.engine.server().receive_message(Duration::from_millis(timeout_ms)))?;
        let ticket = message.ticket.map(|ticket| (ticket.event_loop, ticket.connection, ticket.request));
        Some((message.sender, message.topic, PyBytes::new(py, &message.payload), ticket))
    }

    fn answer(&self, ticket: PyTicket, data: &[u8]) -> PyResult<()> {
        if data.len() as u64 > weft_wire::MESSAGE_BYTES_MAX {
            return Err(errors::argument("an answer is longer than a message may be"));
        }
        self.engine.server().answer(self::ticket(ticket), Ok(data.to_vec()));
        Ok(())
    }

    fn refuse(&self, ticket: PyTicket, code: &str, detail: String) -> PyResult<()> {
        let code = errors::refusal_code(code)?;
        self.engine.server().answer(self::ticket(ticket), Err(Refusal::new(code, detail)));
        Ok(())
    }

    fn close(&self, py: Python<'_>) {
        self.endpoint.get().close(py);
    }
}

/// Where an answer goes, for Python.
type PyTicket = (usize, u64, u64);
/// Sender, topic, payload, and where the answer goes if the sender expects one.
type Received<'py> = (String, u64, Bound<'py, PyBytes>, Option<PyTicket>);

fn ticket((event_loop, connection, request): PyTicket) -> Ticket {
    Ticket { event_loop, connection, request }
}

impl Server {
    fn store(&self) -> &Store {
        self.engine.server().store()
    }

    fn extent(&self, region_id: &str, index: u32) -> PyResult<Arc<Extent>> {
        let found = self.store().find(region_id, index);
        found.ok_or_else(|| errors::raise("extent_lost", &format!("extent {index} of {region_id} is not held"), &[]))
    }

    /// Limits the caches to what the extents leave, with one of this size that is about to be reserved.
    fn fit_caches(&self, coming_bytes: u64) {
        let store = self.store();
        let held_bytes = coming_bytes + store.held_bytes();
        store.caches().set_limit(self.lendable_bytes.load(Ordering::Relaxed).saturating_sub(held_bytes) as usize);
    }
}
