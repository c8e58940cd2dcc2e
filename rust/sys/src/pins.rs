//! Detects whether this process's memory may be written without its page tables showing it.
//!
//! A device or another process writes directly to the physical pages that were pinned for it (`pin_user_pages`): direct
//! I/O, an io_uring buffer, an RDMA registration, `cudaHostRegister`, `process_vm_writev`. Pinning marks a page as
//! written, but later writes do not mark it again, so write tracking misses everything that arrives after the next
//! scan. The kernel does not say which pages are pinned, only that some are; see
//! `Documentation/core-api/pin_user_pages.rst`.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

/// How many descriptors are looked at. A server may have a million, and makes its rings early.
const DESCRIPTORS_MAX: usize = 256;

static HELD: AtomicUsize = AtomicUsize::new(0);

/// Marks that peers may write to memory of this process, as long as this exists.
#[derive(Debug)]
pub struct Exposed(());

impl Exposed {
    /// Marks memory of this process as written by peers from now on.
    #[expect(clippy::new_without_default, reason = "it is counted, so it is made on purpose")]
    pub fn new() -> Self {
        HELD.fetch_add(1, Ordering::AcqRel);
        Self(())
    }
}

impl Drop for Exposed {
    fn drop(&mut self) {
        HELD.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Whether any memory may currently be written without being tracked: by a peer, or through a pin of this process or of
/// an unknown one.
///
/// The kernel's count over all processes may lag by some pages for a second, so a small direct read in progress can be
/// missed. Long-lived pins of this process are counted exactly, except on kernels that leave out buffers of io_uring.
pub fn any() -> bool {
    any_long_lived() || field("/proc/vmstat", "nr_foll_pin_acquired") != field("/proc/vmstat", "nr_foll_pin_released")
}

/// Whether this process has a long-lived pin.
pub fn any_long_lived() -> bool {
    any_long_lived_in(&fs::read_to_string("/proc/self/status").unwrap_or_default())
}

/// The same, from the text of `/proc/self/status`.
pub(crate) fn any_long_lived_in(status: &str) -> bool {
    HELD.load(Ordering::Acquire) > 0 || field_of(status, "VmPin:").is_some_and(|kilobytes| kilobytes > 0)
}

/// As [`any`], and also for a buffer that was given to io_uring just now. That takes a system call for each descriptor.
pub fn any_or_in_ring() -> bool {
    let has_buffers = |descriptor: fs::DirEntry| {
        fs::read_link(descriptor.path()).is_ok_and(|target| target.as_os_str() == "anon_inode:[io_uring]")
            && field(&format!("/proc/self/fdinfo/{}", descriptor.file_name().display()), "UserBufs:") != Some(0)
    };
    any() || fs::read_dir("/proc/self/fd").is_ok_and(|all| all.take(DESCRIPTORS_MAX).flatten().any(has_buffers))
}

/// A number in a file of `/proc`, if the kernel has it.
fn field(path: &str, name: &str) -> Option<u64> {
    field_of(&fs::read_to_string(path).ok()?, name)
}

pub(crate) fn field_of(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_reports_pinned_memory() {
        assert!(field("/proc/self/status", "VmPin:").is_some());
        let exposed = Exposed::new();
        assert!(any());
        drop(exposed);
        assert_eq!(HELD.load(Ordering::Acquire), 0);
    }
}
