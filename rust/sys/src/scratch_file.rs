//! A file without a name, for content that need not stay in memory and ends with this process.
//!
//! The kernel keeps it in its cache while memory is free, and writes it to the disk when others need the memory.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{FallocateFlags, IFlags, Mode, OFlags, fallocate, fstat, fstatfs, ioctl_setflags, open};
use rustix::io::retry_on_intr;

/// File systems that are memory: tmpfs and ramfs, from linux/magic.h.
const IN_MEMORY: [i64; 2] = [0x0102_1994, 0x8584_58F6];

/// `BTRFS_SUPER_MAGIC`, from there too.
const COPIES_ON_WRITE: i64 = 0x9123_683E;

/// Disk space that a file which grows leaves to others.
const LEFT_BYTES_MIN: u64 = 1 << 30;

/// Such a file.
#[derive(Debug)]
pub struct ScratchFile(File);

impl ScratchFile {
    /// Creates one on the disk of `folder`.
    ///
    /// # Errors
    /// `folder` cannot be written to, or is in memory itself.
    pub fn on_disk(folder: &Path) -> io::Result<Self> {
        let file = open(folder, OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)?;
        if IN_MEMORY.contains(&{ fstatfs(&file)?.f_type }) {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "this folder is in memory"));
        }
        Ok(Self(file.into()))
    }

    /// How many bytes the disk has left; 0 if the kernel does not say.
    pub fn free_bytes(&self) -> u64 {
        fstatfs(&self.0).map_or(0, |system| system.f_bavail * system.f_bsize.cast_unsigned())
    }

    /// Gives an empty file this size, and reserves the space for all of it, so that no later write can fail for lack of
    /// it.
    ///
    /// # Errors
    /// `StorageFull` for more than half of the free space, which others may need; the file system cannot reserve space.
    pub fn reserve(&self, len: u64) -> io::Result<()> {
        if self.free_bytes() / 2 < len {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.allocate(0, len)
    }

    /// Reserves the space for a range, and makes the file longer if it ends before.
    ///
    /// # Errors
    /// `StorageFull` if less than a gibibyte would be left for others; the file system cannot reserve space.
    pub fn reserve_part(&self, offset: u64, len: u64) -> io::Result<()> {
        if self.free_bytes() < LEFT_BYTES_MIN + len {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk has less than 1GiB left"));
        }
        self.allocate(offset, len)
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        if fstatfs(&self.0)?.f_type == COPIES_ON_WRITE && fstat(&self.0)?.st_size == 0 {
            // It would need more space each time that it writes a page again.
            ioctl_setflags(&self.0, IFlags::NOCOW)?;
        }
        Ok(retry_on_intr(|| fallocate(&self.0, FallocateFlags::empty(), offset, len))?)
    }

    /// Writes `bytes` at `offset`.
    ///
    /// # Errors
    /// The disk is full, or broken.
    pub fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    /// Reads what was written at `offset`.
    ///
    /// # Errors
    /// The disk is broken.
    pub fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(into, offset)
    }

    /// Gives the space of a range back. File systems that cannot do so keep it until it is written again.
    pub fn release(&self, offset: u64, len: u64) {
        let _ = fallocate(&self.0, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, len);
    }
}

impl AsFd for ScratchFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl From<ScratchFile> for OwnedFd {
    fn from(file: ScratchFile) -> Self {
        file.0.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_read_back() {
        // The folder of this crate, because the one for temporary files may be in memory.
        let file = ScratchFile::on_disk(Path::new(env!("CARGO_MANIFEST_DIR"))).expect("a file");
        file.write(10_000, b"kept").expect("there is room");
        let mut read = [0; 4];
        file.read(10_000, &mut read).expect("it was written");
        assert_eq!(&read, b"kept");
        file.release(8192, 4096);
        assert_eq!(file.read(10_000, &mut read).map(|()| read).expect("a hole"), [0; 4]);
    }

    #[test]
    fn folder_in_memory_is_refused() {
        assert!(ScratchFile::on_disk(Path::new("/dev/shm")).is_err());
    }
}
