//! The GPUs of this machine, each with its primary context, which CUDA's runtime, torch, cupy and numba share.

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::MutexExt;

use crate::driver::{CudaError, Driver, Handle, NOT_READY, driver};

/// `unpack.cu` as PTX, which the driver compiles for any GPU.
const KERNEL_PTX: &str = concat!(include_str!("unpack.ptx"), "\0");
/// Most GPUs of one process; the largest machines have sixteen.
const DEVICES_MAX: usize = 64;
/// `CU_STREAM_NON_BLOCKING`: the stream does not wait for the default stream, on which programs compute.
const NON_BLOCKING: c_uint = 1;
/// The driver clamps this to its highest priority, so that the unpack kernel starts before the rest of a computation.
const FIRST: c_int = -100;
/// `CU_EVENT_DISABLE_TIMING`: such events are the cheapest.
const NO_TIMING: c_uint = 2;
/// `CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MAJOR` and `_MINOR`.
const CAPABILITY: [c_int; 2] = [75, 76];
/// `CU_DEVICE_ATTRIBUTE_DMA_BUF_SUPPORTED`: whether a network card may access its memory, by GPUDirect.
const DMA_BUF: c_int = 124;

/// The devices that this process uses.
static OPEN: Mutex<Vec<&'static Device>> = Mutex::new(Vec::new());

/// One GPU, used from any thread.
pub struct Device {
    /// Its number in this process.
    pub ordinal: c_int,
    pub(crate) driver: &'static Driver,
    pub(crate) context: Handle,
    /// Copies to the GPU and from it have a stream each, because they have a copy engine each.
    pub(crate) stream_in: Handle,
    pub(crate) stream_out: Handle,
    /// A stream without work of its own. Other libraries make it wait for theirs.
    fence: Handle,
    kernel: OnceLock<Kernel>,
    /// Copies that took too long, and whether there are any.
    late: Mutex<Vec<Handle>>,
    is_late: AtomicBool,
}

/// The unpack kernel, loaded in a device's context.
#[derive(Clone, Copy)]
pub(crate) struct Kernel(pub(crate) Handle);

// SAFETY: a device's handles are valid in every thread; the driver locks what it shares.
unsafe impl Send for Device {}
// SAFETY: as above.
unsafe impl Sync for Device {}
// SAFETY: as above.
unsafe impl Send for Kernel {}
// SAFETY: as above.
unsafe impl Sync for Kernel {}

/// What a GPU is, and what it can do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceInfo {
    /// The product's name.
    pub name: String,
    /// The architecture for which kernels are compiled, as in `sm_90`.
    pub capability: (c_int, c_int),
    /// Whether the driver offers its memory to network cards (GPUDirect over dma-buf).
    pub has_dma_buf: bool,
}

/// An event that was recorded on a stream.
pub(crate) struct Event {
    device: &'static Device,
    handle: Handle,
}

// SAFETY: as for `Device`.
unsafe impl Send for Event {}
// SAFETY: as for `Device`.
unsafe impl Sync for Event {}

impl Device {
    /// A device that is open already, or the first. Opening one takes some hundred MiB of its memory, and another process
    /// may have it for itself.
    pub(crate) fn any() -> Result<&'static Self, CudaError> {
        let open = OPEN.lock_unpoisoned().first().copied();
        open.map_or_else(|| Self::get(0), Ok)
    }

    /// The device with this number, opened by the first call.
    pub(crate) fn get(ordinal: c_int) -> Result<&'static Self, CudaError> {
        let mut devices = OPEN.lock_unpoisoned();
        if let Some(found) = devices.iter().find(|device| device.ordinal == ordinal) {
            return Ok(found);
        }
        // A device's context lives as long as the process, so its handles do too.
        let device: &'static Self = Box::leak(Box::new(Self::open(ordinal)?));
        devices.push(device);
        Ok(device)
    }

    fn open(ordinal: c_int) -> Result<Self, CudaError> {
        let driver = driver()?;
        let (mut number, mut context) = (0, std::ptr::null_mut());
        // SAFETY: both results are live for the calls.
        unsafe {
            driver.check((driver.device)(&raw mut number, ordinal), &format!("opening GPU {ordinal}"))?;
            driver.check((driver.retain_context)(&raw mut context, number), &format!("opening GPU {ordinal}"))?;
        }
        let none = std::ptr::null_mut();
        let mut device = Self {
            ordinal,
            driver,
            context,
            stream_in: none,
            stream_out: none,
            fence: none,
            kernel: OnceLock::new(),
            late: Mutex::default(),
            is_late: AtomicBool::new(false),
        };
        let mut streams = [none; 3];
        device.within(|driver| {
            for stream in &mut streams {
                // SAFETY: the result is live for the call.
                driver.check(unsafe { (driver.create_stream)(stream, NON_BLOCKING, FIRST) }, "creating a stream")?;
            }
            Ok(())
        })?;
        [device.stream_in, device.stream_out, device.fence] = streams;
        Ok(device)
    }

    /// Calls the driver with this device's context, and leaves the thread with the context it had.
    pub(crate) fn within<T>(&self, work: impl FnOnce(&Driver) -> Result<T, CudaError>) -> Result<T, CudaError> {
        if self.is_late.load(Ordering::Acquire) && self.has_late_copies() {
            return Err(CudaError(format!("GPU {} has not finished an earlier copy; is it hung?", self.ordinal)));
        }
        // SAFETY: the context is retained as long as the process lives.
        self.driver.check(unsafe { (self.driver.push_context)(self.context) }, "using the GPU's context")?;
        let result = work(self.driver);
        let mut popped = std::ptr::null_mut();
        // SAFETY: the result is live for the call.
        unsafe { (self.driver.pop_context)(&raw mut popped) };
        result
    }

    fn has_late_copies(&self) -> bool {
        let mut late = self.late.lock_unpoisoned();
        // SAFETY: these events are never destroyed.
        late.retain(|event| unsafe { (self.driver.query_event)(*event) } == NOT_READY);
        self.is_late.store(!late.is_empty(), Ordering::Release);
        !late.is_empty()
    }

    /// Marks the end of the work submitted to `stream` so far.
    pub(crate) fn record(&'static self, stream: Handle) -> Result<Event, CudaError> {
        self.within(|driver| {
            let mut handle = std::ptr::null_mut();
            // SAFETY: the result is live for the call.
            driver.check(unsafe { (driver.create_event)(&raw mut handle, NO_TIMING) }, "creating an event")?;
            let event = Event { device: self, handle };
            // SAFETY: the event was just created. A stream of another context is refused by the driver.
            driver.check(unsafe { (driver.record_event)(handle, stream) }, "recording an event on a stream")?;
            Ok(event)
        })
    }

    pub(crate) fn kernel(&self) -> Option<Kernel> {
        self.kernel.get().copied()
    }

    fn info(&self) -> Result<DeviceInfo, CudaError> {
        self.within(|driver| {
            let mut name = [0 as c_char; 128];
            let attribute = |number| {
                let mut value = 0;
                // SAFETY: the result is live for the call. An attribute that the driver does not know leaves it at 0.
                unsafe { (driver.device_attribute)(&raw mut value, number, self.ordinal) };
                value
            };
            // SAFETY: the result is live for the call, and the name ends within its 128 bytes.
            let name = unsafe {
                driver.check((driver.device_name)(name.as_mut_ptr(), 128, self.ordinal), "reading a GPU's name")?;
                CStr::from_ptr(name.as_ptr()).to_string_lossy().into_owned()
            };
            let capability = (attribute(CAPABILITY[0]), attribute(CAPABILITY[1]));
            let has_dma_buf = attribute(DMA_BUF) == 1;
            Ok(DeviceInfo { name, capability, has_dma_buf })
        })
    }
}

impl Event {
    /// Whether the marked work is done.
    pub(crate) fn is_done(&self) -> Result<bool, CudaError> {
        let driver = self.device.driver;
        // SAFETY: the event is destroyed only when this is dropped.
        match unsafe { (driver.query_event)(self.handle) } {
            NOT_READY => Ok(false),
            status => driver.check(status, "work on the GPU").map(|()| true),
        }
    }

    /// Waits for the marked copy. After an error, the GPU may still use the memory.
    pub(crate) fn wait(self, limit: Duration) -> Result<(), CudaError> {
        let until: Instant = clock::now() + limit;
        while !self.is_done()? {
            if clock::now() >= until {
                let device = self.device;
                device.late.lock_unpoisoned().push(self.handle);
                device.is_late.store(true, Ordering::Release);
                std::mem::forget(self);
                let seconds = limit.as_secs();
                return Err(CudaError(format!("GPU {} did not finish a copy within {seconds} s", device.ordinal)));
            }
            std::thread::yield_now();
        }
        Ok(())
    }
}

impl Drop for Event {
    fn drop(&mut self) {
        // SAFETY: it was created by this driver and is destroyed once; the driver frees it after its stream has passed.
        unsafe { (self.device.driver.destroy_event)(self.handle) };
    }
}

/// How many GPUs this process may use.
///
/// # Errors
/// There is no driver.
pub fn device_count() -> Result<c_int, CudaError> {
    let driver = driver()?;
    let mut count = 0;
    // SAFETY: the result is live for the call.
    driver.check(unsafe { (driver.device_count)(&raw mut count) }, "counting GPUs")?;
    Ok(count.clamp(0, c_int::try_from(DEVICES_MAX).expect("a small number")))
}

/// Opens one GPU, and describes it.
///
/// # Errors
/// There is no such GPU, or it does not answer.
pub fn device(ordinal: c_int) -> Result<DeviceInfo, CudaError> {
    Device::get(ordinal)?.info()
}

/// The handle of a stream that another library can make wait for its work, before [`crate::Work::On`] that stream.
///
/// # Errors
/// There is no such GPU.
pub fn fence_stream(ordinal: c_int) -> Result<u64, CudaError> {
    Ok(Device::get(ordinal)?.fence as u64)
}

/// Loads the unpack kernel on a GPU, unless it has it. Without it, small parts are copied one by one.
///
/// # Errors
/// There is no such GPU, or it or its driver is too old.
pub fn load_kernel(ordinal: c_int) -> Result<(), CudaError> {
    let device = Device::get(ordinal)?;
    if device.kernel.get().is_some() {
        return Ok(());
    }
    let kernel = device.within(|driver| {
        let (mut module, mut function) = (std::ptr::null_mut(), std::ptr::null_mut());
        // SAFETY: the image and both results are live for the calls.
        unsafe {
            let loaded = (driver.load_module)(&raw mut module, KERNEL_PTX.as_ptr().cast::<c_void>());
            driver.check(loaded, "loading the unpack kernel")?;
            let found = (driver.module_function)(&raw mut function, module, c"weft_unpack".as_ptr());
            driver.check(found, "finding the unpack kernel")?;
        }
        Ok(Kernel(function))
    })?;
    let _ = device.kernel.set(kernel);
    Ok(())
}
