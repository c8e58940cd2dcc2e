//! Finds out whether the kernel or a device may be writing to this process's memory, where no single page can be checked.
//!
//! Such a write needs a pin. Lasting pins are [counted](crate::pins), and the others come from a descriptor that is open.

use std::fs;
use std::os::fd::{BorrowedFd, RawFd};

use rustix::fs::{AtFlags, FileType, OFlags, StatxFlags, fcntl_get_seals, fcntl_getfl, statx};
use rustix::io::Errno;
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

use crate::memory::PAGE_BYTES;
use crate::pins;

/// Trying so many numbers is faster than listing the open ones. A larger table may be nearly empty, because it never shrinks.
const TRIED_MAX: u64 = 256;

/// What may have pinned memory of this process for writing, in words; `None` if nothing can have. This does not cover
/// [io_uring](crate::io_rings).
pub fn possible_writer() -> Option<String> {
    let status = fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    if pins::any_long_lived_in(&status) {
        return Some("memory is registered for RDMA, io_uring or a peer's writes".to_owned());
    }
    let Some(numbers) = descriptors(&status) else { return Some("/proc cannot be read".to_owned()) };
    let path = numbers.into_iter().filter(|number| bypasses_page_cache(*number)).find_map(|number| {
        let path = fs::read_link(format!("/proc/thread-self/fd/{number}")).ok()?;
        (!path.starts_with("/proc") && !path.starts_with("/sys")).then_some(path)
    })?;
    Some(format!("{} is open for direct I/O", path.display()))
}

/// The numbers that may be open.
fn descriptors(status: &str) -> Option<Vec<RawFd>> {
    let table_size = pins::field_of(status, "FDSize:")?;
    if table_size <= TRIED_MAX {
        return Some((0..table_size as RawFd).collect());
    }
    fs::read_dir("/proc/thread-self/fd").ok()?.map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect()
}

fn bypasses_page_cache(number: RawFd) -> bool {
    // SAFETY: the descriptor is only queried, which fails if it is closed.
    let file = unsafe { BorrowedFd::borrow_raw(number) };
    // Only `open` and `memfd_create` set `O_LARGEFILE`, so a socket takes one system call.
    let is_candidate = |flags: &OFlags| flags.contains(OFlags::LARGEFILE) && !flags.contains(OFlags::WRONLY);
    let Some(flags) = fcntl_getfl(file).ok().filter(is_candidate) else { return false };
    // A network or FUSE file system must not be asked, because it may wait for a page itself.
    let found = statx(file, c"", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE | StatxFlags::SIZE);
    let Ok(found) = found else { return flags.contains(OFlags::DIRECT) };
    match FileType::from_raw_mode(found.stx_mode.into()) {
        FileType::RegularFile | FileType::BlockDevice if flags.contains(OFlags::DIRECT) => true,
        FileType::RegularFile => found.stx_size > 0 && fcntl_get_seals(file).is_err() && !is_mappable(file),
        // Any driver may pin, except those of /dev/null and its kin, of terminals, and of /dev/fuse.
        FileType::CharacterDevice => {
            !matches!((found.stx_rdev_major, found.stx_rdev_minor), (1 | 4 | 5 | 136..=143 | 204 | 229, _) | (10, 229))
        }
        _ => false,
    }
}

/// A FUSE file that the file system has opened for direct I/O has no flag, but refuses shared mappings.
fn is_mappable(file: BorrowedFd<'_>) -> bool {
    // SAFETY: the new mapping is never touched.
    let mapped = unsafe {
        mmap(std::ptr::null_mut(), PAGE_BYTES, ProtFlags::empty(), MapFlags::SHARED, file, 0)
            .and_then(|at| munmap(at, PAGE_BYTES))
    };
    mapped != Err(Errno::NODEV)
}
