//! RDMA for Python: one device for the process, in use from the first request for it.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyDict;
use weft_sys::lock::MutexExt;
use weft_transport::Upgrade;
use weft_verbs::{EndpointRecord, Rail, RailOptions, RdmaUpgrade, VerbsError, gid_text, parse_gid};

use crate::errors;

static RAIL: Mutex<Option<Arc<Rail>>> = Mutex::new(None);

/// The device in use, if any. Always `None` under TLS, which RDMA would bypass.
pub fn rail() -> Option<Arc<Rail>> {
    let rail = RAIL.lock_unpoisoned().clone();
    rail.filter(|_| crate::tls::current().is_none())
}

/// A node's RDMA record for Python: queue pair, LID, GID, packet sequence number.
pub type PyRecord = (u32, u16, String, u32);

/// The same record for the engine.
pub fn record((qpn, lid, gid, psn): PyRecord) -> PyResult<EndpointRecord> {
    let gid = parse_gid(&gid).ok_or_else(|| errors::argument(&format!("{gid:?} is not a GID")))?;
    Ok(EndpointRecord { qpn, lid, gid, psn })
}

/// The upgrade to RDMA for connections to a lender with this record, if a device is in use.
pub fn upgrade(record: Option<EndpointRecord>, spin: Duration) -> Option<Arc<dyn Upgrade>> {
    let (rail, record) = rail().zip(record)?;
    Some(Arc::new(RdmaUpgrade::new(&rail, Some(record), spin)))
}

/// The same for connections to another node's pager.
pub fn upgrade_to_pager(record: Option<EndpointRecord>, spin: Duration) -> Option<Arc<dyn Upgrade>> {
    let (rail, record) = rail().zip(record)?;
    Some(Arc::new(RdmaUpgrade::to_pager(&rail, record, spin)))
}

/// The LID and GID of the device in use; `None` without one.
#[pyfunction]
pub fn rdma_address() -> Option<(u16, String)> {
    let rail = rail()?;
    let port = rail.device().port();
    Some((port.lid, gid_text(&port.gid)))
}

/// Starts using a device and returns its name. If one is already in use, it stays, unless it has failed.
#[pyfunction]
#[pyo3(signature = (*, device=None, library=None))]
pub fn use_rdma(py: Python<'_>, device: Option<String>, library: Option<PathBuf>) -> PyResult<String> {
    if crate::tls::current().is_some() {
        let reason =
            "this process requires TLS, and RDMA does not encrypt; unset WEFT_RDMA, or the WEFT_TLS_ variables";
        return Err(errors::raise("not_supported", reason, &[]));
    }
    // Make the exception after releasing the lock: making it takes the GIL, whose holder may be waiting for the lock.
    let opened = py.detach(|| {
        let mut rail = RAIL.lock_unpoisoned();
        if rail.as_ref().is_none_or(|rail| rail.check().is_err()) {
            // Close a failed device even if there is no other: the kernel cannot remove it while it is open.
            *rail = None;
            *rail = Some(Rail::open(&RailOptions { library, device })?);
        }
        Ok::<_, VerbsError>(rail.as_ref().expect("opened above").device().name().to_owned())
    });
    opened.map_err(|error| errors::raise("not_supported", &error.to_string(), &[]))
}

/// The device in use, its counters, and its log since the last call; `None` without one.
#[pyfunction]
pub fn rdma_report(py: Python<'_>) -> PyResult<Option<Bound<'_, PyDict>>> {
    let Some(rail) = rail() else { return Ok(None) };
    let report = PyDict::new(py);
    report.set_item("device", rail.device().name())?;
    let counters = &rail.counters;
    for (name, counter) in [
        ("upgrades", &counters.upgrades),
        ("fallbacks", &counters.fallbacks),
        ("read_bytes", &counters.read_bytes),
        ("written_bytes", &counters.written_bytes),
    ] {
        report.set_item(name, counter.load(Ordering::Relaxed))?;
    }
    report.set_item("said", rail.take_log())?;
    Ok(Some(report))
}
