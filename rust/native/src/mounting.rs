//! `Mount` and `RegionFile`: regions and objects as files, for Python.
//!
//! Python says what the folder shows and keeps the content of objects. It is called by the threads that answer the
//! kernel, never for the bytes of a region.

use std::cell::Cell;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use weft_mount::{Changes, Created, Delivered, Entry, Mirror, MountOptions, Mounted, OpenFile, Space, Tree, Written};
use weft_sys::lock::MutexExt;

use crate::errors;

/// A region that is read and written like a file, directly at its lenders. Its attachment must stay open as long.
#[pyclass(frozen, module = "weft._native")]
pub struct RegionFile(pub Arc<weft_mount::RegionFile>);

#[pymethods]
impl RegionFile {
    /// Whether a read or a write has failed for good.
    #[getter]
    fn has_failed(&self) -> bool {
        self.0.has_failed()
    }

    /// From now on, no lost lender is waited for.
    fn end(&self) {
        self.0.end();
    }

    /// Reads, the pages they fetched, the sum of their times in microseconds, and the pages written.
    fn counts(&self) -> (u64, u64, u64, u64) {
        let counts = self.0.counts();
        (counts.reads, counts.pages_read, counts.read_us, counts.pages_written)
    }
}

/// A mounted folder.
#[pyclass(frozen, module = "weft._native")]
pub struct Mount(Mutex<Option<Mounted>>);

#[pymethods]
impl Mount {
    /// `mirror` is for a read-only tree: the seconds for which the kernel keeps attributes, and whether files may change.
    #[new]
    #[pyo3(signature = (folder, tree, *, allow_other=false, threads=4, mirror=None))]
    fn new(
        py: Python<'_>,
        folder: PathBuf,
        tree: Py<PyAny>,
        allow_other: bool,
        threads: usize,
        mirror: Option<(f64, bool)>,
    ) -> PyResult<Self> {
        let mirror = mirror.map(|(seconds, may_change)| Mirror {
            known_for: Duration::try_from_secs_f64(seconds).unwrap_or_default(),
            may_change,
        });
        let options = MountOptions { allow_other, threads, mirror };
        let mounted = py.detach(|| weft_mount::mount(Arc::new(PythonTree(tree)), &folder, options));
        let mounted = mounted
            .map_err(|error| errors::system(&format!("{} could not be mounted on", folder.display()), &error))?;
        Ok(Self(Mutex::new(Some(mounted))))
    }

    /// Whether the folder was unmounted, by this process or another.
    #[getter]
    fn is_over(&self) -> bool {
        self.0.lock_unpoisoned().as_ref().is_none_or(Mounted::is_over)
    }

    /// Unmounts the folder; returns whether no program uses it any more.
    fn unmount(&self, py: Python<'_>) -> bool {
        let mounted = self.0.lock_unpoisoned().take();
        py.detach(|| mounted.is_none_or(|mounted| mounted.unmount().is_ok()))
    }
}

/// A tree whose methods are those of a Python object.
struct PythonTree(Py<PyAny>);

/// What Python says of a file or folder: mode, size, three times in nanoseconds (modified, accessed, changed), user and
/// group or None, identity.
type EntryFields = (u32, u64, i64, i64, i64, Option<u32>, Option<u32>, u64);

fn entry((mode, size, modified, accessed, changed, user, group, identity): EntryFields) -> Entry {
    let [modified_at, accessed_at, changed_at] = [modified, accessed, changed].map(time);
    Entry { mode, size, modified_at, accessed_at, changed_at, user, group, identity }
}

/// The time this many nanoseconds after 1970, or before it.
fn time(since_ns: i64) -> SystemTime {
    let distance = Duration::from_nanos(since_ns.unsigned_abs());
    if since_ns < 0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance }
}

/// Nanoseconds since 1970. Times beyond the year 2262 become that year.
fn nanoseconds(time: SystemTime) -> i64 {
    let whole = |distance: Duration| i64::try_from(distance.as_nanos()).unwrap_or(i64::MAX);
    time.duration_since(UNIX_EPOCH).map_or_else(|before| -whole(before.duration()), whole)
}

type ChangeFields = (Option<u32>, Option<u32>, Option<u32>, Option<i64>, Option<i64>);

/// Changed attributes for Python: permissions, user, group, times of the last read and of the last change.
fn changed(changes: Changes) -> ChangeFields {
    let Changes { permissions, user, group, accessed_at, modified_at } = changes;
    (permissions, user, group, accessed_at.map(nanoseconds), modified_at.map(nanoseconds))
}

thread_local! {
    /// Whether this thread's Python state stays until the interpreter ends. A new one for each call would map and unmap memory.
    static KEEPS_STATE: Cell<bool> = const { Cell::new(false) };
}

/// Calls Python. An `OSError` becomes its number; any other exception is printed, and the program gets EIO.
fn call<T>(work: impl FnOnce(Python<'_>) -> PyResult<T>) -> io::Result<T> {
    Python::attach(|py| {
        if !KEEPS_STATE.replace(true) {
            // SAFETY: this thread is attached, so the call only counts a further user of its state.
            unsafe { pyo3::ffi::PyGILState_Ensure() };
        }
        work(py).map_err(|raised| {
            let number = if raised.is_instance_of::<PyOSError>(py) {
                raised.value(py).getattr("errno").and_then(|errno| errno.extract()).ok()
            } else {
                None
            };
            io::Error::from_raw_os_error(number.unwrap_or_else(|| {
                raised.write_unraisable(py, None);
                weft_mount::OTHER_ERROR
            }))
        })
    })
}

impl Tree for PythonTree {
    fn entry(&self, path: &str) -> io::Result<Entry> {
        call(|py| self.0.call_method1(py, "entry", (path,))?.extract(py)).map(entry)
    }

    fn list(&self, folder: &str) -> io::Result<Vec<(String, Entry)>> {
        let listed: Vec<(String, EntryFields)> = call(|py| self.0.call_method1(py, "list", (folder,))?.extract(py))?;
        Ok(listed.into_iter().map(|(name, fields)| (name, entry(fields))).collect())
    }

    fn open(&self, path: &str, writes: bool, truncates: bool) -> io::Result<Arc<dyn OpenFile>> {
        call(|py| PythonFile::of(py, self.0.call_method1(py, "open", (path, writes, truncates))?))
    }

    fn create(&self, path: &str, created: Created, is_new: bool) -> io::Result<Arc<dyn OpenFile>> {
        let Created { mode, user, group } = created;
        call(|py| PythonFile::of(py, self.0.call_method1(py, "create", (path, mode, user, group, is_new))?))
    }

    fn change(&self, path: &str, changes: Changes) -> io::Result<()> {
        call(|py| self.0.call_method1(py, "change", (path, changed(changes))).map(drop))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        call(|py| self.0.call_method1(py, "remove", (path,)).map(drop))
    }

    fn rename(&self, from: &str, to: &str, keeps_existing: bool) -> io::Result<()> {
        call(|py| self.0.call_method1(py, "rename", (from, to, keeps_existing)).map(drop))
    }

    fn make_node(&self, path: &str, created: Created) -> io::Result<()> {
        let Created { mode, user, group } = created;
        call(|py| self.0.call_method1(py, "make_node", (path, mode, user, group)).map(drop))
    }

    fn remove_folder(&self, path: &str) -> io::Result<()> {
        call(|py| self.0.call_method1(py, "remove_folder", (path,)).map(drop))
    }

    fn make_link(&self, path: &str, target: &str, created: Created) -> io::Result<()> {
        call(|py| self.0.call_method1(py, "make_link", (path, target, created.user, created.group)).map(drop))
    }

    fn read_link(&self, path: &str) -> io::Result<String> {
        call(|py| self.0.call_method1(py, "read_link", (path,))?.extract(py))
    }

    fn space(&self, path: &str) -> io::Result<Space> {
        call(|py| self.0.call_method1(py, "space", (path,))?.extract(py)).map(|(total, free)| Space { total, free })
    }
}

/// An open file. Python keeps its content, or names the region that is its content.
struct PythonFile {
    file: Py<PyAny>,
    region: Option<Arc<weft_mount::RegionFile>>,
}

impl PythonFile {
    fn of(py: Python<'_>, file: Py<PyAny>) -> PyResult<Arc<dyn OpenFile>> {
        let region = file.getattr(py, "region_file")?;
        let region = region.bind(py).cast::<RegionFile>().ok().map(|region| Arc::clone(&region.get().0));
        Ok(Arc::new(Self { file, region }))
    }
}

impl OpenFile for PythonFile {
    fn entry(&self) -> io::Result<Entry> {
        call(|py| self.file.getattr(py, "entry")?.extract(py)).map(entry)
    }

    fn stored_identity(&self) -> io::Result<u64> {
        call(|py| self.file.getattr(py, "stored_identity")?.extract(py))
    }

    fn change(&self, changes: Changes) -> io::Result<()> {
        call(|py| self.file.call_method1(py, "change", (changed(changes),)).map(drop))
    }

    fn read(&self, offset: u64, size: usize, done: Delivered) {
        if let Some(region) = &self.region {
            return region.read(offset, size, done);
        }
        let mut done = Some(done);
        let read = call(|py| {
            let data = self.file.call_method1(py, "read", (offset, size))?;
            let bytes = data.bind(py).cast::<PyBytes>()?.as_bytes();
            done.take().into_iter().for_each(|done| done(Ok(bytes)));
            Ok(())
        });
        if let (Err(error), Some(done)) = (read, done) {
            done(Err(error));
        }
    }

    fn write(&self, offset: u64, data: &[u8], appends: bool, done: Written) {
        match &self.region {
            Some(region) => region.write(offset, data, done),
            None => done(call(|py| {
                self.file.call_method1(py, "write", (offset, PyBytes::new(py, data), appends)).map(drop)
            })),
        }
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        match &self.region {
            Some(region) => region.set_size(size),
            None => call(|py| self.file.call_method1(py, "set_size", (size,)).map(drop)),
        }
    }

    fn store(&self) -> io::Result<()> {
        match &self.region {
            Some(region) => region.store(),
            None => call(|py| self.file.call_method0(py, "store").map(drop)),
        }
    }

    fn close(&self) {
        // The kernel does not wait for an answer to this.
        let _ = call(|py| self.file.call_method0(py, "close").map(drop));
    }
}
