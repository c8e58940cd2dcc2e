//! `Endpoint`: one process's end of transfers, for Python.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::os::fd::RawFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyDict;
use weft_engine::{Endpoint as Engine, EndpointConfig, Failure, Link};
use weft_sys::clock::now_ms;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_transport::{ServerConfig, Tier};
use weft_verbs::gid_text;

use crate::allocation::Allocation;
use crate::buffer::Held;
use crate::connection::{LinkHandle, connect_options, deadline, identity};
use crate::errors;
use crate::host_names::resolve;
use crate::interrupt::{answer, interrupted, wait_in_slices};
use crate::number::{self, Timeout};
use crate::peer::{Advert, Peer, PyFacts, py_facts};
use crate::rdma::PyRecord;
use crate::transfer::BuffersInUse;

/// Listens, connects, and keeps the memory that peers may access.
#[pyclass(frozen, module = "weft._native")]
pub struct Endpoint {
    pub engine: Arc<Engine>,
    in_use: Arc<BuffersInUse>,
    registered: Mutex<HashMap<u64, Held>>,
    connect_timeout: Duration,
}

/// Sender, name and content.
type Notice = (String, Vec<u8>, Vec<u8>);

impl Endpoint {
    fn peer(slf: &Bound<'_, Self>, link: Arc<Link>) -> Peer {
        let this = slf.get();
        let handle = Arc::new(LinkHandle { engine: Arc::clone(&this.engine), link });
        Peer { handle, in_use: Arc::clone(&this.in_use), _endpoint: slf.clone().into_any().unbind() }
    }

    /// Releases registered buffers once no peer can access them. Memory to which a local peer may still write is never
    /// freed.
    fn release_buffers(&self) {
        let registered = std::mem::take(&mut *self.registered.lock_unpoisoned());
        if self.engine.is_occupied() {
            std::mem::forget(registered);
        }
    }
}

#[pymethods]
impl Endpoint {
    #[new]
    #[pyo3(signature = (*, host, port_first, port_last, cluster_id, secret, name, incarnation, congestion, spin_us,
                        connect_timeout_ms, transport, listens=true, inbox=false, inherited=None))]
    #[expect(clippy::too_many_arguments, reason = "keyword-only in Python, where each has its name")]
    fn new(
        py: Python<'_>,
        host: &str,
        #[pyo3(from_py_with = number::port)] port_first: u16,
        #[pyo3(from_py_with = number::port)] port_last: u16,
        cluster_id: &[u8],
        secret: &[u8],
        name: String,
        incarnation: u64,
        congestion: Option<String>,
        spin_us: u64,
        connect_timeout_ms: u64,
        transport: Option<&str>,
        listens: bool,
        inbox: bool,
        inherited: Option<RawFd>,
    ) -> PyResult<Self> {
        let identity = identity(cluster_id, secret, name, incarnation)?;
        let address: IpAddr =
            host.parse().map_err(|_| errors::argument(&format!("host must be an IP address, not {host:?}")))?;
        let connect_timeout = Duration::from_millis(connect_timeout_ms);
        let (ipc, is_tcpx) = (matches!(transport, None | Some("ipc")), transport == Some("tcpx"));
        if is_tcpx && crate::tls::current().is_some() {
            return Err(errors::argument(
                "the transport tcpx cannot be used with TLS, which this process requires; leave it out",
            ));
        }
        let connect = connect_options(congestion, spin_us, connect_timeout);
        let inherited = inherited.map(weft_sys::files::duplicate).transpose()?.map(|socket| Arc::new(socket.into()));
        let server =
            listens.then(|| ServerConfig { inherited, ..ServerConfig::new(address, port_first..=port_last, &connect) });
        let config = EndpointConfig { identity, server, inbox, connect, now_ms, interrupted, ipc };
        let engine = py.detach(|| Engine::start(config)).map_err(|error| {
            let doing = if inbox {
                format!(
                    "no port between {port_first} and {port_last} could be taken at {host}; free one or choose others \
                     with --port-first and --port-last"
                )
            } else {
                format!(
                    "the endpoint could not listen at {host}, port {port_first}; leave port out to be given a free one, and host to \
                     be reached on this machine alone"
                )
            };
            errors::system(&doing, &error)
        })?;
        if is_tcpx {
            py.detach(|| engine.use_net_plugin());
        }
        let rail = crate::rdma::rail().filter(|_| matches!(transport, None | Some("rdma")));
        if let Some(rail) = rail.as_ref().filter(|_| !listens) {
            engine.call_by_rdma(rail);
        } else if let Some(rail) = rail
            && let Err(failure) = py.detach(|| engine.use_rdma(&rail))
        {
            // For example, the memory cannot be pinned. Everything still works over TCP.
            rail.log(format!("this endpoint stays on TCP: {failure}"));
        }
        Ok(Self {
            engine: Arc::new(engine),
            in_use: Arc::new(BuffersInUse::default()),
            registered: Mutex::default(),
            connect_timeout,
        })
    }

    #[getter]
    fn host(&self) -> String {
        self.engine.address().ip().to_string()
    }

    #[getter]
    fn port(&self) -> u16 {
        self.engine.address().port()
    }

    #[pyo3(signature = (host, port, timeout_ms, *, plain))]
    fn connect(
        slf: &Bound<'_, Self>,
        py: Python<'_>,
        host: &str,
        #[pyo3(from_py_with = number::port)] port: u16,
        timeout_ms: Option<Timeout>,
        plain: bool,
    ) -> PyResult<Peer> {
        let this = slf.get();
        let timeout = timeout_ms.unwrap_or(Timeout(this.connect_timeout));
        let link = py.detach(|| {
            let address = resolve(&format!("{host}:{port}"), host, port)?;
            let connect = if plain { Engine::connect_tcp } else { Engine::connect };
            answer(connect(&this.engine, address, timeout.end()))
        })?;
        Ok(Self::peer(slf, link))
    }

    fn measure(
        &self,
        py: Python<'_>,
        host: &str,
        #[pyo3(from_py_with = number::port)] port: u16,
        timeout_ms: Timeout,
    ) -> PyResult<(f64, &'static str, PyFacts)> {
        let (rtt, facts) = py.detach(|| {
            let address = resolve(&format!("{host}:{port}"), host, port)?;
            self.engine.measure(address, timeout_ms.end()).map_err(errors::failure)
        })?;
        Ok((rtt.as_secs_f64() * 1e6, Tier::of(rtt).name(), py_facts(facts)))
    }

    #[pyo3(signature = (timeout_ms, *, plain))]
    fn accept(slf: &Bound<'_, Self>, py: Python<'_>, timeout_ms: Timeout, plain: bool) -> PyResult<Option<Peer>> {
        let engine = &slf.get().engine;
        let accept = if plain { Engine::accept_tcp } else { Engine::accept };
        let link = wait_in_slices(py, timeout_ms.end(), |slice| accept(engine, slice))?;
        Ok(link.map(|link| Self::peer(slf, link)))
    }

    fn allocate(
        &self,
        py: Python<'_>,
        #[pyo3(from_py_with = number::size_bytes)] size_bytes: u64,
    ) -> PyResult<Allocation> {
        let size_bytes = usize::try_from(size_bytes).unwrap_or(usize::MAX);
        let mapping = py.detach(|| self.engine.allocate(size_bytes)).map_err(errors::failure)?;
        Ok(Allocation { mapping, size_bytes })
    }

    fn register(&self, py: Python<'_>, buffer: &Bound<'_, PyAny>) -> PyResult<(u64, usize)> {
        let held = Held::source(buffer)?;
        let span = held.span();
        if held.is_on_gpu() {
            // Peers may read it as soon as it is advertised.
            let until = deadline(None, span.len());
            answer(py.detach(|| {
                weft_cuda::wait_until_ready(span, until, interrupted)
                    .map_err(|error| Failure { temporary: true, ..Failure::new("timed_out", "", error.to_string()) })
            }))?;
        }
        let number = self.engine.register(span).map_err(errors::failure)?;
        self.registered.lock_unpoisoned().insert(number, held);
        Ok((number, span.len()))
    }

    fn register_address(&self, base: usize, size_bytes: usize) -> PyResult<u64> {
        if base == 0 {
            return Err(errors::argument("a registration needs an address that is not zero"));
        }
        // SAFETY: the caller promises that this memory is mapped and stays so until the registration is released. This
        // is the same for every interface that takes addresses as numbers; Python has no other way to express it.
        let span = unsafe { Span::from_raw(base as *mut u8, size_bytes) };
        self.engine.register_address(span).map_err(errors::failure)
    }

    fn release(&self, py: Python<'_>, registration: u64) -> PyResult<()> {
        py.detach(|| self.engine.release(registration)).map_err(errors::failure)?;
        let held = self.registered.lock_unpoisoned().remove(&registration);
        drop(held);
        Ok(())
    }

    fn advertise(
        &self,
        registration: u64,
        #[pyo3(from_py_with = number::offset)] offset: u64,
        #[pyo3(from_py_with = number::size_bytes)] size_bytes: u64,
        writable: bool,
        #[pyo3(from_py_with = number::lasts_ms)] lasts_ms: u64,
    ) -> PyResult<Advert> {
        if writable {
            let registered = self.registered.lock_unpoisoned();
            if registered.get(&registration).is_some_and(Held::is_readonly) {
                return Err(errors::argument(
                    "the buffer is read-only, so no peer may write it; advertise it with writable=False",
                ));
            }
        }
        let lasts = Duration::from_millis(lasts_ms);
        let right =
            self.engine.advertise(registration, offset, size_bytes, writable, lasts).map_err(errors::failure)?;
        Ok(Advert { right: Arc::new(right) })
    }

    fn withdraw(&self, py: Python<'_>, buffer: u64) -> PyResult<()> {
        py.detach(|| self.engine.withdraw(buffer)).map_err(errors::failure)
    }

    fn notifications(&self, py: Python<'_>, timeout_ms: Timeout) -> PyResult<Vec<Notice>> {
        let notices = wait_in_slices(py, timeout_ms.end(), |slice| {
            let notices = self.engine.notices(slice);
            // After the endpoint was closed, no more will come.
            if notices.is_empty() { self.engine.check_open().map(|()| None) } else { Ok(Some(notices)) }
        })?;
        Ok(notices.into_iter().flatten().map(|notice| (notice.sender, notice.name, notice.bytes)).collect())
    }

    fn status<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let status = self.engine.status();
        let report = PyDict::new(py);
        let peers: Vec<_> = status
            .links
            .into_iter()
            .map(|link| {
                let moved: BTreeMap<_, _> = link.moved.into_iter().collect();
                let (host, port) = (link.address.ip().to_string(), link.address.port());
                (link.peer, host, port, link.transport, link.wanted, link.last_error, moved)
            })
            .collect();
        report.set_item("peers", peers)?;
        report.set_item("registrations", status.memory.registrations)?;
        report.set_item("backings", status.memory.backings)?;
        report.set_item("backings_made", status.memory.backings_made)?;
        report.set_item("backings_shared", status.memory.backings_shared)?;
        report.set_item("adverts", status.memory.adverts)?;
        report.set_item("transfers", status.transfers)?;
        let plugin = self.engine.net_plugin();
        report.set_item("plugin", plugin.as_ref().ok())?;
        report.set_item("plugin_trouble", plugin.err())?;
        Ok(report)
    }

    fn set_gpu(&self, number: &str) {
        self.engine.set_gpu(number);
    }

    fn use_rdma(&self, py: Python<'_>) -> PyResult<Option<PyRecord>> {
        let Some(rail) = crate::rdma::rail() else { return Ok(None) };
        let record = py.detach(|| self.engine.use_rdma(&rail)).map_err(errors::failure)?;
        Ok(Some((record.qpn, record.lid, gid_text(&record.gid), record.psn)))
    }

    fn drop_rdma(&self, py: Python<'_>) -> bool {
        py.detach(|| self.engine.drop_rdma())
    }

    fn rdma_trouble(&self) -> Option<String> {
        self.engine.rdma_trouble()
    }

    fn counters(&self) -> BTreeMap<String, u64> {
        let server = self.engine.server();
        let regions = server.store().requested_bytes().into_iter();
        let regions = regions.map(|(region_id, bytes)| (format!("region_bytes:{region_id}"), bytes));
        server.counters().list().into_iter().chain(regions).collect()
    }

    pub fn close(&self, py: Python<'_>) {
        py.detach(|| self.engine.close());
        self.in_use.clear();
        self.release_buffers();
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        // The registered buffers are freed with this object, so no peer may access them any more.
        self.engine.close();
        self.release_buffers();
    }
}
