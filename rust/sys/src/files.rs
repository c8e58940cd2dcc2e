//! The files that a single thread has open.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use rustix::fs::{Mode, OFlags, RawDir};
use rustix::process::{Resource, getrlimit};

/// The kernel's default for `fs.nr_open`. Trying this many numbers takes a fraction of a second.
const TRIED_MAX: u32 = 1 << 20;

/// How many files this process may have open.
pub fn open_files_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// The only file that the calling thread has open.
#[derive(Debug)]
pub struct OnlyFile(RawFd);

impl OnlyFile {
    /// Whether there is something to read within `limit`.
    pub fn is_readable(&self, limit: Duration) -> bool {
        let mut asked = libc::pollfd { fd: self.0, events: libc::POLLIN, revents: 0 };
        // SAFETY: the argument is one live entry.
        unsafe { libc::poll(&raw mut asked, 1, limit.as_millis() as i32) == 1 && asked.revents & libc::POLLIN != 0 }
    }
}

/// Gives the calling thread open files of its own: only `kept`, which nothing else in the process can close for it. The
/// files of all other threads stay as they are.
///
/// The thread must not use any other file from then on, not even standard error.
///
/// # Errors
/// `ENOMEM`, or `EPERM` if a seccomp filter allows neither `close_range` nor `unshare`.
pub fn keep_only(kept: RawFd) -> io::Result<OnlyFile> {
    let number = kept.cast_unsigned();
    if number > 0 {
        close_own(0, number - 1)?;
    }
    close_own(number + 1, u32::MAX)?;
    Ok(OnlyFile(kept))
}

/// Gives the calling thread open files of its own, none at first. The files of all other threads stay as they are.
///
/// # Errors
/// As for [`keep_only`].
pub fn begin_without() -> io::Result<()> {
    close_own(0, u32::MAX)
}

/// Closes `first..=last` for the calling thread alone.
fn close_own(first: u32, last: u32) -> io::Result<()> {
    // SAFETY: with this flag, the files that other threads use stay open, and by the contract of `keep_only` this thread
    // uses none of those that it closes.
    let result = unsafe { libc::syscall(libc::SYS_close_range, first, last, libc::CLOSE_RANGE_UNSHARE) };
    // Linux before 5.9 lacks the call, and a seccomp filter of that age refuses it.
    if result == 0 { Ok(()) } else { close_own_singly(first, last) }
}

/// [`close_own`] without `close_range`. It does not allocate.
fn close_own_singly(first: u32, last: u32) -> io::Result<()> {
    // SAFETY: the thread gets a copy of the table, in which each number means the same file.
    if unsafe { libc::syscall(libc::SYS_unshare, libc::CLONE_FILES) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // This frees a number for the listing in a process that is at its limit.
    close_number(first);
    if close_listed(first, last).is_err() {
        // After `chroot` there may be no /proc.
        let limit = getrlimit(Resource::Nofile).maximum.and_then(|limit| u32::try_from(limit).ok());
        (first..=last.min(limit.unwrap_or(TRIED_MAX)).min(TRIED_MAX)).for_each(close_number);
    }
    Ok(())
}

fn close_listed(first: u32, last: u32) -> io::Result<()> {
    let folder = rustix::fs::open(c"/proc/thread-self/fd", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    let mut buffer = [MaybeUninit::uninit(); 1024];
    let mut entries = RawDir::new(&folder, &mut buffer);
    while let Some(entry) = entries.next() {
        let number = entry?.file_name().to_str().ok().and_then(|name| name.parse().ok());
        number
            .filter(|number| (first..=last).contains(number) && *number != folder.as_raw_fd().cast_unsigned())
            .into_iter()
            .for_each(close_number);
    }
    Ok(())
}

fn close_number(number: u32) {
    // SAFETY: the table is this thread's own, and by the contract of `keep_only` the thread does not use the file.
    unsafe { libc::syscall(libc::SYS_close, number) };
}

/// A new descriptor of the file with this number.
///
/// # Errors
/// No file has it, or this process is out of descriptors.
pub fn duplicate(number: std::os::fd::RawFd) -> io::Result<std::os::fd::OwnedFd> {
    // SAFETY: the call takes no pointer.
    let new = unsafe { libc::fcntl(number, libc::F_DUPFD_CLOEXEC, 0) };
    // SAFETY: the descriptor is new, so nothing else owns it.
    (new >= 0).then(|| unsafe { std::os::fd::FromRawFd::from_raw_fd(new) }).ok_or_else(io::Error::last_os_error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::io::Read;

    /// Makes system calls fail with `ENOSYS` in the calling thread.
    fn remove_calls(calls: &[libc::c_long]) {
        let step = |code: u32, skipped_if_not, k| libc::sock_filter { code: code as u16, jt: 0, jf: skipped_if_not, k };
        let mut steps = vec![step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0)];
        for &call in calls {
            steps.push(step(libc::BPF_JMP | libc::BPF_JEQ, 1, call as u32));
            steps.push(step(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32));
        }
        steps.push(step(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW));
        let filter = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
        rustix::thread::set_no_new_privs(true).expect("any thread may");
        // SAFETY: the filter is live, and the kernel copies it.
        assert_eq!(unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const filter) }, 0);
    }

    fn check_keeping_without(calls: &'static [libc::c_long]) {
        // SAFETY: without flags, the call changes nothing.
        if calls.contains(&libc::SYS_close_range) && unsafe { libc::unshare(0) } != 0 {
            return crate::skipped_tests::skip("a seccomp filter refuses unshare");
        }
        // More than one buffer of the listing.
        let mut files: Vec<File> = (0..100).map(|_| File::open("/dev/zero").expect("open")).collect();
        let numbers: Vec<RawFd> = files.iter().map(File::as_raw_fd).chain([2]).collect();
        let kept = numbers[50];
        let is_open = |number: &RawFd| {
            // SAFETY: this only asks for the flags of a number.
            unsafe { libc::fcntl(*number, libc::F_GETFD) >= 0 }
        };
        let open = std::thread::spawn(move || {
            remove_calls(calls);
            assert!(keep_only(kept).expect("files of its own").is_readable(Duration::ZERO));
            numbers.into_iter().filter(is_open).collect::<Vec<_>>()
        });
        assert_eq!(open.join().expect("no panic"), [kept]);
        assert!(files.iter_mut().all(|file| file.read(&mut [1]).expect("still open") == 1));
    }

    #[test]
    fn thread_keeps_one_file_and_others_keep_theirs() {
        check_keeping_without(&[]);
    }

    #[test]
    fn files_are_closed_without_close_range() {
        check_keeping_without(&[libc::SYS_close_range]);
    }

    #[test]
    fn files_are_closed_without_close_range_and_proc() {
        check_keeping_without(&[libc::SYS_close_range, libc::SYS_getdents64]);
    }

    #[test]
    fn shared_files_are_never_closed() {
        let refused = std::thread::spawn(|| {
            remove_calls(&[libc::SYS_close_range, libc::SYS_unshare]);
            begin_without().is_err()
        });
        assert!(refused.join().expect("no panic"));
    }
}
