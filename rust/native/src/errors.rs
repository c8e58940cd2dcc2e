//! Converts the engine's errors to Python's exception classes by `code`, through `weft.model.errors.from_native`.

use std::io;

use pyo3::prelude::*;
use pyo3::types::PyDict;
use weft_engine::Failure;
use weft_pager::FetchError;
use weft_pager::PagerError;
use weft_transport::TransportError;
use weft_wire::{Code, Refusal};

/// Builds the exception with this code. If that fails, returns the exception that it raised.
pub fn raise(code: &str, message: &str, facts: &[(&str, String)]) -> PyErr {
    Python::attach(|py| {
        let dict = PyDict::new(py);
        match facts.iter().try_for_each(|(name, value)| dict.set_item(name, value)) {
            Ok(()) => build(py, code, message, &dict),
            Err(error) => error,
        }
    })
}

fn build(py: Python<'_>, code: &str, message: &str, facts: &Bound<'_, PyDict>) -> PyErr {
    py.import("weft.model.errors")
        .and_then(|errors| errors.call_method1("from_native", (code, message, facts)))
        .map_or_else(|error| error, PyErr::from_value)
}

/// Converts a transport error.
pub fn transport(error: &TransportError) -> PyErr {
    raise(error.code(), &error.to_string(), &[("peer", error.peer().to_owned())])
}

/// Converts a refusal by this process's own store.
pub fn refusal(refusal: &Refusal) -> PyErr {
    raise(refusal.code.name(), &refusal.detail, &[])
}

/// Converts a transfer's failure, with the facts a program may want.
pub fn failure(failure: &Failure) -> PyErr {
    Python::attach(|py| {
        let facts = PyDict::new(py);
        let filled = facts.set_item("peer", &failure.peer).and_then(|()| {
            facts.set_item("reason", failure.code)?;
            if failure.region.is_empty() {
                return Ok(());
            }
            facts.set_item("region", &failure.region)?;
            facts.set_item("offset", failure.offset)
        });
        filled.map_or_else(|error| error, |()| build(py, failure.code, &failure.detail, &facts))
    })
}

/// Converts a window's error.
pub fn pager(error: &PagerError) -> PyErr {
    let message = error.to_string();
    match error {
        PagerError::Unavailable(page) => Python::attach(|py| {
            let facts = PyDict::new(py);
            let filled = facts
                .set_item("region", &page.region)
                .and_then(|()| facts.set_item("offset", page.offset))
                .and_then(|()| facts.set_item("node", &page.node))
                .and_then(|()| facts.set_item("reason", format!("{}: {}", page.code, page.reason)));
            filled.map_or_else(|error| error, |()| build(py, error.code(), &message, &facts))
        }),
        PagerError::NotFlushed { errors, .. } => raise(error.code(), &message, &[("node", errors[0].node.clone())]),
        _ => raise(error.code(), &message, &[]),
    }
}

/// Converts an error of a region page's home node.
pub fn home(error: &FetchError) -> PyErr {
    raise(error.code, &error.to_string(), &[("node", error.node.clone())])
}

/// An invalid argument.
pub fn argument(message: &str) -> PyErr {
    raise("bad_argument", message, &[])
}

/// An error of the kernel, with what was attempted.
pub fn system(doing: &str, error: &io::Error) -> PyErr {
    let code = match error.kind() {
        io::ErrorKind::PermissionDenied => "no_privilege",
        io::ErrorKind::OutOfMemory | io::ErrorKind::StorageFull => "no_memory",
        _ => "not_supported",
    };
    raise(code, &format!("{doing}: {error}"), &[])
}

/// As [`system`], for a call that reports an invalid argument as `InvalidInput`.
pub fn system_or_argument(doing: &str, error: &io::Error) -> PyErr {
    if error.kind() == io::ErrorKind::InvalidInput { argument(&error.to_string()) } else { system(doing, error) }
}

/// The reason for a refusal that has this name.
pub fn refusal_code(name: &str) -> PyResult<Code> {
    let found = Code::ALL.into_iter().find(|known| known.name() == name);
    found.ok_or_else(|| argument(&format!("there is no refusal {name:?}")))
}
