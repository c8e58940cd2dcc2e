//! Keeps files open for as long as this address space exists, whichever descriptors the program closes.
//!
//! A pending poll of Linux AIO holds a reference to its file. Its context belongs to the address space, so an exit or an `exec`
//! cancels the poll, and a forked child does not inherit it.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

// <linux/aio_abi.h>
const IOCB_CMD_POLL: u16 = 5;

/// Holds each of the `files` until it reports an error or a hang-up.
pub fn hold(files: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut context: libc::c_ulong = 0;
    // SAFETY: the kernel writes one number.
    check(unsafe { libc::syscall(libc::SYS_io_setup, files.len(), &raw mut context) })?;
    for file in files {
        // SAFETY: the request has only integers. With `aio_buf` at 0, it waits for no other event.
        let mut request: libc::iocb = unsafe { std::mem::zeroed() };
        request.aio_lio_opcode = IOCB_CMD_POLL;
        request.aio_fildes = file.as_raw_fd().cast_unsigned();
        let requests = [&raw mut request];
        // SAFETY: the kernel uses the request's memory only during the call.
        check(unsafe { libc::syscall(libc::SYS_io_submit, context, requests.len(), requests.as_ptr()) })?;
    }
    Ok(())
}

fn check(result: libc::c_long) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
