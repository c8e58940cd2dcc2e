//! A userfaultfd that another process has opened for its own memory, and passed on.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use linux_raw_sys::general::{UFFDIO_REGISTER_MODE_MISSING, UFFDIO_REGISTER_MODE_WP, uffdio_register};
use linux_raw_sys::ioctl::UFFDIO_REGISTER;

use super::{Features, Uffd, check, range};

const KIND: &str = "anon_inode:[userfaultfd]";

impl Uffd {
    /// Takes a received userfaultfd, on which the other process has done the handshake, and makes it non-blocking. The
    /// addresses of all operations are then those of that process.
    ///
    /// # Errors
    /// `InvalidInput` for a descriptor of something else.
    pub fn take(handle: OwnedFd) -> io::Result<Self> {
        let kind = std::fs::read_link(format!("/proc/self/fd/{}", handle.as_raw_fd()))?;
        if kind.as_os_str() != KIND {
            let detail = format!("the first descriptor is not a userfaultfd, but {}", kind.display());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, detail));
        }
        let flags = rustix::fs::fcntl_getfl(&handle)?;
        rustix::fs::fcntl_setfl(&handle, flags | rustix::fs::OFlags::NONBLOCK)?;
        Ok(Self { handle, features: Features::NONE, kernel_faults: true })
    }

    /// As [`Uffd::register`], for memory of the process that opened it.
    ///
    /// # Errors
    /// As there.
    pub fn register_at(&self, address: u64, bytes: u64, protectable: bool) -> io::Result<()> {
        let mode = u64::from(UFFDIO_REGISTER_MODE_MISSING | if protectable { UFFDIO_REGISTER_MODE_WP } else { 0 });
        let len = usize::try_from(bytes).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
        let mut argument = uffdio_register { range: range(address, len), mode, ioctls: 0 };
        // SAFETY: the argument is a live struct of the expected layout; the kernel checks the range itself.
        check(unsafe { libc::ioctl(self.raw(), UFFDIO_REGISTER as _, &raw mut argument) })
    }
}
