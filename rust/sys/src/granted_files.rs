//! Files that another process has opened for this one, which has dropped its privileges or changed its root.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, IntoRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicU64, Ordering};

/// This process's `/proc/self/pagemap`.
pub static PAGEMAP: Granted = Granted(AtomicU64::new(0));
/// This process's `/proc/self/mem`.
pub static MEMORY: Granted = Granted(AtomicU64::new(0));
/// `/dev/userfaultfd`.
pub static USERFAULTFD: Granted = Granted(AtomicU64::new(0));

/// The id of the process that has the file, and its descriptor. A forked child does not have it.
#[derive(Debug)]
pub struct Granted(AtomicU64);

impl Granted {
    /// Keeps the file open from now on. Only threads that share the caller's table of files may use it.
    pub fn set(&self, file: OwnedFd) {
        self.0.store(of_this_process(file.into_raw_fd()), Ordering::Release);
    }

    /// Grants a file only while `body` runs. No other thread may use this meanwhile.
    pub fn lend<T>(&self, file: Option<OwnedFd>, body: impl FnOnce() -> T) -> T {
        let before = self.0.load(Ordering::Acquire);
        file.iter().for_each(|file| self.0.store(of_this_process(file.as_raw_fd()), Ordering::Release));
        let result = body();
        self.0.store(before, Ordering::Release);
        result
    }

    /// A copy of the file if there is one, and otherwise what `open` returns.
    ///
    /// # Errors
    /// That of `open`, or the process has too many files.
    pub fn or(&self, open: impl FnOnce() -> io::Result<File>) -> io::Result<File> {
        let both = self.0.load(Ordering::Acquire);
        if both >> 32 != u64::from(std::process::id()) {
            return open();
        }
        // SAFETY: `set` has kept this descriptor open in this process.
        Ok(unsafe { BorrowedFd::borrow_raw((both as u32).cast_signed()) }.try_clone_to_owned()?.into())
    }
}

fn of_this_process(file: RawFd) -> u64 {
    u64::from(std::process::id()) << 32 | u64::from(file.cast_unsigned())
}
