//! `Peer` and `Advert`: the connection to another endpoint, and access to its memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use pyo3::prelude::*;
use pyo3::types::{PyTuple, PyType};
use weft_engine::{Direction, Facts, Failure, Part, Transfer as Moving};
use weft_sys::memory::Span;
use weft_wire::{Advert as Right, ExtentName};

use crate::buffer::Held;
use crate::connection::{LinkHandle, deadline};
use crate::errors;
use crate::interrupt::answer;
use crate::number::{self, Timeout};
use crate::rdma::{self, PyRecord};
use crate::transfer::{BuffersInUse, Transfer};

/// What two processes learned about each other: same machine, same user, whether this end and the other serve
/// local peers.
pub type PyFacts = (bool, bool, bool, bool);

/// Converts these facts for Python.
pub fn py_facts(facts: Facts) -> PyFacts {
    (facts.same_machine, facts.same_user, facts.answers_here, facts.answers_there)
}

/// A capability for one range of another process's buffer. `encode` serializes it.
#[pyclass(frozen, module = "weft._native")]
pub struct Advert {
    pub right: Arc<Right>,
}

#[pymethods]
impl Advert {
    #[new]
    fn new(data: &[u8]) -> PyResult<Self> {
        let right = Right::decode(data).map_err(|cause| {
            errors::argument(&format!("the advert is malformed: {cause}; pass the output of `encode`"))
        })?;
        Ok(Self { right: Arc::new(right) })
    }

    /// Create a descriptor for a region's extent from an access grant. Such a descriptor cannot be serialized.
    #[staticmethod]
    fn of_extent(region_id: String, index: u32, incarnation: u64, size_bytes: u64, grant: &[u8]) -> PyResult<Self> {
        let number = weft_sys::random::number().map_err(|error| errors::system("no randomness", &error))?;
        let name = ExtentName { region_id, index };
        Ok(Self { right: Arc::new(Right::of_extent(number, name, incarnation, size_bytes, grant.into())) })
    }

    /// Serialize the descriptor. `Advert(data)` deserializes it.
    fn encode(&self) -> PyResult<Vec<u8>> {
        if self.right.extent.is_some() {
            return Err(errors::argument("an extent's advert cannot be serialized; send its grant instead"));
        }
        Ok(self.right.encode())
    }

    fn __reduce__<'py>(slf: &Bound<'py, Self>) -> PyResult<(Bound<'py, PyType>, (Vec<u8>,))> {
        Ok((slf.get_type(), (slf.get().encode()?,)))
    }

    /// The ID of the registered buffer.
    #[getter]
    fn buffer(&self) -> u64 {
        self.right.buffer
    }

    /// The size of the range in bytes.
    #[getter]
    fn size_bytes(&self) -> u64 {
        self.right.size_bytes
    }

    /// Whether the descriptor allows writes.
    #[getter]
    fn writable(&self) -> bool {
        self.right.writable
    }

    /// The name of the endpoint that issued it.
    #[getter]
    fn owner(&self) -> &str {
        &self.right.owner
    }

    /// The instance ID of the issuing process, which changes when it restarts.
    #[getter]
    fn incarnation(&self) -> u64 {
        self.right.incarnation
    }

    /// The signed access token.
    #[getter]
    fn grant(&self) -> &[u8] {
        &self.right.grant
    }
}

/// The connection to another endpoint.
#[pyclass(frozen, module = "weft._native")]
pub struct Peer {
    pub handle: Arc<LinkHandle>,
    pub in_use: Arc<BuffersInUse>,
    /// Keeps the endpoint alive: an endpoint without references ends, but a peer still needs it.
    pub _endpoint: Py<PyAny>,
}

/// A part of the list that `readv` and `writev` take: where its bytes are at the peer, and the buffer here.
type Item<'py> = (PyRef<'py, Advert>, u64, Bound<'py, PyAny>);

impl Peer {
    /// Holds the buffers of a list. Returns its parts, the held buffers and the number of bytes.
    fn vector(direction: Direction, items: &Bound<'_, PyAny>) -> PyResult<(Vec<Part>, Vec<Held>, usize)> {
        let listed =
            items.try_iter().map_err(|_| errors::argument("a vector is a list of (advert, offset, buffer)"))?;
        let count = items.len().unwrap_or_default();
        let (mut parts, mut holds, mut bytes) = (Vec::with_capacity(count), Vec::with_capacity(count), 0usize);
        for item in listed {
            let item = item?;
            let part = item.cast::<PyTuple>().ok().and_then(|part| part.extract().ok());
            let (advert, offset, buffer): Item<'_> = part.ok_or_else(|| {
                let shown = item.repr().map_or_else(|_| "something else".to_owned(), |shown| shown.to_string());
                errors::argument(&format!("part {} is (advert, offset, buffer), not {shown}", parts.len()))
            })?;
            let held = Self::hold(direction, &buffer)?;
            let span = held.span();
            bytes = bytes.saturating_add(span.len());
            parts.push(Self::part(&advert, offset, span));
            holds.push(held);
        }
        Ok((parts, holds, bytes))
    }

    fn hold(direction: Direction, buffer: &Bound<'_, PyAny>) -> PyResult<Held> {
        if direction == Direction::Read { Held::target(buffer) } else { Held::source(buffer) }
    }

    fn part(advert: &Advert, offset: u64, span: Span) -> Part {
        Part { advert: Arc::clone(&advert.right), offset, span }
    }

    fn posted(&self, moving: Result<Arc<Moving>, Failure>, held: Vec<Held>) -> PyResult<Transfer> {
        let moving = moving.map_err(errors::failure)?;
        self.in_use.keep(&moving, held, &self.handle);
        Ok(Transfer { moving, engine: Arc::clone(&self.handle.engine), in_use: Arc::clone(&self.in_use) })
    }

    fn one_now(
        &self,
        py: Python<'_>,
        direction: Direction,
        advert: &Advert,
        offset: u64,
        buffer: &Bound<'_, PyAny>,
        timeout_ms: Option<Timeout>,
    ) -> PyResult<u64> {
        let held = Self::hold(direction, buffer)?;
        let (engine, link) = (&self.handle.engine, &self.handle.link);
        let part = Self::part(advert, offset, held.span());
        // Send the request before releasing the GIL, if that needs no waiting.
        let begun = engine.begin_now(link, direction, &part).map_err(errors::failure)?;
        let until = deadline(timeout_ms, part.span.len());
        answer(py.detach(|| engine.finish_now(link, direction, &part, begun, until)))
    }

    fn many_now(
        &self,
        py: Python<'_>,
        direction: Direction,
        items: &Bound<'_, PyAny>,
        timeout_ms: Option<Timeout>,
    ) -> PyResult<u64> {
        let (parts, _held, bytes) = Self::vector(direction, items)?;
        let until = deadline(timeout_ms, bytes);
        answer(py.detach(|| self.handle.engine.move_now(&self.handle.link, direction, &parts, until)))
    }
}

#[pymethods]
impl Peer {
    #[getter]
    fn name(&self) -> &str {
        &self.handle.link.peer.name
    }

    #[getter]
    fn incarnation(&self) -> u64 {
        self.handle.link.peer.incarnation
    }

    #[getter]
    fn host(&self) -> String {
        self.handle.link.address.ip().to_string()
    }

    #[getter]
    fn port(&self) -> u16 {
        self.handle.link.address.port()
    }

    #[getter]
    fn transport(&self) -> &'static str {
        self.handle.link.transport()
    }

    #[pyo3(signature = (advert, into, *, offset=0, timeout=None))]
    fn read_now(
        &self,
        py: Python<'_>,
        advert: &Advert,
        into: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::offset)] offset: u64,
        timeout: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<u64> {
        self.one_now(py, Direction::Read, advert, offset, into, Timeout::of_seconds(timeout)?)
    }

    #[pyo3(signature = (advert, data, *, offset=0, timeout=None))]
    fn write_now(
        &self,
        py: Python<'_>,
        advert: &Advert,
        data: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::offset)] offset: u64,
        timeout: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<u64> {
        self.one_now(py, Direction::Write, advert, offset, data, Timeout::of_seconds(timeout)?)
    }

    #[pyo3(signature = (items, *, timeout=None))]
    fn readv_now(&self, py: Python<'_>, items: &Bound<'_, PyAny>, timeout: Option<&Bound<'_, PyAny>>) -> PyResult<u64> {
        self.many_now(py, Direction::Read, items, Timeout::of_seconds(timeout)?)
    }

    #[pyo3(signature = (items, *, timeout=None))]
    fn writev_now(
        &self,
        py: Python<'_>,
        items: &Bound<'_, PyAny>,
        timeout: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<u64> {
        self.many_now(py, Direction::Write, items, Timeout::of_seconds(timeout)?)
    }

    /// Begins a read or a write.
    #[pyo3(signature = (advert, buffer, offset, timeout_ms, *, writes))]
    fn post(
        &self,
        advert: &Advert,
        buffer: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::offset)] offset: u64,
        timeout_ms: Option<Timeout>,
        writes: bool,
    ) -> PyResult<Transfer> {
        let direction = if writes { Direction::Write } else { Direction::Read };
        let held = Self::hold(direction, buffer)?;
        let (parts, until) = ([Self::part(advert, offset, held.span())], deadline(timeout_ms, held.span().len()));
        self.posted(self.handle.engine.post(&self.handle.link, direction, &parts, until), vec![held])
    }

    /// Begins many reads or many writes as one transfer.
    #[pyo3(signature = (items, timeout_ms, *, writes))]
    fn post_vector(&self, items: &Bound<'_, PyAny>, timeout_ms: Option<Timeout>, writes: bool) -> PyResult<Transfer> {
        let direction = if writes { Direction::Write } else { Direction::Read };
        let (parts, held, bytes) = Self::vector(direction, items)?;
        self.posted(self.handle.engine.post(&self.handle.link, direction, &parts, deadline(timeout_ms, bytes)), held)
    }

    fn send(
        &self,
        #[pyo3(from_py_with = number::tag)] tag: u64,
        data: &Bound<'_, PyAny>,
        timeout_ms: Option<Timeout>,
    ) -> PyResult<Transfer> {
        let held = Held::source(data)?;
        let span = held.span();
        self.posted(self.handle.engine.send(&self.handle.link, tag, span, deadline(timeout_ms, span.len())), vec![held])
    }

    fn receive(
        &self,
        #[pyo3(from_py_with = number::tag)] tag: u64,
        into: &Bound<'_, PyAny>,
        timeout_ms: Option<Timeout>,
    ) -> PyResult<Transfer> {
        let held = Held::target(into)?;
        let (span, until) = (held.span(), deadline(timeout_ms, held.span().len()));
        self.posted(self.handle.engine.receive(&self.handle.link, tag, span, until), vec![held])
    }

    fn notify(
        &self,
        py: Python<'_>,
        name: &[u8],
        data: &Bound<'_, PyAny>,
        timeout_ms: Option<Timeout>,
    ) -> PyResult<Transfer> {
        let held = Held::source(data)?;
        let until = deadline(timeout_ms, held.span().len());
        let posted = if held.is_on_gpu() {
            py.detach(|| self.handle.engine.notify(&self.handle.link, name, &held.content(until)?, until))
        } else {
            self.handle.engine.notify(&self.handle.link, name, held.bytes(), until)
        };
        self.posted(posted, Vec::new())
    }

    fn ask(
        &self,
        py: Python<'_>,
        topic: u64,
        data: &Bound<'_, PyAny>,
        timeout_ms: Option<Timeout>,
    ) -> PyResult<Vec<u8>> {
        let held = Held::source(data)?;
        let until = deadline(timeout_ms, held.span().len());
        answer(py.detach(|| {
            self.handle.engine.check_here()?;
            self.handle.link.request(topic, &held.content(until)?, until)
        }))
    }

    fn facts(&self) -> PyFacts {
        py_facts(self.handle.engine.facts(&self.handle.link))
    }

    fn take_way(
        &self,
        py: Python<'_>,
        transport: &str,
        timeout_ms: Timeout,
        expected: Option<PyRecord>,
    ) -> PyResult<()> {
        let expected = expected.map(rdma::record).transpose()?;
        py.detach(|| self.handle.engine.use_transport(&self.handle.link, transport, expected, timeout_ms.end()))
            .map_err(errors::failure)
    }

    fn retry_way(&self, py: Python<'_>, timeout_ms: Timeout) -> bool {
        self.handle.engine.check_here().is_ok() && py.detach(|| self.handle.link.retry(timeout_ms.end()))
    }

    #[getter]
    fn wanted(&self) -> &'static str {
        self.handle.link.wanted()
    }

    #[getter]
    fn trouble(&self) -> Option<String> {
        self.handle.link.status().last_error
    }

    #[getter]
    fn moved_bytes(&self) -> BTreeMap<&'static str, u64> {
        self.handle.link.moved.list().into_iter().collect()
    }

    #[getter]
    fn is_closed(&self) -> bool {
        self.handle.link.is_closed()
    }

    fn close(&self) {
        self.handle.engine.disconnect(&self.handle.link);
    }
}
