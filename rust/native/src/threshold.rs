//! `KeyGeneration`, `KeyShare` and `Nonces`: threshold signatures for the coordinators' receipts.

use std::sync::Mutex;

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use weft_sys::lock::MutexExt;
use weft_threshold::{Group, Packages, ThresholdError};

use crate::errors;

/// The error names the members at fault, by number, so that the committee can leave them out.
fn refused(error: &ThresholdError) -> PyErr {
    let culprits: Vec<String> = error.culprits().iter().map(ToString::to_string).collect();
    errors::raise("bad_share", &error.to_string(), &[("culprits", culprits.join(","))])
}

/// One member's side of a distributed key generation.
#[pyclass(frozen, module = "weft._native")]
pub struct KeyGeneration {
    side: Mutex<weft_threshold::KeyGeneration>,
    first: Vec<u8>,
}

#[pymethods]
impl KeyGeneration {
    #[new]
    #[pyo3(signature = (*, member, members, threshold))]
    fn new(member: u16, members: u16, threshold: u16) -> PyResult<Self> {
        let (side, first) =
            weft_threshold::KeyGeneration::begin(member, members, threshold).map_err(|error| refused(&error))?;
        Ok(Self { side: Mutex::new(side), first })
    }

    #[getter]
    fn package<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, &self.first)
    }

    #[pyo3(signature = (packages: "dict[int, bytes]"))]
    fn exchange(&self, py: Python<'_>, packages: Packages) -> PyResult<Vec<(u16, Py<PyBytes>)>> {
        let sent = py.detach(|| self.side.lock_unpoisoned().exchange(packages)).map_err(|error| refused(&error))?;
        Ok(sent.iter().map(|(&member, bytes)| (member, PyBytes::new(py, bytes).unbind())).collect())
    }

    #[pyo3(signature = (packages: "dict[int, bytes]"))]
    fn finish(&self, py: Python<'_>, packages: Packages) -> PyResult<KeyShare> {
        let share = py.detach(|| self.side.lock_unpoisoned().finish(&packages)).map_err(|error| refused(&error))?;
        Ok(KeyShare { share })
    }
}

/// A member's share of a committee's key.
#[pyclass(frozen, module = "weft._native")]
pub struct KeyShare {
    share: weft_threshold::KeyShare,
}

#[pymethods]
impl KeyShare {
    #[staticmethod]
    fn decode(data: &[u8]) -> PyResult<Self> {
        Ok(Self { share: weft_threshold::KeyShare::decode(data).map_err(|error| refused(&error))? })
    }

    fn encode<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        Ok(PyBytes::new(py, &self.share.encode().map_err(|error| refused(&error))?))
    }

    #[getter]
    fn member(&self) -> u16 {
        self.share.member()
    }

    #[getter]
    fn group_key<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        Ok(PyBytes::new(py, &self.share.group_key().map_err(|error| refused(&error))?))
    }

    #[getter]
    fn group<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        Ok(PyBytes::new(py, &self.share.group().encode().map_err(|error| refused(&error))?))
    }

    fn commit<'py>(&self, py: Python<'py>) -> PyResult<(Nonces, Bound<'py, PyBytes>)> {
        let (nonces, commitment) = self.share.commit().map_err(|error| refused(&error))?;
        Ok((Nonces { unused: Mutex::new(Some(nonces)) }, PyBytes::new(py, &commitment)))
    }

    #[pyo3(signature = (nonces, commitments: "dict[int, bytes]", message))]
    fn sign<'py>(
        &self,
        py: Python<'py>,
        nonces: &Nonces,
        commitments: Packages,
        message: &[u8],
    ) -> PyResult<Bound<'py, PyBytes>> {
        // Taken before signing, so that a failed attempt uses them up too.
        let Some(unused) = nonces.unused.lock_unpoisoned().take() else {
            return Err(errors::raise("nonce_reused", "these nonces have signed already; commit to new ones", &[]));
        };
        let share = self.share.sign(unused, &commitments, message).map_err(|error| refused(&error))?;
        Ok(PyBytes::new(py, &share))
    }
}

/// Combines signature shares, with the public shares of the committee's members.
#[pyfunction]
#[pyo3(signature = (group, commitments: "dict[int, bytes]", shares: "dict[int, bytes]", message))]
pub fn combine_shares<'py>(
    py: Python<'py>,
    group: &[u8],
    commitments: Packages,
    shares: Packages,
    message: &[u8],
) -> PyResult<Bound<'py, PyBytes>> {
    let signature = Group::decode(group)
        .and_then(|group| group.combine(&commitments, &shares, message))
        .map_err(|error| refused(&error))?;
    Ok(PyBytes::new(py, &signature))
}

/// Raises an error unless this is a commitment that others can sign with.
#[pyfunction]
pub fn check_commitment(commitment: &[u8]) -> PyResult<()> {
    weft_threshold::check_commitment(commitment).map_err(|error| refused(&error))
}

/// The secret half of a commitment; signs once.
#[pyclass(frozen, module = "weft._native")]
pub struct Nonces {
    unused: Mutex<Option<weft_threshold::Nonces>>,
}
