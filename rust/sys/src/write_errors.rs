//! Tells whether the kernel has failed to write any page of a file to its disk.
//!
//! After such a failure the kernel marks the page as clean. Once it is evicted, it reads as zeros or as older bytes, without
//! an error. The failure is reported once to each open file that asks, so this has an open file of its own and remembers it.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::lock::MutexExt;
use crate::parcel::{Parcel, Unpacking};

/// The write errors of one file.
#[derive(Debug)]
pub(crate) struct WriteErrors {
    /// Locked from the question until the answer is recorded. Never held while waiting for the disk.
    polled: Mutex<File>,
    synced: File,
    has_failed: AtomicBool,
}

impl WriteErrors {
    /// Watches a file from now on.
    pub fn of(file: BorrowedFd<'_>) -> io::Result<Self> {
        let open = || File::open(format!("/proc/self/fd/{}", file.as_raw_fd()));
        Ok(Self { polled: Mutex::new(open()?), synced: open()?, has_failed: AtomicBool::new(false) })
    }

    /// A successor gets the same open files, and so the failures that they have not reported yet.
    pub fn pack(&self, parcel: &mut Parcel) {
        parcel.file(&*self.polled.lock_unpoisoned());
        parcel.file(&self.synced);
        parcel.flag(self.has_failed.load(Ordering::Acquire));
    }

    pub fn unpack(parcel: &mut Unpacking<'_>) -> io::Result<Self> {
        let (polled, synced) = (Mutex::new(parcel.file()?.into()), parcel.file()?.into());
        Ok(Self { polled, synced, has_failed: parcel.flag()?.into() })
    }

    /// Whether a write has failed. It does not wait for the disk. On overlayfs, only [`sync`](Self::sync) finds out.
    pub fn has_failed(&self) -> bool {
        let file = self.polled.lock_unpoisoned();
        // The range has no pages to wait for, but the errors that are reported are those of the whole file.
        // SAFETY: the descriptor is live, and the call takes no pointer.
        let failed = unsafe { libc::sync_file_range(file.as_raw_fd(), 1 << 62, 1, libc::SYNC_FILE_RANGE_WAIT_BEFORE) };
        let error = (failed != 0).then(io::Error::last_os_error).and_then(|error| error.raw_os_error());
        // A sandbox may not know the call.
        if error.is_some_and(|error| ![libc::ENOSYS, libc::EPERM, libc::EINVAL].contains(&error)) {
            self.has_failed.store(true, Ordering::Release);
        }
        self.has_failed.load(Ordering::Acquire)
    }

    /// Waits until the disk has all that was written.
    ///
    /// # Errors
    /// A write has failed, now or earlier.
    pub fn sync(&self) -> io::Result<()> {
        self.synced.sync_data().inspect_err(|_| self.has_failed.store(true, Ordering::Release))?;
        self.check()
    }

    /// [`has_failed`](Self::has_failed) as a result.
    pub fn check(&self) -> io::Result<()> {
        if self.has_failed() { Err(io::Error::other("the disk has failed to write")) } else { Ok(()) }
    }
}
