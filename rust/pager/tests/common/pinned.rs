//! A pinned buffer to which the kernel writes directly: one registered with io_uring.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::atomic::{AtomicU32, Ordering};

use weft_sys::memory::Span;

const IORING_OFF_SQ_RING: i64 = 0;
const IORING_OFF_CQ_RING: i64 = 0x800_0000;
const IORING_OFF_SQES: i64 = 0x1000_0000;
const IORING_ENTER_GETEVENTS: u32 = 1;
const IORING_REGISTER_BUFFERS: u32 = 0;
const IORING_UNREGISTER_BUFFERS: u32 = 1;
const IORING_OP_READ_FIXED: u8 = 4;
const RING_BYTES: usize = 4096;

/// `struct io_uring_params`: 10 words, then the offsets of both rings, 10 words each.
type Parameters = [u32; 30];

/// A ring of one entry with one registered buffer. The rings stay mapped until the test ends.
pub struct Pinned {
    ring: OwnedFd,
    parameters: Parameters,
    submissions: *mut u8,
    completions: *mut u8,
    entry: *mut u8,
}

impl Pinned {
    /// Pins `buffer`; fails if this process may not use io_uring.
    pub fn new(buffer: Span) -> io::Result<Self> {
        let mut parameters: Parameters = [0; 30];
        // SAFETY: the kernel fills in the parameters, which are as long as it expects.
        let ring = unsafe { libc::syscall(libc::SYS_io_uring_setup, 1, parameters.as_mut_ptr()) };
        // SAFETY: a descriptor that is not negative is new, and nothing else owns it.
        let ring = unsafe { OwnedFd::from_raw_fd(checked(ring)? as i32) };
        let map = |offset| {
            let (rights, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED | libc::MAP_POPULATE);
            // SAFETY: a new mapping at an address chosen by the kernel; a ring with one entry fits in a page.
            unsafe {
                libc::mmap(std::ptr::null_mut(), RING_BYTES, rights, flags, ring.as_raw_fd(), offset).cast::<u8>()
            }
        };
        let (submissions, completions, entry) =
            (map(IORING_OFF_SQ_RING), map(IORING_OFF_CQ_RING), map(IORING_OFF_SQES));
        let pinned = Self { ring, parameters, submissions, completions, entry };
        pinned.register(buffer).map(|()| pinned)
    }

    /// Pins another buffer, after [`unregister`](Self::unregister).
    pub fn register(&self, buffer: Span) -> io::Result<()> {
        let (ring, vector) =
            (self.ring.as_raw_fd(), libc::iovec { iov_base: buffer.base().cast(), iov_len: buffer.len() });
        loop {
            // SAFETY: one vector over memory that outlives the ring.
            let result = unsafe {
                libc::syscall(libc::SYS_io_uring_register, ring, IORING_REGISTER_BUFFERS, &raw const vector, 1)
            };
            match checked(result) {
                // Older kernels do not wait for a missing page here.
                Err(error) if error.raw_os_error() == Some(libc::EFAULT) => buffer.fault_in()?,
                result => return result.map(drop),
            }
        }
    }

    /// Unpins the buffer.
    pub fn unregister(&self) {
        // SAFETY: this takes no argument.
        let result = unsafe {
            libc::syscall(libc::SYS_io_uring_register, self.ring.as_raw_fd(), IORING_UNREGISTER_BUFFERS, 0, 0)
        };
        checked(result).expect("a buffer is registered");
    }

    /// Reads the beginning of `file` into `into`, a part of the buffer.
    pub fn read(&mut self, file: &File, into: Span) {
        self.read_at(file, 0, into);
    }

    /// As [`read`](Self::read), from `offset` on.
    pub fn read_at(&mut self, file: &File, offset: u64, into: Span) {
        let [tail, array, completed] = [self.parameters[11], self.parameters[16], self.parameters[20]];
        // SAFETY: the offsets come from the kernel, and the rings stay mapped. The entry is 64 bytes with the fields of
        // `struct io_uring_sqe`, and nothing else uses the ring.
        unsafe {
            std::ptr::write_bytes(self.entry, 0, 64);
            self.entry.write(IORING_OP_READ_FIXED);
            self.entry.add(4).cast::<i32>().write(file.as_raw_fd());
            self.entry.add(8).cast::<u64>().write(offset);
            self.entry.add(16).cast::<u64>().write(into.base() as u64);
            self.entry.add(24).cast::<u32>().write(into.len() as u32);
            self.submissions.add(array as usize).cast::<u32>().write(0);
            (*self.submissions.add(tail as usize).cast::<AtomicU32>()).fetch_add(1, Ordering::Release);
            let ring = self.ring.as_raw_fd();
            checked(libc::syscall(libc::SYS_io_uring_enter, ring, 1, 1, IORING_ENTER_GETEVENTS, 0, 0)).expect("read");
            (*self.completions.add(completed as usize).cast::<AtomicU32>()).fetch_add(1, Ordering::Release);
        }
    }
}

fn checked(result: libc::c_long) -> io::Result<libc::c_long> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}
