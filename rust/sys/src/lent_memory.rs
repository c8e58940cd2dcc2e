//! The memory behind an extent, which can *spill*: move to a file on the disk at the same addresses, and return later.
//!
//! Without swap, the kernel cannot reclaim a memfd. It can reclaim the pages of a file, but it also writes them to the
//! disk while memory is free, and slows a writer down to the disk's speed. So an extent is a memfd until programs need
//! the memory. Then its end is copied to a file, piece by piece. The file is mapped in the piece's place, and the piece
//! becomes a hole in the memfd:
//!
//! ```text
//! | content in the memfd | content in the file | bitmap of written pages, always in the memfd |
//!                        ^ in_memory
//! ```
//!
//! What if a thread reads a piece that moves? It sees the same bytes in both places, because stores wait meanwhile. What
//! if another process has mapped the memfd? It would read zeros in a hole. So the caller first revokes the mappings that
//! can be revoked, and memory with any other mapping stays where it is.
//!
//! What if the disk fails to write? A caller that has time waits for the disk before a piece's memory is freed, and loses
//! nothing. Otherwise, or if the piece is changed later, the content [is lost](LentMemory::is_lost), and must not be served.
//! It is lost too if a page fails its checksum when it is [verified](LentMemory::verify).

mod hand_over;
mod leaving_readers;

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::retry_on_intr;
use rustix::mm::{MapFlags, ProtFlags, mmap, mmap_anonymous};

use crate::lock::{MutexExt, RwLockExt};
use crate::memory::{Mapping, PAGE_BYTES, Span, kernel_page_bytes};
use crate::promised_memory::Promise;
use crate::scratch_file::ScratchFile;
pub use crate::spilled_checksums::PIECE_BYTES;
use crate::spilled_checksums::SpilledChecksums;
use crate::view::POPULATE_BYTES_MAX;
use crate::write_errors::WriteErrors;

/// The size of one write. The kernel caches a larger one in huge pages, and so cannot reuse the small pages that the last
/// piece freed. In a virtual machine that returns free huge pages to its host, that makes spilling five times slower.
const WRITE_BYTES: usize = 256 << 10;

/// The bytes of the memfd whose locks stand for the two kinds of mappings.
const REVOCABLE: libc::off_t = 0;
const IRREVOCABLE: libc::off_t = 1;

/// An extent's content, followed by one bit for each page that was ever written.
#[derive(Debug)]
pub struct LentMemory {
    /// `None` if the content was backed from the start. It is declared first, to be dropped before the mapping.
    promise: Option<Promise>,
    mapping: Mapping,
    content: usize,
    /// The content that can spill: whole pages of the kernel. A larger page may also hold the start of the bitmap.
    movable: usize,
    /// The content up to here is in the memfd.
    in_memory: AtomicUsize,
    /// The file, while a part of the content is in it. Held while a piece moves.
    file: Mutex<Option<ScratchFile>>,
    /// Threads that store bytes hold it for reading, and the thread that moves a piece for writing.
    stores: RwLock<()>,
    access: Mutex<Access>,
    /// The write errors of the file, while a part of the content is in one.
    write_errors: RwLock<Option<Arc<WriteErrors>>>,
    /// Counts stores and moves, and has the count up to which the disk is known to have all of them.
    change_count: AtomicU64,
    synced_count: AtomicU64,
    checksums: SpilledChecksums,
    is_lost: AtomicBool,
    /// Whether another process may continue with this memory, so that no piece may move.
    is_frozen: AtomicBool,
}

/// When the kernel allocates the content's pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backing {
    /// Before the constructor returns.
    Now,
    /// In the background; see [`promised_memory`](crate::promised_memory).
    Promised,
}

impl Backing {
    fn promised_bytes(self, content: usize) -> usize {
        if self == Self::Promised { whole_pages(content) } else { 0 }
    }
}

/// Whether spilling waits for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Haste {
    /// Programs need the memory now. The kernel writes the piece when it reclaims its pages.
    Urgent,
    /// The piece's memory is freed only after the disk has confirmed it.
    Careful,
}

/// Who may use the memory past this process's mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    /// Other processes may map it, and a device may pin it.
    Open,
    /// A device has pinned it, so it never spills.
    Pinned,
    /// It has spilled or is about to.
    Closed,
}

impl LentMemory {
    /// Allocates `len` bytes in a file on the disk of `folder`. The first `content` bytes are the content.
    ///
    /// # Errors
    /// As [`Mapping::on_disk`].
    pub fn on_disk(folder: &Path, len: usize, content: usize) -> io::Result<Self> {
        let memory = Self::new(Mapping::on_disk(folder, len)?, content);
        memory.distrust_disk().map(|()| memory)
    }

    /// For memory that is a file from the start: checks its content, and moves the bitmap out of the file. A page whose bit the
    /// disk had lost would be served as zeros. No other thread may use the memory yet.
    fn distrust_disk(&self) -> io::Result<()> {
        self.checksums.cover(self.movable);
        let (tail, permissions) = (self.tail(), ProtFlags::READ | ProtFlags::WRITE);
        let mut bytes = vec![0; tail.len()];
        tail.try_copy_to(&mut bytes)?;
        // SAFETY: the range is a part of our own mapping, and no Rust reference into it exists.
        unsafe { mmap_anonymous(tail.base().cast(), tail.len(), permissions, MapFlags::PRIVATE | MapFlags::FIXED)? };
        tail.copy_from(&bytes);
        Ok(())
    }

    /// The bitmap, from the start of the kernel's page in which it begins.
    fn tail(&self) -> Span {
        self.mapping.span().part(self.movable, self.mapping.len() - self.movable).expect("inside the mapping")
    }

    /// Allocates `len` bytes that can spill.
    ///
    /// # Errors
    /// As [`Mapping::lendable`].
    pub fn spillable(name: &str, len: usize, content: usize, backing: Backing) -> io::Result<Self> {
        let promised = backing.promised_bytes(content);
        Self::new(Mapping::with_holes(name, len, promised)?, content).promising(promised)
    }

    fn promising(mut self, bytes: usize) -> io::Result<Self> {
        if bytes > 0 {
            let (memfd, rest_bytes) = (self.mapping.duplicate_file()?, self.mapping.len() - bytes);
            self.promise = Some(Promise::new(self.part(&(0..bytes)), memfd, rest_bytes)?);
        }
        Ok(self)
    }

    fn new(mapping: Mapping, content: usize) -> Self {
        let movable = whole_pages(content);
        Self {
            promise: None,
            in_memory: AtomicUsize::new(movable),
            movable,
            write_errors: RwLock::new(mapping.write_errors.clone()),
            change_count: AtomicU64::new(0),
            synced_count: AtomicU64::new(0),
            checksums: SpilledChecksums::new(),
            is_lost: AtomicBool::new(false),
            mapping,
            content,
            is_frozen: AtomicBool::new(false),
            file: Mutex::default(),
            stores: RwLock::default(),
            access: Mutex::new(Access::Open),
        }
    }

    /// The memfd, opened for writing. `None` if all of this memory is on the disk from the start.
    fn memfd(&self) -> Option<&OwnedFd> {
        self.mapping.writable.as_ref().filter(|_| !self.mapping.is_on_disk())
    }

    /// The same, unless the memory is frozen. Call it with the lock of the file.
    fn movable_memfd(&self) -> Option<&OwnedFd> {
        self.memfd().filter(|_| !self.is_frozen.load(Ordering::Acquire))
    }

    /// The content. Hold [`storing`](Self::storing) to [change](Self::change) it.
    pub fn span(&self) -> Span {
        self.mapping.span().part(0, self.content).expect("the content comes first")
    }

    /// The bitmap of the pages that were ever written. Other pages are zero, and are not copied when they move.
    pub fn written(&self) -> &[AtomicU64] {
        self.mapping.words(self.content)
    }

    /// Keeps every page where it is, until the guard is dropped.
    pub fn storing(&self) -> RwLockReadGuard<'_, ()> {
        let guard = self.stores.read_unpoisoned();
        self.change_count.fetch_add(1, Ordering::Relaxed);
        guard
    }

    /// Lets `store` change a range of the content, and updates the checksums of what has spilled.
    pub fn change<T>(&self, offset: usize, len: usize, store: impl FnOnce() -> T) -> T {
        let (result, was_intact) = self.checksums.change(self.span(), &(offset..offset + len), store);
        self.lose_unless(was_intact);
        result
    }

    /// Whether what has spilled of a range is as it was stored. If not, the content [is lost](Self::is_lost).
    pub fn verify(&self, offset: usize, len: usize) -> bool {
        self.lose_unless(self.checksums.verify(self.span(), &(offset..offset + len)))
    }

    /// The same for a part of [`span`](Self::span).
    pub fn verify_part(&self, part: Span) -> bool {
        self.verify(part.base() as usize - self.span().base() as usize, part.len())
    }

    fn lose_unless(&self, is_intact: bool) -> bool {
        if !is_intact {
            self.is_lost.store(true, Ordering::Release);
        }
        is_intact
    }

    /// Backs a range of the content, if it is only promised so far. Call it before a system call stores bytes there.
    pub fn back(&self, offset: usize, len: usize) {
        self.promise.iter().for_each(|promise| promise.back(offset, len));
    }

    /// The bytes of the content that are promised and not backed yet.
    pub fn promised_bytes(&self) -> usize {
        self.promise.as_ref().map_or(0, Promise::missing_bytes)
    }

    /// Whether the disk has failed to write a part of the content, which may then read as zeros. It stays lost.
    pub fn is_lost(&self) -> bool {
        let is_unsynced = || self.change_count.load(Ordering::Relaxed) != self.synced_count.load(Ordering::Relaxed);
        if self.write_errors.read_unpoisoned().as_ref().is_some_and(|errors| is_unsynced() && errors.has_failed()) {
            self.is_lost.store(true, Ordering::Release);
        }
        self.is_lost.load(Ordering::Acquire)
    }

    /// Waits until the disk has the content that belongs there, or has failed to write it.
    pub fn sync(&self) {
        let Some(errors) = self.write_errors.read_unpoisoned().clone() else { return };
        let count = self.finished_changes();
        if count != self.synced_count.load(Ordering::Relaxed) && errors.sync().is_ok() {
            self.synced_count.fetch_max(count, Ordering::Relaxed);
        }
    }

    /// The count of changes, at a moment when none is under way.
    fn finished_changes(&self) -> u64 {
        let _alone = self.stores.write_unpoisoned();
        self.change_count.load(Ordering::Relaxed)
    }

    /// Whether any of the content is in a file on the disk.
    pub fn uses_disk(&self) -> bool {
        self.mapping.is_on_disk() || self.spilled_bytes() > 0
    }

    /// The bytes that have spilled.
    pub fn spilled_bytes(&self) -> usize {
        self.movable - self.in_memory.load(Ordering::Relaxed)
    }

    /// Keeps the memory from ever spilling, so that a device can pin it. Returns `false` if it is on the disk.
    pub fn pin(&self) -> bool {
        let mut access = self.access.lock_unpoisoned();
        if *access == Access::Closed || self.mapping.is_on_disk() {
            return false;
        }
        *access = Access::Pinned;
        true
    }

    /// Whether the descriptor that [`share`](Self::share) returned still shows the content.
    pub fn is_shared(&self) -> bool {
        *self.access.lock_unpoisoned() != Access::Closed
    }

    /// A descriptor through which another process can read the memory, if there is one. There is none for memory on the
    /// disk, because that process could not tell that a page was lost.
    ///
    /// The descriptor gets a lock that says whether the caller can revoke that process's mapping. The kernel keeps the
    /// lock until the last mapping and the last copy of the descriptor are gone.
    ///
    /// A process that touches a hole is charged for the page. Lanes skip unwritten pages, except that they populate
    /// small mappings. So in the other cases the memory is backed first, or is not shared if that would take long.
    pub fn share(&self, is_revocable: bool) -> Option<OwnedFd> {
        if !is_revocable || self.content <= POPULATE_BYTES_MAX {
            match self.promised_bytes() {
                0 => {}
                1..=POPULATE_BYTES_MAX => self.back(0, self.content),
                _ => return None,
            }
        }
        let access = self.access.lock_unpoisoned();
        let descriptor = self.memfd().and(self.mapping.lent()).filter(|_| *access != Access::Closed)?;
        let own = OwnedFd::from(File::open(format!("/proc/self/fd/{}", descriptor.as_raw_fd())).ok()?);
        lock(&own, libc::F_OFD_SETLK, libc::F_RDLCK, if is_revocable { REVOCABLE } else { IRREVOCABLE }).ok()?;
        Some(own)
    }

    /// Whether another process has mapped the memory.
    pub fn is_mapped_by_others(&self) -> bool {
        self.memfd().is_some_and(|memfd| is_locked(memfd, REVOCABLE) || is_locked(memfd, IRREVOCABLE))
    }

    /// Whether a piece can spill without revoking anything from a device or another process.
    pub fn can_spill_unnoticed(&self) -> bool {
        let has_piece = self.memfd().is_some() && self.in_memory.load(Ordering::Relaxed) > 0;
        has_piece && *self.access.lock_unpoisoned() != Access::Pinned && !self.is_mapped_by_others()
    }

    /// Moves the last piece that is in memory to the disk of `folder`. Returns its size, or 0 if nothing can move.
    /// `revoke` is called before the first piece moves, and must end the revocable mappings of other processes.
    ///
    /// # Errors
    /// The disk has too little space or cannot reserve it, or fails to write. The piece stays in memory then.
    pub fn spill(&self, folder: &Path, haste: Haste, revoke: impl FnOnce()) -> io::Result<usize> {
        let mut file = self.file.lock_unpoisoned();
        let end = self.in_memory.load(Ordering::Relaxed);
        let Some(memfd) = self.movable_memfd().filter(|_| end > 0) else { return Ok(0) };
        let piece = (end - 1) / PIECE_BYTES * PIECE_BYTES..end;
        let (offset, len) = (piece.start as u64, piece.len() as u64);
        let file = match &mut *file {
            Some(file) => {
                file.1.check()?;
                file.reserve_part(offset, len)?;
                file
            }
            None if self.is_held(memfd) => return Ok(0),
            None => {
                let new = ScratchFile::on_disk(folder)?;
                new.reserve_part(offset, len)?;
                if !self.close(memfd) {
                    return Ok(0);
                }
                revoke();
                file.insert(new)
            }
        };
        let written_at = if haste == Haste::Careful { Some(self.write_through(&piece, file)?) } else { None };
        {
            let _alone = self.stores.write_unpoisoned();
            match written_at {
                None => self.copy_written(&piece, file.as_fd())?,
                Some(count) if count == self.change_count.load(Ordering::Relaxed) => {
                    self.synced_count.fetch_max(count, Ordering::Relaxed);
                }
                Some(_) => write_all_at(file.as_fd(), self.part(&piece), piece.start)?,
            }
            self.change_count.fetch_add(u64::from(haste == Haste::Urgent), Ordering::Relaxed);
            self.checksums.add(self.span(), &piece, |page| self.is_written(page));
            self.map_in_place(&piece, file.as_fd())?;
            *self.write_errors.write_unpoisoned() = Some(Arc::clone(&file.1));
        }
        self.set_in_memory(piece.start);
        fallocate(memfd, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, len)?;
        Ok(piece.len())
    }

    /// Moves the first piece that is on the disk back to memory. Returns its size, or 0 if none is there.
    ///
    /// # Errors
    /// The machine has too little memory, or the disk is broken. The piece stays on the disk then.
    pub fn unspill(&self) -> io::Result<usize> {
        let mut file = self.file.lock_unpoisoned();
        let (Some(memfd), Some(on_disk)) = (self.movable_memfd(), &*file) else { return Ok(0) };
        let start = self.in_memory.load(Ordering::Relaxed);
        let piece = start..self.movable.min(start + PIECE_BYTES);
        if !piece.is_empty() {
            let (offset, len) = (piece.start as u64, piece.len() as u64);
            retry_on_intr(|| fallocate(memfd, FallocateFlags::empty(), offset, len))?;
            // Read it before stores have to wait. Old kernels lack this advice, and the copy then reads the disk.
            let _ = self.part(&piece).populate();
            {
                let _alone = self.stores.write_unpoisoned();
                self.copy_written(&piece, memfd.as_fd())?;
                if self.is_lost() {
                    return Err(io::Error::other("the disk has failed to write"));
                }
                if !self.verify(piece.start, piece.len()) {
                    return Err(io::Error::other("the disk has corrupted a page"));
                }
                self.map_in_place(&piece, memfd.as_fd())?;
                self.checksums.remove(&piece);
            }
            self.set_in_memory(piece.end);
            self.part(&piece).populate().unwrap_or_else(|_| self.part(&piece).touch());
            on_disk.release(offset, len);
        }
        if piece.end == self.movable {
            (*file, *self.write_errors.write_unpoisoned()) = (None, None);
            *self.access.lock_unpoisoned() = Access::Open;
        }
        Ok(piece.len())
    }

    fn set_in_memory(&self, end: usize) {
        self.in_memory.store(end, Ordering::Relaxed);
        self.promise.iter().for_each(|promise| promise.set_end(end));
    }

    /// Whether a device or a mapping that cannot be revoked uses the memory.
    fn is_held(&self, memfd: &OwnedFd) -> bool {
        *self.access.lock_unpoisoned() == Access::Pinned || is_locked(memfd, IRREVOCABLE)
    }

    /// Stops sharing the memory. Returns `false` if it [is held](Self::is_held) by now.
    fn close(&self, memfd: &OwnedFd) -> bool {
        let mut access = self.access.lock_unpoisoned();
        if *access == Access::Pinned || is_locked(memfd, IRREVOCABLE) {
            return false;
        }
        *access = Access::Closed;
        true
    }

    /// Writes a piece to the disk while stores continue. Returns the count of the changes that the disk has for certain.
    fn write_through(&self, piece: &Range<usize>, file: &ScratchFile) -> io::Result<u64> {
        // First, so that a failure of this piece is not taken for one of earlier content.
        self.sync();
        let count = self.finished_changes();
        self.copy_written(piece, file.as_fd())?;
        file.sync().map(|()| count)
    }

    /// Copies a piece to the same offset of `target`, which has zeros there.
    fn copy_written(&self, piece: &Range<usize>, target: BorrowedFd<'_>) -> io::Result<()> {
        let pages = piece.start / PAGE_BYTES..piece.end / PAGE_BYTES;
        let is_written = |page: &usize| self.is_written(*page);
        let Some((first, last)) = pages.clone().find(is_written).zip(pages.rev().find(is_written)) else {
            return Ok(());
        };
        let used = first * PAGE_BYTES..(last + 1) * PAGE_BYTES;
        write_all_at(target, self.part(&used), used.start)
    }

    fn is_written(&self, page: usize) -> bool {
        self.written()[page / 64].load(Ordering::Acquire) >> (page % 64) & 1 != 0
    }

    /// Maps `target`, which has the piece's content, in its place. The caller keeps stores out.
    fn map_in_place(&self, piece: &Range<usize>, target: BorrowedFd<'_>) -> io::Result<()> {
        let (at, rights) = (self.part(piece), ProtFlags::READ | ProtFlags::WRITE);
        // SAFETY: the range is a part of our own mapping, and no Rust reference into it exists. The kernel replaces it
        // in one step, by pages with the same content.
        unsafe {
            mmap(at.base().cast(), at.len(), rights, MapFlags::SHARED | MapFlags::FIXED, target, piece.start as u64)?
        };
        Ok(())
    }

    fn part(&self, range: &Range<usize>) -> Span {
        self.span().part(range.start, range.len()).expect("inside the content")
    }
}

fn whole_pages(bytes: usize) -> usize {
    bytes / kernel_page_bytes() * kernel_page_bytes()
}

/// Sets or tests a lock on one byte that belongs to the open file, not to a process. Returns the kind that was found.
fn lock(file: &OwnedFd, command: libc::c_int, kind: libc::c_int, byte: libc::off_t) -> io::Result<libc::c_int> {
    let (l_type, l_whence) = (kind as libc::c_short, libc::SEEK_SET as libc::c_short);
    let mut lock = libc::flock { l_type, l_whence, l_start: byte, l_len: 1, l_pid: 0 };
    // SAFETY: the descriptor is live, and both commands take a pointer to this structure.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) };
    if result == 0 { Ok(lock.l_type.into()) } else { Err(io::Error::last_os_error()) }
}

fn is_locked(file: &OwnedFd, byte: libc::off_t) -> bool {
    !matches!(lock(file, libc::F_OFD_GETLK, libc::F_WRLCK, byte), Ok(libc::F_UNLCK))
}

fn write_all_at(target: BorrowedFd<'_>, bytes: Span, offset: usize) -> io::Result<()> {
    let mut done = 0;
    while done < bytes.len() {
        let (from, at) = (bytes.base().wrapping_add(done).cast(), (offset + done) as libc::off_t);
        let len = WRITE_BYTES.min(bytes.len() - done);
        // SAFETY: the descriptor is live, and the kernel reads only within the rest of the span.
        match usize::try_from(unsafe { libc::pwrite(target.as_raw_fd(), from, len, at) }) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => done += count,
            Err(_) => match io::Error::last_os_error() {
                error if error.kind() == io::ErrorKind::Interrupted => {}
                error => return Err(error),
            },
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use rustix::fs::fstat;

    use super::*;
    use crate::parcel::{Parcel, Unpacking};
    use crate::view::View;

    /// The last piece is a short one.
    const CONTENT: usize = 2 * PIECE_BYTES + 3 * PAGE_BYTES;

    fn memory() -> LentMemory {
        LentMemory::spillable("lent", CONTENT + PAGE_BYTES, CONTENT, Backing::Now).expect("memory")
    }

    fn spill(memory: &LentMemory) -> usize {
        let hastes = [Haste::Careful, Haste::Urgent].into_iter().cycle();
        // The folder of this crate, because the one for temporary files may be in memory.
        let pieces = hastes.map(|haste| memory.spill(Path::new(env!("CARGO_MANIFEST_DIR")), haste, || ()));
        pieces.map(|moved| moved.expect("the disk has room")).take_while(|moved| *moved > 0).sum()
    }

    fn unspill(memory: &LentMemory) {
        while memory.unspill().expect("memory") > 0 {}
    }

    fn store(memory: &LentMemory, page: usize, value: u64) {
        let _storing = memory.storing();
        memory.written()[page / 64].fetch_or(1 << (page % 64), Ordering::Release);
        let target = memory.part(&(page * PAGE_BYTES..memory.content));
        memory.change(page * PAGE_BYTES, 8, || target.copy_from(&value.to_le_bytes()));
    }

    fn load(memory: &LentMemory, page: usize) -> u64 {
        let mut bytes = [0; 8];
        memory.part(&(page * PAGE_BYTES..memory.content)).copy_to(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    fn allocated(memory: &LentMemory) -> usize {
        fstat(memory.memfd().expect("a memfd")).expect("it is open").st_blocks as usize * 512
    }

    #[test]
    fn spilling_frees_the_memory_and_keeps_the_content() {
        let (memory, last) = (memory(), CONTENT / PAGE_BYTES - 1);
        store(&memory, 5, 55);
        store(&memory, last, 77);
        assert_eq!((spill(&memory), memory.spilled_bytes()), (CONTENT, CONTENT));
        assert!(allocated(&memory) <= 2 << 20, "only the bitmap stays, in a huge page at most");
        assert!(memory.share(true).is_none() && !memory.is_shared() && !memory.pin());
        store(&memory, 1500, 66);
        unspill(&memory);
        assert!(allocated(&memory) > CONTENT && memory.is_shared());
        assert_eq!([4, 5, 1500, last].map(|page| load(&memory, page)), [0, 55, 66, 77]);
    }

    #[test]
    fn successor_continues_with_memory_that_has_partly_spilled() {
        let (old, last, folder) = (memory(), CONTENT / PAGE_BYTES - 1, Path::new(env!("CARGO_MANIFEST_DIR")));
        store(&old, 5, 55);
        store(&old, last, 77);
        assert_eq!(old.spill(folder, Haste::Urgent, || ()).expect("the disk has room"), 3 * PAGE_BYTES);
        let mut parcel = Parcel::default();
        old.pack(&mut parcel);
        let unpack = |len| LentMemory::unpack(&mut Unpacking::new(&parcel.content[..len], &parcel.files));
        assert!((0..parcel.content.len()).all(|len| unpack(len).is_err()));
        let [new, other] = [(); 2].map(|()| unpack(parcel.content.len()).expect("a whole parcel"));
        for frozen in [&old, &new] {
            assert_eq!((spill(frozen), frozen.unspill().expect("nothing moves")), (0, 0));
        }
        drop(old);
        new.thaw();
        assert!(new.verify(0, CONTENT) && !new.is_shared());
        assert_eq!([5, last].map(|page| load(&new, page)), [55, 77]);
        store(&new, last, 78);
        assert!(!other.verify(0, CONTENT), "the checksums are inherited too");
        assert_eq!(spill(&new), 2 * PIECE_BYTES);
        unspill(&new);
        assert_eq!([4, 5, last].map(|page| load(&new, page)), [0, 55, 78]);
    }

    #[test]
    fn corrupted_page_on_the_disk_loses_the_content() {
        let uses: [fn(&LentMemory); 3] = [
            |memory| assert!(!memory.verify(5 * PAGE_BYTES, 1)),
            |memory| store(memory, 5, 56),
            |memory| assert!(memory.unspill().is_err()),
        ];
        for (use_page, is_stored_late) in uses.into_iter().flat_map(|one| [(one, false), (one, true)]) {
            let memory = memory();
            store(&memory, if is_stored_late { 6 } else { 5 }, 55);
            spill(&memory);
            store(&memory, if is_stored_late { 5 } else { 6 }, 66);
            assert!(memory.verify(0, CONTENT) && !memory.is_lost());
            let file = memory.file.lock_unpoisoned();
            file.as_ref().expect("it has spilled").write(5 * PAGE_BYTES as u64 + 100, &[1]).expect("a disk");
            drop(file);
            use_page(&memory);
            assert!(memory.is_lost());
        }
    }

    #[test]
    fn no_store_is_lost_while_pieces_move() {
        let (memory, is_done) = (memory(), AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..5 {
                    spill(&memory);
                    unspill(&memory);
                }
                is_done.store(true, Ordering::Release);
            });
            for round in (1..).take_while(|_| !is_done.load(Ordering::Acquire)) {
                for page in (0..CONTENT / PAGE_BYTES).step_by(7) {
                    assert_eq!(load(&memory, page), round - 1, "page {page}");
                    store(&memory, page, round);
                }
            }
        });
    }

    #[test]
    fn memory_stays_while_a_mapping_cannot_be_revoked() {
        let memory = memory();
        let view = View::take(memory.share(false).expect("a descriptor"), 0, CONTENT).expect("it cannot shrink");
        assert_eq!((spill(&memory), memory.is_mapped_by_others()), (0, true));
        drop(view);
        assert!(!memory.is_mapped_by_others());
        let _revocable = memory.share(true);
        assert!(memory.is_mapped_by_others());
        assert_eq!(spill(&memory), CONTENT);
    }

    fn promised(content: usize) -> LentMemory {
        LentMemory::spillable("lent", content + PIECE_BYTES, content, Backing::Promised).expect("memory")
    }

    fn wait_until_backed(memory: &LentMemory) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while memory.promised_bytes() > 0 {
            assert!(Instant::now() < deadline, "{} bytes stay promised", memory.promised_bytes());
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn backing_keeps_what_was_written_before() {
        let (memory, pages) = (promised(16 * PIECE_BYTES), (0..16 * PIECE_BYTES / PAGE_BYTES).rev().step_by(97));
        pages.clone().for_each(|page| store(&memory, page, page as u64));
        wait_until_backed(&memory);
        assert_eq!(allocated(&memory), 17 * PIECE_BYTES);
        assert!(pages.into_iter().all(|page| load(&memory, page) == page as u64));
    }

    #[test]
    fn promised_memory_spills_and_returns() {
        let (memory, last) = (promised(16 * PIECE_BYTES), 16 * PIECE_BYTES / PAGE_BYTES - 1);
        store(&memory, last, 77);
        assert_eq!((spill(&memory), memory.promised_bytes()), (16 * PIECE_BYTES, 0));
        assert_eq!(allocated(&memory), PIECE_BYTES, "only the bitmap stays");
        store(&memory, 5, 55);
        unspill(&memory);
        assert_eq!((allocated(&memory), load(&memory, 5), load(&memory, last)), (17 * PIECE_BYTES, 55, 77));
    }

    #[test]
    fn memory_is_backed_before_another_process_can_touch_a_hole() {
        for is_revocable in [false, true] {
            let memory = promised(POPULATE_BYTES_MAX);
            assert!(memory.share(is_revocable).is_some());
            assert_eq!(allocated(&memory), POPULATE_BYTES_MAX + PIECE_BYTES);
        }
    }

    #[test]
    fn promise_can_be_dropped_while_it_is_being_backed() {
        (0..20).for_each(|_| drop(promised(64 * PIECE_BYTES)));
        wait_until_backed(&promised(PIECE_BYTES));
    }

    #[test]
    fn pinned_memory_stays() {
        let memory = memory();
        assert!(memory.pin());
        assert_eq!(spill(&memory), 0);
    }

    #[test]
    fn memory_stays_shared_without_a_disk() {
        let memory = memory();
        assert!(memory.spill(Path::new("/dev/shm"), Haste::Urgent, || panic!("nothing moves")).is_err());
        assert!(memory.is_shared() && memory.spilled_bytes() == 0);
    }
}
