//! Reads and writes the pages of a mapping while the program has no permission to touch them.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};

use rustix::fs::{FallocateFlags, MemfdFlags, Stat, fallocate, fstat, memfd_create};
use rustix::io::retry_on_intr;
use rustix::mm::{MapFlags, MremapFlags, ProtFlags, mmap, mremap, mremap_fixed};
use rustix::process::{Resource, getrlimit};

use crate::fork::Process;
use crate::memory::{Mapping, PAGE_BYTES, Span};

const MEMORY: &str = "/proc/self/mem";
/// The unit of `st_blocks`.
const SECTOR_BYTES: u64 = 512;
/// How `/proc/self/maps` names shared memory that is not a file on a disk.
const SHARED_MEMORY: [&str; 5] = ["/dev/zero", "/dev/shm/", "/memfd:", "/SYSV", "[anon_shmem"];

/// A file through which a mapping's pages are reached. All methods take addresses of the mapping.
#[derive(Debug)]
pub struct Backing {
    file: File,
    /// The address that offset 0 stands for.
    origin: u64,
    /// The file's device and inode.
    identity: (u64, u64),
    kind: Kind,
    process: Process,
}

#[derive(Debug)]
enum Kind {
    /// A memfd that the mapping shows. It `counts_pages` unless the kernel allocates it in larger units.
    Memfd { counts_pages: bool },
    /// `/proc/self/mem`, which ignores the permissions of private memory.
    Private,
    /// `/proc/self/mem`, at this second mapping of shared memory.
    Alias(Span),
    /// `/proc/self/mem` for reading, while new pages are filled elsewhere and moved into place. gVisor can neither punch holes
    /// nor write to that file. Moved pages never merge, but it has no limit on mappings.
    Moved,
}

impl Backing {
    /// Takes over `parts` of `whole`, which is empty private memory. If possible, a memfd is mapped in their place.
    ///
    /// # Errors
    /// The kernel's, or the process may not create so large a file.
    pub fn replace(whole: Span, parts: &[Span]) -> io::Result<Self> {
        // Exceeding it would raise SIGXFSZ.
        if getrlimit(Resource::Fsize).current.is_some_and(|limit| limit < whole.len() as u64) {
            return Err(io::Error::other("it exceeds the limit on file sizes; raise `ulimit -f`"));
        }
        let (file, origin) = (File::from(memfd_create("weft-window", MemfdFlags::CLOEXEC)?), whole.base() as u64);
        file.set_len(whole.len() as u64)?;
        file.write_all_at(&[0], 0)?;
        let kind = Kind::Memfd { counts_pages: file.metadata()?.blocks() * SECTOR_BYTES == PAGE_BYTES as u64 };
        let backing = Self::new(file, origin, kind)?;
        match backing.free(whole) {
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
                return Self::new(File::open(MEMORY)?, 0, Kind::Moved);
            }
            freed => freed?,
        }
        for part in parts {
            let (flags, offset) = (MapFlags::SHARED | MapFlags::FIXED, part.base() as u64 - origin);
            // SAFETY: the span is mapped by its constructor's contract, and no Rust references into it exist.
            unsafe {
                mmap(part.base().cast(), part.len(), ProtFlags::empty(), flags, &backing.file, offset)?;
                // After `mlockall(MCL_FUTURE)`, no page could be evicted.
                rustix::mm::munlock(part.base().cast(), part.len())?;
            }
            // A core dump would allocate every missing page.
            part.advise(libc::MADV_DONTDUMP)?;
        }
        Ok(backing)
    }

    /// Reaches the program's own memory where it is.
    ///
    /// # Errors
    /// `InvalidInput` unless it is private anonymous memory or one shared mapping, and writable; `Unsupported` if the kernel
    /// forbids writes to private memory without permissions (`proc_mem.force_override`).
    pub fn in_place(span: Span) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(MEMORY)?;
        if is_shared(span, &fs::read_to_string("/proc/self/maps")?).ok_or(io::ErrorKind::InvalidInput)? {
            // SAFETY: an old length of 0 maps the same pages again, at a new address that `drop` unmaps.
            let alias = unsafe {
                Span::from_raw(mremap(span.base().cast(), 0, span.len(), MremapFlags::MAYMOVE)?.cast(), span.len())
            };
            let origin = (span.base() as u64).wrapping_sub(alias.base() as u64);
            let backing = Self::new(file, origin, Kind::Alias(alias))?;
            return alias.keep_from_children().map(|()| backing);
        }
        Self::probe_private()?;
        // Parts of a mapping merge again only if it was written before it was split.
        span.mark_dirty()?;
        Self::new(file, 0, Kind::Private)
    }

    /// Checks that private memory can be reached [in place](Self::in_place).
    ///
    /// # Errors
    /// As there.
    pub fn probe_private() -> io::Result<()> {
        let (file, probe) = (File::options().write(true).open(MEMORY)?, Mapping::missing(PAGE_BYTES, true)?);
        probe.span().forbid()?;
        Ok(file.write_all_at(&[0], probe.base() as u64).map_err(|_| io::ErrorKind::Unsupported)?)
    }

    fn new(file: File, origin: u64, kind: Kind) -> io::Result<Self> {
        let found = fstat(&file)?;
        Ok(Self { file, origin, identity: (found.st_dev, found.st_ino), kind, process: Process::this() })
    }

    /// Whether the pages are copy-on-write memory.
    pub fn is_private(&self) -> bool {
        matches!(self.kind, Kind::Private)
    }

    /// Whether a region's pages would read as zeros after `MADV_DONTNEED`.
    pub fn is_anonymous_region(&self) -> bool {
        matches!(self.kind, Kind::Moved)
    }

    /// Copies `source`, which no other thread may use, to `address`.
    ///
    /// # Errors
    /// Out of memory.
    pub fn write(&self, address: u64, source: Span) -> io::Result<()> {
        if let Kind::Moved = self.kind {
            return move_copy(address, source);
        }
        // SAFETY: only the kernel reads the bytes.
        self.file.write_all_at(unsafe { source.bytes() }, address.wrapping_sub(self.origin))
    }

    /// Copies from `address` to `target`, which no other thread may use.
    ///
    /// # Errors
    /// The range is outside the mapping.
    pub fn read(&self, address: u64, target: Span) -> io::Result<()> {
        // SAFETY: the span is mapped by its constructor's contract, and only the kernel writes to it.
        let bytes = unsafe { std::slice::from_raw_parts_mut(target.base(), target.len()) };
        self.file.read_exact_at(bytes, address.wrapping_sub(self.origin))
    }

    /// Gives empty pages their zeros.
    ///
    /// # Errors
    /// Out of memory.
    pub fn allocate(&self, pages: Span) -> io::Result<()> {
        match self.kind {
            Kind::Memfd { .. } => self.change_allocation(pages, FallocateFlags::empty()),
            Kind::Private | Kind::Alias(_) | Kind::Moved => Ok(()),
        }
    }

    /// Empties pages. They must have no permissions, or the program would read zeros.
    ///
    /// # Errors
    /// The kernel's.
    pub fn free(&self, pages: Span) -> io::Result<()> {
        match self.kind {
            Kind::Memfd { .. } => self.change_allocation(pages, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE),
            Kind::Private | Kind::Alias(_) | Kind::Moved => pages.discard(),
        }
    }

    /// Checks that the descriptor is still this file and, if the kernel counts them, that it has exactly these `bytes`.
    ///
    /// # Errors
    /// What the program has done, in words.
    pub fn check(&self, bytes: u64) -> Result<(), &'static str> {
        let status = self.status().ok_or("a descriptor is gone: did the program close files that it did not open?")?;
        if matches!(self.kind, Kind::Memfd { counts_pages: true }) && status.st_blocks as u64 * SECTOR_BYTES != bytes {
            return Err("the program has changed the mapping (mprotect, mremap or madvise), and may have read zeros");
        }
        Ok(())
    }

    fn status(&self) -> Option<Stat> {
        fstat(&self.file).ok().filter(|found| (found.st_dev, found.st_ino) == self.identity)
    }

    fn change_allocation(&self, pages: Span, flags: FallocateFlags) -> io::Result<()> {
        Ok(retry_on_intr(|| fallocate(&self.file, flags, pages.base() as u64 - self.origin, pages.len() as u64))?)
    }
}

impl Drop for Backing {
    fn drop(&mut self) {
        let _ = match self.kind {
            _ if !self.process.is_this() => Ok(()),
            // Forked children have the descriptor too, and would keep the pages allocated.
            Kind::Memfd { .. } if self.status().is_some() => self.file.set_len(0),
            // SAFETY: `in_place` mapped it, and nothing else knows its address.
            Kind::Alias(alias) => unsafe { alias.unmap() },
            _ => Ok(()),
        };
    }
}

/// Replaces the pages at `address` by a copy of `source`, without permissions.
fn move_copy(address: u64, source: Span) -> io::Result<()> {
    let copy = Mapping::anonymous(source.len(), true)?;
    source.copy_span_to(copy.span());
    copy.keep_from_children().and_then(|()| copy.span().forbid())?;
    // SAFETY: the target is missing pages of the window, and the copy is not used at its old address afterwards.
    unsafe { mremap_fixed(copy.base().cast(), copy.len(), copy.len(), MremapFlags::MAYMOVE, address as *mut _)? };
    copy.into_span();
    Ok(())
}

/// Whether `span` is in one shared mapping, or in private anonymous ones; `None` if it is neither, or not writable.
fn is_shared(span: Span, maps: &str) -> Option<bool> {
    let (start, end) = (span.base() as u64, span.base() as u64 + span.len() as u64);
    let mut next = start;
    for line in maps.lines() {
        let fields: Vec<_> = line.split_whitespace().collect();
        let (from, to) = fields.first()?.split_once('-')?;
        let mapped = u64::from_str_radix(from, 16).ok()?..u64::from_str_radix(to, 16).ok()?;
        match fields[1..] {
            _ if !mapped.contains(&next) => {}
            ["rw-p", _, _, "0", ..] if mapped.end >= end => return Some(false),
            ["rw-p", _, _, "0", ..] => next = mapped.end,
            ["rw-s", _, _, _, name, ..] if next == start && mapped.end >= end => {
                return SHARED_MEMORY.iter().any(|known| name.starts_with(known)).then_some(true);
            }
            _ => return None,
        }
    }
    None
}
