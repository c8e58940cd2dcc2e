//! `RegionPages`: reads and writes whole pages of an attached region without mapping it, for Python.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use weft_engine::IpcUpgrade;
use weft_page_io::page_source::{PageRead, PageSink, PageSource};
use weft_page_io::{BlockingReader, FetchError, RefusingLenders};
use weft_sys::clock::{self, now_ms};
use weft_sys::lock::MutexExt;
use weft_sys::memory::{PAGE_BYTES, Span};
use weft_transport::{BandRecord, GREET_DEADLINE, LenderRecord, RegionSink, RegionSource, RegionSpec, read_layout};

use crate::buffer::Held;
use crate::connection::{SPIN_US, connect_options, deadline, identity};
use crate::errors;
use crate::host_names::{addresses_of, resolve};
use crate::lender_transports::{PyPeer, upgrade};
use crate::rdma::{self, PyRecord};

/// Time limit for connecting to a lender. It leaves a read time for the other replicas.
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
/// Time limit for telling new lenders about unflushed writes; if it does not suffice, the caller asks again.
const SETTLE_DEADLINE: Duration = Duration::from_millis(200);

/// The bands, the further replicas and the copies of a region.
type PyLayout = (Vec<BandRecord>, Vec<LenderRecord>, Vec<LenderRecord>);

/// The page source and sink of a `Window`, without its memory. Methods of the same name do the same.
#[pyclass(frozen, module = "weft._native")]
pub struct RegionPages {
    source: RegionSource,
    /// `None` before the first read, and after a failed one.
    reader: Mutex<Option<BlockingReader>>,
    sink: Mutex<RegionSink>,
    refusing: RefusingLenders,
    grant: Mutex<Arc<[u8]>>,
    near: Option<IpcUpgrade>,
    spin: Duration,
    bytes: u64,
}

#[pymethods]
impl RegionPages {
    /// Connects to the lenders. If `near`, those on this host are read through shared memory.
    /// Without `greet`, each is connected when it is first needed, so that a lost one that holds no data is no error.
    #[new]
    #[pyo3(signature = (*, layout, peers, near, greet, grant, cluster_id, secret, name, incarnation))]
    #[expect(clippy::too_many_arguments, reason = "keyword-only in Python, where each has its name")]
    fn new(
        py: Python<'_>,
        layout: PyLayout,
        peers: Vec<PyPeer>,
        near: bool,
        greet: bool,
        grant: &[u8],
        cluster_id: &[u8],
        secret: &[u8],
        name: String,
        incarnation: u64,
    ) -> PyResult<Self> {
        let identity = Arc::new(identity(cluster_id, secret, name, incarnation)?);
        let spec = spec_of(py, layout, &peers, grant.into())?;
        let options = connect_options(None, SPIN_US, CONNECT_DEADLINE);
        let (spin, bytes) = (options.spin, spec.layout.bytes());
        let source = RegionSource::new(spec, Arc::clone(&identity), options);
        let pages = Self {
            reader: Mutex::default(),
            sink: Mutex::new(source.sink()),
            source,
            refusing: RefusingLenders::default(),
            grant: Mutex::new(grant.into()),
            near: near.then(|| IpcUpgrade::new(identity, now_ms, None).ok()).flatten(),
            spin,
            bytes,
        };
        peers.into_iter().try_for_each(|(node, _, _, record)| pages.set_upgrade(&node, record))?;
        if greet {
            py.detach(|| pages.source.connect_all(clock::now() + GREET_DEADLINE)).map_err(errors::home)?;
        }
        Ok(pages)
    }

    /// Fills `into` with the pages from `offset` on. All of them are requested at once.
    fn read(&self, offset: u64, into: &Bound<'_, PyAny>) -> PyResult<()> {
        let buffer = Held::writable(into)?;
        let span = self.checked(offset, buffer.span())?;
        into.py().detach(|| {
            let idle = self.reader.lock_unpoisoned().take();
            let mut reader = idle
                .map_or_else(|| BlockingReader::new(self.source.channel()), Ok)
                .map_err(|error| errors::system("cannot open a connection to the lenders", &error))?;
            let (deadline, mut done) = (deadline(None, span.len()), 0);
            while done < span.len() {
                let page = (offset + done as u64) / PAGE_BYTES as u64;
                let count = (self.source.run_at(page) as usize).min((span.len() - done) / PAGE_BYTES);
                let into = span.part(done, count * PAGE_BYTES).expect("within the buffer");
                reader.submit(PageRead { id: page, page, count: count as u32, into, deadline, is_optional: false });
                done += into.len();
            }
            while reader.outstanding() > 0 {
                // An error drops the reader, which cancels its other reads.
                reader.wait().1.map_err(errors::home)?.fill_zeros();
            }
            *self.reader.lock_unpoisoned() = Some(reader);
            Ok(())
        })
    }

    /// Writes pages to every replica. The lenders roll them back if the attachment ends before `commit`.
    fn write(&self, offset: u64, data: &Bound<'_, PyAny>) -> PyResult<()> {
        let buffer = Held::readable(data)?;
        let span = self.checked(offset, buffer.span())?;
        data.py().detach(|| self.send(span.len(), |sink, until| sink.write_unflushed(&[(offset, span)], until)))
    }

    /// Makes everything written so far outlive the attachment.
    fn commit(&self, py: Python<'_>) -> PyResult<()> {
        py.detach(|| self.send(0, RegionSink::commit))
    }

    fn renew_grant(&self, grant: &[u8]) {
        let grant: Arc<[u8]> = grant.into();
        self.source.renew(&grant);
        *self.grant.lock_unpoisoned() = grant;
    }

    fn set_layout(&self, py: Python<'_>, layout: PyLayout, peers: Vec<PyPeer>) -> PyResult<()> {
        let grant = Arc::clone(&self.grant.lock_unpoisoned());
        self.source.set_layout(spec_of(py, layout, &peers, grant)?);
        peers.into_iter().try_for_each(|(node, _, _, record)| self.set_upgrade(&node, record))
    }

    fn set_peer(&self, py: Python<'_>, peer: PyPeer) -> PyResult<()> {
        let (node, host, port, record) = peer;
        self.source.set_address(&node, py.detach(|| resolve(&node, &host, port))?);
        self.set_upgrade(&node, record)
    }

    /// Waits for a write in progress, which has a deadline.
    fn is_settled(&self, py: Python<'_>) -> bool {
        let told = py.detach(|| self.sink.lock_unpoisoned().tell_newcomers(clock::now() + SETTLE_DEADLINE));
        told.inspect_err(|failures| self.refusing.note(failures)).is_ok() && self.source.is_settled()
    }

    fn take_failing(&self) -> bool {
        self.source.take_failing()
    }

    fn take_refusing(&self) -> Vec<String> {
        self.refusing.take()
    }
}

impl RegionPages {
    fn checked(&self, offset: u64, span: Span) -> PyResult<Span> {
        let len = span.len() as u64;
        if !(offset | len).is_multiple_of(PAGE_BYTES as u64) || offset.saturating_add(len) > self.bytes {
            return Err(errors::argument(&format!("{len} bytes at offset {offset} are not whole pages of the region")));
        }
        Ok(span)
    }

    fn send(
        &self,
        bytes: usize,
        operation: impl FnOnce(&mut RegionSink, Instant) -> Result<(), Vec<FetchError>>,
    ) -> PyResult<()> {
        let sent = operation(&mut self.sink.lock_unpoisoned(), deadline(None, bytes));
        sent.map_err(|failures| {
            self.refusing.note(&failures);
            errors::home(failures.into_iter().next().expect("a failed write names a lender"))
        })
    }

    fn set_upgrade(&self, node: &str, record: Option<PyRecord>) -> PyResult<()> {
        self.source.set_upgrade(node, upgrade(self.near.as_ref(), record.map(rdma::record).transpose()?, self.spin));
        Ok(())
    }
}

fn spec_of(py: Python<'_>, layout: PyLayout, peers: &[PyPeer], grant: Arc<[u8]>) -> PyResult<RegionSpec> {
    let (bands, replicas, copies) = layout;
    let (layout, extents) = read_layout(bands, replicas, copies).map_err(|what| errors::argument(&what))?;
    Ok(RegionSpec { layout, extents, addresses: py.detach(|| addresses_of(peers)), grant })
}
