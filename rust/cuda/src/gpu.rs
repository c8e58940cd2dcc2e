//! A GPU as a network plugin uses it: a current context, memory of its own, and the unpack kernel over a bounce buffer.

use std::ffi::c_int;
use std::marker::PhantomData;

use weft_sys::memory::Span;
use weft_unpack::{Block, Ends};

use crate::device::{Device, load_kernel};
use crate::driver::CudaError;
use crate::memory::{GpuMemory, Work, device_of};
use crate::pinned_memory_pool::Staged;

/// `CU_DEVICE_ATTRIBUTE_PCI_DOMAIN_ID`, `_BUS_ID` and `_DEVICE_ID`.
const PCI_ADDRESS: [c_int; 3] = [50, 33, 34];

/// One open GPU.
#[derive(Clone, Copy)]
pub struct Gpu(&'static Device);

/// Keeps a GPU's context current on this thread.
pub struct Context(Option<&'static Device>, PhantomData<*const ()>);

/// GPU memory that is freed when this is dropped.
pub struct GpuAllocation {
    gpu: Gpu,
    memory: GpuMemory,
}

impl Gpu {
    /// Opens the GPU with this number.
    ///
    /// # Errors
    /// There is no driver, or no such GPU.
    pub fn open(ordinal: c_int) -> Result<Self, CudaError> {
        Device::get(ordinal).map(Self)
    }

    /// Makes its context current. If that fails, so do the calls that need the context.
    pub fn enter(self) -> Context {
        // SAFETY: the context is retained as long as the process lives.
        let status = unsafe { (self.0.driver.push_context)(self.0.context) };
        Context((status == 0).then_some(self.0), PhantomData)
    }

    /// Its name in `/sys/bus/pci/devices`.
    pub fn pci_address(self) -> String {
        let [domain, bus, device] = PCI_ADDRESS.map(|attribute| {
            let mut value = 0;
            // SAFETY: the result is live for the call.
            unsafe { (self.0.driver.device_attribute)(&raw mut value, attribute, self.0.ordinal) };
            value
        });
        format!("{domain:04x}:{bus:02x}:{device:02x}.0")
    }

    /// Whether the span is in this GPU's memory.
    pub fn holds(self, span: Span) -> bool {
        device_of(span).is_some_and(|device| device.ordinal == self.0.ordinal)
    }

    /// Allocates memory.
    ///
    /// # Errors
    /// The GPU has too little.
    pub fn allocate(self, bytes: usize) -> Result<GpuAllocation, CudaError> {
        let mut address = 0;
        self.0.within(|driver| {
            // SAFETY: the result is live for the call.
            driver.check(unsafe { (driver.allocate)(&raw mut address, bytes) }, "allocating GPU memory")
        })?;
        let memory = GpuMemory::take(address, bytes, Work::None).inspect_err(|_| self.free(address))?;
        Ok(GpuAllocation { gpu: self, memory })
    }

    fn free(self, address: u64) {
        let _context = self.enter();
        // SAFETY: the memory is from `allocate`, and is freed once.
        unsafe { (self.0.driver.free)(address) };
    }

    /// The memory from `address` to the end of its allocation.
    ///
    /// # Errors
    /// The driver does not know the address.
    pub fn allocated_from(self, address: usize) -> Result<Span, CudaError> {
        let (mut base, mut bytes) = (0, 0);
        self.0.within(|driver| {
            // SAFETY: both results are live for the call, and the driver accepts any address.
            let status = unsafe { (driver.address_range)(&raw mut base, &raw mut bytes, address as u64) };
            driver.check(status, "finding an allocation in GPU memory")
        })?;
        // SAFETY: the range is allocated, as was just asked. Its address is used only in calls of the driver.
        Ok(unsafe { Span::from_raw(address as *mut u8, base as usize + bytes - address) })
    }

    /// Gathers a block's fragments from `bounce` into `target` with the unpack kernel, and waits for it.
    ///
    /// # Errors
    /// The block was checked for other sizes, or the kernel failed.
    pub fn unpack(self, block: &Block, bounce: Span, target: Span) -> Result<(), CudaError> {
        let ends = Ends { bounce_bytes: bounce.len() as u64, target_bytes: target.len() as u64 };
        block.fits(ends).map_err(|error| CudaError(error.to_string()))?;
        load_kernel(self.0.ordinal)?;
        Staged::take()?.unpack(self.0, block.fragments(), bounce, target)
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        let Some(device) = self.0 else { return };
        let mut popped = std::ptr::null_mut();
        // SAFETY: this thread pushed the context, and the result is live for the call.
        unsafe { (device.driver.pop_context)(&raw mut popped) };
    }
}

impl GpuAllocation {
    /// The address range, only for this crate's functions and for devices.
    pub fn span(&self) -> Span {
        self.memory.span()
    }
}

impl Drop for GpuAllocation {
    fn drop(&mut self) {
        self.gpu.free(self.memory.span().base() as u64);
    }
}
