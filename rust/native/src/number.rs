//! Converts numbers from Python; errors name the argument.

use std::time::{Duration, Instant};

use pyo3::prelude::*;
use weft_sys::clock;

use crate::errors;

/// Thousands of years, and still far from overflowing an `Instant`.
const SECONDS_MAX: f64 = 1e12;

/// The argument `timeout_ms`.
#[derive(Clone, Copy)]
pub struct Timeout(pub Duration);

impl Timeout {
    /// When it ends, if it begins now.
    pub fn end(self) -> Instant {
        clock::now() + self.0
    }

    /// The public argument `timeout`, in seconds.
    pub fn of_seconds(seconds: Option<&Bound<'_, PyAny>>) -> PyResult<Option<Self>> {
        let Some(seconds) = seconds else { return Ok(None) };
        let number = seconds.extract::<f64>().ok().filter(|number| (0.0..SECONDS_MAX).contains(number));
        let number = number.ok_or_else(|| {
            errors::argument(&format!("timeout must be a finite, non-negative number of seconds, not {seconds:?}"))
        })?;
        Ok(Some(Self(Duration::from_secs_f64(number))))
    }
}

impl FromPyObject<'_, '_> for Timeout {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        whole(&value, "timeout_ms", "milliseconds").map(Duration::from_millis).map(Self)
    }
}

fn whole(value: &Bound<'_, PyAny>, field: &str, of: &str) -> PyResult<u64> {
    value.extract().map_err(|_| {
        let shown = value.repr().map_or_else(|_| "something else".to_owned(), |shown| shown.to_string());
        errors::argument(&format!("{field} is a whole number of {of} from 0 on, not {shown}"))
    })
}

pub fn offset(value: &Bound<'_, PyAny>) -> PyResult<u64> {
    whole(value, "offset", "bytes")
}

pub fn size_bytes(value: &Bound<'_, PyAny>) -> PyResult<u64> {
    whole(value, "size_bytes", "bytes")
}

pub fn tag(value: &Bound<'_, PyAny>) -> PyResult<u64> {
    value.extract().map_err(|_| errors::argument("a tag is a whole number from 0 on, of at most 64 bits"))
}

pub fn lasts_ms(value: &Bound<'_, PyAny>) -> PyResult<u64> {
    whole(value, "lasts_ms", "milliseconds")
}

pub fn port(value: &Bound<'_, PyAny>) -> PyResult<u16> {
    value.extract().map_err(|_| errors::argument("a port is a whole number from 0 to 65535"))
}
