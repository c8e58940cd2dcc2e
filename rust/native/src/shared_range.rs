//! `SharedRange`: a pager's membership among the pagers that share its pages, for Python.

use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use weft_pager::{Listing, PagerError, Registry};
use weft_paging::sharing::Serial;

use crate::errors;

/// A member as the coordinator lists it: serial number, node, incarnation, host, port, and whether it is offline.
type PyMember = (Serial, u32, u64, String, u16, bool);
/// The newest serial number, and the members.
type PyListing = (Serial, Vec<PyMember>);

/// An object with the methods `list()` and `remove(serial)`, which ask the coordinator and return a listing.
struct PyRegistry(Py<PyAny>);

impl Registry for PyRegistry {
    type Error = PyErr;

    fn list(&self) -> PyResult<Listing> {
        Python::attach(|py| self.0.call_method0(py, "list")?.extract(py)).map(listing_of)
    }

    fn remove(&self, serial: Serial) -> PyResult<Listing> {
        Python::attach(|py| self.0.call_method1(py, "remove", (serial,))?.extract(py)).map(listing_of)
    }

    fn convert(error: PagerError) -> PyErr {
        errors::pager(error)
    }
}

/// A pager's membership in its shared range.
#[pyclass(frozen, module = "weft._native")]
pub struct SharedRange(pub weft_pager::SharedRange);

#[pymethods]
impl SharedRange {
    /// Joins as the member `serial` of a `listing`.
    fn join(&self, py: Python<'_>, serial: Serial, listing: PyListing, registry: Py<PyAny>) -> PyResult<()> {
        py.detach(|| self.0.join(serial, listing_of(listing), &PyRegistry(registry)))
    }

    fn check_vacant(&self, py: Python<'_>, listing: PyListing) -> PyResult<()> {
        py.detach(|| self.0.check_vacant(&listing_of(listing))).map_err(errors::pager)
    }

    fn refresh(&self, py: Python<'_>, registry: Py<PyAny>) -> PyResult<()> {
        py.detach(|| self.0.refresh(&PyRegistry(registry)))
    }

    /// For each of the hottest pages: its number, remote faults, changes of owner, and owner.
    fn hottest(&self, py: Python<'_>) -> Vec<(u64, u32, u32, Option<u32>)> {
        py.detach(|| self.0.hottest())
            .iter()
            .map(|hot| (hot.page, hot.remote_faults, hot.owner_changes, hot.owner))
            .collect()
    }

    /// While it waits for an unresponsive node, Ctrl-C ends the wait, and the `registry` is asked whether that was removed.
    fn leave(&self, py: Python<'_>, registry: Py<PyAny>) -> PyResult<()> {
        let registry = PyRegistry(registry);
        let mut interruption = Ok(());
        let may_wait = || {
            let refreshed = self.0.refresh(&registry);
            interruption = Python::attach(|py| match refreshed {
                Err(error) if !error.is_instance_of::<PyException>(py) => Err(error),
                _ => py.check_signals(),
            });
            interruption.is_ok()
        };
        let left = py.detach(|| self.0.leave(may_wait));
        interruption.and(left.map_err(errors::pager))
    }
}

fn listing_of((newest, members): PyListing) -> Listing {
    let mut listing = Listing::up_to(newest);
    for (serial, node, incarnation, host, port, is_offline) in members {
        listing.add(serial, node, incarnation, (&host, port), is_offline);
    }
    listing
}
