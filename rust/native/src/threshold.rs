//! `KeyGeneration`, `KeyShare` and `Nonces`: threshold signatures for the coordinators' receipts.

use std::sync::Mutex;

use pyo3::prelude::*;
use weft_sys::lock::MutexExt;
use weft_threshold::{Group, Packages, ThresholdError};

use crate::errors;

/// The error names the members at fault, by number, so that the committee can leave them out.
fn refused(error: ThresholdError) -> PyErr {
    let culprits: Vec<String> = error.culprits().iter().map(ToString::to_string).collect();
    errors::raise("bad_share", &error.to_string(), &[("culprits", culprits.join(","))])
}

/// One member's side of a distributed key generation.
#[pyclass(frozen, module = "weft._native")]
pub struct KeyGeneration {
    side: Mutex<weft_threshold::KeyGeneration>,
    /// What this member sends to all others first.
    #[pyo3(get)]
    package: Vec<u8>,
}

#[pymethods]
impl KeyGeneration {
    #[new]
    #[pyo3(signature = (*, member, members, threshold))]
    fn new(member: u16, members: u16, threshold: u16) -> PyResult<Self> {
        let (side, package) = weft_threshold::KeyGeneration::begin(member, members, threshold).map_err(refused)?;
        Ok(Self { side: Mutex::new(side), package })
    }

    #[pyo3(signature = (packages: "dict[int, bytes]"))]
    fn exchange(&self, py: Python<'_>, packages: Packages) -> PyResult<Vec<(u16, Vec<u8>)>> {
        let sent = py.detach(|| self.side.lock_unpoisoned().exchange(packages)).map_err(refused)?;
        Ok(sent.into_iter().collect())
    }

    #[pyo3(signature = (packages: "dict[int, bytes]"))]
    fn finish(&self, py: Python<'_>, packages: Packages) -> PyResult<KeyShare> {
        let share = py.detach(|| self.side.lock_unpoisoned().finish(&packages)).map_err(refused)?;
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
        Ok(Self { share: weft_threshold::KeyShare::decode(data).map_err(refused)? })
    }

    fn encode(&self) -> PyResult<Vec<u8>> {
        self.share.encode().map_err(refused)
    }

    #[getter]
    fn member(&self) -> u16 {
        self.share.member()
    }

    #[getter]
    fn group_key(&self) -> PyResult<Vec<u8>> {
        self.share.group_key().map(Vec::from).map_err(refused)
    }

    #[getter]
    fn group(&self) -> PyResult<Vec<u8>> {
        self.share.group().encode().map_err(refused)
    }

    fn commit(&self) -> PyResult<(Nonces, Vec<u8>)> {
        let (nonces, commitment) = self.share.commit().map_err(refused)?;
        Ok((Nonces { unused: Mutex::new(Some(nonces)) }, commitment))
    }

    #[pyo3(signature = (nonces, commitments: "dict[int, bytes]", message))]
    fn sign(&self, nonces: &Nonces, commitments: Packages, message: &[u8]) -> PyResult<Vec<u8>> {
        // Taken before signing, so that a failed attempt uses them up too.
        let Some(unused) = nonces.unused.lock_unpoisoned().take() else {
            return Err(errors::raise("nonce_reused", "these nonces have signed already; commit to new ones", &[]));
        };
        self.share.sign(unused, &commitments, message).map_err(refused)
    }
}

/// Combines signature shares, with the public shares of the committee's members.
#[pyfunction]
#[pyo3(signature = (group, commitments: "dict[int, bytes]", shares: "dict[int, bytes]", message))]
pub fn combine_shares(group: &[u8], commitments: Packages, shares: Packages, message: &[u8]) -> PyResult<Vec<u8>> {
    let group = Group::decode(group).map_err(refused)?;
    group.combine(&commitments, &shares, message).map(Vec::from).map_err(refused)
}

/// Raises an error unless this is a commitment that others can sign with.
#[pyfunction]
pub fn check_commitment(commitment: &[u8]) -> PyResult<()> {
    weft_threshold::check_commitment(commitment).map_err(refused)
}

/// The secret half of a commitment; signs once.
#[pyclass(frozen, module = "weft._native")]
pub struct Nonces {
    unused: Mutex<Option<weft_threshold::Nonces>>,
}
