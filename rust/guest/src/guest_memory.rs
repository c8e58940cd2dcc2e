//! The guest's memory in the process of its VMM: where it is mapped there, and the file behind it.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;

use rustix::fs::{FallocateFlags, SeekFrom, fallocate, fcntl_get_seals, fstat, seek};
use weft_sys::memory::PAGE_BYTES;
use weft_sys::uffd::Uffd;

const PAGE: u64 = PAGE_BYTES as u64;

/// A part of the guest's memory: where the VMM has mapped it, and where it lies in the region and in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The address in the VMM's process.
    pub address: u64,
    /// Its size in bytes.
    pub bytes: u64,
    /// The offset in the region and in the file.
    pub offset: u64,
}

impl Part {
    fn pages(&self) -> Range<u64> {
        self.offset / PAGE..(self.offset + self.bytes) / PAGE
    }
}

/// What is in a guest's memory when it is first served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// Zeros: a guest that begins. The home has zeros too.
    Zeros,
    /// What the home has: a guest that was saved.
    AtHome,
    /// The same, for one of several copies. All of them have mapped one file privately: what comes from home is in that
    /// file, once for all, and what a guest changes is its own. The home is only read.
    Common,
}

/// The guest's memory. Pages are numbered by their offset in the region.
#[derive(Debug)]
pub(crate) struct GuestMemory {
    pub uffd: Uffd,
    /// `None` if the VMM shares no file. Pages of such a guest can be fetched, and cannot be evicted.
    file: Option<File>,
    /// Whether other guests have mapped the file too.
    is_common: bool,
    parts: Vec<Part>,
}

impl GuestMemory {
    /// Takes what a VMM has sent, after checking that it is what it should be.
    pub fn take(
        uffd: OwnedFd,
        memfd: Option<OwnedFd>,
        mut parts: Vec<Part>,
        home_bytes: u64,
        content: Content,
    ) -> io::Result<Self> {
        let uffd = Uffd::take(uffd)?;
        parts.sort_by_key(|part| part.offset);
        let mut end = 0;
        for part in &parts {
            let aligned = [part.address, part.bytes, part.offset].iter().all(|value| value.is_multiple_of(PAGE));
            let part_end =
                part.offset.checked_add(part.bytes).filter(|_| part.address.checked_add(part.bytes).is_some());
            match part_end {
                Some(part_end) if aligned && part.bytes > 0 && part.offset >= end && part_end <= home_bytes => {
                    end = part_end
                }
                _ => {
                    return Err(invalid(format!(
                        "{part:?} is not a page-aligned range in a guest of {home_bytes} bytes"
                    )));
                }
            }
        }
        if parts.is_empty() {
            return Err(invalid("it lists no memory".to_owned()));
        }
        let file = memfd.map(|memfd| check_file(memfd, end)).transpose()?;
        let is_common = content == Content::Common;
        if is_common && file.is_none() {
            return Err(invalid("clones need a shared file".to_owned()));
        }
        // A VMM that only restores has asked for missing pages alone. Pages that are evicted must also be protected.
        let evicts = file.is_some() && !is_common;
        for part in &parts {
            uffd.register_at(part.address, part.bytes, evicts).map_err(|error| {
                if let Some(obstacle) = evicts.then(crate::kernel_obstacle).flatten() {
                    return io::Error::new(io::ErrorKind::Unsupported, obstacle);
                }
                invalid(format!(
                    "the userfaultfd does not serve the {} bytes at {:#x}: {error}",
                    part.bytes, part.address
                ))
            })?;
        }
        Ok(Self { uffd, file, is_common, parts })
    }

    /// Whether pages can be evicted.
    pub fn can_evict(&self) -> bool {
        self.file.is_some() && !self.is_common
    }

    /// Whether pages are brought into a file that other guests have mapped too.
    pub fn is_common(&self) -> bool {
        self.is_common
    }

    /// How many of `count` pages from `page` on the common file lacks before the first that it has.
    pub fn lacks_common(&self, page: u64, count: u64) -> u64 {
        let file = self.file.as_ref().expect("copies have one");
        // Fails if there is none after it.
        seek(file, SeekFrom::Data(page * PAGE)).map_or(count, |next| (next / PAGE - page).min(count))
    }

    /// Writes pages into the common file, where the VMM finds them when it is woken.
    pub fn write_common(&self, page: u64, content: &[u8]) -> io::Result<()> {
        self.file.as_ref().expect("copies have one").write_all_at(content, page * PAGE)
    }

    /// One past the last page.
    pub fn end(&self) -> u64 {
        self.parts.last().map_or(0, |part| part.pages().end)
    }

    /// The page at an address of the VMM.
    pub fn page_at(&self, address: u64) -> Option<u64> {
        let part = self.parts.iter().find(|part| address >= part.address && address - part.address < part.bytes)?;
        Some((part.offset + (address - part.address)) / PAGE)
    }

    /// The pages in a range of the VMM's addresses.
    pub fn pages_in(&self, start: u64, end: u64) -> impl Iterator<Item = Range<u64>> + '_ {
        self.parts.iter().filter_map(move |part| {
            let (from, to) = (start.max(part.address), end.min(part.address + part.bytes));
            let page = |address: u64| (part.offset + (address - part.address)) / PAGE;
            (from < to).then(|| page(from)..page(to))
        })
    }

    /// The address of a page, and how many of `count` pages follow each other there. `None` outside every part.
    pub fn address_of(&self, page: u64, count: u64) -> Option<(u64, u64)> {
        let part = self.parts.iter().find(|part| part.pages().contains(&page))?;
        Some((part.address + page * PAGE - part.offset, count.min(part.pages().end - page)))
    }

    /// Reads pages that are here.
    pub fn read(&self, page: u64, into: &mut [u8]) -> io::Result<()> {
        // Reading through a mapping would be a SIGBUS if the VMM shortens the file.
        self.file.as_ref().expect("pages can be evicted").read_exact_at(into, page * PAGE)
    }

    /// Drops pages that are here, so that the guest misses them.
    pub fn drop_pages(&self, page: u64, count: u64) -> io::Result<()> {
        let file = self.file.as_ref().expect("pages can be evicted");
        Ok(fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, page * PAGE, count * PAGE)?)
    }
}

impl AsFd for GuestMemory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.uffd.as_fd()
    }
}

fn check_file(memfd: OwnedFd, bytes: u64) -> io::Result<File> {
    // Only memory files have seals.
    fcntl_get_seals(&memfd).map_err(|_| invalid("the second descriptor is not a memfd".to_owned()))?;
    let size = u64::try_from(fstat(&memfd)?.st_size).unwrap_or(0);
    if size < bytes {
        return Err(invalid(format!("the memfd has {size} bytes, and the guest's memory {bytes}")));
    }
    Ok(File::from(memfd))
}

fn invalid(detail: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, detail)
}
