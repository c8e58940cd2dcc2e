//! What the gate must know of the file that a call reads or writes.

use std::ffi::c_int;

use crate::assembly::system_call;

/// Kinds of files, by how a transfer can be divided.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// Each transfer is a message, or the descriptor is bad.
    #[default]
    Other = 0,
    Regular,
    /// A disk, or a device like `/dev/zero`: a transfer is short only at the end, or after an error.
    Storage,
    Pipe,
    Socket,
    /// A device whose driver may follow pointers in the data, as those for RDMA and SCSI do.
    UnknownDevice,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct File {
    pub kind: Kind,
    /// A hash of its device and inode numbers.
    pub identity: u64,
}

fn status(file: c_int) -> Option<libc::stat> {
    // SAFETY: the structure consists of integers, and the kernel writes no more than it.
    unsafe {
        let mut status: libc::stat = std::mem::zeroed();
        (system_call(libc::SYS_fstat, [file as u64, &raw mut status as u64]) == 0).then_some(status)
    }
}

/// The attributes that never change. For `fstat`, NFS would first write back the file's dirty pages.
fn cached_status(file: c_int) -> Option<libc::statx> {
    let (flags, wanted) = (libc::AT_EMPTY_PATH | libc::AT_STATX_DONT_SYNC, libc::STATX_TYPE | libc::STATX_INO);
    // SAFETY: the structure consists of integers, and the kernel writes no more than it.
    unsafe {
        let mut status: libc::statx = std::mem::zeroed();
        let arguments = [file as u64, c"".as_ptr() as u64, flags as u64, wanted.into(), &raw mut status as u64];
        (system_call(libc::SYS_statx, arguments) == 0).then_some(status)
    }
}

pub fn describe(file: c_int) -> File {
    let new = |kind, device: u64, inode: u64| File {
        kind,
        identity: (inode ^ device.rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15),
    };
    match cached_status(file) {
        Some(it) => {
            let kind = kind_by(it.stx_mode.into(), libc::makedev(it.stx_rdev_major, it.stx_rdev_minor));
            new(kind, libc::makedev(it.stx_dev_major, it.stx_dev_minor), it.stx_ino)
        }
        None => status(file).map(|it| new(kind_by(it.st_mode, it.st_rdev), it.st_dev, it.st_ino)).unwrap_or_default(),
    }
}

fn kind_by(mode: libc::mode_t, device: libc::dev_t) -> Kind {
    match mode & libc::S_IFMT {
        libc::S_IFREG => Kind::Regular,
        libc::S_IFBLK => Kind::Storage,
        libc::S_IFIFO => Kind::Pipe,
        libc::S_IFSOCK => Kind::Socket,
        // The kernel's Documentation/admin-guide/devices.txt has these numbers.
        libc::S_IFCHR => match (libc::major(device), libc::minor(device)) {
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

fn socket_option(file: c_int, name: c_int) -> c_int {
    let (mut value, mut len) = (0 as c_int, size_of::<c_int>() as u32);
    let arguments = [file as u64, libc::SOL_SOCKET as u64, name as u64, &raw mut value as u64, &raw mut len as u64];
    // SAFETY: the value and its length are live.
    unsafe { system_call(libc::SYS_getsockopt, arguments) };
    value
}

pub fn is_stream_socket(file: c_int) -> bool {
    // SCTP keeps the boundaries of messages in its streams.
    socket_option(file, libc::SO_TYPE) == libc::SOCK_STREAM
        && socket_option(file, libc::SO_PROTOCOL) != libc::IPPROTO_SCTP
}

/// Whether `MSG_PEEK` leaves a socket as it is.
pub fn can_peek(file: c_int) -> bool {
    matches!(socket_option(file, libc::SO_DOMAIN), libc::AF_UNIX | libc::AF_INET | libc::AF_INET6)
}

pub fn length(file: c_int) -> u64 {
    status(file).map_or(0, |status| status.st_size.cast_unsigned())
}

/// This process's `RLIMIT_FSIZE`.
pub fn size_limit() -> u64 {
    let mut limits = [u64::MAX; 2];
    // SAFETY: the kernel writes two words.
    unsafe { system_call(libc::SYS_prlimit64, [0, libc::RLIMIT_FSIZE.into(), 0, limits.as_mut_ptr() as u64]) };
    limits[0]
}

/// `O_APPEND`, `O_NONBLOCK` and so on.
pub fn status_flags(file: c_int) -> c_int {
    // SAFETY: this command takes no pointer.
    unsafe { system_call(libc::SYS_fcntl, [file as u64, libc::F_GETFL as u64]) }.max(0) as c_int
}

/// How much can be read from a pipe or socket now.
pub fn queued_bytes(file: c_int) -> u64 {
    let mut bytes = 0_u32;
    // SAFETY: the kernel writes an `int`.
    unsafe { system_call(libc::SYS_ioctl, [file as u64, libc::FIONREAD, &raw mut bytes as u64]) };
    bytes.into()
}

/// Whether a connection has ended with an error that was not reported yet. `POLLERR` alone may stand for a queued timestamp.
pub fn has_error(file: c_int) -> bool {
    let mut polled = libc::pollfd { fd: file, events: 0, revents: 0 };
    // SAFETY: the entry is a live value.
    unsafe { system_call(libc::SYS_poll, [&raw mut polled as u64, 1, 0]) };
    polled.revents == libc::POLLERR | libc::POLLHUP
}
