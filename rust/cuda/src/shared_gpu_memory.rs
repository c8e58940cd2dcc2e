//! GPU memory of another process on this machine, by CUDA IPC.
//!
//! Memory that is freed while another process has it open is undefined behaviour in CUDA. So it is opened for one copy
//! at a time, and the caller keeps the owner from freeing it meanwhile.

use std::ffi::c_uint;

use weft_sys::memory::Span;

use crate::copying::copy_between;
use crate::device::Device;
use crate::driver::{CudaError, IpcHandle};
use crate::memory::{InUse, device_of};

/// `CU_IPC_MEM_LAZY_ENABLE_PEER_ACCESS`: the memory may be another GPU's than the one that copies.
const PEER_ACCESS: c_uint = 1;

/// Part of an allocation, as its owner names it for other processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedMemory {
    handle: IpcHandle,
    offset: u64,
}

impl SharedMemory {
    /// Its length when encoded.
    pub const BYTES: usize = 72;

    /// Names GPU memory of this process.
    ///
    /// # Errors
    /// Its driver or its allocation does not allow that.
    pub fn of(span: Span) -> Result<Self, CudaError> {
        let unshared = || CudaError("this GPU's driver cannot share this memory".to_owned());
        let device = device_of(span).ok_or_else(unshared)?;
        let (mut base, mut size, mut handle) = (0u64, 0usize, IpcHandle([0; 64]));
        let shared = device.within(|driver| {
            // SAFETY: all results are live for the calls.
            unsafe {
                let found = (driver.address_range)(&raw mut base, &raw mut size, span.base() as u64);
                driver.check(found, "finding an allocation")?;
                driver.check((driver.export)(&raw mut handle, base), "sharing an allocation")
            }
        });
        shared.map_err(|_| unshared())?;
        Ok(Self { handle, offset: span.base() as u64 - base })
    }

    /// Encodes it for the other process.
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..64].copy_from_slice(&self.handle.0);
        bytes[64..].copy_from_slice(&self.offset.to_le_bytes());
        bytes
    }

    /// Decodes it.
    pub fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        let (handle, offset) = bytes.split_at(64);
        let handle = IpcHandle(handle.try_into().expect("64 bytes"));
        Self { handle, offset: u64::from_le_bytes(offset.try_into().expect("eight bytes")) }
    }

    /// Copies ranges of it, given by offset and length, from or to memory of this process with the same total size.
    /// Returns when the bytes are there. The owner must not free the memory meanwhile. `own` is its address if it
    /// belongs to this process, where CUDA does not open it a second time.
    ///
    /// # Errors
    /// The driver cannot open the memory, or the copy failed.
    pub fn copy(
        &self,
        ranges: &[(u64, usize)],
        local: &[Span],
        is_write: bool,
        own: Option<u64>,
    ) -> Result<(), CudaError> {
        // This process may use no GPU memory of its own.
        let _in_use = InUse::begin();
        let device = match local.iter().find_map(|span| device_of(*span)) {
            Some(device) => device,
            None => Device::any()?,
        };
        let copy = |start: u64| {
            let remote = ranges.iter().map(|(offset, length)| {
                // SAFETY: the owner granted this range, which stays open until the copy has ended. Its address is used
                // only in calls of the driver.
                unsafe { Span::from_raw((start + offset) as *mut u8, *length) }
            });
            copy_between(device, &remote.collect::<Vec<_>>(), local, is_write)
        };
        if let Some(start) = own {
            return copy(start);
        }
        let mut base = 0u64;
        device.within(|driver| {
            // SAFETY: the result is live for the call; the handle came from the driver of another process.
            let opened = unsafe { (driver.import)(&raw mut base, self.handle, PEER_ACCESS) };
            driver.check(opened, "opening another process's GPU memory")
        })?;
        let copied = copy(base + self.offset);
        device.within(|driver| {
            // SAFETY: it was opened above, and no copy uses it any more.
            driver.check(unsafe { (driver.close_import)(base) }, "closing another process's GPU memory")
        })?;
        copied
    }
}
