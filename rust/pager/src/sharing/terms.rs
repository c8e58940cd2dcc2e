//! Checks that a program's memory can be shared in the way that it asks for, and prepares it.

use weft_page_io::page_source::PAGE;
use weft_page_removal::EvictionMethod;
use weft_paging::sharing::{Mode, Terms};
use weft_sys::mapping_kind::MappingKind;
use weft_sys::memory::Span;
use weft_sys::pagemap::Pagemap;
use weft_sys::protection::Backing;
use weft_sys::shared_mappings::OtherWriter;
use weft_sys::uffd::Uffd;

use crate::error_messages::{ALLOW_USERFAULTFD, OTHER_MODES, PagerError};
use crate::setup::needs_signals;

/// The only size of huge pages. One of 1 GiB would take a second to fetch.
const HUGE_PAGE: usize = 2 << 20;

/// Makes memory fit for a coherent range, before its resident pages are listed. Anonymous `MAP_SHARED` memory becomes private,
/// because a shared page cannot be invalidated. No thread may write to it meanwhile.
///
/// # Errors
/// This memory or kernel cannot be shared in that way. The memory is unchanged then.
pub fn prepare_memory(span: Span, mode: Option<Mode>) -> Result<(), PagerError> {
    let is_whole = (span.base() as usize).is_multiple_of(PAGE) && span.len().is_multiple_of(PAGE);
    if mode != Some(Mode::Coherent) || !is_whole {
        return Ok(());
    }
    let kind = kind_of(span)?;
    check_coherent(kind)?;
    if !kind.is_shared {
        return Ok(());
    }
    let (what, remedy) = match span.other_writer().map_err(PagerError::system("examine the memory"))? {
        None => {
            let made =
                Pagemap::open().and_then(|pagemap| span.clear_marks(&pagemap)).and_then(|()| span.make_private());
            return made.map_err(PagerError::system("make the memory private"));
        }
        Some(OtherWriter::File) => ("is a shared file or segment".to_owned(), "map anonymous memory"),
        Some(OtherWriter::Process(id)) => {
            (format!("is shared with process {id}"), "map it after the fork, or with MAP_PRIVATE")
        }
        Some(OtherWriter::Pin) => {
            ("is shared, and may be registered with a device".to_owned(), "map it with MAP_PRIVATE")
        }
    };
    Err(incoherent(&format!("the memory {what}, whose writes the other nodes would miss; {remedy}")))
}

/// The terms for `span`. Memory that is not shared has some only if it has huge pages, which a range of one member serves.
pub(crate) fn terms_of(span: Span, mode: Option<Mode>) -> Result<Option<Terms>, PagerError> {
    let kind = kind_of(span)?;
    if mode == Some(Mode::Coherent) {
        check_coherent(kind)?;
        if kind.is_shared {
            return Err(incoherent("coherent sharing needs private memory; map it with MAP_PRIVATE"));
        }
    }
    let bad = |detail: &str| PagerError::BadArgument { detail: detail.to_owned() };
    let page_bytes = kind.page_bytes.filter(|bytes| *bytes <= PAGE || *bytes == HUGE_PAGE);
    let page_bytes = page_bytes.ok_or_else(|| bad("all pages of the memory must have 4 KiB, or all 2 MiB"))?;
    if page_bytes == HUGE_PAGE {
        if !(span.base() as usize).is_multiple_of(HUGE_PAGE) || !span.len().is_multiple_of(HUGE_PAGE) {
            return Err(bad("the memory has huge pages, so its address and size must be multiples of 2 MiB"));
        }
        if Uffd::is_unavailable() {
            return Err(bad(&format!(
                "huge pages need userfaultfd; map the memory without MAP_HUGETLB, or {ALLOW_USERFAULTFD}"
            )));
        }
    }
    let mode = mode.or((page_bytes == HUGE_PAGE).then_some(Mode::FirstTouch));
    Ok(mode.map(|mode| Terms { mode, page_bytes: page_bytes as u64, pages: (span.len() / page_bytes) as u64 }))
}

/// The error for a program or its memory that coherent sharing cannot serve. `reason` ends with a remedy.
pub(super) fn incoherent(reason: &str) -> PagerError {
    PagerError::BadArgument { detail: format!("{reason}, or {OTHER_MODES}") }
}

fn kind_of(span: Span) -> Result<MappingKind, PagerError> {
    MappingKind::of(span).map_err(PagerError::system("examine the memory"))
}

fn check_coherent(kind: MappingKind) -> Result<(), PagerError> {
    if kind.page_bytes == Some(HUGE_PAGE) {
        return Err(incoherent("coherent sharing does not support huge pages; map the memory without MAP_HUGETLB"));
    }
    if kind.is_locked {
        return Err(incoherent("coherent sharing cannot invalidate locked pages; unlock the memory with munlock"));
    }
    let unsupported = |reason| PagerError::NotSupported { detail: format!("{reason}, or {OTHER_MODES}") };
    if needs_signals(true) {
        Backing::probe_private().map_err(|_| {
            unsupported(format!(
                "coherent sharing without userfaultfd needs to write to /proc/self/mem, which this kernel restricts; {ALLOW_USERFAULTFD}"
            ))
        })?;
    }
    if EvictionMethod::of_this_machine() != EvictionMethod::Move {
        weft_sys::reclaim::probe().map_err(|cause| {
            unsupported(format!(
                "coherent pages cannot be invalidated: {cause}; use Linux 5.10 or newer, with its updates"
            ))
        })?;
    }
    Ok(())
}
