//! Python buffers as spans: contiguous memory of any element type, pinned by the buffer protocol while in use.

use std::borrow::Cow;
use std::time::Instant;

use pyo3::buffer::PyUntypedBuffer;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use weft_engine::Failure;
use weft_sys::memory::Span;

use crate::errors;
use crate::gpu::GpuBuffer;

/// The code for references to Python objects in a buffer's format.
const OBJECT: u8 = b'O';

/// A Python function that finds the memory of objects without the buffer protocol, such as tensors.
static MEMORY_OF: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

/// Sets that function; only the first call counts.
#[pyfunction]
pub fn find_memory_by(py: Python<'_>, memory_of: Py<PyAny>) {
    let _ = MEMORY_OF.set(py, memory_of);
}

/// A buffer held for the duration of a call, and its memory.
pub struct Held {
    source: Source,
}

enum Source {
    Host(PyUntypedBuffer),
    Gpu(Py<GpuBuffer>),
}

impl Held {
    /// Takes a buffer to read from, which the CPU can access.
    pub fn readable(object: &Bound<'_, PyAny>) -> PyResult<Self> {
        let held = Self::source(object)?;
        if held.is_on_gpu() {
            return Err(errors::argument(
                "this is a GPU's memory, which only transfers of an endpoint take; copy it to the host first, for example \
                 with tensor.cpu()",
            ));
        }
        Ok(held)
    }

    /// Takes a buffer to write to, which the CPU can access.
    pub fn writable(object: &Bound<'_, PyAny>) -> PyResult<Self> {
        Self::readable(object)?.checked_for_writing()
    }

    /// Takes a buffer from which a transfer reads; it may be a GPU's.
    pub fn source(object: &Bound<'_, PyAny>) -> PyResult<Self> {
        let buffer = match PyUntypedBuffer::get(object) {
            Ok(buffer) => buffer,
            Err(error) => {
                let memory_of = MEMORY_OF.get(object.py()).ok_or(error)?;
                let found = memory_of.bind(object.py()).call1((object,))?;
                if let Ok(gpu) = found.cast::<GpuBuffer>() {
                    return Ok(Self { source: Source::Gpu(gpu.clone().unbind()) });
                }
                PyUntypedBuffer::get(&found)?
            }
        };
        if holds_objects(buffer.format().to_bytes()) {
            return Err(errors::argument(
                "the buffer holds Python objects, which are addresses and mean nothing elsewhere; pass numbers or bytes",
            ));
        }
        if !buffer.is_c_contiguous() {
            return Err(errors::argument("the buffer is not contiguous; pass a contiguous copy"));
        }
        Ok(Self { source: Source::Host(buffer) })
    }

    /// Takes a buffer to which a transfer writes; it may be a GPU's.
    pub fn target(object: &Bound<'_, PyAny>) -> PyResult<Self> {
        Self::source(object)?.checked_for_writing()
    }

    fn checked_for_writing(self) -> PyResult<Self> {
        if self.is_readonly() {
            return Err(errors::argument("the buffer is read-only; pass one that can be written"));
        }
        Ok(self)
    }

    /// Whether it is read-only.
    pub fn is_readonly(&self) -> bool {
        match &self.source {
            Source::Host(buffer) => buffer.readonly(),
            Source::Gpu(gpu) => gpu.get().read_only,
        }
    }

    /// Whether it is a GPU's memory.
    pub fn is_on_gpu(&self) -> bool {
        matches!(self.source, Source::Gpu(_))
    }

    /// Its memory, valid as long as this is held.
    pub fn span(&self) -> Span {
        match &self.source {
            // SAFETY: the buffer protocol keeps the memory in place and at this size until the buffer is released,
            // which is when `self` is dropped; every use of the span ends before that.
            Source::Host(buffer) => unsafe { Span::from_raw(buffer.buf_ptr().cast(), buffer.len_bytes()) },
            Source::Gpu(gpu) => gpu.get().memory.span(),
        }
    }

    /// A copy of the content, for a message. It waits for a GPU's memory, so call it without the GIL.
    ///
    /// # Errors
    /// The GPU failed, or still works on the memory at `until`.
    pub fn content(&self, until: Instant) -> Result<Cow<'_, [u8]>, Failure> {
        if !self.is_on_gpu() {
            return Ok(Cow::Borrowed(self.bytes()));
        }
        let copied = weft_cuda::copy_to_host(self.span(), until);
        copied.map(Cow::Owned).map_err(|error| Failure::new("internal", "", error.to_string()))
    }

    /// Its bytes; not for a GPU's memory.
    pub fn bytes(&self) -> &[u8] {
        assert!(!self.is_on_gpu(), "the CPU cannot read a GPU's memory");
        let span = self.span();
        // SAFETY: as in `span`. Python lets other threads write to a buffer while it is held. A program that changes
        // bytes while it sends them gets either the old or the new ones, as with `socket.send`.
        unsafe { std::slice::from_raw_parts(span.base(), span.len()) }
    }

    /// Its bytes, mutable; only for a buffer that was taken by `writable`.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        assert!(!self.is_on_gpu(), "the CPU cannot write a GPU's memory");
        let span = self.span();
        // SAFETY: as in `bytes`.
        unsafe { std::slice::from_raw_parts_mut(span.base(), span.len()) }
    }
}

/// Whether a format of the buffer protocol has objects among its elements. Field names are enclosed in colons.
fn holds_objects(format: &[u8]) -> bool {
    match format {
        [] => false,
        [letter] => *letter == OBJECT,
        letters => letters.split(|letter| *letter == b':').step_by(2).any(|types| types.contains(&OBJECT)),
    }
}
