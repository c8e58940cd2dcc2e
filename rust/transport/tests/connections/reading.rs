//! Reads the pages of a region as a pager does.

use weft_pager::BlockingReader;
use weft_pager::page_source::{PageRead, PageSource};
use weft_sys::memory::Span;

use crate::world::soon;

/// New connections to the lenders of a region.
pub fn reader_of(source: &dyn PageSource) -> BlockingReader {
    BlockingReader::new(source.channel()).unwrap()
}

/// Submits a read of whole pages, with its first page as its id.
pub fn submit(reader: &mut BlockingReader, page: u64, into: &mut [u8], is_optional: bool) {
    let (count, into) = (u32::try_from(into.len() / 4096).unwrap(), Span::of(into));
    reader.submit(PageRead { id: page, page, count, into, deadline: soon(), is_optional });
}
