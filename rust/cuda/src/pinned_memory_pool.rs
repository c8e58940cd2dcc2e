//! Pinned host buffers, which both the CPU and every GPU of the process access.

use std::ffi::{c_uint, c_void};
use std::sync::{Arc, Mutex};

use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::device::Device;
use crate::driver::CudaError;

/// Bytes in one buffer: as many as a request of an awaited transfer carries.
pub const STAGED_BYTES: usize = 2 << 20;
/// Most parts that the kernel moves at once; a request has at most half as many.
pub(crate) const FRAGMENTS_MAX: usize = 2048;
/// Space behind the content for the kernel's counter and its list of parts.
pub(crate) const LIST_BYTES: usize = 16 + FRAGMENTS_MAX * 16;
/// `CU_MEMHOSTALLOC_PORTABLE | CU_MEMHOSTALLOC_DEVICEMAP`: for all contexts, and for kernels.
const FOR_ALL: c_uint = 3;

static FREE: Mutex<Vec<Span>> = Mutex::new(Vec::new());

/// A pinned buffer. It is reused after it is dropped, because pinning takes long.
#[derive(Debug)]
pub struct Staged {
    whole: Span,
}

impl Staged {
    /// Takes a free buffer or allocates one. Callers bound how many they use.
    ///
    /// # Errors
    /// The machine has no memory that can be pinned.
    pub fn take() -> Result<Arc<Self>, CudaError> {
        let free = FREE.lock_unpoisoned().pop();
        let whole = free.map_or_else(allocate, Ok)?;
        Ok(Arc::new(Self { whole }))
    }

    /// Space for content.
    pub fn space(&self) -> Span {
        self.whole.part(0, STAGED_BYTES).expect("the content comes first")
    }

    /// The kernel's counter, followed by its list of parts.
    pub(crate) fn list(&self) -> Span {
        self.whole.part(STAGED_BYTES, LIST_BYTES).expect("the list comes last")
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        FREE.lock_unpoisoned().push(self.whole);
    }
}

fn allocate() -> Result<Span, CudaError> {
    let size = STAGED_BYTES + LIST_BYTES;
    let base = Device::any()?.within(|driver| {
        let mut base: *mut c_void = std::ptr::null_mut();
        // SAFETY: the result is live for the call.
        let status = unsafe { (driver.allocate_host)(&raw mut base, size, FOR_ALL) };
        driver.check(status, "allocating pinned memory").map(|()| base)
    })?;
    // SAFETY: the driver allocated these bytes, and they are never freed.
    Ok(unsafe { Span::from_raw(base.cast(), size) })
}
