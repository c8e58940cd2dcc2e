//! Converts the engine's errors to Python's exception classes by `code`, through `weft.model.errors.from_native`.

use std::io;

use pyo3::prelude::*;
use pyo3::types::IntoPyDict;
use weft_engine::Failure;
use weft_page_io::FetchError;
use weft_pager::PagerError;
use weft_transport::TransportError;
use weft_wire::{Code, Refusal};

/// Builds the exception with this code.
pub fn raise(code: &str, message: &str, facts: &[(&str, String)]) -> PyErr {
    build(code, message, facts, None)
}

/// The same with an offset, the only fact that is a number. If building fails, returns the exception that it raised.
fn build(code: &str, message: &str, facts: &[(&str, String)], offset: Option<u64>) -> PyErr {
    let built = Python::attach(|py| {
        let facts = facts.iter().cloned().into_py_dict(py)?;
        if let Some(offset) = offset {
            facts.set_item("offset", offset)?;
        }
        py.import("weft.model.errors")?.call_method1("from_native", (code, message, facts)).map(PyErr::from_value)
    });
    built.unwrap_or_else(|error| error)
}

/// Converts a transport error.
pub fn transport(error: TransportError) -> PyErr {
    raise(error.code(), &error.to_string(), &[("peer", error.peer().to_owned())])
}

/// Converts a refusal by this process's own store.
pub fn refusal(refusal: Refusal) -> PyErr {
    raise(refusal.code.name(), &refusal.detail, &[])
}

/// Converts a transfer's failure, with the facts a program may want.
pub fn failure(failure: Failure) -> PyErr {
    let mut facts = vec![("peer", failure.peer), ("reason", failure.code.to_owned())];
    let offset = (!failure.region.is_empty()).then_some(failure.offset);
    facts.extend(offset.map(|_| ("region", failure.region)));
    build(failure.code, &failure.detail, &facts, offset)
}

/// Converts a window's error.
pub fn pager(error: PagerError) -> PyErr {
    let message = error.to_string();
    match &error {
        PagerError::Unavailable(page) => {
            let reason = format!("{}: {}", page.code, page.reason);
            let facts = [("region", page.region.to_string()), ("node", page.node.to_string()), ("reason", reason)];
            build(error.code(), &message, &facts, Some(page.offset))
        }
        PagerError::NotFlushed { errors, .. } => raise(error.code(), &message, &[("node", errors[0].node.clone())]),
        _ => raise(error.code(), &message, &[]),
    }
}

/// Converts an error of a region page's home node.
pub fn home(error: FetchError) -> PyErr {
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
