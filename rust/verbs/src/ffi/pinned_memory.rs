//! Registered memory: pinned for the device, with one key for this side and one for peers.
//!
//! Pinning asks the kernel for every page of a range. If a pager provides missing pages, that would fetch the whole
//! range, or wait for ever on the very transport that requested it. Such memory is refused here, the only place that
//! registers memory, by asking the kernel about the range. Only new memory, and pages that the pager need not fetch, are exempt.

use std::any::Any;
use std::ffi::c_int;
use std::sync::Arc;

use weft_sys::memory::{Mapping, Span};

use super::c_structures::*;
use super::device::Domain;
use crate::VerbsError;

/// What peers may do with registered memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    /// Nothing: only this side's work requests use it.
    Local,
    /// Read it.
    RemoteRead,
    /// Read and write it.
    RemoteReadWrite,
}

impl Access {
    const fn flags(self) -> u32 {
        match self {
            Self::Local => IBV_ACCESS_LOCAL_WRITE,
            Self::RemoteRead => IBV_ACCESS_REMOTE_READ,
            Self::RemoteReadWrite => IBV_ACCESS_LOCAL_WRITE | IBV_ACCESS_REMOTE_READ | IBV_ACCESS_REMOTE_WRITE,
        }
    }
}

/// Registered memory. Dropping it revokes its keys, and returns once no peer can use them any more.
pub struct MemoryRegion {
    domain: Arc<Domain>,
    mr: *mut ibv_mr,
    span: Span,
    keep: Option<Arc<dyn Any + Send + Sync>>,
}

// SAFETY: the registration's fields do not change, and the library's calls on it are thread safe.
unsafe impl Send for MemoryRegion {}
// SAFETY: as above.
unsafe impl Sync for MemoryRegion {}

impl MemoryRegion {
    /// Registers `span`. `keep` owns the memory, and is kept until the device has released it.
    ///
    /// # Errors
    /// `Memory` if the range is registered with userfaultfd, empty or not mapped; the kernel's error (`ENOMEM`: see
    /// `ulimit -l`).
    pub fn register(
        domain: &Arc<Domain>,
        span: Span,
        access: Access,
        keep: Arc<dyn Any + Send + Sync>,
    ) -> Result<Self, VerbsError> {
        if span.is_empty() {
            return Err(VerbsError::Memory("an empty range cannot be registered".to_owned()));
        }
        match weft_sys::watched::by_userfaultfd(span) {
            Ok(false) => {}
            Ok(true) => {
                return Err(VerbsError::Memory(
                    "the range is in a demand-paged window, and pinning it would fetch every page. Copy the data \
                     through your own buffer"
                        .to_owned(),
                ));
            }
            Err(cause) => return Err(VerbsError::Call { doing: "querying a memory range", cause }),
        }
        Self::pin(domain, span, access, keep)
    }

    /// Maps and registers `length` bytes of whole pages. Unlike [`register`](Self::register), it takes no longer in a large process.
    ///
    /// # Errors
    /// The kernel's.
    pub fn allocate(domain: &Arc<Domain>, length: usize, access: Access) -> Result<Self, VerbsError> {
        // After a fork, older kernels would give the parent a copy of each page that it writes, and the device the original.
        let memory = Mapping::anonymous(length, true)
            .and_then(|memory| memory.keep_from_children().map(|()| memory))
            .map_err(|cause| VerbsError::Call { doing: "mapping memory for a queue pair", cause })?;
        // A registration for reading could otherwise pin the kernel's page of zeros, and miss all later writes.
        weft_transport::zero(memory.span());
        Self::pin(domain, memory.span(), access, Arc::new(memory))
    }

    /// Registers pages of a pager's window for reading. They must be this process's own, so that none is fetched, and
    /// the caller must drop the registration before one of them is replaced.
    ///
    /// # Errors
    /// The kernel's.
    pub fn register_owned_pages(
        domain: &Arc<Domain>,
        span: Span,
        keep: Arc<dyn Any + Send + Sync>,
    ) -> Result<Self, VerbsError> {
        Self::pin(domain, span, Access::RemoteRead, keep)
    }

    fn pin(
        domain: &Arc<Domain>,
        span: Span,
        access: Access,
        keep: Arc<dyn Any + Send + Sync>,
    ) -> Result<Self, VerbsError> {
        let flags = c_int::try_from(access.flags()).expect("a few low bits");
        // SAFETY: `keep` owns the span's memory and outlives the registration (see `drop`); the domain is live.
        let mr = unsafe { (domain.device.library.table.reg_mr)(domain.pd, span.base().cast(), span.len(), flags) };
        if mr.is_null() {
            return Err(VerbsError::last("registering memory with the device (is `ulimit -l` large enough?)"));
        }
        Ok(Self { domain: Arc::clone(domain), mr, span, keep: Some(keep) })
    }

    /// The address that peers use.
    pub fn address(&self) -> u64 {
        self.span.base() as u64
    }

    /// The memory.
    pub fn span(&self) -> Span {
        self.span
    }

    /// The key that this side uses.
    pub fn local_key(&self) -> u32 {
        // SAFETY: live until dropped.
        unsafe { (*self.mr).lkey }
    }

    /// The key that peers use.
    pub fn remote_key(&self) -> u32 {
        // SAFETY: live until dropped.
        unsafe { (*self.mr).rkey }
    }
}

impl Drop for MemoryRegion {
    fn drop(&mut self) {
        // SAFETY: registered by us, and deregistered once.
        if unsafe { (self.domain.device.library.table.dereg_mr)(self.mr) } != 0 {
            // The device can still access the memory, so it must never be unmapped. Leaking it is the lesser evil.
            std::mem::forget(self.keep.take());
        }
    }
}
