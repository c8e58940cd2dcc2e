//! `PrivatePages`: the requests of a private window for temporary regions on the lenders, for Python.

use std::sync::Arc;

use pyo3::prelude::*;
use weft_sys::memory::PAGE_BYTES;

/// The changed pages of a private window. It does not keep the window open.
#[pyclass(frozen, module = "weft._native")]
pub struct PrivatePages(pub Arc<weft_pager::PrivatePages>);

#[pymethods]
impl PrivatePages {
    /// Waits until the pages need another temporary region; returns its size in bytes. `None` once the window is
    /// closed.
    fn await_request(&self, py: Python<'_>) -> Option<u64> {
        py.detach(|| self.0.await_request()).map(|pages| pages * PAGE_BYTES as u64)
    }

    /// Answers a request: there is no region now. The reason is printed if the local memory limit is then exceeded.
    #[pyo3(signature = (reason = "no more remote memory is available"))]
    fn refuse_region(&self, reason: &str) {
        self.0.refuse_region(reason);
    }
}
