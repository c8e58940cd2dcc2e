//! `ArrayAccess` and `ArrayChannel` for Python.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use pyo3::prelude::*;
use weft_sys::fork::Process;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_transport::{self as transport, ArrayError, Axis, BandRecord, LenderRecord, RegionSpec, Selection};

use crate::buffer::Held;
use crate::connection::{SPIN_US, connect_options, identity};
use crate::errors;
use crate::host_names::addresses_of;
use crate::lender_transports::PyPeer;

/// Time limit for connecting to a lender.
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);

/// A base offset, the axes, and the bytes of each run. An axis is a count and a stride, or a buffer of `int64` offsets.
type PySelection<'py> = (u64, Vec<Bound<'py, PyAny>>, u64);

/// A grant for an array, with its layout.
#[pyclass(frozen, module = "weft._native")]
pub struct ArrayAccess(Arc<transport::ArrayAccess>);

#[pymethods]
impl ArrayAccess {
    #[new]
    #[pyo3(signature = (*, bands, replicas, copies, peers, grant, is_sealed, cluster_id, secret, name, incarnation))]
    #[expect(clippy::too_many_arguments, reason = "keyword-only in Python, where each has its name")]
    fn new(
        py: Python<'_>,
        bands: Vec<BandRecord>,
        replicas: Vec<LenderRecord>,
        copies: Vec<LenderRecord>,
        peers: Vec<PyPeer>,
        grant: &[u8],
        is_sealed: bool,
        cluster_id: &[u8],
        secret: &[u8],
        name: String,
        incarnation: u64,
    ) -> PyResult<Self> {
        let identity = Arc::new(identity(cluster_id, secret, name, incarnation)?);
        let (layout, extents) =
            transport::read_layout(bands, replicas, copies).map_err(|what| errors::argument(&what))?;
        let spec = RegionSpec { layout, extents, addresses: py.detach(|| addresses_of(&peers)), grant: grant.into() };
        let options = connect_options(None, SPIN_US, CONNECT_DEADLINE);
        Ok(Self(Arc::new(transport::ArrayAccess::new(spec, is_sealed, &identity, &options))))
    }
}

/// Connections to an array's lenders, for one thread at a time. An error has the facts `node` and `extent`.
#[pyclass(frozen, module = "weft._native")]
pub struct ArrayChannel {
    channel: Mutex<transport::ArrayChannel>,
    process: Process,
}

#[pymethods]
impl ArrayChannel {
    #[new]
    fn new() -> Self {
        Self { channel: Mutex::default(), process: Process::this() }
    }

    /// With a `parity`, only the bytes in the extents with an even (0) or odd (1) index.
    #[pyo3(signature = (access, selection, start, into, parity=None))]
    fn read(
        &self,
        access: &ArrayAccess,
        selection: PySelection<'_>,
        start: u64,
        into: &Bound<'_, PyAny>,
        parity: Option<u32>,
    ) -> PyResult<()> {
        self.transfer(into.py(), selection, &Held::writable(into)?, |channel, selection, span| {
            channel.read_extents(&access.0, selection, start, span, |index| parity.is_none_or(|odd| index % 2 == odd))
        })
    }

    fn write(
        &self,
        access: &ArrayAccess,
        selection: PySelection<'_>,
        start: u64,
        data: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        self.transfer(data.py(), selection, &Held::readable(data)?, |channel, selection, span| {
            channel.write(&access.0, selection, start, span)
        })
    }

    fn unequal_stripes(&self, py: Python<'_>, access: &ArrayAccess, stripes: Vec<u64>) -> PyResult<Vec<u64>> {
        self.run(py, |channel| channel.unequal_stripes(&access.0, &stripes))
    }
}

impl ArrayChannel {
    fn transfer(
        &self,
        py: Python<'_>,
        (base, axes, run_bytes): PySelection<'_>,
        buffer: &Held,
        operation: impl FnOnce(&mut transport::ArrayChannel, Selection<'_>, Span) -> Result<(), ArrayError> + Send,
    ) -> PyResult<()> {
        let held = axes.iter().map(HeldAxis::of).collect::<PyResult<Vec<_>>>()?;
        let (axes, span): (Vec<_>, _) = (held.iter().map(HeldAxis::axis).collect(), buffer.span());
        self.run(py, |channel| operation(channel, Selection { base, axes: &axes, run_bytes }, span))
    }

    fn run<T: Send>(
        &self,
        py: Python<'_>,
        operation: impl FnOnce(&mut transport::ArrayChannel) -> Result<T, ArrayError> + Send,
    ) -> PyResult<T> {
        if !self.process.is_this() {
            return Err(errors::argument("these connections belong to the parent process; index the array again"));
        }
        py.detach(|| operation(&mut self.channel.lock_unpoisoned())).map_err(|error| match error {
            ArrayError::OutOfRange => errors::argument("the selection does not fit the region or the buffer"),
            ArrayError::Lender { extent, cause } => errors::raise(
                cause.code,
                &cause.detail,
                &[("node", cause.node.clone()), ("extent", extent.to_string())],
            ),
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
