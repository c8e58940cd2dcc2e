//! Runs the pager of a `weft run` job.

use std::os::fd::IntoRawFd;
use std::time::Duration;

use pyo3::prelude::*;
use weft_run_server::{Settings, tokens_of};
use weft_sys::files::duplicate;

/// Pages the processes that connect to `listener` or `other_listener` with `secret`, until the caller shuts down its end of `control`.
/// All descriptors stay the caller's. When this returns, the kernel kills the processes that are still connected.
#[pyfunction]
#[pyo3(signature = (listener, control, secret, local_bytes, has_lenders, has_disk, outage_timeout_s, shards, other_listener=None))]
#[expect(clippy::too_many_arguments, reason = "they are the settings")]
pub fn serve_job(
    py: Python<'_>,
    listener: i32,
    control: i32,
    secret: &str,
    local_bytes: u64,
    has_lenders: bool,
    has_disk: bool,
    outage_timeout_s: f64,
    shards: usize,
    other_listener: Option<i32>,
) -> PyResult<()> {
    let outage_timeout = Duration::try_from_secs_f64(outage_timeout_s).map_err(std::io::Error::other)?;
    let [token, proof] = tokens_of(secret).ok_or_else(|| std::io::Error::other("a job's secret has 64 characters"))?;
    let settings = Settings { token, proof, local_bytes, has_lenders, has_disk, outage_timeout, shards };
    let listeners = [listener].into_iter().chain(other_listener).map(duplicate).collect::<Result<_, _>>()?;
    let control = duplicate(control)?;
    Ok(py.detach(|| weft_run_server::serve(listeners, control, settings))?)
}

/// Makes an empty file without a name fit for a region of a job, and returns a new descriptor of it. Raises OSError if it is
/// not on a local disk, or that is full.
#[pyfunction]
pub fn prepare_page_file(py: Python<'_>, file: i32, size_bytes: u64) -> PyResult<i32> {
    let file = duplicate(file)?;
    Ok(py.detach(|| weft_run_server::prepare_page_file(file, size_bytes))?.into_raw_fd())
}
