//! What the gate must know of the file that a call reads or writes.

use std::ffi::c_int;

use crate::assembly::system_call;

/// Kinds of files, by how a transfer can be divided.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A regular file, a disk, or a device like `/dev/zero`: a transfer is short only at the end, or after an error.
    Storage,
    /// A pipe or a stream socket: a read returns what has arrived.
    Stream,
    /// Each transfer is a message, or the descriptor is bad.
    Other,
    /// A device whose driver may follow pointers in the data, as those for RDMA and SCSI do.
    UnknownDevice,
}

fn status(file: c_int) -> Option<libc::stat> {
    // SAFETY: the structure consists of integers, and the kernel writes no more than it.
    unsafe {
        let mut status: libc::stat = std::mem::zeroed();
        (system_call(libc::SYS_fstat, [file as u64, &raw mut status as u64]) == 0).then_some(status)
    }
}

pub fn kind_of(file: c_int) -> Kind {
    match status(file) {
        Some(status) if status.st_mode & libc::S_IFMT == libc::S_IFSOCK && is_stream_socket(file) => Kind::Stream,
        status => status.map_or(Kind::Other, |status| kind_by(&status)),
    }
}

pub fn is_unknown_device(file: c_int) -> bool {
    status(file).is_some_and(|status| kind_by(&status) == Kind::UnknownDevice)
}

fn kind_by(status: &libc::stat) -> Kind {
    match status.st_mode & libc::S_IFMT {
        libc::S_IFREG | libc::S_IFBLK => Kind::Storage,
        libc::S_IFIFO => Kind::Stream,
        // The kernel's Documentation/admin-guide/devices.txt has these numbers.
        libc::S_IFCHR => match (libc::major(status.st_rdev), libc::minor(status.st_rdev)) {
            // null, zero, full, random and urandom
            (1, 3 | 5 | 7..=9) => Kind::Storage,
            // The kernel's log, and terminals of all kinds
            (1, 11) | (2..=5 | 128..=143 | 166 | 188 | 204 | 229, _) => Kind::Other,
            // tun and fuse
            (10, 200 | 229) => Kind::Other,
            _ => Kind::UnknownDevice,
        },
        _ => Kind::Other,
    }
}

fn is_stream_socket(file: c_int) -> bool {
    let option = |name: c_int| {
        let (mut value, mut len) = (0 as c_int, size_of::<c_int>() as u32);
        let arguments = [file as u64, libc::SOL_SOCKET as u64, name as u64, &raw mut value as u64, &raw mut len as u64];
        // SAFETY: the value and its length are live.
        unsafe { system_call(libc::SYS_getsockopt, arguments) };
        value
    };
    // SCTP keeps the boundaries of messages in its streams.
    option(libc::SO_TYPE) == libc::SOCK_STREAM && option(libc::SO_PROTOCOL) != libc::IPPROTO_SCTP
}

/// Whether writes go to the end of the file. Those of several writers must not be interleaved.
pub fn appends(file: c_int) -> bool {
    // SAFETY: this command takes no pointer.
    unsafe { system_call(libc::SYS_fcntl, [file as u64, libc::F_GETFL as u64]) as c_int & libc::O_APPEND != 0 }
}
