//! NumPy arrays that lie in a window: an allocator for array data, as NEP 49 lets a program install one.
//!
//! NumPy calls the four functions of an allocator, also from threads without the GIL. It keeps the capsule of the allocator
//! alive as long as an array of it exists, and with the capsule the window.
//!
//! What if a child process frees an array of its parent? Only the child's list of allocations changes: the memory is the
//! parent's.

use std::ffi::{CStr, c_char, c_void};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyCapsule;
use pyo3::{PyTraverseError, PyVisit, ffi};
use weft_pager::Pager;
use weft_paging::array_space::Allocator;
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::errors;

/// Smaller arrays stay in ordinary memory, like small allocations of `malloc`: the kernel maps larger ones one by one.
const BYTES_MIN: usize = 128 << 10;
/// How long overwriting memory that is used again may take.
const CLEAR_DEADLINE: Duration = Duration::from_secs(60);
/// How much is overwritten at a time.
const CLEARED_BYTES: usize = 1 << 20;

/// The memory of a window from which arrays get their data.
pub struct ArrayMemory {
    pager: Arc<Pager>,
    span: Span,
    /// Whether the region was never written before this window.
    is_new: bool,
    /// Whether the program used the window otherwise. Then memory that was never allocated need not be zero.
    is_used: Arc<AtomicBool>,
    process: u32,
    allocations: Mutex<Allocator>,
    /// Whether new arrays may have their data here. Else it is in ordinary memory, as without this allocator.
    is_open: AtomicBool,
}

impl ArrayMemory {
    /// All of a window's memory. `is_new` says that its region was never written.
    pub fn new(pager: Arc<Pager>, span: Span, is_new: bool, is_used: Arc<AtomicBool>) -> Self {
        let allocations = Mutex::new(Allocator::new(span.len() as u64));
        Self { pager, span, is_new, is_used, process: std::process::id(), allocations, is_open: AtomicBool::new(true) }
    }

    /// How many arrays there are.
    pub fn count(&self) -> usize {
        self.allocations.lock_unpoisoned().count()
    }

    /// Keeps new arrays out: the window is closed, or becomes read-only.
    pub fn close(&self) {
        self.is_open.store(false, Ordering::Release);
    }

    fn is_own(&self) -> bool {
        self.process == std::process::id()
    }

    fn offset(&self, at: *const u8) -> Option<u64> {
        let offset = (at as usize).checked_sub(self.span.base() as usize)?;
        (offset < self.span.len()).then_some(offset as u64)
    }

    fn allocate(&self, size: usize, clears: bool) -> *mut u8 {
        if size < BYTES_MIN || !self.is_own() || !self.is_open.load(Ordering::Acquire) {
            // SAFETY: these accept every size.
            return unsafe { if clears { libc::calloc(1, size.max(1)) } else { libc::malloc(size.max(1)) } }.cast();
        }
        let Some(allocation) = self.allocations.lock_unpoisoned().take(size as u64) else {
            return std::ptr::null_mut();
        };
        let is_zero = allocation.is_unused && self.is_new && !self.is_used.load(Ordering::Acquire);
        if clears && !is_zero && self.clear(allocation.offset, size).is_err() {
            self.allocations.lock_unpoisoned().give_back(allocation.offset);
            return std::ptr::null_mut();
        }
        // SAFETY: the allocation lies in the span.
        unsafe { self.span.base().add(usize::try_from(allocation.offset).expect("within the span")) }
    }

    /// Overwrites an allocation with zeros. Whole pages are not fetched for this.
    fn clear(&self, offset: u64, size: usize) -> Result<(), weft_pager::PagerError> {
        static ZEROS: [u8; CLEARED_BYTES] = [0; CLEARED_BYTES];
        let deadline = clock::now() + CLEAR_DEADLINE;
        let pages = size.next_multiple_of(weft_sys::memory::PAGE_BYTES);
        for done in (0..pages).step_by(CLEARED_BYTES) {
            self.pager.write(offset + done as u64, &ZEROS[..CLEARED_BYTES.min(pages - done)], deadline)?;
        }
        Ok(())
    }

    fn release(&self, at: *mut u8) {
        let Some(offset) = self.offset(at) else {
            // SAFETY: it came from `malloc` or `calloc` in `allocate`.
            return unsafe { libc::free(at.cast()) };
        };
        if self.is_own() {
            // What the array held need not be sent to a lender. Its range is free only afterwards, so that no new array
            // loses its content.
            let length = self.allocations.lock_unpoisoned().length_at(offset);
            if let Some(length) = length {
                // If it fails, the pages are evicted like any others.
                let _ = self.pager.discard(offset, length);
            }
        }
        self.allocations.lock_unpoisoned().give_back(offset);
    }

    fn reallocate(&self, at: *mut u8, size: usize) -> *mut u8 {
        if at.is_null() {
            return self.allocate(size, false);
        }
        let Some(offset) = self.offset(at) else {
            // SAFETY: it came from `malloc` or `calloc` in `allocate`. It stays in ordinary memory.
            return unsafe { libc::realloc(at.cast(), size.max(1)) }.cast();
        };
        let before = {
            let mut allocations = self.allocations.lock_unpoisoned();
            if allocations.resize(offset, size as u64) {
                return at;
            }
            allocations.length_at(offset).and_then(|length| usize::try_from(length).ok()).unwrap_or(0)
        };
        let other = self.allocate(size, false);
        if !other.is_null() {
            // SAFETY: both ranges are allocated, have at least this length, and do not overlap.
            unsafe { std::ptr::copy_nonoverlapping(at, other, before.min(size)) };
            self.release(at);
        }
        other
    }
}

/// `PyDataMem_Handler` of NumPy's C interface, version 1.
#[repr(C)]
struct Handler {
    name: [c_char; 127],
    version: u8,
    context: *mut c_void,
    malloc: extern "C" fn(*mut c_void, usize) -> *mut c_void,
    calloc: extern "C" fn(*mut c_void, usize, usize) -> *mut c_void,
    realloc: extern "C" fn(*mut c_void, *mut c_void, usize) -> *mut c_void,
    free: extern "C" fn(*mut c_void, *mut c_void, usize),
}

/// What the capsule owns.
#[repr(C)]
struct Owned {
    handler: Handler,
    memory: Arc<ArrayMemory>,
    /// The attachment, which must not end before the arrays.
    _keeper: Option<Py<PyAny>>,
}

// SAFETY: NumPy calls the functions from any thread. They use only the context, whose state is behind a lock.
unsafe impl Send for Owned {}

/// The context of an allocator.
///
/// # Safety
/// NumPy passes the `context` of the handler, which the capsule keeps alive.
unsafe fn memory<'a>(context: *mut c_void) -> &'a ArrayMemory {
    // SAFETY: the caller's promise.
    unsafe { &*context.cast::<ArrayMemory>() }
}

extern "C" fn allocate(context: *mut c_void, size: usize) -> *mut c_void {
    // SAFETY: called by NumPy, as above.
    unsafe { memory(context) }.allocate(size, false).cast()
}

extern "C" fn allocate_zeros(context: *mut c_void, count: usize, each: usize) -> *mut c_void {
    let Some(size) = count.checked_mul(each) else { return std::ptr::null_mut() };
    // SAFETY: called by NumPy, as above.
    unsafe { memory(context) }.allocate(size, true).cast()
}

extern "C" fn reallocate(context: *mut c_void, at: *mut c_void, size: usize) -> *mut c_void {
    // SAFETY: called by NumPy, as above.
    unsafe { memory(context) }.reallocate(at.cast(), size).cast()
}

extern "C" fn release(context: *mut c_void, at: *mut c_void, _size: usize) {
    // SAFETY: called by NumPy, as above.
    unsafe { memory(context) }.release(at.cast());
}

/// What NumPy calls capsules of allocators.
const CAPSULE: &CStr = c"mem_handler";
/// The index of `PyDataMem_SetHandler` in the table of NumPy's C interface.
const SET_HANDLER: usize = 304;

/// The allocator of an attachment's memory, for Python.
#[pyclass(frozen, module = "weft._native")]
pub struct ArrayAllocator {
    capsule: Py<PyAny>,
}

impl ArrayAllocator {
    pub fn new(py: Python<'_>, memory: Arc<ArrayMemory>, keeper: Option<Py<PyAny>>) -> PyResult<Self> {
        let context = Arc::as_ptr(&memory).cast_mut().cast();
        let mut name = [0; 127];
        for (into, from) in name.iter_mut().zip(c"weft".to_bytes()) {
            *into = c_char::try_from(*from).expect("a letter");
        }
        let handler = Handler {
            name,
            version: 1,
            context,
            malloc: allocate,
            calloc: allocate_zeros,
            realloc: reallocate,
            free: release,
        };
        // The handler comes first, so a pointer to the whole is one to the handler.
        let capsule = PyCapsule::new_with_value(py, Owned { handler, memory, _keeper: keeper }, CAPSULE)?;
        Ok(Self { capsule: capsule.into_any().unbind() })
    }
}

#[pymethods]
impl ArrayAllocator {
    /// Makes NumPy take the data of new arrays from here, in this thread and context. Returns the allocator before, for
    /// `restore`. `interface` is NumPy's `_ARRAY_API`.
    fn install(&self, py: Python<'_>, interface: &Bound<'_, PyAny>) -> PyResult<Py<PyAny>> {
        set_handler(py, interface, self.capsule.bind(py))
    }

    /// Makes NumPy use an earlier allocator again.
    #[staticmethod]
    fn restore(py: Python<'_>, interface: &Bound<'_, PyAny>, before: &Bound<'_, PyAny>) -> PyResult<()> {
        set_handler(py, interface, before).map(drop)
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.capsule)
    }
}

fn set_handler(py: Python<'_>, interface: &Bound<'_, PyAny>, capsule: &Bound<'_, PyAny>) -> PyResult<Py<PyAny>> {
    type SetHandler = unsafe extern "C" fn(*mut ffi::PyObject) -> *mut ffi::PyObject;
    // SAFETY: it is a valid object; any other kind gives an error.
    let table = unsafe { ffi::PyCapsule_GetPointer(interface.as_ptr(), std::ptr::null()) }.cast::<*const c_void>();
    if table.is_null() {
        return Err(errors::argument("interface must be the _ARRAY_API of NumPy"));
    }
    // SAFETY: NumPy has had this function at this index of its table since version 1.22, and never moves one.
    let set: SetHandler = unsafe { std::mem::transmute(*table.add(SET_HANDLER)) };
    // SAFETY: the GIL is held, and the capsule has NumPy's name and layout.
    let before = unsafe { set(capsule.as_ptr()) };
    // SAFETY: NumPy returns a new reference, or raises.
    unsafe { Bound::from_owned_ptr_or_err(py, before) }.map(Bound::unbind)
}
