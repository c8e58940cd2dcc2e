//! `Allocation`: memory that Weft allocated for a Python program.

use std::os::raw::c_int;
use std::sync::Arc;

use pyo3::ffi;
use pyo3::prelude::*;
use weft_sys::memory::Mapping;

/// Memory that local peers (processes on this host) may map once they have a grant. It is freed with its last buffer.
#[pyclass(frozen, module = "weft._native")]
pub struct Allocation {
    pub mapping: Arc<Mapping>,
    /// The requested size; the mapping has whole pages.
    pub size_bytes: usize,
}

#[pymethods]
impl Allocation {
    fn __len__(&self) -> usize {
        self.size_bytes
    }

    /// # Safety
    /// Called by Python with a view to fill in, as in the buffer protocol.
    unsafe fn __getbuffer__(slf: Bound<'_, Self>, view: *mut ffi::Py_buffer, flags: c_int) -> PyResult<()> {
        let allocation = slf.get();
        let size = ffi::Py_ssize_t::try_from(allocation.size_bytes).expect("a mapping fits");
        let base = allocation.mapping.base().cast();
        // SAFETY: the view is Python's to fill in. It keeps this object alive, and with it the mapping, until it is
        // released.
        let filled = unsafe { ffi::PyBuffer_FillInfo(view, slf.as_ptr(), base, size, 0, flags) };
        if filled == 0 { Ok(()) } else { Err(PyErr::fetch(slf.py())) }
    }
}
