//! Writes a buffer that cannot be resident, in one call.
//!
//! Between two pieces, any process could append, write the same bytes, or move a position that it shares. Only the kernel can
//! exclude that, and only within one call. So the buffer is copied to a temporary file,
//! and written from a mapping of that, which the kernel pages itself.

use std::ffi::{CStr, c_int};
use std::io::Write;

use libc::{O_CLOEXEC, O_CREAT, O_EXCL, O_RDWR, O_TMPFILE};

use super::transfer::{PIECE_BYTES, Transfer};
use crate::assembly::system_call;
use crate::files;
use crate::program_memory::{BAD_ADDRESS, ProgramMemory};
use crate::thread::Thread;

const PATH_BYTES: usize = libc::PATH_MAX as usize;
/// Programs write to low descriptors that they have closed, and replace them with `dup2`. The first minimum that the limit allows is used.
const DESCRIPTORS_MIN: [u64; 2] = [900, 20];

/// Returns the call's result; `None` if no disk has space for the copy.
pub fn perform(thread: &Thread, memory: &ProgramMemory, transfer: &Transfer, total: u64) -> Option<i64> {
    // The limit applies to the copy too, and the kernel would write no more.
    let total = total.min(files::size_limit());
    if total <= PIECE_BYTES {
        return Some(transfer.perform_piece(thread, memory, 0, PIECE_BYTES));
    }
    let mut path = [0; PATH_BYTES];
    // The file's own folder may be on a network, or have a quota.
    [Some(&b"/var/tmp"[..]), folder_of(transfer.file, &mut path)].into_iter().flatten().find_map(|folder| {
        let copy = TemporaryFile::create(folder, thread.id()).filter(|copy| copy.has_space(2 * total))?;
        match copy.fill(thread, memory, transfer, total)? {
            0 => Some(BAD_ADDRESS),
            len => copy.write_whole(transfer, len),
        }
    })
}

fn folder_of(file: c_int, path: &mut [u8; PATH_BYTES]) -> Option<&[u8]> {
    let mut link = [0_u8; 40];
    write!(&mut link[..], "/proc/thread-self/fd/{file}").ok()?;
    // SAFETY: both buffers are live, and the first ends with zeros.
    let len =
        unsafe { system_call(libc::SYS_readlink, [link.as_ptr() as u64, path.as_mut_ptr() as u64, PATH_BYTES as u64]) };
    let path = path.get(..usize::try_from(len).ok()?)?;
    Some(&path[..path.iter().rposition(|byte| *byte == b'/')?])
}

/// An open file without a name.
struct TemporaryFile(c_int);

impl TemporaryFile {
    fn create(folder: &[u8], unique: i64) -> Option<Self> {
        let open = |name: std::fmt::Arguments<'_>, flags: c_int| {
            let mut path = [0; PATH_BYTES];
            let mut rest = &mut path[..];
            rest.write_all(folder).and_then(|()| write!(rest, "/{name}")).ok()?;
            let path = CStr::from_bytes_until_nul(&path).ok()?.as_ptr() as u64;
            // SAFETY: the path is a live string. Only a file that this call has created is unlinked.
            unsafe {
                let file = system_call(libc::SYS_open, [path, (flags | O_RDWR | O_EXCL | O_CLOEXEC) as u64, 0o600]);
                if file >= 0 && flags == O_CREAT {
                    system_call(libc::SYS_unlink, [path]);
                }
                let file = u64::try_from(file).ok()?;
                let duplicate = |least| system_call(libc::SYS_fcntl, [file, libc::F_DUPFD_CLOEXEC as u64, least]);
                let high = DESCRIPTORS_MIN.into_iter().map(duplicate).find(|high| *high >= 0);
                system_call(libc::SYS_close, [file]);
                high.map(|high| Self(high as c_int))
            }
        };
        // NFS and Lustre lack `O_TMPFILE`.
        open(format_args!(""), O_TMPFILE).or_else(|| open(format_args!(".weft-write-{unique}"), O_CREAT))
    }

    /// Whether it is on a disk with so many free bytes.
    fn has_space(&self, bytes: u64) -> bool {
        // SAFETY: the structure consists of integers, and the kernel writes no more than it.
        let status = unsafe {
            let mut status: libc::statfs = std::mem::zeroed();
            system_call(libc::SYS_fstatfs, [self.0 as u64, &raw mut status as u64]);
            status
        };
        status.f_type != libc::TMPFS_MAGIC && status.f_bavail.saturating_mul(status.f_bsize as u64) >= bytes
    }

    /// Copies `total` bytes of the buffers, or those before a bad address, and returns their number. `None` if the disk fails.
    fn fill(&self, thread: &Thread, memory: &ProgramMemory, transfer: &Transfer, total: u64) -> Option<u64> {
        let mut done = 0;
        while done < total {
            match transfer.redirected(self.0).perform_piece(thread, memory, done, (total - done).min(PIECE_BYTES)) {
                BAD_ADDRESS => break,
                ..=0 => return None,
                moved => done += moved.cast_unsigned(),
            }
        }
        Some(done)
    }

    fn write_whole(&self, transfer: &Transfer, len: u64) -> Option<i64> {
        let mapping = [0, len, libc::PROT_READ as u64, libc::MAP_SHARED as u64, self.0 as u64, 0];
        // SAFETY: a new mapping replaces nothing, and only the program's call reads it.
        unsafe {
            let buffer = [u64::try_from(system_call(libc::SYS_mmap, mapping)).ok()?, len];
            system_call(libc::SYS_madvise, [buffer[0], len, libc::MADV_SEQUENTIAL as u64]);
            let call = transfer.vectored([buffer.as_ptr() as u64, 1], 0);
            let result = system_call(call.number, call.arguments);
            system_call(libc::SYS_munmap, buffer);
            Some(result)
        }
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // SAFETY: the file is the gate's. A child that was forked meanwhile has it too, and must not keep its space.
        unsafe {
            system_call(libc::SYS_ftruncate, [self.0 as u64, 0]);
            system_call(libc::SYS_close, [self.0 as u64]);
        }
    }
}
