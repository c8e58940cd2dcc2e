//! The memory that one connection registers with the plugin, and copies between it and a program's memory.

use std::collections::VecDeque;
use std::sync::Mutex;

use weft_cuda::{Gpu, GpuAllocation};
use weft_sys::fork::Process;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Mapping, Span};

use crate::PluginError;

/// Most bytes of one request: few enough to stay in a CPU's cache between Weft's copy and the plugin's. Google's plugin
/// exits beyond 2,048 fragments, so this allows for 256 bytes each.
pub const PIECE_BYTES: usize = 512 << 10;
/// Most requests in flight on a connection: what every version of the ABI guarantees.
pub const SLOTS: usize = 8;
/// How many rings stay allocated after their connection was closed with pending requests.
const RETIRED_MAX: usize = 16;

static RETIRED: Mutex<VecDeque<(Process, Ring)>> = Mutex::new(VecDeque::new());

/// [`SLOTS`] slots of [`PIECE_BYTES`], aligned to pages.
pub enum Ring {
    Host(Mapping),
    Gpu(GpuAllocation),
}

impl Ring {
    pub fn new(gpu: Option<Gpu>) -> Result<Self, PluginError> {
        let bytes = SLOTS * PIECE_BYTES;
        if let Some(gpu) = gpu {
            return Ok(Self::Gpu(gpu.allocate(bytes)?));
        }
        let mapping = Mapping::anonymous(bytes, true).and_then(|made| made.keep_from_children().map(|()| made));
        mapping.map(Self::Host).map_err(|error| PluginError(format!("{bytes} bytes cannot be mapped: {error}")))
    }

    pub fn span(&self) -> Span {
        match self {
            Self::Host(mapping) => mapping.span(),
            Self::Gpu(allocation) => allocation.span(),
        }
    }

    pub fn is_on_gpu(&self) -> bool {
        matches!(self, Self::Gpu(_))
    }

    /// The first `length` bytes of a slot.
    pub fn slot(&self, number: usize, length: usize) -> Span {
        assert!((1..=PIECE_BYTES).contains(&length), "a piece fits one slot");
        self.span().part(number * PIECE_BYTES, length).expect("the slot is in the ring")
    }

    /// Delays the reuse of its addresses, because the ABI does not promise that closing a connection stops its DMA.
    pub fn retire(self) {
        if let Self::Host(mapping) = &self {
            // Pages that a device has pinned stay with it.
            let _ = mapping.span().discard();
        }
        let mut retired = RETIRED.lock_unpoisoned();
        retired.push_back((Process::this(), self));
        if retired.len() > RETIRED_MAX
            && let Some((process, oldest)) = retired.pop_front()
            && !process.is_this()
        {
            // A forked child does not inherit a ring, and may have other memory at its addresses.
            std::mem::forget(oldest);
        }
    }
}

/// Copies `sources` into a slot that the plugin does not use now.
pub fn fill(slot: Span, sources: &[Span]) -> Result<(), PluginError> {
    if weft_cuda::holds(slot) || weft_cuda::holds_any(sources) {
        return Ok(weft_cuda::copy(sources, &[slot])?);
    }
    // SAFETY: the slot is host memory that nothing else accesses until it is posted.
    let mut rest = unsafe { std::slice::from_raw_parts_mut(slot.base(), slot.len()) };
    for source in sources {
        let part = rest.split_off_mut(..source.len()).expect("the sources fit the slot");
        source.try_copy_to(part).map_err(inaccessible)?;
    }
    Ok(())
}

/// Copies a slot whose receive is done to `targets`.
pub fn drain(slot: Span, targets: &[Span]) -> Result<(), PluginError> {
    if weft_cuda::holds(slot) || weft_cuda::holds_any(targets) {
        return Ok(weft_cuda::copy(&[slot], targets)?);
    }
    // SAFETY: the slot is host memory that nothing writes until it is posted again.
    let mut rest = unsafe { slot.bytes() };
    for target in targets {
        let part = rest.split_off(..target.len()).expect("the slot covers the targets");
        target.try_copy_from(part).map_err(inaccessible)?;
    }
    Ok(())
}

fn inaccessible(error: std::io::Error) -> PluginError {
    PluginError(format!("the memory of a transfer cannot be accessed: {error}"))
}
