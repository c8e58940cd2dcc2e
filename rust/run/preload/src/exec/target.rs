//! Finds out from a program's file whether it can load this library.

use std::ffi::{CStr, c_char, c_int};
use std::sync::atomic::{AtomicU64, Ordering};

use weft_sys::executable::{self, Obstacle};

use super::scratch;
use crate::runtime::own_mappings;
use crate::runtime::variables;

/// The kernel follows so many scripts, and reads so much of each.
const SCRIPTS_MAX: u32 = 4;
const SCRIPT_HEAD_BYTES: usize = 256;
/// Where the C library searches without `PATH`.
const DEFAULT_PATH: &CStr = c"/bin:/usr/bin";

const REACTIONS: [Reaction; 3] = [Reaction::Loads, Reaction::Ignores, Reaction::Rejects];

/// The last file that had to stay open, so that it is not opened again: a hash of its inode, and in two bits its reaction plus 1.
static LOCKED_FILE: AtomicU64 = AtomicU64::new(0);

/// What a program does with this library in its `LD_PRELOAD`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reaction {
    Loads,
    /// It is static, or has privileges.
    Ignores,
    /// It fails, or its loader prints an error.
    Rejects,
}

/// The program of a call, as the program has named it.
#[derive(Clone, Copy)]
pub enum Target {
    /// A path, relative to an open folder. The pointer may be bad.
    Path(c_int, *const c_char),
    /// A name that is searched for in `PATH` unless it has a slash.
    Name(*const c_char),
    Open(c_int),
}

impl Target {
    /// A file that cannot be read is taken for an ordinary program. This may change `errno`.
    pub fn reaction(self) -> Reaction {
        match self {
            Self::Path(folder, path) => of_path(folder, path, SCRIPTS_MAX),
            Self::Open(file) => of_file(file, SCRIPTS_MAX),
            // SAFETY: the C library reads the name too.
            Self::Name(name) => match unsafe { CStr::from_ptr(name) }.to_bytes() {
                bytes if bytes.contains(&b'/') => of_path(libc::AT_FDCWD, name, SCRIPTS_MAX),
                bytes => search(bytes),
            },
        }
        .unwrap_or(Reaction::Loads)
    }
}

fn search(name: &[u8]) -> Option<Reaction> {
    let mut folders = variables::find(b"PATH").unwrap_or(DEFAULT_PATH).to_bytes().split(|byte| *byte == b':');
    folders.find_map(|folder| {
        let parts = [if folder.is_empty() { b"." } else { folder }, b"/", name];
        // SAFETY: the path is a live string.
        let is_executable = |path| unsafe { libc::access(path, libc::X_OK) } == 0;
        scratch::with_text(parts.into_iter(), |path| {
            is_executable(path).then(|| of_path(libc::AT_FDCWD, path, SCRIPTS_MAX)).flatten()
        })?
    })
}

/// The status of a regular file. Opening any other could wait, or have an effect.
fn regular_status(folder: c_int, path: *const c_char, flags: c_int) -> Option<libc::stat> {
    // SAFETY: the structure consists of integers. Only the kernel reads the path.
    unsafe {
        let mut status: libc::stat = std::mem::zeroed();
        let is_found = libc::syscall(libc::SYS_newfstatat, folder, path, &raw mut status, flags) == 0;
        (is_found && status.st_mode & libc::S_IFMT == libc::S_IFREG).then_some(status)
    }
}

fn of_path(folder: c_int, path: *const c_char, scripts_left: u32) -> Option<Reaction> {
    let status = regular_status(folder, path, 0)?;
    let identity = (status.st_ino ^ status.st_dev.rotate_left(32)) << 2;
    if let index @ 1..4 = LOCKED_FILE.load(Ordering::Relaxed) ^ identity {
        return Some(REACTIONS[index as usize - 1]);
    }
    // SAFETY: the descriptor is this function's. Unlike the C library's functions, these are no cancellation points.
    unsafe {
        let file @ 0.. = libc::syscall(libc::SYS_openat, folder, path, libc::O_RDONLY | libc::O_CLOEXEC) as c_int
        else {
            return Some(Reaction::Loads);
        };
        let reaction = of_file(file, scripts_left).unwrap_or(Reaction::Loads);
        if may_be_locked(file) {
            libc::syscall(libc::SYS_fcntl, file, libc::F_SETFD, 0);
            LOCKED_FILE.store(identity | (reaction as u64 + 1), Ordering::Relaxed);
        } else {
            libc::syscall(libc::SYS_close, file);
        }
        Some(reaction)
    }
}

/// Whether this process may have a POSIX lock on a file. Closing any descriptor for that would release it, so it stays open.
fn may_be_locked(file: c_int) -> bool {
    // SAFETY: the structure consists of integers, and is live.
    unsafe {
        let mut lock = libc::flock { l_type: libc::F_WRLCK as _, ..std::mem::zeroed() };
        libc::syscall(libc::SYS_fcntl, file, libc::F_OFD_GETLK, &raw mut lock) == 0
            && (c_int::from(lock.l_type) == libc::F_RDLCK || lock.l_pid == rustix::process::getpid().as_raw_pid())
    }
}

fn of_file(file: c_int, scripts_left: u32) -> Option<Reaction> {
    let status = regular_status(file, c"".as_ptr(), libc::AT_EMPTY_PATH)?;
    let len = usize::try_from(status.st_size).ok()?;
    // SAFETY: a new mapping replaces nothing.
    let at = unsafe { own_mappings::mmap(std::ptr::null_mut(), len, libc::PROT_READ, libc::MAP_PRIVATE, file, 0) };
    // SAFETY: it has this length, and is unmapped after its last use.
    let bytes = (at != libc::MAP_FAILED).then(|| unsafe { std::slice::from_raw_parts(at.cast::<u8>(), len) })?;
    let reaction = match bytes {
        [b'#', b'!', line @ ..] => of_script(&line[..line.len().min(SCRIPT_HEAD_BYTES)], scripts_left),
        [0x7f, b'E', b'L', b'F', ..] if changes_credentials(&status) => Some(Reaction::Ignores),
        [0x7f, b'E', b'L', b'F', ..] => Some(of_executable(bytes)),
        _ => None,
    };
    own_mappings::unmap(at.cast(), len);
    reaction
}

fn changes_credentials(status: &libc::stat) -> bool {
    status.st_mode & libc::S_ISUID != 0 && status.st_uid != rustix::process::getuid().as_raw()
        || status.st_mode & libc::S_ISGID != 0 && status.st_gid != rustix::process::getgid().as_raw()
}

fn of_script(head: &[u8], scripts_left: u32) -> Option<Reaction> {
    let interpreter = head.trim_ascii_start().split(u8::is_ascii_whitespace).next()?;
    let scripts_left = scripts_left.checked_sub(1)?;
    scratch::with_text([interpreter].into_iter(), |path| of_path(libc::AT_FDCWD, path, scripts_left))?
}

fn of_executable(bytes: &[u8]) -> Reaction {
    match executable::find_obstacle(bytes) {
        None => Reaction::Loads,
        Some(Obstacle::Static) => Reaction::Ignores,
        Some(_) => Reaction::Rejects,
    }
}
