//! GPU memory for Python: `GpuBuffer`, which transfers take like a buffer, and the GPUs of this machine.

use std::sync::Arc;

use pyo3::prelude::*;
use pyo3::types::PyDict;
use weft_cuda::{CudaError, GpuMemory, Work};

use crate::errors;

/// GPU memory that its tensor keeps in place.
#[pyclass(frozen, module = "weft._native")]
pub struct GpuBuffer {
    pub memory: Arc<GpuMemory>,
    #[pyo3(get)]
    pub read_only: bool,
    _keeper: Py<PyAny>,
}

#[pymethods]
impl GpuBuffer {
    #[new]
    #[pyo3(signature = (keeper, address, size_bytes, *, read_only=false, stream=None))]
    fn new(keeper: Py<PyAny>, address: u64, size_bytes: usize, read_only: bool, stream: Option<u64>) -> PyResult<Self> {
        let work = stream.map_or(Work::None, Work::On);
        let memory = GpuMemory::take(address, size_bytes, work).map_err(refused)?;
        Ok(Self { memory: Arc::new(memory), read_only, _keeper: keeper })
    }

    #[getter]
    fn device(&self) -> i32 {
        self.memory.device()
    }

    #[getter]
    fn address(&self) -> u64 {
        self.memory.span().base() as u64
    }

    #[getter]
    fn size_bytes(&self) -> usize {
        self.memory.span().len()
    }
}

/// One GPU of this machine as a dictionary. The others are not opened. Fails without a driver.
#[pyfunction]
pub fn gpu(py: Python<'_>, device: i32) -> PyResult<Bound<'_, PyDict>> {
    let gpu = py.detach(|| weft_cuda::device(device)).map_err(refused)?;
    let row = PyDict::new(py);
    row.set_item("name", gpu.name)?;
    row.set_item("architecture", format!("sm_{}{}", gpu.capability.0, gpu.capability.1))?;
    row.set_item("gpudirect", gpu.has_dma_buf)?;
    Ok(row)
}

/// How many GPUs this process may use. Fails without a driver.
#[pyfunction]
pub fn gpu_count(py: Python<'_>) -> PyResult<i32> {
    py.detach(weft_cuda::device_count).map_err(refused)
}

/// The handle of a stream on which another library can order its work before a transfer.
#[pyfunction]
pub fn gpu_fence(device: i32) -> PyResult<u64> {
    weft_cuda::fence_stream(device).map_err(refused)
}

/// Loads the built-in unpack kernel on a GPU, unless it has it.
#[pyfunction]
pub fn load_gpu_kernel(py: Python<'_>, device: i32) -> PyResult<()> {
    py.detach(|| weft_cuda::load_kernel(device)).map_err(refused)
}

/// The exception for a GPU that cannot be used.
pub fn refused(error: CudaError) -> PyErr {
    errors::raise("not_supported", &format!("GPU memory cannot be used: {error}"), &[])
}
