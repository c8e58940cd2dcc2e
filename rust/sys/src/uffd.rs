//! userfaultfd: the kernel reports a thread's missing page as a message, and an `ioctl` resolves it.
//!
//! See `Documentation/admin-guide/mm/userfaultfd.rst` of Linux.
//!
//! Every operation on a range returns `Result<(), Halt>`: done, or how far it came and why it stopped. Two of the
//! reasons are normal: the page is already present, or the address space is changing (an event waits to be read, and
//! until then the kernel installs nothing).

mod received;

use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use linux_raw_sys::general::{
    self as kernel, uffd_msg, uffdio_api, uffdio_copy, uffdio_move, uffdio_poison, uffdio_range, uffdio_writeprotect,
    uffdio_zeropage,
};
use linux_raw_sys::ioctl::{
    UFFDIO_API, UFFDIO_COPY, UFFDIO_UNREGISTER, UFFDIO_WAKE, UFFDIO_WRITEPROTECT, UFFDIO_ZEROPAGE,
};
use rustix::ioctl::opcode;

use crate::hidden_features::Feature;
use crate::memory::{Mapping, PAGE_BYTES, Span};

// `linux_raw_sys` lacks these.
const UFFDIO_MOVE: u32 = opcode::read_write::<uffdio_move>(kernel::UFFDIO as u8, kernel::_UFFDIO_MOVE as u8);
const UFFDIO_POISON: u32 = opcode::read_write::<uffdio_poison>(kernel::UFFDIO as u8, kernel::_UFFDIO_POISON as u8);
const USERFAULTFD_IOC_NEW: u32 = opcode::none(kernel::USERFAULTFD_IOC as u8, 0);
const MOVE_ALLOW_HOLES: u64 = 1 << 1;
const WRITEPROTECT_ON: u64 = 1 << 0;

const UFFD_USER_MODE_ONLY: libc::c_int = kernel::UFFD_USER_MODE_ONLY as libc::c_int;

/// The features of a userfaultfd, as bits of the `UFFDIO_API` handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Features(pub u64);

impl Features {
    /// Only missing faults.
    pub const NONE: Self = Self(0);
    /// Hands over a userfaultfd for the memory of each forked child. Needs `CAP_SYS_PTRACE`.
    pub const EVENT_FORK: Self = Self(kernel::UFFD_FEATURE_EVENT_FORK as u64);
    /// Reports `mremap`.
    pub const EVENT_REMAP: Self = Self(kernel::UFFD_FEATURE_EVENT_REMAP as u64);
    /// Reports `madvise(DONTNEED)` and similar calls.
    pub const EVENT_REMOVE: Self = Self(kernel::UFFD_FEATURE_EVENT_REMOVE as u64);
    /// Reports `munmap`.
    pub const EVENT_UNMAP: Self = Self(kernel::UFFD_FEATURE_EVENT_UNMAP as u64);
    /// Write protection of anonymous memory.
    pub const WRITE_PROTECT: Self = Self(kernel::UFFD_FEATURE_PAGEFAULT_FLAG_WP as u64);
    /// A fault names the thread that caused it.
    pub const THREAD_ID: Self = Self(kernel::UFFD_FEATURE_THREAD_ID as u64);
    /// A touch of a missing page raises SIGBUS in its thread, and no fault is reported.
    pub const SIGBUS: Self = Self(kernel::UFFD_FEATURE_SIGBUS as u64);
    /// Pages can be made to raise SIGBUS (Linux 6.6).
    pub const POISON: Self = Self(kernel::UFFD_FEATURE_POISON as u64);
    /// The kernel resolves write-protect faults itself (Linux 6.7).
    pub const WRITE_PROTECT_ASYNC: Self = Self(kernel::UFFD_FEATURE_WP_ASYNC as u64);
    /// Pages can move between ranges without a copy (Linux 6.8).
    pub const MOVE: Self = Self(kernel::UFFD_FEATURE_MOVE as u64);

    /// The features of both.
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether it contains all of `other`.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The features of `other` that it lacks.
    pub const fn lacking(self, other: Self) -> Self {
        Self(other.0 & !self.0)
    }

    /// Those that a test hides.
    fn hidden() -> Self {
        let all = [
            (Feature::Move, Self::MOVE),
            (Feature::Scan, Self::WRITE_PROTECT_ASYNC),
            (Feature::Poison, Self::POISON),
            (Feature::Fork, Self::EVENT_FORK),
        ];
        all.into_iter().filter(|(name, _)| name.is_hidden()).map(|(_, bit)| bit).fold(Self::NONE, Self::with)
    }
}

/// A message from the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    /// A thread waits for a page.
    Fault {
        /// The address of the touched page.
        address: u64,
        /// Whether the thread wanted to write.
        write: bool,
        /// The waiting thread if [`Features::THREAD_ID`] was requested, otherwise 0.
        thread: u32,
    },
    /// The process forked. It goes on once this message is read.
    Fork {
        /// The userfaultfd of the child's memory, for [`Uffd::of_child`].
        descriptor: i32,
    },
    /// `mremap` moved a range.
    Remap {
        /// Its old address.
        from: u64,
        /// Its new address.
        to: u64,
        /// Its length in bytes.
        len: u64,
    },
    /// The content of a range is about to be dropped; the range stays mapped.
    Remove {
        /// First byte.
        start: u64,
        /// One past the last.
        end: u64,
    },
    /// A range was unmapped.
    Unmap {
        /// First byte.
        start: u64,
        /// One past the last.
        end: u64,
    },
}

const MESSAGE_BYTES: usize = size_of::<uffd_msg>();

impl Message {
    /// Parses a message; `None` for one that is not requested here.
    fn parse(bytes: &[u8; MESSAGE_BYTES]) -> Option<Self> {
        // SAFETY: the structure has this size and consists of integers, so any bytes are valid for each of its variants.
        unsafe {
            let uffd_msg { event, arg, .. } = bytes.as_ptr().cast::<uffd_msg>().read_unaligned();
            Some(match u32::from(event) {
                kernel::UFFD_EVENT_PAGEFAULT => Self::Fault {
                    address: arg.pagefault.address & !(PAGE_BYTES as u64 - 1),
                    write: arg.pagefault.flags & u64::from(kernel::UFFD_PAGEFAULT_FLAG_WRITE) != 0,
                    thread: arg.pagefault.feat.ptid,
                },
                kernel::UFFD_EVENT_FORK => Self::Fork { descriptor: arg.fork.ufd as i32 },
                kernel::UFFD_EVENT_REMAP => Self::Remap { from: arg.remap.from, to: arg.remap.to, len: arg.remap.len },
                kernel::UFFD_EVENT_REMOVE => Self::Remove { start: arg.remove.start, end: arg.remove.end },
                kernel::UFFD_EVENT_UNMAP => Self::Unmap { start: arg.remove.start, end: arg.remove.end },
                _ => return None,
            })
        }
    }
}

/// Why an operation on a range stopped.
#[derive(Debug)]
pub enum Why {
    /// The page at `done` is already present (`EEXIST`). This call did not wake threads that wait for it.
    Present,
    /// The page at `done` that should be moved is pinned, or shared with a child (`EBUSY`).
    Busy,
    /// An event waits to be read, and until then nothing can be installed (`EAGAIN`). Rarely, the kernel has just
    /// replaced a page table, and no event follows.
    Changing,
    /// The range is not within one registered mapping (`ENOENT`): it is unmapped, or crosses the end of a mapping.
    /// A move says this of a missing source page too, and fails with `EINVAL` at the end of a mapping.
    Unregistered,
    /// The process has exited, or runs another program (`ESRCH`).
    Exited,
    /// Anything else: a broken invariant of ours, or out of memory.
    Failed(io::Error),
}

/// An operation that did not cover its whole range.
#[derive(Debug)]
pub struct Halt {
    /// Bytes done before it stopped, in whole pages.
    pub done: usize,
    /// Why it stopped there.
    pub why: Why,
}

impl Halt {
    fn new(done: usize, errno: i32) -> Self {
        let why = match errno {
            libc::EEXIST => Why::Present,
            libc::EBUSY => Why::Busy,
            libc::EAGAIN => Why::Changing,
            libc::ENOENT => Why::Unregistered,
            libc::ESRCH => Why::Exited,
            other => Why::Failed(io::Error::from_raw_os_error(other)),
        };
        Self { done, why }
    }
}

/// A userfaultfd.
#[derive(Debug)]
pub struct Uffd {
    handle: OwnedFd,
    features: Features,
    kernel_faults: bool,
}

impl Uffd {
    /// Opens a userfaultfd, non-blocking and close-on-exec, with the `wanted` features.
    ///
    /// Tries in turn: the system call (needs root, `CAP_SYS_PTRACE`, or `vm.unprivileged_userfaultfd=1`);
    /// `/dev/userfaultfd`, if this process may open it; and the system call for user-mode faults only, which every
    /// process may use. With the last one, a system call on a missing page fails with `EFAULT` ([`Uffd::kernel_faults`]
    /// tells).
    ///
    /// # Errors
    /// `EPERM` if none of the three is allowed, `ENOSYS` if the kernel has no userfaultfd, `EINVAL` if it lacks a
    /// wanted feature (see [`Uffd::supported`]).
    pub fn open(wanted: Features) -> io::Result<Self> {
        let (handle, kernel_faults) = Self::open_raw()?;
        if wanted.0 & Features::hidden().0 != 0 {
            return Err(io::Error::from_raw_os_error(libc::EINVAL));
        }
        let mut argument = uffdio_api { api: kernel::UFFD_API.into(), features: wanted.0, ioctls: 0 };
        // SAFETY: the descriptor is a new userfaultfd, and the argument is a live struct of the expected layout.
        check(unsafe { libc::ioctl(handle.as_raw_fd(), UFFDIO_API as _, &raw mut argument) })?;
        Ok(Self { handle, features: wanted, kernel_faults })
    }

    /// All features of this kernel. Opens a separate descriptor, because each descriptor allows only one handshake.
    ///
    /// # Errors
    /// As [`Uffd::open`].
    pub fn supported() -> io::Result<Features> {
        let (handle, _) = Self::open_raw()?;
        let mut argument = uffdio_api { api: kernel::UFFD_API.into(), features: 0, ioctls: 0 };
        // SAFETY: as in `open`.
        check(unsafe { libc::ioctl(handle.as_raw_fd(), UFFDIO_API as _, &raw mut argument) })?;
        Ok(Features::hidden().lacking(Features(argument.features)))
    }

    /// Whether the kernel lacks userfaultfd, or denies it to this process.
    pub fn is_unavailable() -> bool {
        Self::open_raw()
            .is_err_and(|error| matches!(error.raw_os_error(), Some(libc::EPERM | libc::EACCES | libc::ENOSYS)))
    }

    fn open_raw() -> io::Result<(OwnedFd, bool)> {
        if Feature::Userfaultfd.is_hidden() {
            return Err(io::Error::from_raw_os_error(libc::ENOSYS));
        }
        let flags = libc::O_CLOEXEC | libc::O_NONBLOCK;
        if Feature::KernelFaults.is_hidden() {
            return userfaultfd(flags | UFFD_USER_MODE_ONLY).map(|handle| (handle, false));
        }
        let refused = match userfaultfd(flags) {
            Ok(handle) => return Ok((handle, true)),
            Err(error) => error,
        };
        let open = || OpenOptions::new().read(true).write(true).open("/dev/userfaultfd");
        if let Ok(device) = crate::granted_files::USERFAULTFD.or(open) {
            // SAFETY: this request takes its flags by value and accesses no memory.
            let raw = unsafe { libc::ioctl(device.as_raw_fd(), USERFAULTFD_IOC_NEW as _, flags) };
            if raw >= 0 {
                // SAFETY: the kernel just created this descriptor, and nothing else holds it.
                return Ok((unsafe { OwnedFd::from_raw_fd(raw) }, true));
            }
        }
        if refused.raw_os_error() != Some(libc::EPERM) {
            return Err(refused);
        }
        // Before Linux 5.11 the flag is unknown, and the first error names the cause.
        userfaultfd(flags | UFFD_USER_MODE_ONLY).map(|handle| (handle, false)).map_err(|_| refused)
    }

    /// The userfaultfd of a forked child, from [`Message::Fork`]. It has the features of its `parent`.
    pub fn of_child(descriptor: i32, parent: &Self) -> Self {
        // SAFETY: the kernel made this descriptor for the reader of the message, and nothing else holds it.
        let handle = unsafe { OwnedFd::from_raw_fd(descriptor) };
        Self { handle, features: parent.features, kernel_faults: parent.kernel_faults }
    }

    /// A userfaultfd that another process opened and passed on.
    pub fn held(handle: OwnedFd) -> Self {
        Self { handle, features: Features::NONE, kernel_faults: false }
    }

    /// The features with which it was opened.
    pub fn features(&self) -> Features {
        self.features
    }

    /// Whether a system call that meets a missing page faults (`true`) or fails with `EFAULT`.
    pub fn kernel_faults(&self) -> bool {
        self.kernel_faults
    }

    /// Registers `span` for missing faults, and for write protection if `protectable`. The span must be whole pages of
    /// one kind of memory.
    ///
    /// # Errors
    /// `EINVAL` for memory that cannot be registered, `EBUSY` for memory registered with another userfaultfd.
    pub fn register(&self, span: Span, protectable: bool) -> io::Result<()> {
        self.register_at(span.base() as u64, span.len() as u64, protectable)
    }

    /// Ends the registration of a range and wakes the threads that wait in it. Missing pages then read as zeros, unless
    /// the caller removed the permissions first.
    ///
    /// # Errors
    /// `EINVAL` if nothing is mapped there, or memory that cannot be registered; `ENOMEM` if the process has exited.
    pub fn unregister(&self, address: u64, len: usize) -> io::Result<()> {
        let mut argument = range(address, len);
        // SAFETY: as in `register`.
        check(unsafe { libc::ioctl(self.raw(), UFFDIO_UNREGISTER as _, &raw mut argument) })
    }

    /// Takes the oldest message, faults before events; `None` if there is none.
    ///
    /// # Errors
    /// Any error of `read` except `EAGAIN` and `EINTR`; `InvalidData` if the program has closed this file, and its number
    /// now stands for another.
    pub fn next(&self) -> io::Result<Option<Message>> {
        let mut oldest = None;
        self.read::<1>(|message| oldest = Some(message))?;
        Ok(oldest)
    }

    /// Takes up to `N` messages with one system call, and passes them to `each` in order. Returns how many there were.
    ///
    /// # Errors
    /// As [`Uffd::next`].
    pub fn read<const N: usize>(&self, mut each: impl FnMut(Message)) -> io::Result<usize> {
        let mut messages = [[0u8; MESSAGE_BYTES]; N];
        let count = match rustix::io::read(&self.handle, messages.as_flattened_mut()) {
            Ok(got) if got > 0 && got.is_multiple_of(MESSAGE_BYTES) => got / MESSAGE_BYTES,
            Ok(_) => return Err(io::ErrorKind::InvalidData.into()),
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => 0,
            Err(error) => return Err(error.into()),
        };
        for bytes in &messages[..count] {
            each(Message::parse(bytes).ok_or(io::ErrorKind::InvalidData)?);
        }
        Ok(count)
    }

    /// Copies `source` to `address` and wakes the threads that wait there. With `protect` the pages are
    /// write-protected, which with [`Features::WRITE_PROTECT_ASYNC`] means that they count as not written.
    ///
    /// # Errors
    /// Where it stopped, and why.
    pub fn copy(&self, address: u64, source: Span, protect: bool) -> Result<(), Halt> {
        let mode = if protect { kernel::UFFDIO_COPY_MODE_WP.into() } else { 0 };
        self.transfer(UFFDIO_COPY, address, source.base() as u64, source.len(), mode)
    }

    /// Moves the pages at `source` to `target` and wakes the threads that wait there. Both must be private, anonymous
    /// and writable memory, and the target registered here. The old place is left empty.
    ///
    /// # Errors
    /// Where it stopped, and why: [`Why::Busy`] for a page that is pinned or shared with a child.
    pub fn shift(&self, target: u64, source: u64, len: usize) -> Result<(), Halt> {
        unless_hidden(Feature::Move)?;
        self.transfer(UFFDIO_MOVE, target, source, len, 0)
    }

    /// As [`Uffd::shift`], but passes over pages that are missing at `source`.
    ///
    /// # Errors
    /// As there. Linux 6.18 may have moved more pages than it reports: [`Why::Present`] then stands for the next one.
    pub fn shift_some(&self, target: u64, source: u64, len: usize) -> Result<(), Halt> {
        unless_hidden(Feature::Move)?;
        self.transfer(UFFDIO_MOVE, target, source, len, MOVE_ALLOW_HOLES)
    }

    /// Maps the shared page of zeros and wakes the threads that wait there.
    ///
    /// # Errors
    /// Where it stopped, and why.
    pub fn zero(&self, address: u64, len: usize) -> Result<(), Halt> {
        self.fill(UFFDIO_ZEROPAGE, address, len)
    }

    /// Makes every touch of the range raise SIGBUS (`EFAULT` or `EHWPOISON` in a system call), and wakes the threads
    /// that wait there.
    ///
    /// # Errors
    /// Where it stopped, and why.
    pub fn poison(&self, address: u64, len: usize) -> Result<(), Halt> {
        unless_hidden(Feature::Poison)?;
        self.fill(UFFDIO_POISON, address, len)
    }

    /// Wakes the threads that wait in the range; they fault again if their page is still missing.
    ///
    /// # Errors
    /// `EINVAL` for an invalid range.
    pub fn wake(&self, address: u64, len: usize) -> io::Result<()> {
        let mut argument = range(address, len);
        // SAFETY: as in `register`.
        check(unsafe { libc::ioctl(self.raw(), UFFDIO_WAKE as _, &raw mut argument) })
    }

    /// Write-protects a range, or removes the protection and wakes the threads that wait there.
    ///
    /// # Errors
    /// As elsewhere, but how far it came is unknown.
    pub fn protect(&self, address: u64, len: usize, on: bool) -> Result<(), Halt> {
        let mut argument =
            uffdio_writeprotect { range: range(address, len), mode: if on { WRITEPROTECT_ON } else { 0 } };
        // SAFETY: as in `register`.
        let result = unsafe { libc::ioctl(self.raw(), UFFDIO_WRITEPROTECT as _, &raw mut argument) };
        if result == 0 { Ok(()) } else { Err(Halt::new(0, errno())) }
    }

    /// Checks that the page at `address` is still registered, by a copy from a source that cannot be read.
    ///
    /// # Errors
    /// It is not, or the kernel cannot tell now.
    pub fn check_registered(&self, address: u64) -> Result<(), Why> {
        let source = Mapping::anonymous(PAGE_BYTES, false).map_err(Why::Failed)?;
        source.span().forbid().map_err(Why::Failed)?;
        match self.copy(address, source.span(), false) {
            Ok(()) | Err(Halt { why: Why::Failed(_) | Why::Present, .. }) => Ok(()),
            Err(halt) => Err(halt.why),
        }
    }

    /// Why the kernel installs nothing at an address that is not registered: [`Why::Changing`], [`Why::Exited`], or just that.
    pub fn probe(&self, unregistered: u64) -> Why {
        self.zero(unregistered, PAGE_BYTES).map_or_else(|halt| halt.why, |()| Why::Present)
    }

    /// `COPY` and `MOVE` stop early for a present page, a signal, or lack of memory, and report how much they did.
    /// Repeating the call for the rest tells the reason. `uffdio_move` has the layout of `uffdio_copy`.
    fn transfer(&self, request: u32, target: u64, source: u64, len: usize, mode: u64) -> Result<(), Halt> {
        let mut done = 0;
        while done < len {
            let mut argument = uffdio_copy {
                dst: target + done as u64,
                src: source + done as u64,
                len: (len - done) as u64,
                mode,
                copy: 0,
            };
            // SAFETY: the argument is a live struct of the expected layout. The source is a span, mapped by its
            // constructor's contract (the kernel returns EFAULT otherwise). The kernel installs pages only where this
            // descriptor is registered, and never over present ones.
            let result = unsafe { libc::ioctl(self.raw(), request as _, &raw mut argument) };
            done += advance(result, argument.copy).map_err(|errno| Halt::new(done, errno))?;
        }
        Ok(())
    }

    /// `uffdio_poison` has the layout of `uffdio_zeropage`.
    fn fill(&self, request: u32, address: u64, len: usize) -> Result<(), Halt> {
        let mut done = 0;
        while done < len {
            let mut argument =
                uffdio_zeropage { range: range(address + done as u64, len - done), mode: 0, zeropage: 0 };
            // SAFETY: as in `transfer`, without a source.
            let result = unsafe { libc::ioctl(self.raw(), request as _, &raw mut argument) };
            done += advance(result, argument.zeropage).map_err(|errno| Halt::new(done, errno))?;
        }
        Ok(())
    }

    fn raw(&self) -> i32 {
        self.handle.as_raw_fd()
    }
}

impl AsFd for Uffd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.handle.as_fd()
    }
}

/// The bytes done by one call, or the errno that explains why it did none.
fn advance(result: libc::c_int, done: i64) -> Result<usize, i32> {
    if done > 0 {
        return Ok(done as usize);
    }
    if result == 0 {
        // A success that did nothing would loop for ever; the kernel does not do that.
        return Err(libc::EIO);
    }
    // The field holds the operation's error, while the call's errno only says that it was incomplete. If the call
    // failed before the operation began (an invalid range, a change in progress), the field may be untouched.
    if done < 0 { Err(i32::try_from(-done).unwrap_or(libc::EIO)) } else { Err(errno()) }
}

fn unless_hidden(feature: Feature) -> Result<(), Halt> {
    if feature.is_hidden() { Err(Halt::new(0, libc::EINVAL)) } else { Ok(()) }
}

fn range(address: u64, len: usize) -> uffdio_range {
    uffdio_range { start: address, len: len as u64 }
}

fn errno() -> i32 {
    io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO)
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn userfaultfd(flags: libc::c_int) -> io::Result<OwnedFd> {
    // SAFETY: the call takes flags by value and returns a descriptor or an error.
    let raw = unsafe { libc::syscall(libc::SYS_userfaultfd, flags) };
    if raw < 0 {
        return Err(io::Error::last_os_error());
    }
    let raw = i32::try_from(raw).map_err(|_| io::Error::from_raw_os_error(libc::EBADF))?;
    // SAFETY: the kernel just created this descriptor, and nothing else holds it.
    Ok(unsafe { OwnedFd::from_raw_fd(raw) })
}

#[cfg(test)]
mod tests {
    use super::*;

    const WANTED: Features = Features::EVENT_REMOVE;

    fn open() -> Option<Uffd> {
        crate::skipped_tests::or_skip(Uffd::open(WANTED))
    }

    #[test]
    fn ioctl_numbers_match_the_kernel_header() {
        assert_eq!(UFFDIO_MOVE, 0xC028_AA05);
        assert_eq!(UFFDIO_POISON, 0xC020_AA08);
        assert_eq!(USERFAULTFD_IOC_NEW, 0xAA00);
    }

    #[test]
    fn copy_stops_at_a_present_page() {
        let Some(uffd) = open() else { return };
        let window = Mapping::anonymous(4 * PAGE_BYTES, true).expect("window");
        let source = Mapping::anonymous(4 * PAGE_BYTES, true).expect("source");
        uffd.register(window.span(), false).expect("register");
        let base = window.base() as u64;
        uffd.zero(base + 2 * PAGE_BYTES as u64, PAGE_BYTES).expect("zero");

        let halt = uffd.copy(base, source.span(), false).expect_err("page 2 is there");
        assert_eq!(halt.done, 2 * PAGE_BYTES);
        assert!(matches!(halt.why, Why::Present), "{halt:?}");
    }

    #[test]
    fn copy_to_unregistered_range_fails() {
        let Some(uffd) = open() else { return };
        let elsewhere = Mapping::anonymous(PAGE_BYTES, true).expect("mapping");
        let source = Mapping::anonymous(PAGE_BYTES, true).expect("source");
        let halt = uffd.copy(elsewhere.base() as u64, source.span(), false).expect_err("not registered");
        assert!(matches!(halt.why, Why::Unregistered), "{halt:?}");
    }

    #[test]
    fn fault_reports_page_and_access() {
        let Some(uffd) = open() else { return };
        let window = Mapping::anonymous(2 * PAGE_BYTES, true).expect("window");
        uffd.register(window.span(), false).expect("register");
        let page = window.span().part(PAGE_BYTES, PAGE_BYTES).expect("page 1");
        std::thread::scope(|scope| {
            let writer = scope.spawn(move || page.copy_from(&[7]));
            let message = loop {
                if let Some(message) = uffd.next().expect("read") {
                    break message;
                }
                std::thread::yield_now();
            };
            assert_eq!(message, Message::Fault { address: page.base() as u64, write: true, thread: 0 });
            uffd.zero(page.base() as u64, PAGE_BYTES).expect("zero");
            writer.join().expect("writer");
        });
    }
}
