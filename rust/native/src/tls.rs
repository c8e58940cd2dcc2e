//! TLS for Python: one certificate for the process, shown on every connection made after it was set.

use std::sync::{Arc, Mutex};

use pyo3::prelude::*;
use weft_sys::lock::MutexExt;
use weft_transport::{Authority, Derived, Encryption, Keyring, Tls, TlsConfigError};

use crate::errors;

static TLS: Mutex<Option<Arc<Tls>>> = Mutex::new(None);

/// The TLS configuration of this process; `None` without TLS.
pub fn current() -> Option<Arc<Tls>> {
    TLS.lock_unpoisoned().clone()
}

/// Uses TLS for everything created from now on. Returns the names in the certificate.
#[pyfunction]
#[pyo3(signature = (*, authority, certificate, key))]
pub fn use_tls(authority: &[u8], certificate: &[u8], key: &[u8]) -> PyResult<Vec<String>> {
    let tls = Tls::from_pem(authority, certificate, key).map_err(misconfigured)?;
    tls.check().map_err(misconfigured)?;
    let names = tls.names().to_vec();
    *TLS.lock_unpoisoned() = Some(Arc::new(tls));
    Ok(names)
}

/// Uses a renewed certificate of the same names for all new connections, also those of servers that run already.
///
/// Raises Misconfigured if it cannot be used; the earlier one then stays in use.
#[pyfunction]
#[pyo3(signature = (*, authority, certificate, key))]
pub fn renew_tls(authority: &[u8], certificate: &[u8], key: &[u8]) -> PyResult<()> {
    let Some(tls) = current() else { return Ok(()) };
    let renewed = Tls::from_pem(authority, certificate, key).map_err(misconfigured)?;
    tls.renew(&renewed).map_err(misconfigured)
}

fn misconfigured(error: TlsConfigError) -> PyErr {
    errors::raise("misconfigured", &error.to_string(), &[("variable", error.part.variable().to_owned())])
}

/// Stops using TLS for everything created from now on. Existing connections are unchanged.
#[pyfunction]
pub fn leave_tls() {
    *TLS.lock_unpoisoned() = None;
}

/// The names in the current certificate; `None` without one.
#[pyfunction]
pub fn tls_names() -> Option<Vec<String>> {
    current().map(|tls| tls.names().to_vec())
}

/// Creates a certificate authority for a cluster; returns its certificate and key, in PEM.
#[pyfunction]
#[pyo3(signature = (*, now_s, lasts_s))]
pub fn make_authority(now_s: i64, lasts_s: i64) -> PyResult<(String, String)> {
    let made = Authority::make(now_s, lasts_s).map_err(|what| errors::argument(&what))?;
    Ok((made.certificate, made.key))
}

/// Creates a certificate for a machine, signed with the authority's key; returns the certificate and its own key, in
/// PEM.
#[pyfunction]
#[pyo3(signature = (*, authority_key, names, now_s, lasts_s))]
pub fn issue_certificate(
    authority_key: &str,
    names: Vec<String>,
    now_s: i64,
    lasts_s: i64,
) -> PyResult<(String, String)> {
    let issued = Authority::of_key(authority_key)
        .and_then(|authority| authority.issue(&names, now_s, lasts_s))
        .map_err(|what| errors::argument(&what))?;
    Ok((issued.certificate, issued.key))
}

/// Sets whether this process requires encryption within the cluster that has this secret, also on its open connections.
#[pyfunction]
pub fn require_encryption(secret: &[u8], is_required: bool) {
    Encryption::of_process(secret).set_required(is_required);
}

/// The coordinator's certificate, derived from the secret: its authority, itself and its key, in PEM.
#[pyfunction]
pub fn coordinator_certificate(secret: &[u8]) -> (String, String, String) {
    let Derived { authority, issued } = Derived::of_coordinator(secret);
    (authority, issued.certificate, issued.key)
}

/// Has all users of this secret in this process follow a keyring file, and reads it now.
#[pyfunction]
pub fn follow_keyring(secret: &[u8], path: std::path::PathBuf) {
    Keyring::of_process(secret).follow(path);
}

/// Gives them a keyring's text instead, so that none of their threads reads a file.
#[pyfunction]
pub fn update_keyring(secret: &[u8], text: &[u8]) {
    Keyring::of_process(secret).update(text);
}
