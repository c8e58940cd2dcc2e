//! userfaultfd: the kernel reports a thread's missing page as a message, and an `ioctl` resolves it.
//!
//! The layouts and numbers are those of `linux/userfaultfd.h` as of 6.8. They are defined here because the header on a
//! build machine may be older than the kernel on which the program runs. See
//! `Documentation/admin-guide/mm/userfaultfd.rst`.
//!
//! Every operation on a range returns `Result<(), Halt>`: done, or how far it came and why it stopped. Two of the
//! reasons are normal: the page is already present, or the address space is changing (an event waits to be read, and
//! until then the kernel installs nothing).

mod received;

use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use crate::hidden_features::Feature;
use crate::memory::{Mapping, PAGE_BYTES, Span};

const API: u64 = 0xAA;

const fn request(direction: u64, number: u64, size: usize) -> libc::c_ulong {
    (direction << 30 | (size as u64) << 16 | API << 8 | number) as libc::c_ulong
}
const READ_WRITE: u64 = 3;
/// The kernel's header declares `UFFDIO_UNREGISTER` and `UFFDIO_WAKE` with the wrong direction, and must keep it.
const READ: u64 = 2;

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct ApiArgument {
    api: u64,
    features: u64,
    ioctls: u64,
}

#[repr(C)]
#[derive(Clone, Copy)]
struct RangeArgument {
    start: u64,
    len: u64,
}

#[repr(C)]
struct RegisterArgument {
    range: RangeArgument,
    mode: u64,
    ioctls: u64,
}

/// `uffdio_copy` and `uffdio_move`: the last field is the number of bytes done, or a negative error.
#[repr(C)]
struct TransferArgument {
    target: u64,
    source: u64,
    len: u64,
    mode: u64,
    done: i64,
}

/// `uffdio_zeropage` and `uffdio_poison`.
#[repr(C)]
struct FillArgument {
    range: RangeArgument,
    mode: u64,
    done: i64,
}

#[repr(C)]
struct ProtectArgument {
    range: RangeArgument,
    mode: u64,
}

const UFFDIO_API: libc::c_ulong = request(READ_WRITE, 0x3F, size_of::<ApiArgument>());
const UFFDIO_REGISTER: libc::c_ulong = request(READ_WRITE, 0x00, size_of::<RegisterArgument>());
const UFFDIO_UNREGISTER: libc::c_ulong = request(READ, 0x01, size_of::<RangeArgument>());
const UFFDIO_WAKE: libc::c_ulong = request(READ, 0x02, size_of::<RangeArgument>());
const UFFDIO_COPY: libc::c_ulong = request(READ_WRITE, 0x03, size_of::<TransferArgument>());
const UFFDIO_ZEROPAGE: libc::c_ulong = request(READ_WRITE, 0x04, size_of::<FillArgument>());
const UFFDIO_MOVE: libc::c_ulong = request(READ_WRITE, 0x05, size_of::<TransferArgument>());
const UFFDIO_WRITEPROTECT: libc::c_ulong = request(READ_WRITE, 0x06, size_of::<ProtectArgument>());
const UFFDIO_POISON: libc::c_ulong = request(READ_WRITE, 0x08, size_of::<FillArgument>());
/// `_IO(0xAA, 0x00)` on `/dev/userfaultfd`.
const USERFAULTFD_IOC_NEW: libc::c_ulong = (API << 8) as libc::c_ulong;
/// Flag of the system call: do not handle faults that the kernel takes on behalf of a process.
const UFFD_USER_MODE_ONLY: libc::c_int = 1;

const REGISTER_MISSING: u64 = 1 << 0;
const REGISTER_WRITE_PROTECT: u64 = 1 << 1;
const COPY_PROTECTED: u64 = 1 << 1;
const MOVE_ALLOW_HOLES: u64 = 1 << 1;
const WRITEPROTECT_ON: u64 = 1 << 0;

/// The features of a userfaultfd, as bits of the `UFFDIO_API` handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Features(pub u64);

impl Features {
    /// Only missing faults.
    pub const NONE: Self = Self(0);
    /// Hands over a userfaultfd for the memory of each forked child. Needs `CAP_SYS_PTRACE`.
    pub const EVENT_FORK: Self = Self(1 << 1);
    /// Reports `mremap`.
    pub const EVENT_REMAP: Self = Self(1 << 2);
    /// Reports `madvise(DONTNEED)` and similar calls.
    pub const EVENT_REMOVE: Self = Self(1 << 3);
    /// Reports `munmap`.
    pub const EVENT_UNMAP: Self = Self(1 << 6);
    /// Write protection of anonymous memory.
    pub const WRITE_PROTECT: Self = Self(1 << 0);
    /// A fault names the thread that caused it.
    pub const THREAD_ID: Self = Self(1 << 8);
    /// A touch of a missing page raises SIGBUS in its thread, and no fault is reported.
    pub const SIGBUS: Self = Self(1 << 7);
    /// Pages can be made to raise SIGBUS (Linux 6.6).
    pub const POISON: Self = Self(1 << 14);
    /// The kernel resolves write-protect faults itself (Linux 6.7).
    pub const WRITE_PROTECT_ASYNC: Self = Self(1 << 15);
    /// Pages can move between ranges without a copy (Linux 6.8).
    pub const MOVE: Self = Self(1 << 16);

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

const MESSAGE_BYTES: usize = 32;

impl Message {
    /// Parses a message; `None` for one that is not requested here.
    fn parse(bytes: &[u8; MESSAGE_BYTES]) -> Option<Self> {
        let word =
            |index: usize| u64::from_ne_bytes(bytes[8 + index * 8..16 + index * 8].try_into().expect("eight bytes"));
        Some(match bytes[0] {
            // Bit 0 of the flags is UFFD_PAGEFAULT_FLAG_WRITE; the thread id is the low half of the third word.
            0x12 => Self::Fault {
                address: word(1) & !(PAGE_BYTES as u64 - 1),
                write: word(0) & 1 != 0,
                thread: u32::from_ne_bytes(bytes[24..28].try_into().expect("four bytes")),
            },
            0x13 => Self::Fork { descriptor: word(0) as i32 },
            0x14 => Self::Remap { from: word(0), to: word(1), len: word(2) },
            0x15 => Self::Remove { start: word(0), end: word(1) },
            0x16 => Self::Unmap { start: word(0), end: word(1) },
            _ => return None,
        })
    }
}

/// Why an operation on a range stopped.
#[derive(Debug)]
pub enum Why {
    /// The page at `done` is already present (`EEXIST`). This call did not wake threads that wait for it.
    Present,
    /// The page at `done` that should be moved is missing or pinned (`EBUSY`).
    Busy,
    /// An event waits to be read, and until then nothing can be installed (`EAGAIN`).
    Changing,
    /// The range is not within one registered mapping (`ENOENT`): it is unmapped, or crosses the end of a mapping.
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
        let mut argument = ApiArgument { api: API, features: wanted.0, ioctls: 0 };
        // SAFETY: the descriptor is a new userfaultfd, and the argument is a live struct of the expected layout.
        check(unsafe { libc::ioctl(handle.as_raw_fd(), UFFDIO_API, &raw mut argument) })?;
        Ok(Self { handle, features: wanted, kernel_faults })
    }

    /// All features of this kernel. Opens a separate descriptor, because each descriptor allows only one handshake.
    ///
    /// # Errors
    /// As [`Uffd::open`].
    pub fn supported() -> io::Result<Features> {
        let (handle, _) = Self::open_raw()?;
        let mut argument = ApiArgument { api: API, features: 0, ioctls: 0 };
        // SAFETY: as in `open`.
        check(unsafe { libc::ioctl(handle.as_raw_fd(), UFFDIO_API, &raw mut argument) })?;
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
            let raw = unsafe { libc::ioctl(device.as_raw_fd(), USERFAULTFD_IOC_NEW, flags) };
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
    /// `EINVAL` if nothing there is registered.
    pub fn unregister(&self, address: u64, len: usize) -> io::Result<()> {
        let mut argument = range(address, len);
        // SAFETY: as in `register`.
        check(unsafe { libc::ioctl(self.raw(), UFFDIO_UNREGISTER, &raw mut argument) })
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
        let mode = if protect { COPY_PROTECTED } else { 0 };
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
        check(unsafe { libc::ioctl(self.raw(), UFFDIO_WAKE, &raw mut argument) })
    }

    /// Write-protects a range, or removes the protection and wakes the threads that wait there.
    ///
    /// # Errors
    /// As elsewhere, but how far it came is unknown.
    pub fn protect(&self, address: u64, len: usize, on: bool) -> Result<(), Halt> {
        let mut argument = ProtectArgument { range: range(address, len), mode: if on { WRITEPROTECT_ON } else { 0 } };
        // SAFETY: as in `register`.
        let result = unsafe { libc::ioctl(self.raw(), UFFDIO_WRITEPROTECT, &raw mut argument) };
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
    /// Repeating the call for the rest tells the reason.
    fn transfer(&self, request: libc::c_ulong, target: u64, source: u64, len: usize, mode: u64) -> Result<(), Halt> {
        let mut done = 0;
        while done < len {
            let mut argument = TransferArgument {
                target: target + done as u64,
                source: source + done as u64,
                len: (len - done) as u64,
                mode,
                done: 0,
            };
            // SAFETY: the argument is a live struct of the expected layout. The source is a span, mapped by its
            // constructor's contract (the kernel returns EFAULT otherwise). The kernel installs pages only where this
            // descriptor is registered, and never over present ones.
            let result = unsafe { libc::ioctl(self.raw(), request, &raw mut argument) };
            done += advance(result, argument.done).map_err(|errno| Halt::new(done, errno))?;
        }
        Ok(())
    }

    fn fill(&self, request: libc::c_ulong, address: u64, len: usize) -> Result<(), Halt> {
        let mut done = 0;
        while done < len {
            let mut argument = FillArgument { range: range(address + done as u64, len - done), mode: 0, done: 0 };
            // SAFETY: as in `transfer`, without a source.
            let result = unsafe { libc::ioctl(self.raw(), request, &raw mut argument) };
            done += advance(result, argument.done).map_err(|errno| Halt::new(done, errno))?;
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

fn range(address: u64, len: usize) -> RangeArgument {
    RangeArgument { start: address, len: len as u64 }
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
        assert_eq!(UFFDIO_API, 0xC018_AA3F);
        assert_eq!(UFFDIO_REGISTER, 0xC020_AA00);
        assert_eq!(UFFDIO_UNREGISTER, 0x8010_AA01);
        assert_eq!(UFFDIO_WAKE, 0x8010_AA02);
        assert_eq!(UFFDIO_COPY, 0xC028_AA03);
        assert_eq!(UFFDIO_ZEROPAGE, 0xC020_AA04);
        assert_eq!(UFFDIO_MOVE, 0xC028_AA05);
        assert_eq!(UFFDIO_WRITEPROTECT, 0xC018_AA06);
        assert_eq!(UFFDIO_POISON, 0xC020_AA08);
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
