//! Frees pages only if nothing has written to them or refers to them, on kernels without `UFFDIO_MOVE`.
//!
//! `MADV_FREE` marks pages as clean. `MADV_PAGEOUT` then frees those that are still clean and have no other reference, and checks
//! both atomically. So a page stays if a thread has written to it in between, or if the kernel has pinned it.

use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{Mode, OFlags, fstat, makedev, open};
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};

use crate::hidden_features::Feature;
use crate::memory::{Mapping, PAGE_BYTES, Span};
use crate::uffd::{Features, Uffd};

/// A page that has just been faulted in may wait in a list of another CPU, where reclaim does not find it.
const PROBE_TRIES: usize = 50;

/// References to pages, in a pipe. The kernel does not reclaim a page while it is held.
#[derive(Debug)]
pub struct HeldPages {
    reader: OwnedFd,
    writer: OwnedFd,
    /// `/dev/null`, which takes pages without a copy.
    sink: Option<OwnedFd>,
}

impl HeldPages {
    /// Space for `bytes`, or for less if this user has too many large pipes.
    ///
    /// # Errors
    /// The process has too many files.
    pub fn new(bytes: usize) -> io::Result<Self> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        let _ = fcntl_setpipe_size(&writer, bytes);
        let is_null = |file: &OwnedFd| fstat(file).is_ok_and(|status| status.st_rdev == makedev(1, 3));
        let sink =
            open("/dev/null", OFlags::WRONLY | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty()).ok().filter(is_null);
        Ok(Self { reader, writer, sink })
    }

    /// Holds the first pages of `span`, as many as are readable and fit, and returns their length. Missing pages are faulted in.
    pub fn hold(&self, span: Span) -> usize {
        let vector = (&raw const span).cast::<libc::iovec>();
        // SAFETY: a span has the layout of an I/O vector, and the kernel checks its addresses and only reads them.
        let held = unsafe { libc::vmsplice(self.writer.as_raw_fd(), vector, 1, libc::SPLICE_F_NONBLOCK) };
        usize::try_from(held).unwrap_or(0)
    }

    /// Releases the pages that were held first, and copies their current content.
    ///
    /// # Errors
    /// Fewer are held than `into` has space for.
    pub fn release(&self, into: &mut [IoSliceMut<'_>]) -> io::Result<()> {
        let wanted: usize = into.iter().map(|part| part.len()).sum();
        if rustix::io::readv(&self.reader, into)? == wanted { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// Passes the page that was held first to `other`, without a moment in which it is not held.
    ///
    /// # Errors
    /// None is held, or `other` is full.
    pub fn pass_first(&self, other: &Self) -> io::Result<()> {
        splice(&self.reader, None, &other.writer, None, PAGE_BYTES, SpliceFlags::NONBLOCK)?;
        Ok(())
    }

    /// Releases all pages.
    pub fn clear(&self) {
        if let Some(sink) = &self.sink {
            let _ = splice(&self.reader, None, sink, None, i32::MAX as usize, SpliceFlags::NONBLOCK);
        }
        while rustix::io::read(&self.reader, &mut [0; PAGE_BYTES]).is_ok_and(|count| count > 0) {}
    }
}

impl Span {
    /// Lets the kernel free these pages unless they are written again. A userfaultfd reports that as a removal, and the call
    /// waits until its message is read.
    ///
    /// # Errors
    /// A page is locked, or is not private and anonymous. The pages before it may be marked.
    pub fn mark_clean(self) -> io::Result<()> {
        self.advise(libc::MADV_FREE)
    }

    /// Reclaims these pages now, as far as the kernel can.
    ///
    /// # Errors
    /// A page is locked, or the kernel is older than Linux 5.4.
    pub fn reclaim(self) -> io::Result<()> {
        self.advise(libc::MADV_PAGEOUT)
    }

    /// Whether any of these pages is locked or not mapped.
    pub fn is_locked_or_unmapped(self) -> bool {
        // SAFETY: Linux only checks the mappings for these flags.
        unsafe { libc::msync(self.base().cast(), self.len(), libc::MS_ASYNC | libc::MS_INVALIDATE) != 0 }
    }
}

/// Lets reclaim find the pages that other CPUs have just faulted in, if this kernel has NUMA and allows the call. This takes up
/// to milliseconds.
pub fn collect_new_pages() {
    let nodes = [0_i32];
    // SAFETY: no page is moved, so only the lists of each CPU are emptied.
    unsafe { libc::syscall(libc::SYS_move_pages, 0, 0, 0, nodes.as_ptr(), 0, 0) };
}

/// Checks that reclaim frees a clean page, and keeps one that is held and one that was written.
///
/// # Errors
/// What this kernel does instead, for people.
pub fn probe() -> Result<(), String> {
    static HAS_PASSED: AtomicBool = AtomicBool::new(false);
    if HAS_PASSED.load(Ordering::Relaxed) {
        return Ok(());
    }
    let mut outcomes = (0..PROBE_TRIES).map(|_| try_reclaim());
    match outcomes.find(|stayed| !matches!(stayed, Ok([true, true, true]))) {
        Some(Ok([false, true, true])) if !Feature::Reclaim.is_hidden() => {
            HAS_PASSED.store(true, Ordering::Relaxed);
            Ok(())
        }
        Some(Ok(_)) => {
            Err("this kernel reclaims pages that are pinned for I/O, so writes to them could be lost".into())
        }
        Some(Err(error)) => Err(format!("this kernel refuses MADV_FREE, MADV_PAGEOUT or vmsplice ({error})")),
        None => Err("this kernel does not reclaim pages on request (MADV_PAGEOUT)".into()),
    }
}

/// Whether a clean, a held and a written page stay.
fn try_reclaim() -> io::Result<[bool; 3]> {
    let (memory, held) = (Mapping::missing(3 * PAGE_BYTES, true)?, HeldPages::new(PAGE_BYTES)?);
    let pages = [0, 1, 2].map(|index| memory.span().part(index * PAGE_BYTES, PAGE_BYTES).expect("three pages"));
    pages.iter().for_each(|page| page.copy_from(&[1]));
    if held.hold(pages[1]) == 0 {
        return Err(io::Error::last_os_error());
    }
    memory.span().mark_clean()?;
    pages[2].mark_dirty()?;
    memory.span().reclaim()?;
    Ok(pages.map(|page| first_byte(page) == 1))
}

/// Whether a page that is write-protected while the kernel refers to it stays the same page. From Linux 5.9 to 5.18, the next
/// write copies it, and later writes through a pin go to a page that the program no longer has.
pub fn protection_keeps_pins() -> bool {
    keeps_pins(|page| {
        let uffd = Uffd::open(Features::WRITE_PROTECT)?;
        uffd.register(page, true)?;
        let protect =
            |on| uffd.protect(page.base() as u64, PAGE_BYTES, on).map_err(|_| io::ErrorKind::Unsupported.into());
        [true, false].into_iter().try_for_each(protect)
    })
}

/// The same for a page that loses its permissions, and gets them back.
pub fn hiding_keeps_pins() -> bool {
    keeps_pins(|page| page.forbid().and_then(|()| page.allow_writing()))
}

fn keeps_pins(change: impl FnOnce(Span) -> io::Result<()>) -> bool {
    let probe = || -> io::Result<bool> {
        let memory = Mapping::missing(PAGE_BYTES, true)?;
        let (page, held) = (memory.span(), HeldPages::new(PAGE_BYTES)?);
        page.copy_from(&[1]);
        held.hold(page);
        change(page)?;
        page.copy_from(&[2]);
        let mut first = [0];
        held.release(&mut [IoSliceMut::new(&mut first)]).map(|()| first == [2])
    };
    !Feature::Protect.is_hidden() && probe().unwrap_or(false)
}

fn first_byte(page: Span) -> u8 {
    let mut byte = [0];
    page.copy_to(&mut byte);
    byte[0]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_reclaims_only_pages_that_are_not_in_use() {
        assert_eq!(probe().is_ok(), !Feature::Reclaim.is_hidden(), "{:?}", probe());
    }

    #[test]
    fn released_pages_have_their_latest_content() {
        let (memory, held) = (Mapping::anonymous(2 * PAGE_BYTES, true).expect("mapping"), HeldPages::new(1 << 16));
        let (held, mut content) = (held.expect("pipe"), [0; PAGE_BYTES]);
        memory.span().part(PAGE_BYTES, PAGE_BYTES).expect("two pages").forbid().expect("it is ours");
        memory.span().copy_from(&[1]);
        assert_eq!(held.hold(memory.span()), PAGE_BYTES);
        memory.span().copy_from(&[2]);
        held.release(&mut [IoSliceMut::new(&mut content)]).expect("one page is held");
        assert_eq!(content[0], 2);
        assert!(held.release(&mut [IoSliceMut::new(&mut content)]).is_err());
    }
}
