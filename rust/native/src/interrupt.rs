//! Makes Ctrl-C end a call that waits without the GIL: the waiting thread checks for signals now and then, and the call
//! then raises the exception.

use std::cell::Cell;
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use weft_engine::Failure;
use weft_sys::clock;

use crate::errors;

/// The longest sleep before signals are checked.
const SIGNAL_SLICE: Duration = Duration::from_millis(100);

thread_local! {
    /// The exception that a signal handler raised while this thread waited.
    static RAISED: Cell<Option<PyErr>> = const { Cell::new(None) };
}

/// Whether the waiting thread must stop. Python handles signals only in the main thread, so no other thread takes the
/// GIL for this.
pub fn interrupted() -> bool {
    if !weft_sys::signal::is_main_thread() {
        return false;
    }
    let raised = RAISED.take().or_else(|| Python::attach(|py| py.check_signals().err()));
    let stops = raised.is_some();
    RAISED.set(raised);
    stops
}

/// The result of a call that waited, or the exception that a signal handler raised meanwhile.
///
/// # Errors
/// That exception, or the call's failure.
pub fn answer<T>(result: Result<T, Failure>) -> PyResult<T> {
    match RAISED.take() {
        Some(raised) => Err(raised),
        None => result.map_err(errors::failure),
    }
}

/// Repeats `wait` without the GIL until it finds something, or `until` has passed. Each call gets a near deadline, and
/// signals are checked between them.
pub fn wait_in_slices<T: Send>(
    py: Python<'_>,
    until: Instant,
    wait: impl Fn(Instant) -> Result<Option<T>, Failure> + Sync,
) -> PyResult<Option<T>> {
    loop {
        let found = py.detach(|| wait(until.min(clock::now() + SIGNAL_SLICE))).map_err(errors::failure)?;
        if found.is_some() || clock::now() >= until {
            return Ok(found);
        }
        py.check_signals()?;
    }
}
