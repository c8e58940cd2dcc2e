//! GPU memory in transfers: CUDA's driver, loaded on first use, and copies between GPUs and pinned buffers.
//!
//! No socket reads or writes GPU memory directly. Its bytes pass through a [`Staged`] buffer in pinned host memory:
//!
//! ```text
//! socket ──► pinned buffer ──► copy engine, for large parts ──────────► GPU memory
//!                         └──► unpack kernel, for many small parts ───►
//! ```
//!
//! A [`Span`](weft_sys::memory::Span) may lie in GPU memory: CUDA gives GPUs and the host different addresses. Such a
//! span is only passed to this crate. A process that uses no GPU memory pays one load to find that out.

mod copying;
mod device;
mod driver;
mod gpu;
mod memory;
mod pinned_memory_pool;
mod shared_gpu_memory;

pub use copying::{Copying, copy};
pub use device::{Device, DeviceInfo, device, device_count, fence_stream, load_kernel};
pub use driver::{CudaError, LIBRARY_VARIABLE, is_loaded};
pub use gpu::{Context, Gpu, GpuAllocation};
pub use memory::{GpuMemory, Work, copy_to_host, holds, holds_any, is_ready, wait_until_ready};
pub use pinned_memory_pool::{STAGED_BYTES, Staged};
pub use shared_gpu_memory::SharedMemory;
