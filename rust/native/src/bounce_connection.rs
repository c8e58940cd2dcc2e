//! `BounceConnection`, the connection of a `GpuReader`: ordinary reads, staged in a buffer that a GPU gathers from.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Mapping, PAGE_BYTES, Span};
use weft_transport::{Lane, Request, TcpLane, TransportError};
use weft_unpack::{Block, Ends, Fragment, SLICE_BYTES_MAX};
use weft_wire::{Flags, Header, Kind, open_request};

use crate::buffer::Held;
use crate::connection::{connect_options, deadline, identity};
use crate::errors;
use crate::host_names::resolve;
use crate::number::Timeout;
use crate::peer::Advert;
use crate::unpack::UnpackBlock;

/// Largest bounce buffer for one connection, which bounds its share of the machine's memory.
const BOUNCE_BYTES_MAX: usize = 1 << 30;
/// Parts of the buffer, so that one is read while the GPU gathers the others.
const SLOTS: u64 = 4;

/// A connection whose answers arrive in a bounce buffer, from which the caller gathers them.
#[pyclass(frozen, module = "weft._native")]
pub struct BounceConnection {
    state: Mutex<State>,
    bounce: Mapping,
}

struct State {
    lane: TcpLane,
    /// The buffer of the read that was begun, and the bytes of it that were not taken yet.
    handle: u64,
    remaining: Range<u64>,
    /// The numbers of the slots that the caller holds.
    held: Range<u64>,
}

impl State {
    fn read(&mut self, handle: u64, offset: u64, into: Span, deadline: Instant) -> Result<(), TransportError> {
        let header = Header { handle, offset, length: into.len() as u64, ..Header::new(Kind::Read, 0) };
        self.lane.post(Request { header, ranges: &[], payload: &[] }, deadline)?;
        let reply = self.lane.begin(&[into], deadline)?;
        if reply.header.flags.has(Flags::ZERO) {
            weft_transport::zero(into);
            return Ok(());
        }
        self.lane.fill(&[into], reply.filled, reply.bytes(), deadline).map(drop)
    }
}

impl BounceConnection {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock_unpoisoned()
    }

    fn with<T: Send>(
        &self,
        py: Python<'_>,
        work: impl FnOnce(&mut State) -> Result<T, TransportError> + Send,
    ) -> PyResult<T> {
        py.detach(|| work(&mut self.state())).map_err(errors::transport)
    }
}

#[pymethods]
impl BounceConnection {
    #[new]
    #[pyo3(signature = (*, host, port, cluster_id, secret, name, incarnation, congestion=None, spin_us=50, bounce_bytes=2 << 20, shuffle=None, timeout_ms=2000))]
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
        shuffle: Option<u64>,
        timeout_ms: u64,
    ) -> PyResult<Self> {
        // Released programs pass it. It chose the order of the buffer's pages, which no result depends on.
        let _ = shuffle;
        if bounce_bytes == 0 || !bounce_bytes.is_multiple_of(PAGE_BYTES) || bounce_bytes > BOUNCE_BYTES_MAX {
            return Err(errors::argument(&format!(
                "bounce_bytes must be a multiple of {PAGE_BYTES}, at most {BOUNCE_BYTES_MAX}; it is {bounce_bytes}"
            )));
        }
        let identity = identity(cluster_id, secret, name, incarnation)?;
        let options = connect_options(congestion, spin_us, Duration::from_millis(timeout_ms));
        let bounce = Mapping::anonymous(bounce_bytes, true)
            .map_err(|error| errors::system("the bounce buffer could not be mapped", &error))?;
        let label = format!("{host}:{port}");
        py.detach(|| {
            let address = resolve(&label, host, port)?;
            let lane = TcpLane::connect(address, &label, &identity, &options).map_err(errors::transport)?;
            Ok(Self { bounce, state: Mutex::new(State { lane, handle: 0, remaining: 0..0, held: 0..0 }) })
        })
    }

    #[getter]
    fn peer_name(&self) -> String {
        self.state().lane.peer().name.clone()
    }

    #[getter]
    fn bounce_address(&self) -> usize {
        self.bounce.base() as usize
    }

    #[getter]
    fn bounce_bytes(&self) -> usize {
        self.bounce.len()
    }

    #[getter]
    fn remaining(&self) -> u64 {
        let Range { start, end } = self.state().remaining;
        end - start
    }

    #[pyo3(signature = (grant, index, incarnation, timeout_ms=5000))]
    fn open(
        &self,
        py: Python<'_>,
        grant: &[u8],
        index: u32,
        incarnation: u64,
        timeout_ms: u64,
    ) -> PyResult<(u64, u64)> {
        let deadline = clock::now() + Duration::from_millis(timeout_ms);
        let (header, payload) = open_request(index, incarnation, 0, 0, grant);
        self.with(py, |State { lane, .. }| {
            lane.post(Request { header, ranges: &[], payload: &[Span::of_const(&payload)] }, deadline)?;
            let reply = lane.begin(&[], deadline)?;
            Ok((reply.header.handle, reply.header.offset))
        })
    }

    #[pyo3(signature = (advert, timeout_ms=5000))]
    fn open_advert(&self, py: Python<'_>, advert: &Advert, timeout_ms: u64) -> PyResult<(u64, u64)> {
        let right = &advert.right;
        self.open(py, &right.grant, right.index(), right.incarnation, timeout_ms)
    }

    #[pyo3(signature = (handle, offset, into, timeout_ms=None))]
    fn read(
        &self,
        py: Python<'_>,
        handle: u64,
        offset: u64,
        into: &Bound<'_, PyAny>,
        timeout_ms: Option<Timeout>,
    ) -> PyResult<usize> {
        let held = Held::writable(into)?;
        let span = held.span();
        let deadline = deadline(timeout_ms, span.len());
        self.with(py, |state| state.read(handle, offset, span, deadline).map(|()| span.len()))
    }

    #[pyo3(signature = (handle, offset, length, timeout_ms=None))]
    fn begin_read(
        &self,
        py: Python<'_>,
        handle: u64,
        offset: u64,
        length: u64,
        timeout_ms: Option<Timeout>,
    ) -> PyResult<u64> {
        let (deadline, end) = (deadline(timeout_ms, 0), offset.saturating_add(length));
        self.with(py, |state| {
            // Reading the last byte reports an invalid range before any of it is taken.
            let last = &mut [0][..usize::from(length > 0)];
            state.read(handle, end.saturating_sub(1), Span::of(last), deadline)?;
            (state.handle, state.remaining) = (handle, offset..end);
            Ok(length)
        })
    }

    #[pyo3(signature = (at, target_bytes, timeout_ms=None))]
    fn take(
        &self,
        py: Python<'_>,
        at: u64,
        target_bytes: u64,
        timeout_ms: Option<Timeout>,
    ) -> PyResult<Option<(u64, UnpackBlock)>> {
        let (deadline, bounce_bytes) = (deadline(timeout_ms, 0), self.bounce.len() as u64);
        self.with(py, |state| {
            let (slot, Range { start, end }) = (state.held.end, state.remaining.clone());
            if start == end || slot - state.held.start == SLOTS {
                return Ok(None);
            }
            let slot_bytes = (bounce_bytes / SLOTS).min(SLICE_BYTES_MAX);
            let (source, length) = (slot % SLOTS * slot_bytes, slot_bytes.min(end - start));
            let fragment = Fragment { source: source as u32, length: length as u32, target: at };
            let block = Block::new(Ends { bounce_bytes, target_bytes }, vec![fragment])
                .map_err(|error| TransportError::BadArgument(error.to_string()))?;
            let into = self.bounce.span().part(source as usize, length as usize).expect("the block is valid");
            state.read(state.handle, start, into, deadline)?;
            state.remaining.start += length;
            state.held.end += 1;
            Ok(Some((slot, UnpackBlock { block })))
        })
    }

    fn give_back(&self, py: Python<'_>, slot: u64) -> PyResult<()> {
        self.with(py, |State { held, .. }| {
            let reason = match slot {
                _ if !held.contains(&slot) => format!("slot {slot} was released twice, or never taken"),
                _ if slot > held.start => {
                    format!("release slots in the order they were acquired; {} is next", held.start)
                }
                _ => {
                    held.start += 1;
                    return Ok(());
                }
            };
            Err(TransportError::BadArgument(reason))
        })
    }

    fn close(&self, py: Python<'_>) {
        py.detach(|| self.state().lane.close());
    }
}
