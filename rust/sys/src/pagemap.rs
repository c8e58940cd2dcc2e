//! Reports which pages of this process are present, and which were written since they were last write-protected. The latter needs
//! `PAGEMAP_SCAN` (Linux 6.7). See `Documentation/admin-guide/mm/pagemap.rst`.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::FileExt;

use crate::hidden_features::Feature;
use crate::memory::PAGE_BYTES;

const PATH: &str = "/proc/self/pagemap";
/// Most runs of pages reported by one call; the list takes sixteen kilobytes of stack.
const REGIONS_MAX: usize = 512;
/// Most entries that one call reads from the file, which take as much.
const ENTRIES_MAX: usize = 2048;

const PAGE_IS_WPALLOWED: u64 = 1 << 0;
const PAGE_IS_WRITTEN: u64 = 1 << 1;
const PAGE_IS_PRESENT: u64 = 1 << 3;
const PAGE_IS_SWAPPED: u64 = 1 << 4;
const PAGE_IS_PFNZERO: u64 = 1 << 5;

/// `PM_PRESENT | PM_MMAP_EXCLUSIVE`, in an entry that is read from the file.
const PM_PRESENT_EXCLUSIVE: u64 = PM_PRESENT | 1 << 56;
const PM_PRESENT: u64 = 1 << 63;
const PM_SWAPPED: u64 = 1 << 62;
const PM_SCAN_WP_MATCHING: u64 = 1 << 0;
const PM_SCAN_CHECK_WPASYNC: u64 = 1 << 1;

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct PageRegion {
    start: u64,
    end: u64,
    categories: u64,
}

/// `struct pm_scan_arg`.
#[repr(C)]
#[derive(Default)]
struct ScanArgument {
    size: u64,
    flags: u64,
    start: u64,
    end: u64,
    walk_end: u64,
    vec: u64,
    vec_len: u64,
    max_pages: u64,
    category_inverted: u64,
    category_mask: u64,
    category_anyof_mask: u64,
    return_mask: u64,
}

/// `_IOWR('f', 16, struct pm_scan_arg)`.
const PAGEMAP_SCAN: libc::c_ulong = (3 << 30) | ((size_of::<ScanArgument>() as libc::c_ulong) << 16) | 0x6610;

/// Reads this process's page tables.
#[derive(Debug)]
pub struct Pagemap {
    file: File,
    can_scan: bool,
}

impl Pagemap {
    /// Opens the page map of this process.
    ///
    /// # Errors
    /// `/proc` is not mounted.
    pub fn open() -> io::Result<Self> {
        Ok(Self::of(crate::granted_files::PAGEMAP.or(|| File::open(PATH))?))
    }

    /// As [`open`](Self::open), for a thread that has no [granted files](crate::granted_files).
    pub(crate) fn open_directly() -> io::Result<Self> {
        File::open(PATH).map(Self::of)
    }

    /// The page map behind an open file, which may be that of another process.
    pub fn of(file: File) -> Self {
        let mut argument = ScanArgument { size: size_of::<ScanArgument>() as u64, ..ScanArgument::default() };
        // SAFETY: an empty range without a result vector; the kernel only writes `walk_end` of a live struct.
        let is_supported = unsafe { libc::ioctl(file.as_raw_fd(), PAGEMAP_SCAN, &raw mut argument) == 0 };
        Self { file, can_scan: is_supported && !Feature::Scan.is_hidden() }
    }

    /// Which of the 64 pages from `start` on are present, in memory that a userfaultfd watches for writes, as bits.
    ///
    /// # Errors
    /// The kernel's.
    pub fn watched(&self, start: u64) -> io::Result<u64> {
        let (page, mut bits) = (PAGE_BYTES as u64, 0);
        let mask = PAGE_IS_WPALLOWED | PAGE_IS_PRESENT;
        let argument = ScanArgument { category_mask: mask, return_mask: mask, ..ScanArgument::default() };
        self.scan(argument, start, start + 64 * page, |from, to| {
            bits |= u64::MAX >> (64 - (to - from) / page) << ((from - start) / page);
        })?;
        Ok(bits)
    }

    /// Which of the 64 pages from `start` on a touch would not miss, as bits.
    ///
    /// # Errors
    /// The kernel's.
    pub fn resident_bits(&self, start: u64) -> io::Result<u64> {
        let (page, mut bits) = (PAGE_BYTES as u64, 0);
        self.resident(start, start + 64 * page, |from, to| {
            bits |= u64::MAX >> (64 - (to - from) / page) << ((from - start) / page);
        })?;
        Ok(bits)
    }

    /// Which of the 64 pages from `start` on are present and mapped by no other process, as bits.
    ///
    /// # Errors
    /// The kernel's.
    pub fn exclusive(&self, start: u64) -> io::Result<u64> {
        self.matching(start, PM_PRESENT_EXCLUSIVE)
    }

    /// Which of the 64 pages from `start` on are present and not known to be exclusive, as bits.
    ///
    /// # Errors
    /// The kernel's.
    pub fn shared(&self, start: u64) -> io::Result<u64> {
        self.matching(start, PM_PRESENT)
    }

    fn matching(&self, start: u64, flags: u64) -> io::Result<u64> {
        let mut entries = [[0; 8]; 64];
        self.file.read_exact_at(entries.as_flattened_mut(), start / PAGE_BYTES as u64 * 8)?;
        let matches = |entry| u64::from_ne_bytes(entry) & PM_PRESENT_EXCLUSIVE == flags;
        Ok(entries.into_iter().rev().fold(0, |bits, entry| bits << 1 | u64::from(matches(entry))))
    }

    /// Whether this kernel supports `PAGEMAP_SCAN`.
    pub fn can_scan(&self) -> bool {
        self.can_scan
    }

    /// Calls `found(start, end)` for every run of pages in `start..end` that was written since it was last protected,
    /// and atomically protects it again, so that the next scan finds later writes. The range must be registered for
    /// asynchronous write protection. Missing pages do not count, nor does the shared page of zeros, protected or not,
    /// because it was never written. Poisoned pages may be reported.
    ///
    /// # Errors
    /// `EPERM` if the range is not registered this way. Pages found before the error have been reported and protected.
    pub fn take_written(&self, start: u64, end: u64, found: impl FnMut(u64, u64)) -> io::Result<()> {
        let argument = ScanArgument { flags: PM_SCAN_WP_MATCHING | PM_SCAN_CHECK_WPASYNC, ..written() };
        self.scan(argument, start, end, found)
    }

    /// As [`Pagemap::take_written`], but leaves the pages unprotected, so they are found again.
    ///
    /// # Errors
    /// As there.
    pub fn written(&self, start: u64, end: u64, found: impl FnMut(u64, u64)) -> io::Result<()> {
        self.scan(ScanArgument { flags: PM_SCAN_CHECK_WPASYNC, ..written() }, start, end, found)
    }

    /// Calls `found(start, end)` for every run of pages that a touch would not miss: in memory, swapped out, or
    /// poisoned.
    ///
    /// # Errors
    /// Any error of the scan.
    pub fn resident(&self, start: u64, end: u64, found: impl FnMut(u64, u64)) -> io::Result<()> {
        if !self.can_scan {
            return self.read_resident(start, end, found);
        }
        let argument = ScanArgument {
            category_anyof_mask: PAGE_IS_PRESENT | PAGE_IS_SWAPPED,
            return_mask: PAGE_IS_PRESENT | PAGE_IS_SWAPPED,
            ..ScanArgument::default()
        };
        self.scan(argument, start, end, found)
    }

    /// As [`resident`](Self::resident), from the entries of the file.
    fn read_resident(&self, start: u64, end: u64, mut found: impl FnMut(u64, u64)) -> io::Result<()> {
        let (page, mut entries, mut run_start) = (PAGE_BYTES as u64, [[0; 8]; ENTRIES_MAX], None);
        for first in (start..end).step_by(ENTRIES_MAX * PAGE_BYTES) {
            let entries = &mut entries[..ENTRIES_MAX.min((end - first).div_ceil(page) as usize)];
            self.file.read_exact_at(entries.as_flattened_mut(), first / page * 8)?;
            for (address, entry) in (first..).step_by(PAGE_BYTES).zip(entries) {
                if u64::from_ne_bytes(*entry) & (PM_PRESENT | PM_SWAPPED) != 0 {
                    run_start.get_or_insert(address);
                } else if let Some(from) = run_start.take() {
                    found(from, address);
                }
            }
        }
        run_start.into_iter().for_each(|from| found(from, end));
        Ok(())
    }

    fn scan(
        &self,
        mut argument: ScanArgument,
        start: u64,
        end: u64,
        mut found: impl FnMut(u64, u64),
    ) -> io::Result<()> {
        if !self.can_scan {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let mut regions = [PageRegion::default(); REGIONS_MAX];
        argument.size = size_of::<ScanArgument>() as u64;
        argument.start = start;
        argument.end = end;
        argument.vec_len = REGIONS_MAX as u64;
        while argument.start < end {
            argument.vec = regions.as_mut_ptr() as u64;
            // SAFETY: the argument and the vector it points to are live for the call and of the stated length; the
            // kernel writes at most `vec_len` regions. The scan only reads page tables and sets protection bits.
            let count = unsafe { libc::ioctl(self.file.as_raw_fd(), PAGEMAP_SCAN, &raw mut argument) };
            if count < 0 {
                let error = io::Error::last_os_error();
                if error.kind() == io::ErrorKind::Interrupted {
                    continue;
                }
                return Err(error);
            }
            for region in &regions[..usize::try_from(count).expect("not negative")] {
                found(region.start, region.end);
            }
            // The walk ends early if the vector is full; without progress this would loop for ever.
            if argument.walk_end <= argument.start {
                return Err(io::Error::other("the page map scan made no progress"));
            }
            argument.start = argument.walk_end;
        }
        Ok(())
    }
}

impl AsFd for Pagemap {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Matches written pages. "Written" alone would also match empty entries on the kernel's fast path, so a page must also
/// be in memory or swapped out, and must not be the shared page of zeros.
fn written() -> ScanArgument {
    ScanArgument {
        category_inverted: PAGE_IS_PFNZERO,
        category_mask: PAGE_IS_WRITTEN | PAGE_IS_PFNZERO,
        category_anyof_mask: PAGE_IS_PRESENT | PAGE_IS_SWAPPED,
        return_mask: PAGE_IS_WRITTEN,
        ..ScanArgument::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Mapping;
    use crate::uffd::Features;

    fn runs(mapping: &Mapping, scan: impl FnOnce(u64, u64, &mut Vec<(u64, u64)>)) -> Vec<(u64, u64)> {
        let base = mapping.base() as u64;
        let mut found = Vec::new();
        scan(base, base + mapping.len() as u64, &mut found);
        found
            .iter()
            .map(|(start, end)| ((start - base) / PAGE_BYTES as u64, (end - base) / PAGE_BYTES as u64))
            .collect()
    }

    #[test]
    fn scan_number_matches_the_kernel_header() {
        assert_eq!(PAGEMAP_SCAN, 0xC060_6610);
    }

    #[test]
    fn entries_of_the_file_show_the_resident_runs() {
        let (pagemap, last) = (Pagemap::open().expect("pagemap"), ENTRIES_MAX + 2);
        let memory = Mapping::anonymous((last + 1) * PAGE_BYTES, true).expect("mapping");
        memory.span().keep_small().expect("advice");
        for index in [3, last - 3, last - 2, last] {
            memory.span().part(index * PAGE_BYTES, 1).expect("inside").copy_from(&[1]);
        }
        let read = |start, end, found: &mut Vec<(u64, u64)>| {
            pagemap.read_resident(start, end, |start, end| found.push((start, end))).expect("read");
        };
        let last = last as u64;
        assert_eq!(runs(&memory, read), [(3, 4), (last - 3, last - 1), (last, last + 1)]);
    }

    #[test]
    fn written_pages_are_reported_once() {
        let wanted = Features::WRITE_PROTECT.with(Features::WRITE_PROTECT_ASYNC);
        let Some(uffd) = crate::skipped_tests::with_features(wanted) else { return };
        let pagemap = Pagemap::open().expect("pagemap");
        let window = Mapping::anonymous(16 * PAGE_BYTES, true).expect("window");
        let source = Mapping::anonymous(16 * PAGE_BYTES, true).expect("source");
        uffd.register(window.span(), true).expect("register");
        let page = |index: usize| window.span().part(index * PAGE_BYTES, PAGE_BYTES).expect("page");
        let address = |index: usize| page(index).base() as u64;
        uffd.copy(address(0), source.span().part(0, 4 * PAGE_BYTES).expect("part"), true).expect("protected copy");
        uffd.zero(address(6), 2 * PAGE_BYTES).expect("zero pages");
        uffd.copy(address(10), page_of(&source), false).expect("copy that counts as written");
        page(1).copy_from(&[1]);
        page(7).copy_from(&[1]);

        let take = |start, end, found: &mut Vec<(u64, u64)>| {
            pagemap.take_written(start, end, |start, end| found.push((start, end))).expect("scan");
        };
        assert_eq!(runs(&window, take), [(1, 2), (7, 8), (10, 11)]);
        assert_eq!(runs(&window, take), []);
        page(2).copy_from(&[1]);
        page(6).copy_from(&[1]);
        assert_eq!(runs(&window, take), [(2, 3), (6, 7)]);
        let resident = |start, end, found: &mut Vec<(u64, u64)>| {
            pagemap.resident(start, end, |start, end| found.push((start, end))).expect("scan");
        };
        assert_eq!(runs(&window, resident), [(0, 4), (6, 8), (10, 11)]);
    }

    fn page_of(mapping: &Mapping) -> crate::memory::Span {
        mapping.span().part(0, PAGE_BYTES).expect("page")
    }
}
