//! `BounceConnection`, the connection of a `GpuReader`: blocking TCP reads into the memory of the host or of a GPU.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use weft_cuda::{Copying, STAGED_BYTES, Staged};
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{PAGE_BYTES, Span};
use weft_transport::{Lane, Request, TcpLane, TransportError};
use weft_wire::{Flags, Header, Kind, open_request};

use crate::buffer::Held;
use crate::connection::{connect_options, deadline, identity};
use crate::errors;
use crate::gpu::{self, GpuBuffer};
use crate::host_names::resolve;
use crate::number::Timeout;
use crate::peer::Advert;

const BOUNCE_BYTES_MAX: usize = 1 << 30;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection for blocking reads. Bytes for a GPU pass through pinned buffers, as in the transfers of an endpoint.
#[pyclass(frozen, module = "weft._native")]
pub struct BounceConnection {
    lane: Mutex<TcpLane>,
    /// The most bytes for a GPU that one request asks for.
    #[pyo3(get)]
    bounce_bytes: usize,
}

fn read(lane: &mut TcpLane, handle: u64, offset: u64, into: Span, deadline: Instant) -> Result<(), TransportError> {
    let header = Header { handle, offset, length: into.len() as u64, ..Header::new(Kind::Read, 0) };
    lane.post(Request { header, ranges: &[], payload: &[] }, deadline)?;
    let reply = lane.begin(&[into], deadline)?;
    if reply.header.flags.has(Flags::ZERO) {
        weft_transport::zero(into);
        return Ok(());
    }
    lane.fill(&[into], reply.filled, reply.bytes(), deadline).map(drop)
}

fn duration_of(timeout: Option<&Bound<'_, PyAny>>, default: Duration) -> PyResult<Duration> {
    Ok(Timeout::of_seconds(timeout)?.map_or(default, |timeout| timeout.0))
}

impl BounceConnection {
    /// The GPU copies each piece while the next one arrives.
    fn read_to_gpu(&self, handle: u64, offset: u64, target: Span, deadline: Instant) -> PyResult<()> {
        let lane = &mut *self.lane.lock_unpoisoned();
        // Reading the last byte reports an invalid range before the target changes.
        let last = offset.saturating_add(target.len() as u64).saturating_sub(1);
        read(lane, handle, last, Span::of(&mut [0][..target.len().min(1)]), deadline).map_err(errors::transport)?;
        weft_cuda::wait_until_ready(target, deadline, || false)
            .map_err(|error| errors::raise("timed_out", &error.to_string(), &[]))?;

        let piece_bytes = self.bounce_bytes.min(STAGED_BYTES);
        let mut copying: Option<Copying> = None;
        for at in (0..target.len()).step_by(piece_bytes) {
            let piece = target.part(at, piece_bytes.min(target.len() - at)).expect("inside the target");
            let staged = Staged::take().map_err(gpu::refused)?;
            let into = staged.space().part(0, piece.len()).expect("a piece fits");
            let received = read(lane, handle, offset + at as u64, into, deadline);
            copying.take().map(|mut copying| copying.wait()).transpose().map_err(gpu::refused)?;
            received.map_err(errors::transport)?;
            copying = Some(staged.scatter(&[piece]).map_err(gpu::refused)?);
        }
        copying.map_or(Ok(()), |mut copying| copying.wait()).map_err(gpu::refused)
    }
}

#[pymethods]
impl BounceConnection {
    #[new]
    #[pyo3(signature = (*, host, port, cluster_id, secret, name, incarnation, congestion=None, spin_us=50, bounce_bytes=2 << 20, timeout=None))]
    #[expect(clippy::too_many_arguments, reason = "keyword-only in Python, where each has its name")]
    fn new(
        py: Python<'_>,
        host: &str,
        port: u16,
        cluster_id: &[u8],
        secret: &[u8],
        name: String,
        incarnation: u64,
        congestion: Option<String>,
        spin_us: u64,
        bounce_bytes: usize,
        timeout: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Self> {
        if bounce_bytes == 0 || !bounce_bytes.is_multiple_of(PAGE_BYTES) || bounce_bytes > BOUNCE_BYTES_MAX {
            return Err(errors::argument(&format!(
                "bounce_bytes must be a multiple of {PAGE_BYTES}, at most {BOUNCE_BYTES_MAX}; it is {bounce_bytes}"
            )));
        }
        let identity = identity(cluster_id, secret, name, incarnation)?;
        let options = connect_options(congestion, spin_us, duration_of(timeout, CONNECT_TIMEOUT)?);
        let label = format!("{host}:{port}");
        py.detach(|| {
            let address = resolve(&label, host, port)?;
            let lane = TcpLane::connect(address, &label, &identity, &options).map_err(errors::transport)?;
            Ok(Self { lane: Mutex::new(lane), bounce_bytes })
        })
    }

    #[getter]
    fn peer_name(&self) -> String {
        self.lane.lock_unpoisoned().peer().name.clone()
    }

    #[pyo3(signature = (grant, index, incarnation, *, timeout=None))]
    fn open(
        &self,
        py: Python<'_>,
        grant: &[u8],
        index: u32,
        incarnation: u64,
        timeout: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<(u64, u64)> {
        let deadline = clock::now() + duration_of(timeout, OPEN_TIMEOUT)?;
        let (header, payload) = open_request(index, incarnation, 0, 0, grant);
        py.detach(|| {
            let mut lane = self.lane.lock_unpoisoned();
            lane.post(Request { header, ranges: &[], payload: &[Span::of_const(&payload)] }, deadline)?;
            let reply = lane.begin(&[], deadline)?;
            Ok((reply.header.handle, reply.header.offset))
        })
        .map_err(errors::transport)
    }

    #[pyo3(signature = (advert, *, timeout=None))]
    fn open_advert(&self, py: Python<'_>, advert: &Advert, timeout: Option<&Bound<'_, PyAny>>) -> PyResult<(u64, u64)> {
        let right = &advert.right;
        self.open(py, &right.grant, right.index(), right.incarnation, timeout)
    }

    #[pyo3(signature = (handle, offset, into, *, timeout=None))]
    fn read(
        &self,
        py: Python<'_>,
        handle: u64,
        offset: u64,
        into: &Bound<'_, PyAny>,
        timeout: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<usize> {
        let timeout = Timeout::of_seconds(timeout)?;
        if let Ok(buffer) = into.cast::<GpuBuffer>() {
            if buffer.get().read_only {
                return Err(errors::argument("the target is read-only; pass writable memory"));
            }
            let span = buffer.get().memory.span();
            py.detach(|| self.read_to_gpu(handle, offset, span, deadline(timeout, span.len())))?;
            return Ok(span.len());
        }
        let held = Held::writable(into)?;
        let span = held.span();
        py.detach(|| read(&mut self.lane.lock_unpoisoned(), handle, offset, span, deadline(timeout, span.len())))
            .map_err(errors::transport)?;
        Ok(span.len())
    }

    fn close(&self, py: Python<'_>) {
        py.detach(|| self.lane.lock_unpoisoned().close());
    }
}
