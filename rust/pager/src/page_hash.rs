//! Checksums that tell whether a page has changed. They never leave this process.

pub use weft_page_store::checksum;
use weft_sys::memory::{PAGE_BYTES, Span};

/// A checksum of a page that other threads may write to. Reading may fault, so call it without any lock that a fault
/// thread takes.
pub(crate) fn checksum_of(page: Span) -> u64 {
    let mut bytes = [0u8; PAGE_BYTES];
    page.copy_to(&mut bytes);
    checksum(&bytes)
}
