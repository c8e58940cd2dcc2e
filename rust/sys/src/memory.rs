//! Mapped memory, and bounds-checked ranges of it to pass to the kernel.
//!
//! A [`Mapping`] owns pages. A [`Span`] is an address range that other threads or processes may read and write at the
//! same time. Rust references to such memory would be unsound, so a span is only passed to the kernel or copied byte by
//! byte.

use std::fs::File;
use std::io;
use std::mem::offset_of;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use rustix::fs::{MemfdFlags, Mode, OFlags, SealFlags, fchmod, fcntl_add_seals, memfd_create};
use rustix::mm::{
    MapFlags, MprotectFlags, MremapFlags, ProtFlags, mmap, mmap_anonymous, mprotect, mremap, munlock, munmap,
};
use smallvec::SmallVec;

use crate::memory_left_for_others;
use crate::parcel::{Parcel, Unpacking, check_file_size};
use crate::scratch_file::ScratchFile;
use crate::write_errors::WriteErrors;

/// The unit of paging on every machine Weft supports.
pub const PAGE_BYTES: usize = 4096;

/// The size of this kernel's pages. Some kernels for ARM64 have larger ones.
pub fn kernel_page_bytes() -> usize {
    // SAFETY: this only asks for a number, which every Linux knows.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).expect("positive")
}

/// The unit in which [`Span::discard`] drops memory: the smallest alignment that `madvise` accepts. It rounds a length up to
/// this. It is probed, because an emulator may report a smaller page size than its host has.
pub fn discarded_page_bytes() -> usize {
    const LARGEST: usize = 64 << 10;
    static FOUND: OnceLock<usize> = OnceLock::new();
    *FOUND.get_or_init(|| {
        let probe = Mapping::anonymous(3 * LARGEST, true).ok();
        let is_accepted = |bytes: &usize| {
            let part =
                probe.as_ref().and_then(|probe| probe.span().part(probe.base().align_offset(LARGEST) + bytes, *bytes));
            part.is_some_and(|part| part.discard().is_ok())
        };
        let mut sizes = std::iter::successors(Some(kernel_page_bytes()), |bytes| (*bytes < LARGEST).then(|| 2 * bytes));
        sizes.find(is_accepted).unwrap_or_else(kernel_page_bytes)
    })
}

/// Returns the free memory of the C library's heap to the kernel. `free` returns only what is at the heap's end.
pub fn trim_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: this has no conditions.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Reads this process's memory by address, through the kernel. An address that cannot be read is an error and not a
/// signal. Unlike `process_vm_readv`, it does not pin pages, so other threads do not take them for pinned.
#[derive(Debug)]
pub struct OwnMemory(File);

impl OwnMemory {
    /// Opens the memory of this process.
    ///
    /// # Errors
    /// `/proc` is not mounted.
    pub fn open() -> io::Result<Self> {
        Ok(Self(crate::granted_files::MEMORY.or(|| File::open("/proc/self/mem"))?))
    }

    /// Copies the bytes from `address` on; missing pages are faulted in.
    ///
    /// # Errors
    /// Some of them cannot be read.
    pub fn read(&self, address: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(into, address)
    }

    /// Marks a page as dirty although it is not writable, by writing its first byte again. That is not atomic, so prefer
    /// [`Span::mark_dirty`].
    ///
    /// # Errors
    /// The page is missing, or this process may not write to its memory in this way.
    pub fn force_dirty(&self, address: u64) -> io::Result<()> {
        let (writable, mut first) = (File::options().write(true).open("/proc/self/mem")?, [0]);
        self.read(address, &mut first)?;
        writable.write_all_at(&first, address)
    }
}

/// The size of a CPU's cache line.
#[cfg(target_arch = "x86_64")]
const LINE_BYTES: usize = 64;
/// Most bytes worth prefetching: this takes a few microseconds, about as long as an answer needs to arrive.
const PREFETCH_BYTES_MAX: usize = 64 << 10;

/// An address range that others may access concurrently. Every narrowing is bounds-checked. A list of spans has the
/// layout of the kernel's I/O vectors, so it can be passed without conversion.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct Span {
    base: *mut u8,
    len: usize,
}

const _: () = {
    assert!(size_of::<Span>() == size_of::<libc::iovec>() && align_of::<Span>() == align_of::<libc::iovec>());
    assert!(offset_of!(Span, base) == offset_of!(libc::iovec, iov_base));
    assert!(offset_of!(Span, len) == offset_of!(libc::iovec, iov_len));
};

/// Some spans, in order. A single one, the usual case, needs no allocation.
pub type Spans = SmallVec<Span, 1>;

// SAFETY: a span is an address and a length. All access goes through the kernel or through byte copies whose callers
// own the range for the time of the call (see the constructors).
unsafe impl Send for Span {}
// SAFETY: as above; a span has no interior state.
unsafe impl Sync for Span {}

impl Span {
    /// A span over memory for which the caller vouches.
    ///
    /// # Safety
    /// `base..base + len` stays mapped, with the permissions that its use needs, as long as the span or any part of it
    /// is used.
    pub const unsafe fn from_raw(base: *mut u8, len: usize) -> Self {
        Self { base, len }
    }

    /// A span over an exclusively borrowed slice; the borrow must outlive the use of the span.
    pub fn of(slice: &mut [u8]) -> Self {
        Self { base: slice.as_mut_ptr(), len: slice.len() }
    }

    /// A span over a slice that is only read.
    pub fn of_const(slice: &[u8]) -> Self {
        Self { base: slice.as_ptr().cast_mut(), len: slice.len() }
    }

    /// The first address.
    pub fn base(self) -> *mut u8 {
        self.base
    }

    /// Length in bytes.
    pub fn len(self) -> usize {
        self.len
    }

    /// Whether it covers nothing.
    pub fn is_empty(self) -> bool {
        self.len == 0
    }

    /// The part from `offset` on, `len` bytes long; `None` if it would exceed the span.
    pub fn part(self, offset: usize, len: usize) -> Option<Self> {
        if offset <= self.len && len <= self.len - offset {
            // SAFETY: the range was just checked to lie inside this span, which is mapped by its own contract.
            Some(Self { base: unsafe { self.base.add(offset) }, len })
        } else {
            None
        }
    }

    /// This range and `next` as one, if `next` begins where this one ends.
    pub fn joined(self, next: Self) -> Option<Self> {
        (self.base.wrapping_add(self.len) == next.base).then_some(Self { base: self.base, len: self.len + next.len })
    }

    /// The range as a slice, for memory that only the caller uses just now.
    ///
    /// # Safety
    /// Nothing writes to the range while the slice is used.
    pub unsafe fn bytes<'a>(self) -> &'a [u8] {
        // SAFETY: the span is mapped by its constructor's contract; the rest is the caller's promise.
        unsafe { std::slice::from_raw_parts(self.base, self.len) }
    }

    /// Copies `source` to the start of the span; `source` must not be longer.
    pub fn copy_from(self, source: &[u8]) {
        assert!(source.len() <= self.len, "copy of {} bytes into a span of {}", source.len(), self.len);
        // SAFETY: bounds are asserted above; the span is mapped and writable by its constructor's contract, and
        // `source` is a live Rust slice, which cannot overlap memory without Rust references.
        unsafe { std::ptr::copy(source.as_ptr(), self.base, source.len()) }
    }

    /// Copies the start of the span into `target`; `target` must not be longer.
    pub fn copy_to(self, target: &mut [u8]) {
        assert!(target.len() <= self.len, "copy of {} bytes out of a span of {}", target.len(), self.len);
        // SAFETY: as in `copy_from`, with the direction reversed.
        unsafe { std::ptr::copy(self.base, target.as_mut_ptr(), target.len()) }
    }

    /// Keeps forked children from inheriting the range, which must be whole pages.
    pub fn keep_from_children(self) -> io::Result<()> {
        self.advise(libc::MADV_DONTFORK)
    }

    /// Undoes [`keep_from_children`](Self::keep_from_children).
    pub fn pass_to_children(self) -> io::Result<()> {
        self.advise(libc::MADV_DOFORK)
    }

    /// Keeps the kernel from using huge pages for the range, which must be whole pages. A kernel without huge pages
    /// does not know this advice, and does not need it.
    pub fn keep_small(self) -> io::Result<()> {
        match self.advise(libc::MADV_NOHUGEPAGE) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
            advised => advised,
        }
    }

    /// Drops the content of the range, which must be whole pages: the pages are missing afterwards.
    pub fn discard(self) -> io::Result<()> {
        self.advise(libc::MADV_DONTNEED)
    }

    /// As [`discard`](Self::discard), for memory that `mlockall` may have locked. It is unlocked then.
    pub fn unlock_and_discard(self) -> io::Result<()> {
        self.discard().or_else(|_| self.unlock().and_then(|()| self.discard()))
    }

    /// Undoes `mlock` for the range.
    pub fn unlock(self) -> io::Result<()> {
        // SAFETY: unlocking changes no content.
        unsafe { munlock(self.base.cast(), self.len) }.map_err(io::Error::from)
    }

    /// Makes forked children begin without the pages of this range.
    pub fn wipe_in_children(self) -> io::Result<()> {
        self.advise(libc::MADV_WIPEONFORK)
    }

    /// Reads the pages of the range in, and maps them. Linux before 5.14 does not support this.
    pub(crate) fn populate(self) -> io::Result<()> {
        self.advise(libc::MADV_POPULATE_READ)
    }

    /// Allocates and maps the pages of a range of shared memory, so that serving never takes a minor fault.
    pub(crate) fn allocate(self) -> io::Result<()> {
        while let Err(error) = self.advise(libc::MADV_POPULATE_WRITE) {
            match error.raw_os_error() {
                Some(libc::EINTR | libc::EAGAIN) => {}
                // Linux before 5.14 does not support this.
                Some(libc::EINVAL) => {
                    self.touch();
                    break;
                }
                _ => return Err(error),
            }
        }
        Ok(())
    }

    /// Maps each page by reading it. Shared memory that is not mapped does not count as this process's.
    pub(crate) fn touch(self) {
        for offset in (0..self.len).step_by(PAGE_BYTES) {
            // SAFETY: the byte is inside the span, which is mapped by its constructor's contract.
            unsafe { self.base.add(offset).read_volatile() };
        }
    }

    /// Makes the range readable and writable; it must be whole pages.
    pub fn allow_writing(self) -> io::Result<()> {
        self.permit(MprotectFlags::READ | MprotectFlags::WRITE)
    }

    /// Makes a reserved range readable; it must be whole pages.
    pub fn allow_reading(self) -> io::Result<()> {
        self.make_read_only()
    }

    /// Makes the range read-only, so that a write raises SIGSEGV; it must be whole pages.
    pub fn make_read_only(self) -> io::Result<()> {
        self.permit(MprotectFlags::READ)
    }

    /// Removes all permissions from the range, so that a touch raises SIGSEGV; it must be whole pages.
    pub fn forbid(self) -> io::Result<()> {
        self.permit(MprotectFlags::empty())
    }

    fn permit(self, permissions: MprotectFlags) -> io::Result<()> {
        // SAFETY: the span is mapped by its constructor's contract, and no Rust references into it exist.
        Ok(unsafe { mprotect(self.base.cast(), self.len, permissions) }?)
    }

    /// Unmaps the range, which must be whole pages.
    ///
    /// # Safety
    /// The caller owns the mapping, and it is not used afterwards.
    pub unsafe fn unmap(self) -> io::Result<()> {
        // SAFETY: the caller's promise.
        Ok(unsafe { munmap(self.base.cast(), self.len) }?)
    }

    pub(crate) fn advise(self, advice: libc::c_int) -> io::Result<()> {
        // SAFETY: the span is mapped by its constructor's contract, and no Rust references into it exist, so the
        // compiler relies neither on its content nor on what fork copies.
        // Not the C library's function: `weft run` replaces that, and an optimized build would call the replacement.
        let rc = unsafe { libc::syscall(libc::SYS_madvise, self.base, self.len, advice) };
        if rc == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Copies from this span to `target`, as many bytes as `target` has.
    pub fn copy_span_to(self, target: Span) {
        assert!(target.len <= self.len, "copy of {} bytes out of a span of {}", target.len, self.len);
        // SAFETY: both ranges are mapped by their constructors' contracts and bounds were asserted; overlap is allowed.
        unsafe { std::ptr::copy(self.base, target.base, target.len) }
    }
}

/// Asks the CPU to load the start of these spans into its caches, for a thread that waits for a copy to or from them.
/// Nothing is touched, so a missing page stays missing.
pub fn prefetch(spans: &[Span]) {
    let mut space = PREFETCH_BYTES_MAX;
    for span in spans {
        let bytes = span.len.min(space);
        space -= bytes;
        #[cfg(target_arch = "x86_64")]
        for line in (0..bytes).step_by(LINE_BYTES) {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            // SAFETY: this is only a hint to the CPU: it neither faults nor changes anything, at any address.
            unsafe { _mm_prefetch::<_MM_HINT_T0>(span.base.wrapping_add(line).cast()) }
        }
        if space == 0 {
            return;
        }
    }
}

/// Memory allocated in one call: little enough to finish between two signals of a profiler. Until a part is mapped,
/// it looks like another program's memory, so it is also too little to make extents spill.
const BACK_BYTES: usize = 4 << 20;
/// What is available is read again after so much, because other programs may take memory meanwhile.
pub(crate) const CHECK_BYTES: usize = 32 << 20;

/// Pages mapped by this process, unmapped when dropped.
#[derive(Debug)]
pub struct Mapping {
    base: *mut u8,
    len: usize,
    /// The memfd behind it, or the file on a disk.
    pub(crate) file: Option<OwnedFd>,
    /// The same file opened for writing, if it is the memory of an extent.
    pub(crate) writable: Option<OwnedFd>,
    /// Whether the file may be shared with other processes.
    is_shareable: bool,
    /// Whether the kernel may move its pages to a disk.
    is_on_disk: bool,
    /// The failures to write them there.
    pub(crate) write_errors: Option<Arc<WriteErrors>>,
}

// SAFETY: the mapping is an address range; see `Span` for how it is accessed.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Private anonymous memory, reserved but not allocated. `len` must be a positive whole number of pages.
    pub fn anonymous(len: usize, writable: bool) -> io::Result<Self> {
        Self::anonymous_with(len, if writable { ProtFlags::READ | ProtFlags::WRITE } else { ProtFlags::READ })
    }

    fn anonymous_with(len: usize, prot: ProtFlags) -> io::Result<Self> {
        assert!(len > 0 && len.is_multiple_of(PAGE_BYTES), "a mapping is a whole number of pages");
        // SAFETY: a fresh mapping at an address of the kernel's choice aliases nothing.
        let base = unsafe { mmap_anonymous(std::ptr::null_mut(), len, prot, MapFlags::PRIVATE | MapFlags::NORESERVE)? };
        Ok(Self {
            base: base.cast(),
            len,
            file: None,
            writable: None,
            is_shareable: false,
            is_on_disk: false,
            write_errors: None,
        })
    }

    /// As [`anonymous`](Self::anonymous), for a userfaultfd: its pages are missing. After `mlockall(MCL_FUTURE)`, the kernel
    /// fills any other new mapping with zeros at once.
    ///
    /// # Errors
    /// As there.
    pub fn missing(len: usize, writable: bool) -> io::Result<Self> {
        // Memory without permissions is not filled. One page is within every limit on locked memory, and what it grows
        // to is as unlocked as the page was.
        let mut mapping = Self::anonymous_with(PAGE_BYTES, ProtFlags::empty())?;
        // SAFETY: the range is the new mapping, which is not used yet.
        unsafe {
            munlock(mapping.base.cast(), PAGE_BYTES)?;
            mapping.base = mremap(mapping.base.cast(), PAGE_BYTES, len, MremapFlags::MAYMOVE)?.cast();
            mapping.len = len;
        }
        if writable {
            mapping.span().allow_writing()?
        } else {
            mapping.span().make_read_only()?
        }
        Ok(mapping)
    }

    /// Moves the pages of private anonymous memory to a new address, and leaves `span` mapped but empty. Pins stay valid. A
    /// userfaultfd reports that as a remapping, and the call waits until its message is read.
    ///
    /// # Errors
    /// The process has too many mappings, or the kernel is older than Linux 5.7.
    pub fn set_aside(span: Span) -> io::Result<Self> {
        let flags = libc::MREMAP_MAYMOVE | libc::MREMAP_DONTUNMAP;
        // SAFETY: the span stays mapped, and the kernel chooses an address that aliases nothing.
        let base = unsafe { libc::syscall(libc::SYS_mremap, span.base, span.len, span.len, flags, 0_usize) };
        if base == -1 {
            return Err(io::Error::last_os_error());
        }
        let (file, writable, write_errors) = Default::default();
        Ok(Self {
            base: base as *mut u8,
            len: span.len,
            file,
            writable,
            is_shareable: false,
            is_on_disk: false,
            write_errors,
        })
    }

    /// Memory behind a memfd that can be shared with other processes: allocated completely, and mapped for writing here
    /// for the last time. Seals keep every process from shrinking it or punching holes, which would kill processes that
    /// touch it, and from creating further writable mappings. The descriptor that is kept was opened read-only. If the
    /// kernel does not support these seals, it is ordinary memory that cannot be shared.
    ///
    /// # Errors
    /// `ENOSPC` or `ENOMEM` if the machine has too little memory, and then nothing stays allocated; out of descriptors.
    pub fn lendable(name: &str, len: usize) -> io::Result<Self> {
        let mut mapping = Self::allocated(name, len, 0)?;
        // If sealing fails, the memory is still mapped and private, which is all that others may rely on.
        mapping.is_shareable = mapping.seal(SealFlags::FUTURE_WRITE).is_ok();
        Ok(mapping)
    }

    /// As [`lendable`](Self::lendable), but the first `promised` bytes are left for the caller to back, and it keeps a
    /// descriptor that can punch holes and be mapped by a successor. The seal against writing would forbid both, so the
    /// memfd's permissions keep other users from opening it for writing.
    pub(crate) fn with_holes(name: &str, len: usize, promised: usize) -> io::Result<Self> {
        let mut mapping = Self::allocated(name, len, promised)?;
        let writable = mapping.duplicate_file()?;
        mapping.is_shareable = fchmod(&writable, Mode::RUSR).is_ok() && mapping.seal(SealFlags::empty()).is_ok();
        mapping.writable = Some(writable);
        Ok(mapping)
    }

    /// Maps the memfd of `other` in place of its own, whose descriptors then refer to that too. Both are
    /// [with holes](Self::with_holes), and have the same content.
    pub(crate) fn take_file_of(&self, other: &Self) -> io::Result<()> {
        assert_eq!(self.len, other.len);
        let writable = other.writable.as_ref().expect("an extent keeps a writable descriptor");
        let (permissions, flags) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED | MapFlags::FIXED);
        // SAFETY: the kernel replaces our own mapping in one step, by pages with the same content.
        unsafe { mmap(self.base.cast(), self.len, permissions, flags, writable, 0)? };
        for (new, own) in other.file.iter().zip(&self.file).chain(other.writable.iter().zip(&self.writable)) {
            // SAFETY: both descriptors are live, and stay so.
            let result = unsafe { libc::dup3(new.as_raw_fd(), own.as_raw_fd(), libc::O_CLOEXEC) };
            assert!(result >= 0, "replacing an open descriptor needs no resources");
        }
        Ok(())
    }

    /// Describes the memory of an extent.
    pub(crate) fn pack(&self, parcel: &mut Parcel) {
        parcel.file(self.writable.as_ref().expect("an extent keeps a writable descriptor"));
        parcel.size(self.len);
        parcel.file(self.file.as_ref().expect("an extent is a file"));
        parcel.flag(self.is_shareable);
        parcel.option(self.write_errors.as_deref(), WriteErrors::pack);
    }

    pub(crate) fn unpack(parcel: &mut Unpacking<'_>) -> io::Result<Self> {
        let (file, len) = (parcel.file()?, parcel.number()?);
        check_file_size(&file, len)?;
        let mut mapping = Self::shared(file, len)?;
        mapping.writable = mapping.file.replace(parcel.file()?);
        mapping.is_shareable = parcel.flag()?;
        mapping.write_errors = parcel.option(WriteErrors::unpack)?.map(Arc::new);
        mapping.is_on_disk = mapping.write_errors.is_some();
        Ok(mapping)
    }

    fn allocated(name: &str, len: usize, promised: usize) -> io::Result<Self> {
        assert!(len > 0 && len.is_multiple_of(PAGE_BYTES), "a mapping is a whole number of pages");
        let memfd = memfd_create(name, MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?;
        rustix::fs::ftruncate(&memfd, len as u64)?;
        let mapping = Self::shared(memfd, len)?;
        check_available(len)?;
        mapping.back(promised)?;
        Ok(mapping)
    }

    /// Memory that cannot be shared, in a file without a name on the disk of `folder`. Its pages take no memory before
    /// they are written. When programs need the memory, the kernel moves the pages to the disk instead of killing a
    /// process, and reads them again when they are touched.
    ///
    /// # Errors
    /// As [`lendable`](Self::lendable); `folder` is in memory itself, or its disk lacks the space or cannot reserve it.
    pub fn on_disk(folder: &Path, len: usize) -> io::Result<Self> {
        assert!(len > 0 && len.is_multiple_of(PAGE_BYTES), "a mapping is a whole number of pages");
        check_available(len)?;
        let file = ScratchFile::on_disk(folder)?;
        file.reserve(len as u64)?;
        let write_errors = Some(Arc::clone(&file.1));
        let mut mapping = Self::shared(file.into(), len)?;
        (mapping.is_on_disk, mapping.write_errors) = (true, write_errors);
        mapping.writable = Some(mapping.duplicate_file()?);
        Ok(mapping)
    }

    /// Zeros behind a memfd that another process may map and write to, but not resize.
    ///
    /// # Errors
    /// Out of descriptors or memory.
    pub fn for_sharing(name: &str, len: usize) -> io::Result<Self> {
        let memfd = memfd_create(name, MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?;
        rustix::fs::ftruncate(&memfd, len as u64)?;
        rustix::fs::fcntl_add_seals(&memfd, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
        let mut mapping = Self::shared(memfd, len)?;
        mapping.is_shareable = true;
        Ok(mapping)
    }

    pub(crate) fn shared(file: OwnedFd, len: usize) -> io::Result<Self> {
        // SAFETY: as in `anonymous`; the descriptor is live for the call.
        let base =
            unsafe { mmap(std::ptr::null_mut(), len, ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED, &file, 0)? };
        Ok(Self {
            base: base.cast(),
            len,
            file: Some(file),
            writable: None,
            is_shareable: false,
            is_on_disk: false,
            write_errors: None,
        })
    }

    fn seal(&mut self, more: SealFlags) -> io::Result<()> {
        let writable = self.keep_for_reading()?;
        let seals = SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL | more;
        Ok(fcntl_add_seals(writable, seals)?)
    }

    /// Replaces the file's descriptor by one that can only read, and returns the earlier one.
    fn keep_for_reading(&mut self) -> io::Result<OwnedFd> {
        let file = self.file.as_mut().expect("only mappings of files are shared");
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let reading = rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
        Ok(std::mem::replace(file, reading))
    }

    /// Allocates every page of a memfd mapping from `start` on, so that no later write can fail for lack of memory.
    fn back(&self, start: usize) -> io::Result<()> {
        let memfd = self.file.as_ref().expect("only memfd mappings are backed ahead of use");
        // A signal interrupts the call; whether the pages allocated so far are kept depends on the kernel version.
        // Allocating in parts lets a process with a timer make progress in either case.
        for offset in (start..self.len).step_by(BACK_BYTES) {
            if offset > start && (offset - start).is_multiple_of(CHECK_BYTES) {
                check_available(self.len - offset)?;
            }
            let part = self.span().part(offset, BACK_BYTES.min(self.len - offset)).expect("inside the mapping");
            let flags = rustix::fs::FallocateFlags::empty();
            rustix::io::retry_on_intr(|| rustix::fs::fallocate(memfd, flags, offset as u64, part.len() as u64))?;
            part.allocate()?;
        }
        Ok(())
    }

    /// Keeps forked children from inheriting the range.
    pub fn keep_from_children(&self) -> io::Result<()> {
        self.span().keep_from_children()
    }

    /// Releases the range without unmapping it, for an owner that may have to unmap it in parts. Not for a memfd.
    pub fn into_span(self) -> Span {
        assert!(self.file.is_none(), "a file is closed with its mapping");
        let span = self.span();
        std::mem::forget(self);
        span
    }

    /// The first address.
    pub fn base(&self) -> *mut u8 {
        self.base
    }

    /// Length in bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// A mapping is never empty; this exists for the lint that requires it beside `len`.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The descriptor to share, if that is safe: its holder can read the memory and do nothing else.
    pub fn lent(&self) -> Option<BorrowedFd<'_>> {
        self.file.as_ref().filter(|_| self.is_shareable).map(AsFd::as_fd)
    }

    /// A new descriptor of the file behind it.
    pub(crate) fn duplicate_file(&self) -> io::Result<OwnedFd> {
        self.file.as_ref().ok_or(io::ErrorKind::NotFound)?.try_clone()
    }

    /// Whether the kernel may move its pages to a disk. Such memory must not be pinned.
    pub fn is_on_disk(&self) -> bool {
        self.is_on_disk
    }

    /// The words from `offset` to the end, as atomics that other processes may see. They are never accessed as bytes.
    pub fn words(&self, offset: usize) -> &[AtomicU64] {
        assert!(offset.is_multiple_of(8) && offset <= self.len, "words are aligned and inside the mapping");
        // SAFETY: the range was checked to lie in the mapping, which is page-aligned, writable and lives as long as
        // `self`; these words are only accessed as atomics.
        unsafe { std::slice::from_raw_parts(self.base.add(offset).cast(), (self.len - offset) / 8) }
    }

    /// The whole range. The caller must keep the mapping alive while it uses the span.
    pub fn span(&self) -> Span {
        Span { base: self.base, len: self.len }
    }
}

/// Refuses to allocate more than is available. The kernel would not refuse, but allocate page after page until it has to
/// kill a process.
fn check_available(len: usize) -> io::Result<()> {
    match memory_left_for_others::memory(Path::new("/")) {
        Some(memory) if len as u64 > memory.available => Err(io::ErrorKind::OutOfMemory.into()),
        _ => Ok(()),
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: we mapped the range with this length, and it is unmapped once.
        unsafe {
            let _ = munmap(self.base.cast(), self.len);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefetch_accepts_inaccessible_memory() {
        let mapping = Mapping::anonymous(PAGE_BYTES, true).expect("a page");
        mapping.span().forbid().expect("it is ours");
        prefetch(&[mapping.span()]);
    }

    #[test]
    fn oversized_allocation_is_refused() {
        let refused = Mapping::lendable("lent", 1 << 46).expect_err("no machine has so much");
        assert_eq!(refused.kind(), io::ErrorKind::OutOfMemory);
        let refused = Mapping::on_disk(Path::new(env!("CARGO_MANIFEST_DIR")), 1 << 46).expect_err("nor on a disk");
        assert_eq!(refused.kind(), io::ErrorKind::OutOfMemory);
    }
}
