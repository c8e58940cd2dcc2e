//! `Peer` and `Advert`: the connection to another endpoint, and access to its memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyType};
use weft_engine::{Direction, Facts, Failure, Part, Transfer as Moving};
use weft_sys::clock;
use weft_sys::memory::Span;
use weft_wire::{Advert as Right, ExtentName};

use crate::buffer::Held;
use crate::connection::{LinkHandle, deadline};
use crate::errors;
use crate::interrupt::answer;
use crate::number;
use crate::rdma::{self, PyRecord};
use crate::transfer::{BuffersInUse, Transfer};

/// What two processes learned about each other: same machine, same user, whether this end and the other serve
/// neighbours.
pub type PyFacts = (bool, bool, bool, bool);

/// Converts these facts for Python.
pub fn py_facts(facts: Facts) -> PyFacts {
    (facts.same_machine, facts.same_user, facts.answers_here, facts.answers_there)
}

/// The right to access one range of another process's buffer, which can be passed on as bytes.
#[pyclass(frozen, module = "weft._native")]
pub struct Advert {
    pub right: Arc<Right>,
}

#[pymethods]
impl Advert {
    #[new]
    fn new(data: &[u8]) -> PyResult<Self> {
        let right = Right::decode(data)
            .map_err(|cause| errors::argument(&format!("the advert is malformed: {cause}; pass what `encode` gave")))?;
        Ok(Self { right: Arc::new(right) })
    }

    #[staticmethod]
    fn of_extent(region_id: String, index: u32, incarnation: u64, size_bytes: u64, grant: &[u8]) -> PyResult<Self> {
        let number = weft_sys::random::number().map_err(|error| errors::system("no randomness", &error))?;
        let name = ExtentName { region_id, index };
        Ok(Self { right: Arc::new(Right::of_extent(number, name, incarnation, size_bytes, grant.into())) })
    }

    fn encode<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        if self.right.extent.is_some() {
            return Err(errors::argument(
                "the advert of an extent cannot be passed on; pass on the grant from which it was made",
            ));
        }
        Ok(PyBytes::new(py, &self.right.encode()))
    }

    fn __reduce__<'py>(slf: &Bound<'py, Self>) -> PyResult<(Bound<'py, PyType>, (Bound<'py, PyBytes>,))> {
        Ok((slf.get_type(), (slf.get().encode(slf.py())?,)))
    }

    #[getter]
    fn buffer(&self) -> u64 {
        self.right.buffer
    }

    #[getter]
    fn size_bytes(&self) -> u64 {
        self.right.size_bytes
    }

    #[getter]
    fn writable(&self) -> bool {
        self.right.writable
    }

    #[getter]
    fn owner(&self) -> &str {
        &self.right.owner
    }

    #[getter]
    fn incarnation(&self) -> u64 {
        self.right.incarnation
    }

    #[getter]
    fn grant<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, &self.right.grant)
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

impl Peer {
    pub fn hold(direction: Direction, buffer: &Bound<'_, PyAny>) -> PyResult<Held> {
        if direction == Direction::Read { Held::target(buffer) } else { Held::source(buffer) }
    }

    pub fn part(advert: &Advert, offset: u64, span: Span) -> Part {
        Part { advert: Arc::clone(&advert.right), offset, span }
    }

    fn now(&self, py: Python<'_>, direction: Direction, parts: &[Part], until: Instant) -> PyResult<u64> {
        answer(py.detach(|| self.handle.engine.move_now(&self.handle.link, direction, parts, until)))
    }

    fn posted(&self, moving: Result<Arc<Moving>, Failure>, held: Vec<Held>) -> PyResult<Transfer> {
        let moving = moving.map_err(|failure| errors::failure(&failure))?;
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
        timeout_ms: Option<u64>,
    ) -> PyResult<u64> {
        let held = Self::hold(direction, buffer)?;
        let (engine, link) = (&self.handle.engine, &self.handle.link);
        let part = Self::part(advert, offset, held.span());
        // Send the request before releasing the GIL, if that needs no waiting.
        let begun = engine.begin_now(link, direction, &part).map_err(|failure| errors::failure(&failure))?;
        let until = deadline(timeout_ms, part.span.len());
        answer(py.detach(|| engine.finish_now(link, direction, &part, begun, until)))
    }

    fn one_posted(
        &self,
        direction: Direction,
        advert: &Advert,
        offset: u64,
        buffer: &Bound<'_, PyAny>,
        timeout_ms: Option<u64>,
    ) -> PyResult<Transfer> {
        let held = Self::hold(direction, buffer)?;
        let span = held.span();
        let until = deadline(timeout_ms, span.len());
        let moving = self.handle.engine.post(&self.handle.link, direction, &[Self::part(advert, offset, span)], until);
        self.posted(moving, vec![held])
    }

    fn many_now(
        &self,
        py: Python<'_>,
        direction: Direction,
        items: &Bound<'_, PyAny>,
        timeout_ms: Option<u64>,
    ) -> PyResult<u64> {
        let (parts, _held, bytes) = Self::vector(direction, items)?;
        self.now(py, direction, &parts, deadline(timeout_ms, bytes))
    }

    fn many_posted(
        &self,
        direction: Direction,
        items: &Bound<'_, PyAny>,
        timeout_ms: Option<u64>,
    ) -> PyResult<Transfer> {
        let (parts, held, bytes) = Self::vector(direction, items)?;
        self.posted(self.handle.engine.post(&self.handle.link, direction, &parts, deadline(timeout_ms, bytes)), held)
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

    #[pyo3(signature = (advert, into, *, offset=0, timeout_ms=None))]
    fn read_now(
        &self,
        py: Python<'_>,
        advert: &Advert,
        into: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::offset)] offset: u64,
        #[pyo3(from_py_with = number::timeout_ms_or_none)] timeout_ms: Option<u64>,
    ) -> PyResult<u64> {
        self.one_now(py, Direction::Read, advert, offset, into, timeout_ms)
    }

    #[pyo3(signature = (advert, data, *, offset=0, timeout_ms=None))]
    fn write_now(
        &self,
        py: Python<'_>,
        advert: &Advert,
        data: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::offset)] offset: u64,
        #[pyo3(from_py_with = number::timeout_ms_or_none)] timeout_ms: Option<u64>,
    ) -> PyResult<u64> {
        self.one_now(py, Direction::Write, advert, offset, data, timeout_ms)
    }

    #[pyo3(signature = (items, *, timeout_ms=None))]
    fn readv_now(
        &self,
        py: Python<'_>,
        items: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::timeout_ms_or_none)] timeout_ms: Option<u64>,
    ) -> PyResult<u64> {
        self.many_now(py, Direction::Read, items, timeout_ms)
    }

    #[pyo3(signature = (items, *, timeout_ms=None))]
    fn writev_now(
        &self,
        py: Python<'_>,
        items: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::timeout_ms_or_none)] timeout_ms: Option<u64>,
    ) -> PyResult<u64> {
        self.many_now(py, Direction::Write, items, timeout_ms)
    }

    #[pyo3(signature = (advert, into, *, offset=0, timeout_ms=None))]
    fn read(
        &self,
        advert: &Advert,
        into: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::offset)] offset: u64,
        #[pyo3(from_py_with = number::timeout_ms_or_none)] timeout_ms: Option<u64>,
    ) -> PyResult<Transfer> {
        self.one_posted(Direction::Read, advert, offset, into, timeout_ms)
    }

    #[pyo3(signature = (advert, data, *, offset=0, timeout_ms=None))]
    fn write(
        &self,
        advert: &Advert,
        data: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::offset)] offset: u64,
        #[pyo3(from_py_with = number::timeout_ms_or_none)] timeout_ms: Option<u64>,
    ) -> PyResult<Transfer> {
        self.one_posted(Direction::Write, advert, offset, data, timeout_ms)
    }

    #[pyo3(signature = (items, *, timeout_ms=None))]
    fn readv(
        &self,
        items: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::timeout_ms_or_none)] timeout_ms: Option<u64>,
    ) -> PyResult<Transfer> {
        self.many_posted(Direction::Read, items, timeout_ms)
    }

    #[pyo3(signature = (items, *, timeout_ms=None))]
    fn writev(
        &self,
        items: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::timeout_ms_or_none)] timeout_ms: Option<u64>,
    ) -> PyResult<Transfer> {
        self.many_posted(Direction::Write, items, timeout_ms)
    }

    #[pyo3(signature = (tag, data, timeout_ms=None))]
    fn send(
        &self,
        #[pyo3(from_py_with = number::tag)] tag: u64,
        data: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::timeout_ms_or_none)] timeout_ms: Option<u64>,
    ) -> PyResult<Transfer> {
        let held = Held::source(data)?;
        let span = held.span();
        self.posted(self.handle.engine.send(&self.handle.link, tag, span, deadline(timeout_ms, span.len())), vec![held])
    }

    #[pyo3(signature = (tag, into, timeout_ms=None))]
    fn receive(
        &self,
        #[pyo3(from_py_with = number::tag)] tag: u64,
        into: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::timeout_ms_or_none)] timeout_ms: Option<u64>,
    ) -> PyResult<Transfer> {
        let held = Held::target(into)?;
        let span = held.span();
        self.posted(
            self.handle.engine.receive(&self.handle.link, tag, span, deadline(timeout_ms, span.len())),
            vec![held],
        )
    }

    #[pyo3(signature = (name, data, timeout_ms=None))]
    fn notify(
        &self,
        py: Python<'_>,
        name: &[u8],
        data: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::timeout_ms_or_none)] timeout_ms: Option<u64>,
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

    #[pyo3(signature = (topic, data, timeout_ms=None))]
    fn ask<'py>(
        &self,
        py: Python<'py>,
        topic: u64,
        data: &Bound<'_, PyAny>,
        #[pyo3(from_py_with = number::timeout_ms_or_none)] timeout_ms: Option<u64>,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let held = Held::source(data)?;
        let until = deadline(timeout_ms, held.span().len());
        let asked = py.detach(|| {
            self.handle.engine.check_here()?;
            self.handle.link.request(topic, &held.content(until)?, until)
        });
        Ok(PyBytes::new(py, &answer(asked)?))
    }

    fn facts(&self) -> PyFacts {
        py_facts(self.handle.engine.facts(&self.handle.link))
    }

    #[pyo3(signature = (transport, timeout_ms=2000, *, expected=None))]
    fn take_way(
        &self,
        py: Python<'_>,
        transport: &str,
        #[pyo3(from_py_with = number::timeout_ms)] timeout_ms: u64,
        expected: Option<PyRecord>,
    ) -> PyResult<()> {
        let expected = expected.map(rdma::record).transpose()?;
        let until = clock::now() + Duration::from_millis(timeout_ms);
        py.detach(|| self.handle.engine.use_transport(&self.handle.link, transport, expected, until))
            .map_err(|failure| errors::failure(&failure))
    }

    fn retry_way(&self, py: Python<'_>, #[pyo3(from_py_with = number::timeout_ms)] timeout_ms: u64) -> bool {
        self.handle.engine.check_here().is_ok()
            && py.detach(|| self.handle.link.retry(clock::now() + Duration::from_millis(timeout_ms)))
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
