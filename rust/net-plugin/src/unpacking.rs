//! Gathers a receive from the bounce buffer of a plugin that scatters its payload, as Google's does.
//!
//! The layout is that of `unpack_defs.h` in NCCL. Receive number n has its fragments in list n % 16.

use std::time::Duration;

use weft_cuda::Gpu;
use weft_sys::clock;
use weft_sys::memory::Span;
use weft_unpack::{BOUNCE_ALIGNMENT, BOUNCE_BYTES_MAX, Block, Ends, FRAGMENT_BYTES, FRAGMENTS_MAX, Fragment};

use crate::PluginError;

const LISTS: usize = 16;
/// How long the GPU may take to copy the plugin's description of its bounce buffer.
const COPY_MAX: Duration = Duration::from_secs(5);

/// `netUnpackMeta`, which is host memory.
#[repr(C)]
struct Lists {
    fragments: [[[u8; FRAGMENT_BYTES]; FRAGMENTS_MAX]; LISTS],
    counts: [u64; LISTS],
}

/// The bounce buffer of one connection, and valid as long as that.
pub struct Unpacker {
    gpu: Gpu,
    lists: *const Lists,
    bounce: Span,
}

impl Unpacker {
    /// Reads the `unpackNetDeviceHandle` at `address` in GPU memory.
    pub fn new(gpu: Gpu, address: usize) -> Result<Self, PluginError> {
        let invalid = || PluginError("the network plugin unpacks, but provides no valid bounce buffer".to_owned());
        let description = gpu.allocated_from(address).ok().and_then(|rest| rest.part(0, 16)).ok_or_else(invalid)?;
        let bytes = weft_cuda::copy_to_host(description, clock::now() + COPY_MAX)?;
        let [lists, bounce] = [0, 8].map(|at| usize::from_ne_bytes(bytes[at..at + 8].try_into().expect("8 bytes")));
        if lists == 0 || !(bounce as u64).is_multiple_of(BOUNCE_ALIGNMENT) {
            return Err(invalid());
        }
        // The ABI has no size for the bounce buffer, so fragments are checked against the end of its allocation.
        let rest = gpu.allocated_from(bounce)?;
        let usable = (rest.len() as u64).min(BOUNCE_BYTES_MAX) / BOUNCE_ALIGNMENT * BOUNCE_ALIGNMENT;
        let bounce = rest.part(0, usable as usize).expect("rounded down");
        Ok(Self { gpu, lists: lists as *const Lists, bounce })
    }

    /// The fragments of a completed receive, if they cover exactly its `length` bytes.
    pub fn block(&self, number: usize, length: usize) -> Result<Block, PluginError> {
        let invalid = |cause: String| PluginError(format!("the network plugin delivered invalid fragments: {cause}"));
        // SAFETY: the plugin keeps the lists while the connection is open, and leaves this one unchanged until the
        // receive is released.
        let (fragments, count) =
            unsafe { (&(*self.lists).fragments[number % LISTS], (*self.lists).counts[number % LISTS]) };
        let listed = fragments.get(..count as usize).ok_or_else(|| invalid(format!("there are {count}")))?;
        let ends = Ends { bounce_bytes: self.bounce.len() as u64, target_bytes: length as u64 };
        let block = Block::new(ends, listed.iter().map(Fragment::decode).collect());
        let block = block.map_err(|error| invalid(error.to_string()))?;
        if block.total_bytes() != ends.target_bytes {
            return Err(invalid(format!("they hold {} bytes instead of {length}", block.total_bytes())));
        }
        Ok(block)
    }

    /// Runs the unpack kernel and waits for it. Targets that it cannot write are filled by way of `slot`.
    pub fn unpack(&self, block: &Block, slot: Span, targets: &[Span]) -> Result<(), PluginError> {
        if let [target] = targets
            && self.gpu.holds(*target)
        {
            return Ok(self.gpu.unpack(block, self.bounce, *target)?);
        }
        self.gpu.unpack(block, self.bounce, slot)?;
        crate::ring::drain(slot, targets)
    }
}
