//! A file without a name, for content that need not stay in memory and ends with this process.
//!
//! The kernel keeps it in its cache while memory is free, and writes it to the disk when others need the memory.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{FallocateFlags, IFlags, Mode, OFlags, fallocate, fstat, fstatfs, ioctl_setflags, open, statfs};
use rustix::io::retry_on_intr;

use crate::parcel::{Parcel, Unpacking};
use crate::write_errors::WriteErrors;

/// File systems that are memory: tmpfs and ramfs, from linux/magic.h.
const IN_MEMORY: [i64; 2] = [0x0102_1994, 0x8584_58F6];

/// An overlay, whose upper layer may be one of those.
const OVERLAY: i64 = 0x794C_7630;

/// ZFS keeps written pages in memory of its own too, and cannot reserve space although `fallocate` succeeds.
const ZFS: i64 = 0x2FC1_2FC1;

/// `BTRFS_SUPER_MAGIC`, from there too.
const COPIES_ON_WRITE: i64 = 0x9123_683E;

/// Disk space that a file which grows leaves to others.
const LEFT_BYTES_MIN: u64 = 1 << 30;

/// Such a file.
#[derive(Debug)]
pub struct ScratchFile(File, pub(crate) Arc<WriteErrors>);

impl ScratchFile {
    /// Creates one on the disk of `folder`.
    ///
    /// # Errors
    /// `folder` cannot be written to, or is in memory itself.
    pub fn on_disk(folder: &Path) -> io::Result<Self> {
        Self::adopt(open(folder, OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)?)
    }

    /// Takes an empty file that has no name.
    ///
    /// # Errors
    /// It is in memory.
    pub fn adopt(file: OwnedFd) -> io::Result<Self> {
        if is_in_memory(&file)? {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "this directory is on an in-memory file system"));
        }
        let errors = Arc::new(WriteErrors::of(file.as_fd())?);
        Ok(Self(file.into(), errors))
    }

    /// Describes it for another process.
    pub fn pack(&self, parcel: &mut Parcel) {
        parcel.file(&self.0);
        self.1.pack(parcel);
    }

    /// The file of another process.
    ///
    /// # Errors
    /// The parcel is malformed, or this process is out of descriptors.
    pub fn unpack(parcel: &mut Unpacking<'_>) -> io::Result<Self> {
        Ok(Self(parcel.file()?.into(), Arc::new(WriteErrors::unpack(parcel)?)))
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
        leaves_enough(self.free_bytes().saturating_sub(len))?;
        self.allocate(offset, len)
    }

    /// Checks that the disk of `folder` has space for [`reserve_part`](Self::reserve_part).
    ///
    /// # Errors
    /// As there.
    pub fn check_space(folder: &Path, len: u64) -> io::Result<()> {
        let system = statfs(folder)?;
        leaves_enough((system.f_bavail * system.f_bsize.cast_unsigned()).saturating_sub(len))
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        if fstatfs(&self.0)?.f_type == ZFS {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "ZFS cannot reserve space"));
        }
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
        self.1.check()?;
        self.0.write_all_at(bytes, offset)
    }

    /// Reads what was written at `offset`.
    ///
    /// # Errors
    /// The disk is broken, or has failed to write any part of the file.
    pub fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(into, offset)?;
        self.1.check()
    }

    /// Waits until the disk has all that was written.
    ///
    /// # Errors
    /// The disk is broken, or is thinly provisioned and its host is full.
    pub fn sync(&self) -> io::Result<()> {
        self.1.sync()
    }

    /// Gives the space of a range back. File systems that cannot do so keep it until it is written again.
    pub fn release(&self, offset: u64, len: u64) {
        let _ = fallocate(&self.0, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, len);
    }
}

fn leaves_enough(free_bytes: u64) -> io::Result<()> {
    if free_bytes < LEFT_BYTES_MIN {
        return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk has less than 1GiB left"));
    }
    Ok(())
}

/// Whether a file's content takes memory even after it was written back.
fn is_in_memory(file: &OwnedFd) -> io::Result<bool> {
    let (system, device) = (fstatfs(file)?.f_type, fstat(file)?.st_dev);
    let block_device = std::fs::read_link(format!("/sys/dev/block/{}:{}", libc::major(device), libc::minor(device)));
    let is_ram_disk =
        |path: &Path| ["virtual/block/zram", "virtual/block/ram"].map(|name| path.to_string_lossy().contains(name));
    Ok(IN_MEMORY.contains(&system)
        || (system == OVERLAY && !has_block_map(file))
        || block_device.is_ok_and(|path| is_ram_disk(&path).contains(&true)))
}

/// Whether the file system can tell where a file is on its disk. An overlay passes the question to its upper layer, whose
/// path is not visible in a container.
fn has_block_map(file: &OwnedFd) -> bool {
    const FS_IOC_FIEMAP: libc::Ioctl = 0xC020_660B;
    // `struct fiemap` for the first byte, with space for no extents.
    let mut request: [u64; 4] = [0, 1, 0, 0];
    // SAFETY: the descriptor is live, and the kernel writes only this structure.
    unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP, request.as_mut_ptr()) == 0 }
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
