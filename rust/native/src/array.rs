//! `ArrayAccess` and `ArrayChannel` for Python.

use std::sync::{Arc, Mutex};

use pyo3::prelude::*;
use weft_engine::IpcUpgrade;
use weft_sys::clock::now_ms;
use weft_sys::fork::Process;
use weft_sys::lock::MutexExt;
use weft_transport::{
    self as transport, ArrayError, Axis, BandRecord, GREET_DEADLINE, LenderRecord, RegionSpec, Selection, Unconfirmed,
};

use crate::buffer::Held;
use crate::connection::{SPIN_US, connect_options, identity};
use crate::host_names::addresses_of;
use crate::lender_transports::{PyPeer, upgrade};
use crate::{errors, interrupt, rdma};

/// A base offset, the axes, and the bytes of each run. An axis is a count and a stride, or a buffer of `int64` offsets.
type PySelection<'py> = (u64, Vec<Bound<'py, PyAny>>, u64);

/// A grant for an array, with its layout.
#[pyclass(frozen, module = "weft._native")]
pub struct ArrayAccess {
    pub access: Arc<transport::ArrayAccess>,
    process: Process,
}

#[pymethods]
impl ArrayAccess {
    /// If `near`, lenders on this host are read through shared memory. Reads prefer replicas on other than the `avoided`
    /// lenders. With `extent`, the layout describes only the extent of that index, for its first replica.
    #[new]
    #[pyo3(signature = (*, bands, replicas, copies, peers, near, grant, is_sealed, cluster_id, secret, name, incarnation, avoided=Vec::new(), extent=None))]
    #[expect(clippy::too_many_arguments, reason = "keyword-only in Python, where each has its name")]
    fn new(
        py: Python<'_>,
        bands: Vec<BandRecord>,
        replicas: Vec<LenderRecord>,
        copies: Vec<LenderRecord>,
        peers: Vec<PyPeer>,
        near: bool,
        grant: &[u8],
        is_sealed: bool,
        cluster_id: &[u8],
        secret: &[u8],
        name: String,
        incarnation: u64,
        avoided: Vec<String>,
        extent: Option<u32>,
    ) -> PyResult<Self> {
        let identity = Arc::new(identity(cluster_id, secret, name, incarnation)?);
        let (layout, extents) =
            transport::read_layout(bands, replicas, copies).map_err(|what| errors::argument(&what))?;
        let spec = RegionSpec { layout, extents, addresses: py.detach(|| addresses_of(&peers)), grant: grant.into() };
        // Connecting has several round trips, which are long on a link that other hosts keep busy.
        let options = connect_options(None, SPIN_US, GREET_DEADLINE);
        let near = near.then(|| IpcUpgrade::new(Arc::clone(&identity), now_ms, None).ok()).flatten();
        let access = match extent {
            Some(index) => transport::ArrayAccess::of_extent(index, spec, &identity, &options),
            None => transport::ArrayAccess::new(spec, is_sealed, &identity, &options),
        };
        access.avoid(&avoided);
        for (node, _, _, record) in peers {
            access.set_upgrade(&node, upgrade(near.as_ref(), record.map(rdma::record).transpose()?, options.spin));
        }
        Ok(Self { access: Arc::new(access), process: Process::this() })
    }
}

impl Drop for ArrayAccess {
    fn drop(&mut self) {
        if !self.process.is_this() {
            // Dropping it would wait for a thread of the parent, and end the parent's RDMA sessions.
            std::mem::forget(Arc::clone(&self.access));
        }
    }
}

/// Connections to an array's lenders, for one thread at a time. An error has the facts `node` and `extent`, and
/// `errno` if a system error is behind it.
#[pyclass(frozen, module = "weft._native")]
pub struct ArrayChannel {
    channel: Mutex<transport::ArrayChannel>,
    process: Process,
}

#[pymethods]
impl ArrayChannel {
    #[new]
    fn new() -> Self {
        Self {
            channel: Mutex::new(transport::ArrayChannel::stopped_by(interrupt::interrupted)),
            process: Process::this(),
        }
    }

    /// Returns the homes that have not confirmed the grant, each with its lender and extent. The bytes are valid if there are none.
    fn read(
        &self,
        access: &ArrayAccess,
        selection: PySelection<'_>,
        start: u64,
        into: &Bound<'_, PyAny>,
    ) -> PyResult<Vec<(usize, String, u32)>> {
        let buffer = Held::writable(into)?;
        let span = buffer.span();
        let Unconfirmed(homes) = self.transfer(into.py(), selection, |channel, selection| {
            channel.read(&access.access, selection, start, span)
        })?;
        let named = |home| (home, access.access.lender_name(home).to_string(), access.access.extent_index(home));
        Ok(homes.into_iter().map(named).collect())
    }

    fn confirm(&self, py: Python<'_>, access: &ArrayAccess, homes: Vec<usize>) -> PyResult<()> {
        self.run(py, |channel| channel.confirm(&access.access, &Unconfirmed(homes)))
    }

    fn write(
        &self,
        access: &ArrayAccess,
        selection: PySelection<'_>,
        start: u64,
        data: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let buffer = Held::readable(data)?;
        let span = buffer.span();
        self.transfer(data.py(), selection, |channel, selection| channel.write(&access.access, selection, start, span))
    }

    /// Sets each selected byte at the region's offset `o` to `pattern[o % 8]`.
    fn fill(
        &self,
        py: Python<'_>,
        access: &ArrayAccess,
        selection: PySelection<'_>,
        start: u64,
        length: u64,
        pattern: &[u8],
    ) -> PyResult<()> {
        let pattern = pattern.try_into().map_err(|_| errors::argument("a pattern must have 8 bytes"))?;
        self.transfer(py, selection, |channel, selection| {
            channel.fill(&access.access, selection, (start, length), pattern)
        })
    }

    /// Whether the last write or fill may have stored a byte, even if it failed.
    #[getter]
    fn may_have_stored(&self) -> bool {
        self.channel.lock_unpoisoned().may_have_stored()
    }

    /// None if no length is `announced`, and a replica of the extent is unresponsive.
    fn exchange_length(
        &self,
        py: Python<'_>,
        access: &ArrayAccess,
        extent: usize,
        announced: Option<u64>,
    ) -> PyResult<Option<u64>> {
        self.run(py, |channel| channel.exchange_length(&access.access, extent, announced))
    }

    fn unequal_stripes(&self, py: Python<'_>, access: &ArrayAccess, stripes: Vec<u64>) -> PyResult<Vec<u64>> {
        self.run(py, |channel| channel.unequal_stripes(&access.access, &stripes))
    }
}

impl ArrayChannel {
    fn transfer<T: Send>(
        &self,
        py: Python<'_>,
        (base, axes, run_bytes): PySelection<'_>,
        operation: impl FnOnce(&mut transport::ArrayChannel, Selection<'_>) -> Result<T, ArrayError> + Send,
    ) -> PyResult<T> {
        let held = axes.iter().map(HeldAxis::of).collect::<PyResult<Vec<_>>>()?;
        let axes: Vec<_> = held.iter().map(HeldAxis::axis).collect();
        self.run(py, |channel| operation(channel, Selection { base, axes: &axes, run_bytes }))
    }

    pub fn run<T: Send>(
        &self,
        py: Python<'_>,
        operation: impl FnOnce(&mut transport::ArrayChannel) -> Result<T, ArrayError> + Send,
    ) -> PyResult<T> {
        if !self.process.is_this() {
            return Err(errors::argument("these connections belong to the parent process; index the array again"));
        }
        let result = py.detach(|| operation(&mut self.channel.lock_unpoisoned()));
        interrupt::answer(Ok(()))?;
        result.map_err(|error| match error {
            ArrayError::OutOfRange => errors::argument("the selection does not fit the region or the buffer"),
            ArrayError::Stopped => unreachable!("only an exception of a signal handler stops it"),
            ArrayError::Lender { extent, cause } => {
                let mut facts = vec![("node", cause.node), ("extent", extent.to_string())];
                facts.extend(cause.errno.map(|number| ("errno", number.to_string())));
                errors::raise(cause.code, &cause.detail, &facts)
            }
        })
    }
}

impl Drop for ArrayChannel {
    fn drop(&mut self) {
        if !self.process.is_this() {
            // Shutting the sockets down would also end the parent's connections.
            std::mem::forget(std::mem::take(&mut self.channel));
        }
    }
}

enum HeldAxis {
    Strided(u64, i64),
    Listed(Held),
}

impl HeldAxis {
    fn of(axis: &Bound<'_, PyAny>) -> PyResult<Self> {
        if axis.is_instance_of::<pyo3::types::PyTuple>() {
            return axis.extract().map(|(count, stride)| Self::Strided(count, stride));
        }
        Held::readable(axis).map(Self::Listed)
    }

    fn axis(&self) -> Axis<'_> {
        match self {
            Self::Strided(count, stride) => Axis::Strided { count: *count, stride: *stride },
            Self::Listed(offsets) => Axis::Listed(offsets.bytes().as_chunks().0),
        }
    }
}
