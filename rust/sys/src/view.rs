//! Read-only mappings of another process's memory.
//!
//! The owner passes on a descriptor (see [`crate::memory::Mapping::lendable`]). The memory stays mapped with its last
//! content, even after the owner has ended. What if the owner shrinks it? A touch would then kill this process, so
//! memory that can shrink is refused. So is a file on a disk, whose pages read as zeros if the disk fails to write them.
//! Only the owner can tell whether the content is still valid.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering, fence};

use rustix::fs::{SealFlags, fcntl_get_seals, fstat, fstatfs};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

use crate::copying;
use crate::memory::{PAGE_BYTES, Span, kernel_page_bytes};

/// Up to this size the page table is filled when the memory is mapped, so that no read takes a minor fault. Larger
/// mappings are filled as they are read, sixteen pages at a time.
pub(crate) const POPULATE_BYTES_MAX: usize = 64 << 20;

/// The kernel's id for ordinary shared memory (`TMPFS_MAGIC`). Huge pages are refused: if promised but not available,
/// they kill the process that touches them.
const PLAIN: i64 = 0x0102_1994;

/// A read-only range of another process's memory.
#[derive(Debug)]
pub struct View {
    base: *mut u8,
    mapped: usize,
    lead: usize,
    len: usize,
}

// SAFETY: the mapping is only read, through raw copies, as long as the view lives.
unsafe impl Send for View {}
// SAFETY: as above.
unsafe impl Sync for View {}

impl View {
    /// Maps `len` bytes at `offset` of the descriptor's memory, and the rest of the pages in which they lie. Closes the
    /// descriptor.
    ///
    /// # Errors
    /// `InvalidData` if it can shrink, is not ordinary shared memory, or is too short; out of memory or mappings.
    #[expect(clippy::needless_pass_by_value, reason = "a descriptor that was handed over ends here")]
    pub fn take(descriptor: OwnedFd, offset: u64, len: usize) -> io::Result<Self> {
        check(descriptor.as_fd(), offset, len)?;
        let lead = usize::try_from(offset % kernel_page_bytes() as u64).expect("less than a page");
        let mapped = (lead + len).next_multiple_of(PAGE_BYTES);
        let mut flags = MapFlags::SHARED;
        flags.set(MapFlags::POPULATE, mapped <= POPULATE_BYTES_MAX);
        // SAFETY: a fresh mapping at an address of the kernel's choice aliases nothing.
        let base =
            unsafe { mmap(std::ptr::null_mut(), mapped, ProtFlags::READ, flags, &descriptor, offset - lead as u64)? };
        let view = Self { base: base.cast(), mapped, lead, len };
        // SAFETY: we just mapped the range, in whole pages.
        let pages = unsafe { Span::from_raw(view.base, mapped) };
        pages.keep_from_children()?;
        Ok(view)
    }

    /// Copies from `offset` on, as many bytes as `target` has. Returns `false` and copies nothing if that exceeds the
    /// view. The owner may write at the same time, and the copy may then mix old and new bytes.
    pub fn copy_to(&self, offset: usize, target: Span) -> bool {
        if offset > self.len || target.len() > self.len - offset {
            return false;
        }
        // SAFETY: bounds were checked. The source is mapped while `self` lives, and is sealed, so it can neither shrink
        // nor lose pages. The target is mapped and writable by its constructor's contract. This process cannot write to
        // the source, so the two do not overlap.
        unsafe { copying::copy(self.base.add(self.lead + offset), target.base(), target.len()) }
        true
    }

    /// The aligned word at `offset`, as its owner last wrote it; `None` if it is outside the view.
    pub fn word(&self, offset: usize) -> Option<u64> {
        if offset > self.len || self.len - offset < 8 || !(self.lead + offset).is_multiple_of(8) {
            return None;
        }
        // SAFETY: bounds and alignment were checked, the mapping lives as long as `self`, and its owner writes words as
        // atomics.
        let word = unsafe { &*self.base.add(self.lead + offset).cast::<AtomicU64>() }.load(Ordering::Relaxed);
        fence(Ordering::Acquire);
        Some(word)
    }
}

/// Puts another process's memory in the place of `at`, whole pages of this process that nothing refers to, for reading
/// only. It stays with its last content until it is unmapped.
///
/// # Errors
/// As [`View::take`].
pub fn replace(at: Span, descriptor: BorrowedFd<'_>, offset: u64) -> io::Result<()> {
    check(descriptor, offset, at.len())?;
    // SAFETY: the range is mapped by its constructor's contract, and the caller promises that nothing refers to it. The
    // memory is sealed, so it can neither shrink nor lose pages.
    unsafe {
        mmap(at.base().cast(), at.len(), ProtFlags::READ, MapFlags::SHARED | MapFlags::FIXED, descriptor, offset)?
    };
    at.keep_from_children()
}

/// Refuses memory that could vanish while it is mapped.
fn check(descriptor: BorrowedFd<'_>, offset: u64, len: usize) -> io::Result<()> {
    let file = fstat(descriptor)?;
    let is_plain = fstatfs(descriptor)?.f_type == PLAIN;
    let is_safe = is_plain && fcntl_get_seals(descriptor)?.contains(SealFlags::SHRINK);
    let size = u64::try_from(file.st_size).unwrap_or(0);
    let inside = offset.checked_add(len as u64).is_some_and(|end| end <= size);
    if !is_safe || !inside || len == 0 {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(())
}

impl Drop for View {
    fn drop(&mut self) {
        // SAFETY: we mapped the range with this length, and it is unmapped once.
        unsafe {
            let _ = munmap(self.base.cast(), self.mapped);
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{FallocateFlags, MemfdFlags, memfd_create};

    use super::*;
    use crate::memory::Mapping;

    fn handed_over(mapping: &Mapping) -> OwnedFd {
        mapping.lent().expect("this kernel seals").try_clone_to_owned().expect("a descriptor")
    }

    #[test]
    fn view_shows_the_owners_writes() {
        let mapping = Mapping::lendable("lent", 4 * PAGE_BYTES).expect("memory");
        let view = View::take(handed_over(&mapping), 5000, 6000).expect("it cannot shrink");
        mapping.span().part(5000, 3).expect("inside").copy_from(b"abc");
        let mut seen = [0; 3];
        assert!(view.copy_to(0, Span::of(&mut seen)));
        assert_eq!(&seen, b"abc");
        mapping.span().part(10_997, 3).expect("inside").copy_from(b"xyz");
        assert!(view.copy_to(5997, Span::of(&mut seen)));
        assert_eq!(&seen, b"xyz");
        assert!(!view.copy_to(5998, Span::of(&mut seen)) && !view.copy_to(usize::MAX, Span::of(&mut seen)));
        drop(mapping);
        assert!(view.copy_to(5997, Span::of(&mut seen)), "what is mapped stays");
        assert_eq!(&seen, b"xyz");
    }

    #[test]
    fn view_reads_current_words() {
        let mapping = Mapping::lendable("lent", 2 * PAGE_BYTES).expect("memory");
        let view = View::take(handed_over(&mapping), 0, 2 * PAGE_BYTES).expect("it is sealed");
        let words = mapping.words(PAGE_BYTES);
        words[511].store(7, Ordering::Release);
        assert_eq!((words.len(), view.word(2 * PAGE_BYTES - 8)), (512, Some(7)));
        assert_eq!((view.word(2 * PAGE_BYTES - 7), view.word(4), view.word(usize::MAX)), (None, None, None));
    }

    #[test]
    fn shared_memory_is_sealed() {
        let mapping = Mapping::lendable("lent", 2 * PAGE_BYTES).expect("memory");
        let theirs = handed_over(&mapping);
        // Reopen it for writing, as a process of the same user may: the seals hold for every descriptor.
        let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&theirs));
        let reopened = rustix::fs::open(path, rustix::fs::OFlags::RDWR, rustix::fs::Mode::empty());
        for descriptor in [Some(theirs.as_fd()), reopened.as_ref().ok().map(AsFd::as_fd)].into_iter().flatten() {
            let rights = ProtFlags::READ | ProtFlags::WRITE;
            // SAFETY: a new mapping at an address chosen by the kernel aliases nothing, and this one is refused.
            let writing = unsafe { mmap(std::ptr::null_mut(), PAGE_BYTES, rights, MapFlags::SHARED, descriptor, 0) };
            assert!(writing.is_err(), "it was mapped for writing");
            assert!(rustix::io::pwrite(descriptor, b"x", 0).is_err(), "it was written");
            assert!(rustix::fs::ftruncate(descriptor, 0).is_err(), "it was cut short");
            let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            assert!(rustix::fs::fallocate(descriptor, hole, 0, PAGE_BYTES as u64).is_err(), "a page was taken out");
        }
    }

    #[test]
    fn shrinkable_or_short_memory_is_refused() {
        let plain = memfd_create("plain", MemfdFlags::CLOEXEC).expect("memory");
        rustix::fs::ftruncate(&plain, 8192).expect("memory");
        assert_eq!(View::take(plain, 0, 4096).expect_err("it may shrink").kind(), io::ErrorKind::InvalidData);
        let mapping = Mapping::lendable("lent", PAGE_BYTES).expect("memory");
        for (offset, len) in [(0, PAGE_BYTES + 1), (4096, 1), (u64::MAX, 2), (0, 0)] {
            assert!(View::take(handed_over(&mapping), offset, len).is_err(), "{len} bytes at {offset}");
        }
    }
}
