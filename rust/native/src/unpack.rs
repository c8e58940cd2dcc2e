//! `UnpackBlock` for Python: the fragments of a bounce buffer.

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use weft_unpack::{Block, BlockError, Ends, Fragment};

use crate::buffer::Held;
use crate::errors;

fn refused(error: BlockError) -> PyErr {
    errors::argument(&error.to_string())
}

/// A checked list of fragments.
#[pyclass(frozen, module = "weft._native")]
pub struct UnpackBlock {
    pub(crate) block: Block,
}

#[pymethods]
impl UnpackBlock {
    #[new]
    fn new(data: &[u8]) -> PyResult<Self> {
        Ok(Self { block: Block::decode(data).map_err(refused)? })
    }

    #[staticmethod]
    fn of(fragments: Vec<(u32, u32, u64)>, bounce_bytes: u64, target_bytes: u64) -> PyResult<Self> {
        let fragments =
            fragments.into_iter().map(|(source, length, target)| Fragment { source, length, target }).collect();
        let block = Block::new(Ends { bounce_bytes, target_bytes }, fragments).map_err(refused)?;
        Ok(Self { block })
    }

    fn encode<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, &self.block.encode())
    }

    #[getter]
    fn count(&self) -> usize {
        self.block.fragments().len()
    }

    #[getter]
    fn total_bytes(&self) -> u64 {
        self.block.total_bytes()
    }

    #[getter]
    fn longest(&self) -> u32 {
        self.block.longest()
    }

    #[getter]
    fn bounce_bytes(&self) -> u64 {
        self.block.ends().bounce_bytes
    }

    #[getter]
    fn target_bytes(&self) -> u64 {
        self.block.ends().target_bytes
    }

    fn unpack(&self, py: Python<'_>, bounce: &Bound<'_, PyAny>, target: &Bound<'_, PyAny>) -> PyResult<u64> {
        let (bounce, mut target) = (Held::readable(bounce)?, Held::writable(target)?);
        let (first, second) = (bounce.span(), target.span());
        let (start, end) = (first.base() as usize, first.base() as usize + first.len());
        if start < second.base() as usize + second.len() && (second.base() as usize) < end {
            return Err(errors::argument("bounce and target share memory; pass two buffers"));
        }
        let (from, into) = (bounce.bytes(), target.bytes_mut());
        py.detach(|| weft_unpack::unpack(&self.block, from, into)).map_err(refused)?;
        Ok(self.block.total_bytes())
    }
}
