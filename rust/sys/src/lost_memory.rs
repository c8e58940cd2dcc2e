//! Makes pages raise SIGBUS on kernels without `UFFDIO_POISON`, by mapping an empty file over them.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::mm::{MapFlags, ProtFlags, mmap, mmap_anonymous};

use crate::mapping_kind::MappingKind;
use crate::memory::{OwnMemory, PAGE_BYTES, Span};
use crate::pagemap::Pagemap;
use crate::swap;
use crate::watched::bounds;

/// Each covered range splits a mapping in two more, and a process may have 65,530.
pub const RUNS_MAX: usize = 16_384;
/// Pages for which one system call asks whether they are present.
const ASKED_PAGES: usize = 4096;

const NAME: &str = "weft-lost";

/// A file in which every page is beyond the end.
#[derive(Debug)]
pub struct EmptyFile(OwnedFd);

impl EmptyFile {
    /// Creates one.
    ///
    /// # Errors
    /// The process has too many files.
    pub fn new() -> io::Result<Self> {
        Ok(Self(memfd_create(NAME, MemfdFlags::CLOEXEC)?))
    }

    /// Replaces whole pages. A userfaultfd reports that as an unmapping, and the call waits until its message is read. Threads
    /// that wait for these pages are not woken.
    ///
    /// # Errors
    /// The process has too many mappings.
    pub fn cover(&self, span: Span) -> io::Result<()> {
        let (rights, flags) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE | MapFlags::NORESERVE);
        // SAFETY: the span is mapped by its constructor's contract, and no Rust references into it exist. With the address as
        // the offset, the kernel merges neighbours.
        unsafe { mmap(span.base().cast(), span.len(), rights, flags | MapFlags::FIXED, &self.0, span.base() as u64)? };
        Ok(())
    }

    /// Covers ascending parts of `whole`. If they are too many for the kernel, all that follows the first ones is covered.
    ///
    /// # Errors
    /// As [`cover`](Self::cover).
    pub fn cover_parts(&self, whole: Span, parts: &[Span]) -> io::Result<()> {
        parts.iter().take(RUNS_MAX).try_for_each(|part| self.cover(*part))?;
        let Some(next) = parts.get(RUNS_MAX) else { return Ok(()) };
        let offset = next.base() as usize - whole.base() as usize;
        self.cover(whole.part(offset, whole.len() - offset).expect("a part of it"))
    }
}

impl Span {
    /// Replaces whole pages by new private memory without permissions.
    ///
    /// # Errors
    /// The process has too many mappings.
    pub fn uncover(self) -> io::Result<()> {
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE | MapFlags::FIXED;
        // SAFETY: as in `cover`.
        unsafe { mmap_anonymous(self.base().cast(), self.len(), ProtFlags::empty(), flags)? };
        Ok(())
    }

    /// Makes the pages missing again that an earlier pager has poisoned or covered.
    ///
    /// # Errors
    /// `/proc` cannot be read, or the process has too many mappings.
    pub fn clear_marks(self, pagemap: &Pagemap) -> io::Result<()> {
        let (first, end) = (self.base() as usize, (self.base() as usize).saturating_add(self.len()));
        let maps = String::from_utf8_lossy(&std::fs::read("/proc/self/maps")?).into_owned();
        let covers = maps.lines().filter(|line| line.contains(&format!(" /memfd:{NAME} "))).filter_map(bounds);
        for (from, to) in covers.map(|(from, to)| (from.max(first), to.min(end))).filter(|(from, to)| from < to) {
            let part = self.part(from - first, to - from).expect("within the span");
            part.uncover().and_then(|()| part.allow_writing())?;
        }
        let (memory, mut parts, mut unit) = (OwnMemory::open()?, Vec::new(), None);
        pagemap.resident(first as u64, end as u64, |from, to| {
            parts.extend(self.part(from as usize - first, (to - from) as usize))
        })?;
        for part in parts.into_iter().filter(|part| part.fault_in().is_err()) {
            let unit = match unit {
                Some(unit) => unit,
                None => *unit.insert(MappingKind::of(self)?.page_bytes.unwrap_or(PAGE_BYTES)),
            };
            let pages = (0..part.len()).step_by(unit).filter_map(|offset| part.part(offset, unit));
            // Unlike a page without permissions, a poisoned one cannot be read in this way either.
            pages
                .filter(|page| memory.read(page.base() as u64, &mut [0]).is_err())
                .for_each(|page| drop(page.discard()));
        }
        Ok(())
    }

    /// Calls `found` with the index of each of these pages that is in memory or swapped out.
    ///
    /// # Errors
    /// A page is not mapped; or swap is on, and the page map cannot be opened.
    pub fn each_present_page(self, mut found: impl FnMut(usize)) -> io::Result<()> {
        if !swap::is_on() {
            return self.each_page_in_memory(found);
        }
        let (start, index_of) =
            (self.base() as u64, |address: u64| (address as usize - self.base() as usize) / PAGE_BYTES);
        Pagemap::open_directly()?
            .resident(start, start + self.len() as u64, |from, to| (index_of(from)..index_of(to)).for_each(&mut found))
    }

    /// The same without pages that are swapped out. This is faster, and needs no file.
    ///
    /// # Errors
    /// A page is not mapped.
    pub fn each_page_in_memory(self, mut found: impl FnMut(usize)) -> io::Result<()> {
        let (pages, mut states) = (self.len() / PAGE_BYTES, [0; ASKED_PAGES]);
        for first in (0..pages).step_by(ASKED_PAGES) {
            let (at, count) = (self.base().wrapping_add(first * PAGE_BYTES), ASKED_PAGES.min(pages - first));
            // SAFETY: the kernel checks the range, and writes one byte for each of its pages.
            if unsafe { libc::mincore(at.cast(), count * PAGE_BYTES, states.as_mut_ptr()) } != 0 {
                return Err(io::Error::last_os_error());
            }
            (0..count).filter(|index| states[*index] & 1 == 1).for_each(|index| found(first + index));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Mapping;

    #[test]
    fn covered_pages_cannot_be_read_and_present_ones_stay() {
        let memory = Mapping::anonymous(5 * PAGE_BYTES, true).expect("mapping");
        let page = |index: usize| memory.span().part(index * PAGE_BYTES, PAGE_BYTES).expect("five pages");
        page(2).copy_from(&[7]);
        let mut present = Vec::new();
        memory.span().each_present_page(|index| present.push(index)).expect("mapped");
        assert_eq!(present, [2]);
        let missing = [0, 3].map(|first| memory.span().part(first * PAGE_BYTES, 2 * PAGE_BYTES).expect("five pages"));
        EmptyFile::new().expect("memfd").cover_parts(memory.span(), &missing).expect("room");
        assert_eq!([0, 1, 2, 3, 4].map(|index| page(index).fault_in().is_ok()), [false, false, true, false, false]);
        page(0).uncover().and_then(|()| page(0).allow_writing()).expect("room");
        assert!(page(0).unshare().is_ok());
    }
}
