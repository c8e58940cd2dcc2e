//! `Transfer` and `Notifier`: handles on transfers, for Python.

use std::collections::HashMap;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use pyo3::prelude::*;
use weft_engine::{Endpoint as Engine, Notifier as Telling, Status, Transfer as Moving};
use weft_sys::lock::MutexExt;

use crate::buffer::Held;
use crate::connection::LinkHandle;
use crate::errors;
use crate::interrupt::wait_in_slices;
use crate::number::Timeout;

/// With this many transfers whose buffers are kept, the buffers of ended ones are released.
const SWEEP_MIN: usize = 64;
/// The same happens once this many bytes were added since the last check, which costs nothing compared with moving
/// them.
const SWEEP_BYTES_MIN: usize = 32 << 20;

/// A transfer, its buffers, and its link, which must stay open until the transfer has ended.
struct InProgress {
    moving: Arc<Moving>,
    buffers: Vec<Held>,
    _link: Arc<LinkHandle>,
}

#[derive(Default)]
struct Table {
    by_id: HashMap<u64, InProgress>,
    /// Bytes added since the last check.
    bytes: usize,
}

/// Keeps the buffers of transfers in place until they have ended. Buffers are released only by threads that hold the
/// GIL, never by the engine.
#[derive(Default)]
pub struct BuffersInUse {
    table: Mutex<Table>,
}

impl BuffersInUse {
    /// Keeps `buffers` as long as `moving` is in progress.
    pub fn keep(&self, moving: &Arc<Moving>, buffers: Vec<Held>, handle: &Arc<LinkHandle>) {
        let ended = {
            let mut table = self.table.lock_unpoisoned();
            table.bytes += buffers.iter().map(|held| held.span().len()).sum::<usize>();
            table
                .by_id
                .insert(moving.id(), InProgress { moving: Arc::clone(moving), buffers, _link: Arc::clone(handle) });
            let many = table.by_id.len() >= SWEEP_MIN && table.by_id.len().is_power_of_two();
            if many || table.bytes >= SWEEP_BYTES_MIN {
                table.bytes = 0;
                table.by_id.extract_if(|_, one| one.moving.has_left()).collect::<Vec<_>>()
            } else {
                Vec::new()
            }
        };
        // Releasing a buffer may run Python code, so do it without the lock.
        drop(ended);
    }

    /// Releases the buffers of a transfer that has ended, unless a peer is still inside them.
    pub fn release(&self, moving: &Moving) {
        if moving.has_left() {
            let ended = self.table.lock_unpoisoned().by_id.remove(&moving.id());
            drop(ended);
        }
    }

    /// Releases all buffers once no transfer is in progress. Buffers that a peer is still inside are never freed,
    /// because nothing will report when it leaves.
    pub fn clear(&self) {
        let all = std::mem::take(&mut *self.table.lock_unpoisoned());
        for one in all.by_id.into_values() {
            if !one.moving.has_left() {
                std::mem::forget(one.buffers);
            }
        }
    }
}

/// A transfer, in progress or ended.
#[pyclass(frozen, module = "weft._native")]
pub struct Transfer {
    pub moving: Arc<Moving>,
    pub engine: Arc<Engine>,
    pub in_use: Arc<BuffersInUse>,
}

impl Transfer {
    /// Its status now. Once it has ended, this releases its buffers.
    fn status(&self) -> PyResult<Status> {
        // In a child made by `fork`, no thread would ever end the transfer.
        self.engine.check_here().map_err(errors::failure)?;
        let status = self.moving.poll();
        if status.is_terminal() {
            self.in_use.release(&self.moving);
        }
        Ok(status)
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.in_use.release(&self.moving);
    }
}

#[pymethods]
impl Transfer {
    #[getter]
    fn id(&self) -> u64 {
        self.moving.id()
    }

    fn poll(&self) -> PyResult<(&'static str, u64)> {
        Ok(match self.status()? {
            Status::Queued => ("queued", 0),
            Status::InFlight => ("in_flight", 0),
            Status::Done(bytes) => ("done", bytes),
            Status::Failed(_) => ("failed", 0),
            Status::Cancelled => ("cancelled", 0),
        })
    }

    fn result(&self) -> PyResult<u64> {
        match self.status()? {
            Status::Done(bytes) => Ok(bytes),
            Status::Failed(failure) => Err(errors::failure(failure)),
            Status::Cancelled => Err(errors::raise("cancelled", "the transfer was cancelled", &[])),
            Status::Queued | Status::InFlight => {
                Err(errors::raise("busy", "the transfer is still in progress; wait for it or poll it", &[]))
            }
        }
    }

    /// Waits for its end, and returns the `result`.
    fn wait(&self, py: Python<'_>, timeout_ms: Option<Timeout>) -> PyResult<u64> {
        self.engine.check_here().map_err(errors::failure)?;
        // Without a time-out of its own, the wait ends with the transfer, which has a deadline.
        let until = timeout_ms.map_or_else(|| self.moving.deadline() + Duration::from_secs(1), Timeout::end);
        wait_in_slices(py, until, |slice| Ok(self.moving.wait(slice).is_terminal().then_some(())))?;
        self.result()
    }

    fn cancel(&self) {
        self.engine.cancel(&self.moving);
    }

    fn notify(&self, notifier: &Notifier) {
        self.moving.notify(&notifier.telling);
    }
}

/// Tells an event loop which transfers have ended.
#[pyclass(frozen, module = "weft._native")]
pub struct Notifier {
    telling: Arc<Telling>,
}

#[pymethods]
impl Notifier {
    #[new]
    fn new() -> PyResult<Self> {
        let telling = Telling::new().map_err(|error| errors::system("making an eventfd", &error))?;
        Ok(Self { telling })
    }

    fn fileno(&self) -> i32 {
        self.telling.as_fd().as_raw_fd()
    }

    fn take(&self) -> Vec<u64> {
        self.telling.take()
    }
}
