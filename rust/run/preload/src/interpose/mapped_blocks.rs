//! Large allocations that have a mapping each, as in the C library's heap. `realloc` moves such a mapping, where jemalloc would
//! copy the block, and so fetch all of its evicted pages.

use std::ffi::c_void;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicUsize, Ordering};

use libc::{MAP_ANONYMOUS, MAP_FAILED, MAP_PRIVATE, MREMAP_MAYMOVE, PROT_READ, PROT_WRITE};
use weft_sys::memory::PAGE_BYTES;

use super::{mapping_calls, remapping_calls};
use crate::job::state::Access;
use crate::runtime::releasing_calls;
use crate::tracking;

/// Every allocation of this size is mapped, as in the C library. So no `realloc` copies more.
pub const NEW_BYTES_MIN: usize = 32 << 20;
/// So is one that has grown to this size. jemalloc reuses the pages of smaller ones, which is faster than new pages.
pub const GROWN_BYTES_MIN: usize = 4 << 20;
/// A block that grows gets this part more than it needs, so that small steps cause no system call.
const SPARE_PART: usize = 8;
/// A block begins a cache line after its mapping.
const OFFSET: usize = 64;
/// The C library has a block's size here, and none is so large.
const MARK: usize = usize::MAX - 0x77;

/// The size of the largest freed block, up to [`NEW_BYTES_MIN`].
static FREED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// From this size on, a growing block is mapped. As in the C library, that excludes sizes which the program frees again.
pub fn grown_bytes_min() -> usize {
    FREED_BYTES.load(Ordering::Relaxed).max(GROWN_BYTES_MIN)
}

/// What precedes a block.
#[repr(C)]
struct Header {
    mapping_bytes: usize,
    mark: usize,
}

/// An allocated block, by its address.
pub struct MappedBlock(*mut c_void);

impl MappedBlock {
    /// A block of zeros. `None` if the kernel refuses, or this library has not started.
    pub fn allocate(size: usize) -> Option<*mut c_void> {
        releasing_calls::programs_madvise()?;
        let len = mapping_bytes_for(size)?;
        let (protection, flags) = (PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS);
        // SAFETY: a new mapping replaces nothing, and has this length.
        unsafe { begin(mapping_calls::map(null_mut(), len, protection, flags, -1, 0), len) }
    }

    /// # Safety
    /// `at` is such a block, or one of the C library's heap.
    pub unsafe fn at(at: *mut c_void) -> Option<Self> {
        // SAFETY: the caller's promise. The header is in the block's first page.
        (at as usize % PAGE_BYTES == OFFSET && unsafe { (*header_of(at)).mark } == MARK).then_some(Self(at))
    }

    pub fn usable_bytes(&self) -> usize {
        self.mapping_bytes() - OFFSET
    }

    /// Returns the new address. `None` if nothing has changed, as when the program has split the mapping with `mprotect`.
    pub fn resize(&self, size: usize) -> Option<*mut c_void> {
        let (old, exact) = (self.mapping_bytes(), mapping_bytes_for(size)?);
        let roomy = mapping_bytes_for(size.checked_add(size / SPARE_PART)?)?;
        if (exact..=roomy).contains(&old) {
            return Some(self.0);
        }
        if releasing_calls::may_replace_exports() || exact > old && !tracking::may_hold(exact) {
            return None;
        }
        // SAFETY: the mapping is this block's, and the new one has this length.
        let remap =
            |len| unsafe { begin(remapping_calls::remap(self.mapping(), old, len, MREMAP_MAYMOVE, null_mut()), len) };
        // `ulimit -v` may leave no space for the spare part.
        (exact > old).then(|| remap(roomy)).flatten().or_else(|| remap(exact))
    }

    pub fn free(self) {
        let len = self.mapping_bytes();
        if len < NEW_BYTES_MIN {
            FREED_BYTES.fetch_max(len, Ordering::Relaxed);
        }
        // SAFETY: the mapping is this block's.
        unsafe {
            // Such a hook must see the release, but would not record an unmapping.
            if let Some(madvise) =
                releasing_calls::programs_madvise().filter(|_| releasing_calls::may_replace_exports())
            {
                let _access = Access::shared();
                madvise(self.mapping(), len, libc::MADV_DONTNEED);
            }
            mapping_calls::unmap(self.mapping(), len);
        }
    }

    fn mapping(&self) -> *mut c_void {
        self.0.wrapping_byte_sub(OFFSET)
    }

    fn mapping_bytes(&self) -> usize {
        // SAFETY: it is allocated.
        unsafe { (*header_of(self.0)).mapping_bytes }
    }
}

fn mapping_bytes_for(size: usize) -> Option<usize> {
    size.checked_add(OFFSET)?.checked_next_multiple_of(PAGE_BYTES)
}

fn header_of(at: *mut c_void) -> *mut Header {
    at.cast::<Header>().wrapping_sub(1)
}

/// Makes a block of the result of `mmap` or `mremap`.
unsafe fn begin(mapping: *mut c_void, mapping_bytes: usize) -> Option<*mut c_void> {
    let at = (mapping != MAP_FAILED).then(|| mapping.wrapping_byte_add(OFFSET))?;
    // SAFETY: the caller's promise: the mapping is writable.
    unsafe { header_of(at).write(Header { mapping_bytes, mark: MARK }) };
    Some(at)
}
