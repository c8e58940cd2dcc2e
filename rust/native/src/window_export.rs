//! `WindowExport`: keeps a window mapped for as long as anything refers to its memory.

use std::ffi::{c_int, c_void};

use pyo3::prelude::*;
use pyo3::types::PyMemoryView;
use pyo3::{PyTraverseError, PyVisit, ffi};

/// Holds one export of a window until it is dropped.
///
/// `numpy.ndarray(buffer=view)` releases the view at once and keeps only the object behind it. If that were the window,
/// it could be closed under the array.
#[pyclass(frozen, module = "weft._native")]
pub struct WindowExport {
    view: Py<PyMemoryView>,
    base: usize,
    len: ffi::Py_ssize_t,
    is_read_only: bool,
}

#[pymethods]
impl WindowExport {
    #[new]
    fn new(window: &Bound<'_, crate::window::Window>) -> PyResult<Self> {
        let view = PyMemoryView::from(window.as_any())?;
        Ok(Self {
            base: window.getattr("base")?.extract()?,
            len: view.getattr("nbytes")?.extract()?,
            is_read_only: view.getattr("readonly")?.extract()?,
            view: view.unbind(),
        })
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.view)
    }

    /// # Safety
    /// Called by Python with a view to fill in, as in the buffer protocol.
    unsafe fn __getbuffer__(slf: Bound<'_, Self>, view: *mut ffi::Py_buffer, flags: c_int) -> PyResult<()> {
        let export = slf.get();
        let (base, is_read_only) = (export.base as *mut c_void, c_int::from(export.is_read_only));
        // SAFETY: the view is Python's to fill in. It keeps this object alive, whose export keeps the window mapped.
        let filled = unsafe { ffi::PyBuffer_FillInfo(view, slf.as_ptr(), base, export.len, is_read_only, flags) };
        if filled == 0 { Ok(()) } else { Err(PyErr::fetch(slf.py())) }
    }
}
