//! Checks that a program's memory can be shared in the way that it asks for.

use weft_page_io::page_source::PAGE;
use weft_page_removal::EvictionMethod;
use weft_paging::sharing::{Mode, Terms};
use weft_sys::mapping_kind::MappingKind;
use weft_sys::memory::Span;
use weft_sys::uffd::{Features, Uffd};

use crate::error_messages::{ALLOW_USERFAULTFD, PagerError};

/// The only size of huge pages. One of 1 GiB would take a second to fetch.
const HUGE_PAGE: usize = 2 << 20;

/// The terms for `span`. Memory that is not shared has some only if it has huge pages, which a range of one member serves.
pub(crate) fn terms_of(span: Span, mode: Option<Mode>) -> Result<Option<Terms>, PagerError> {
    let kind = MappingKind::of(span).map_err(PagerError::system("examine the memory"))?;
    let bad = |detail: &str| PagerError::BadArgument { detail: detail.to_owned() };
    let page_bytes = kind.page_bytes.filter(|bytes| *bytes <= PAGE || *bytes == HUGE_PAGE);
    let page_bytes = page_bytes.ok_or_else(|| bad("all pages of the memory must have 4 KiB, or all 2 MiB"))?;
    if page_bytes == HUGE_PAGE {
        if !(span.base() as usize).is_multiple_of(HUGE_PAGE) || !span.len().is_multiple_of(HUGE_PAGE) {
            return Err(bad("the memory has huge pages, so its address and size must be multiples of 2 MiB"));
        }
        if mode == Some(Mode::Coherent) {
            return Err(bad("coherent sharing does not support huge pages; map the memory without MAP_HUGETLB"));
        }
        if Uffd::is_unavailable() {
            return Err(bad(&format!(
                "huge pages need userfaultfd; map the memory without MAP_HUGETLB, or {ALLOW_USERFAULTFD}"
            )));
        }
    }
    if mode == Some(Mode::Coherent) {
        if kind.is_shared {
            return Err(bad(
                "coherent sharing needs private memory, because a write through another mapping or a pin would be lost; map \
                 it with MAP_PRIVATE, in Python as mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)",
            ));
        }
        if kind.is_locked {
            return Err(bad("coherent sharing cannot invalidate locked pages; unlock the memory with munlock"));
        }
        check_kernel()?;
    }
    let mode = mode.or((page_bytes == HUGE_PAGE).then_some(Mode::FirstTouch));
    Ok(mode.map(|mode| Terms { mode, page_bytes: page_bytes as u64, pages: (span.len() / page_bytes) as u64 }))
}

fn check_kernel() -> Result<(), PagerError> {
    if Uffd::is_unavailable() {
        return Err(PagerError::NotSupported {
            detail: format!("coherent sharing needs userfaultfd; {ALLOW_USERFAULTFD}"),
        });
    }
    if !Uffd::supported().is_ok_and(|features| features.has(Features::WRITE_PROTECT)) {
        let detail = "coherent sharing needs write protection by userfaultfd; use Linux 5.10 or newer on x86-64, or 6.10 on ARM64";
        return Err(PagerError::NotSupported { detail: detail.to_owned() });
    }
    if EvictionMethod::of_this_machine() == EvictionMethod::Copy {
        weft_sys::reclaim::probe().map_err(PagerError::cannot_evict)?;
    }
    Ok(())
}
