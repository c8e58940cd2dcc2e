//! Which address ranges are GPU memory, and whether earlier work on them has ended.

use std::ffi::c_int;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, RwLock};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::{MutexExt, RwLockExt};
use weft_sys::memory::Span;

use crate::device::{Device, Event};
use crate::driver::{CudaError, driver, is_loaded};
use crate::pinned_memory_pool::{STAGED_BYTES, Staged};

/// `CU_POINTER_ATTRIBUTE_MEMORY_TYPE` and `_DEVICE_ORDINAL`.
const MEMORY_TYPE: c_int = 2;
const DEVICE_ORDINAL: c_int = 9;
/// `CU_MEMORYTYPE_DEVICE`.
const DEVICE_MEMORY: u32 = 2;

/// How often to check whether a stream has ended its work.
const LOOK_EVERY: Duration = Duration::from_micros(200);

/// How many [`InUse`] exist. Without any, no address is looked up.
static IN_USE: AtomicUsize = AtomicUsize::new(0);
/// The ranges that transfers may use, with their GPUs. After a kernel of the program has failed, the driver answers no
/// question about an address, and GPU memory must still not be taken for the host's.
static TAKEN: RwLock<Vec<(Span, c_int)>> = RwLock::new(Vec::new());
/// Ranges on which a stream still worked when they were taken, and how many there are.
static BUSY: Mutex<Vec<(Span, Event)>> = Mutex::new(Vec::new());
static BUSY_COUNT: AtomicUsize = AtomicUsize::new(0);

/// Earlier work on a tensor, for which transfers wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// The owner says that there is none.
    None,
    /// What was submitted to the stream with this handle.
    On(u64),
}

/// As long as one exists, every address is checked for GPU memory.
#[derive(Debug)]
pub(crate) struct InUse;

impl InUse {
    pub(crate) fn begin() -> Self {
        IN_USE.fetch_add(1, Ordering::AcqRel);
        Self
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        IN_USE.fetch_sub(1, Ordering::AcqRel);
    }
}

/// GPU memory that transfers may use. Its owner keeps it allocated as long as this exists.
#[derive(Debug)]
pub struct GpuMemory {
    span: Span,
    device: c_int,
    _in_use: InUse,
}

impl GpuMemory {
    /// Takes `size` bytes at `address`.
    ///
    /// # Errors
    /// The driver does not know the range as memory of one GPU, or the stream belongs to another context.
    pub fn take(address: u64, size: usize, work: Work) -> Result<Self, CudaError> {
        let device = device_at(address)?;
        let last = address.checked_add(size.max(1) as u64 - 1).ok_or_else(|| not_on_gpu(address))?;
        if device_at(last)?.ordinal != device.ordinal {
            return Err(not_on_gpu(last));
        }
        // SAFETY: the range is one GPU's memory, as was just asked, and the owner keeps it. Its address is used only in
        // calls of the driver.
        let span = unsafe { Span::from_raw(address as *mut u8, size) };
        if let Work::On(stream) = work {
            let event = device.record(stream as *mut _)?;
            if !event.is_done()? {
                let mut busy = BUSY.lock_unpoisoned();
                busy.push((span, event));
                BUSY_COUNT.store(busy.len(), Ordering::Release);
            }
        }
        TAKEN.write_unpoisoned().push((span, device.ordinal));
        Ok(Self { span, device: device.ordinal, _in_use: InUse::begin() })
    }

    /// The GPU memory at an address that a program gave as a number; `None` for host memory. A process that has not
    /// loaded CUDA's driver has no GPU memory, so this does not load it.
    pub fn find(span: Span) -> Option<Self> {
        let is_gpu = is_loaded() && device_at(span.base() as u64).is_ok();
        if is_gpu { Self::take(span.base() as u64, span.len(), Work::None).ok() } else { None }
    }

    /// The address range, only for this crate's functions.
    pub fn span(&self) -> Span {
        self.span
    }

    /// The number of its GPU.
    pub fn device(&self) -> c_int {
        self.device
    }
}

impl Drop for GpuMemory {
    fn drop(&mut self) {
        let mut taken = TAKEN.write_unpoisoned();
        let own = |(span, _): &(Span, c_int)| span.base() == self.span.base() && span.len() == self.span.len();
        if let Some(index) = taken.iter().position(own) {
            taken.swap_remove(index);
        }
    }
}

/// The GPU that holds an address.
fn device_at(address: u64) -> Result<&'static Device, CudaError> {
    let driver = driver()?;
    let (mut kind, mut ordinal) = (0u32, 0 as c_int);
    // SAFETY: both results are live for the calls. The driver accepts any address.
    let known = unsafe {
        (driver.pointer_attribute)((&raw mut kind).cast(), MEMORY_TYPE, address) == 0
            && (driver.pointer_attribute)((&raw mut ordinal).cast(), DEVICE_ORDINAL, address) == 0
    };
    if known && kind == DEVICE_MEMORY { Device::get(ordinal) } else { Err(not_on_gpu(address)) }
}

fn not_on_gpu(address: u64) -> CudaError {
    CudaError(format!("address {address:#x} is not in the memory of a GPU of this process; was the tensor freed?"))
}

/// The GPU whose memory a span lies in; `None` for host memory.
pub(crate) fn device_of(span: Span) -> Option<&'static Device> {
    if IN_USE.load(Ordering::Acquire) == 0 {
        return None;
    }
    let taken = TAKEN.read_unpoisoned().iter().find(|(taken, _)| overlap(*taken, span)).map(|(_, ordinal)| *ordinal);
    match taken {
        Some(ordinal) => Device::get(ordinal).ok(),
        None => device_at(span.base() as u64).ok(),
    }
}

/// Whether a span lies in GPU memory.
pub fn holds(span: Span) -> bool {
    device_of(span).is_some()
}

/// Whether any of these spans lies in GPU memory.
pub fn holds_any(spans: &[Span]) -> bool {
    IN_USE.load(Ordering::Acquire) > 0 && spans.iter().any(|span| holds(*span))
}

/// Whether the work for which transfers with these spans wait is done. Work that failed counts as done; the transfer
/// then gets the driver's error.
pub fn is_ready(spans: &[Span]) -> bool {
    if BUSY_COUNT.load(Ordering::Acquire) == 0 {
        return true;
    }
    let mut busy = BUSY.lock_unpoisoned();
    busy.retain(|(_, event)| matches!(event.is_done(), Ok(false)));
    BUSY_COUNT.store(busy.len(), Ordering::Release);
    !busy.iter().any(|(taken, _)| spans.iter().any(|span| overlap(*taken, *span)))
}

/// Waits until earlier work on the span is done.
///
/// # Errors
/// The work was not done at `until`, or the caller was interrupted.
pub fn wait_until_ready(span: Span, until: Instant, interrupted: fn() -> bool) -> Result<(), CudaError> {
    while !is_ready(&[span]) {
        if clock::now() >= until || interrupted() {
            return Err(CudaError("the GPU is still using this memory; synchronize its stream first".to_owned()));
        }
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

/// Copies GPU memory to the host, once earlier work on it is done.
///
/// # Errors
/// As [`wait_until_ready`], or the copy failed.
pub fn copy_to_host(span: Span, until: Instant) -> Result<Vec<u8>, CudaError> {
    wait_until_ready(span, until, || false)?;
    let mut content = vec![0u8; span.len()];
    let buffer = Staged::take()?;
    for (index, part) in content.chunks_mut(STAGED_BYTES).enumerate() {
        let source = span.part(index * STAGED_BYTES, part.len()).expect("inside the span");
        buffer.gather(&[source])?.wait()?;
        buffer.space().copy_to(part);
    }
    Ok(content)
}

fn overlap(one: Span, other: Span) -> bool {
    let (first, second) = (one.base() as usize, other.base() as usize);
    first < second + other.len() && second < first + one.len()
}
