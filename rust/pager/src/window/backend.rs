//! How a window learns of faults and changes its pages: with a userfaultfd, or by signals where there is none.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use rangemap::RangeSet;
use weft_sys::memory::{OwnMemory, PAGE_BYTES, Span};
use weft_sys::pagemap::Pagemap;
use weft_sys::protection::Backing;
use weft_sys::uffd::{Features, Uffd};

use crate::announcer::Announcer;
use crate::error_messages::PagerError;
use crate::page_operations::{Installer, SameProcess};
use crate::residency::protected_pages::ProtectedPages;

/// Copies resident pages by address. A page that cannot be read is an error, and not a signal.
pub(crate) type PageReader = Box<dyn Fn(u64, &mut [u8]) -> io::Result<()> + Send + Sync>;

pub(crate) enum Backend {
    Userfaultfd { uffd: Arc<Uffd>, installer: SameProcess, pagemap: Arc<Pagemap> },
    Signals(Arc<ProtectedPages>),
}

impl Backend {
    pub fn userfaultfd(uffd: Uffd) -> Result<Self, PagerError> {
        let (uffd, pagemap) = (Arc::new(uffd), Arc::new(Pagemap::open().map_err(PagerError::page_map)?));
        Ok(Self::Userfaultfd { installer: SameProcess::new(Arc::clone(&uffd)), uffd, pagemap })
    }

    /// Serves `parts` of an empty `span` that the pager has mapped.
    pub fn signals(
        span: Span,
        parts: &[Span],
        is_writable: bool,
        announcer: Arc<Announcer>,
    ) -> Result<Self, PagerError> {
        let backing = Backing::replace(span, parts).map_err(PagerError::system("map the window"))?;
        let pages = ProtectedPages::new(span, parts, backing, RangeSet::new(), is_writable, announcer);
        Ok(Self::Signals(Arc::new(pages.map_err(PagerError::system("register the window"))?)))
    }

    /// Serves the program's own memory, whose resident pages keep their content.
    pub fn signals_in_place(span: Span, is_coherent: bool, announcer: Arc<Announcer>) -> Result<Self, PagerError> {
        let (start, mut resident) = (span.base() as u64, RangeSet::new());
        Pagemap::open()
            .and_then(|pagemap| {
                pagemap.resident(start, start + span.len() as u64, |from, to| resident.insert(from..to))
            })
            .map_err(PagerError::page_map)?;
        let backing = Backing::in_place(span).map_err(PagerError::unprotectable)?;
        if !backing.is_private() {
            // Shared memory also has pages that this process has not mapped yet.
            let address_of = |index: usize| start + (index * PAGE_BYTES) as u64;
            span.each_page_in_memory(|index| resident.insert(address_of(index)..address_of(index + 1)))
                .map_err(PagerError::system("scan the memory for resident pages"))?;
        }
        let pages = ProtectedPages::new(span, &[span], backing, resident, true, announcer)
            .map_err(PagerError::unprotectable)?;
        Ok(Self::Signals(Arc::new(if is_coherent { pages.coherent() } else { pages })))
    }

    /// Makes the missing pages of a range fault.
    pub fn register(&self, span: Span) -> io::Result<()> {
        match self {
            Self::Userfaultfd { uffd, .. } => uffd.register(span, uffd.features().has(Features::WRITE_PROTECT))?,
            Self::Signals(pages) => pages.register(span),
        }
        Ok(())
    }

    pub fn installer(&self) -> &dyn Installer {
        match self {
            Self::Userfaultfd { installer, .. } => installer,
            Self::Signals(pages) => pages.as_ref(),
        }
    }

    /// Whether [`Installer::poison`] works.
    pub fn can_poison(&self) -> bool {
        !matches!(self, Self::Userfaultfd { uffd, .. } if !uffd.features().has(Features::POISON))
    }

    /// Whether a system call waits for a missing page, instead of failing with `EFAULT`.
    pub fn serves_system_calls(&self) -> bool {
        matches!(self, Self::Userfaultfd { uffd, .. } if uffd.kernel_faults())
    }

    /// Calls `found` with each run of resident pages in `start..end`. Lost pages may be among them.
    pub fn resident(&self, start: u64, end: u64, mut found: impl FnMut(u64, u64)) -> io::Result<()> {
        match self {
            Self::Userfaultfd { pagemap, .. } => pagemap.resident(start, end, found)?,
            Self::Signals(pages) => pages.resident(start..end).into_iter().for_each(|run| found(run.start, run.end)),
        }
        Ok(())
    }

    /// Makes pages missing. Only a userfaultfd reports that as an event.
    pub fn discard(&self, span: Span) -> io::Result<()> {
        match self {
            Self::Userfaultfd { .. } => span.discard(),
            Self::Signals(pages) => pages.discard(span),
        }
    }

    /// Makes later writes to the window's `parts` raise SIGSEGV.
    pub fn make_read_only(&self, mut parts: impl Iterator<Item = Span>) -> io::Result<()> {
        match self {
            Self::Userfaultfd { .. } => parts.try_for_each(Span::make_read_only),
            Self::Signals(pages) => pages.make_read_only(),
        }
    }

    pub fn reader(&self) -> io::Result<PageReader> {
        if let Self::Signals(pages) = self {
            let pages = Arc::clone(pages);
            return Ok(Box::new(move |address, into| pages.read(address, into)));
        }
        let memory = OwnMemory::open()?;
        Ok(Box::new(move |address, into| memory.read(address, into)))
    }
}

/// It is readable while faults wait to be read.
impl AsFd for Backend {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Userfaultfd { uffd, .. } => uffd.as_fd(),
            Self::Signals(pages) => pages.as_fd(),
        }
    }
}
