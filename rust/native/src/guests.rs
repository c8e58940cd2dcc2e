//! `Guest`: a virtual machine whose memory is a region's, for Python.

use std::os::fd::{BorrowedFd, OwnedFd};

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};
use weft_guest::{Content, Part};
use weft_sys::memory::PAGE_BYTES;

use crate::errors;
use crate::window::{Window, fault_stats};

/// A guest whose memory is served from a window. The window must stay open as long, and have no other use.
#[pyclass(frozen, module = "weft._native")]
pub struct Guest(weft_guest::Guest);

#[pymethods]
impl Guest {
    /// Serves the memory behind the userfaultfd, which a VMM has sent. Both descriptors stay the caller's. `parts` are
    /// address, bytes and offset of each part of the memory. Its `content` is `zeros`, that of the window (`at_home`), or
    /// `common` to several copies that have mapped the same file.
    #[new]
    #[pyo3(signature = (window, *, uffd, memfd, parts, local_bytes, content))]
    fn new(
        py: Python<'_>,
        window: &Window,
        uffd: i32,
        memfd: Option<i32>,
        parts: Vec<(u64, u64, u64)>,
        local_bytes: u64,
        content: &str,
    ) -> PyResult<Self> {
        let content = match content {
            "zeros" => Content::Zeros,
            "at_home" => Content::AtHome,
            "common" => Content::Common,
            other => return Err(errors::argument(&format!("content must be zeros, at_home or common, not {other:?}"))),
        };
        let unusable = |error| errors::system("the VMM's memory cannot be served", &error);
        let uffd = duplicate(uffd).map_err(unusable)?;
        let memfd = memfd.map(duplicate).transpose().map_err(unusable)?;
        let parts = parts.into_iter().map(|(address, bytes, offset)| Part { address, bytes, offset }).collect();
        let pager = window.pager()?;
        let bytes = pager.span().len() as u64;
        let served =
            py.detach(|| weft_guest::Guest::serve(Box::new(pager), bytes, uffd, memfd, parts, local_bytes, content));
        served.map(Self).map_err(|error| errors::system_or_argument("the VMM's memory cannot be served", &error))
    }

    /// Changes how much of the memory may be here. Returns once no more is.
    fn set_local(&self, py: Python<'_>, local_bytes: u64) {
        py.detach(|| self.0.set_local(local_bytes));
    }

    /// Makes room when other programs of this machine need its memory.
    fn follow_machine(&self, py: Python<'_>) {
        py.detach(|| self.0.follow_machine());
    }

    /// Writes what the guest has changed into the window; returns the number of bytes.
    fn send_written(&self, py: Python<'_>) -> PyResult<u64> {
        py.detach(|| self.0.send_written()).map_err(errors::pager)
    }

    /// Why the guest cannot go on; `None` as long as it can.
    #[getter]
    fn trouble(&self) -> Option<String> {
        self.0.trouble()
    }

    /// What happened to its pages, with the names of a window's statistics where they mean the same.
    fn stats<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let counts = self.0.counts();
        let stats = fault_stats(py, &counts.faults)?;
        stats.set_item("budget_bytes", counts.pages_max * PAGE_BYTES as u64)?;
        stats.set_item("resident_bytes", counts.pages_here * PAGE_BYTES as u64)?;
        stats.set_item("pages_brought", counts.pages_brought)?;
        stats.set_item("pages_evicted", counts.pages_evicted)?;
        stats.set_item("pages_sent", counts.pages_sent)?;
        stats.set_item("pages_returned", counts.pages_returned)?;
        Ok(stats)
    }

    /// Ends the service. Threads that miss a page wait from then on.
    fn stop(&self, py: Python<'_>) {
        py.detach(|| self.0.stop());
    }
}

/// The shared library that makes QEMU hand over its guest's memory.
#[pyfunction]
pub fn qemu_library(py: Python<'_>) -> Bound<'_, PyBytes> {
    PyBytes::new(py, weft_guest::QEMU_LIBRARY)
}

/// Why this kernel cannot evict a guest's pages, with the remedy; None if it can, or if this user cannot find out.
#[pyfunction]
pub fn find_guest_kernel_obstacle() -> Option<String> {
    weft_guest::kernel_obstacle().map(str::to_owned)
}

#[expect(unsafe_code, reason = "Python passes descriptors as numbers")]
fn duplicate(descriptor: i32) -> std::io::Result<OwnedFd> {
    if descriptor < 0 {
        return Err(std::io::ErrorKind::InvalidInput.into());
    }
    // SAFETY: it is not -1. The kernel refuses a number that is not open.
    unsafe { BorrowedFd::borrow_raw(descriptor) }.try_clone_to_owned()
}
