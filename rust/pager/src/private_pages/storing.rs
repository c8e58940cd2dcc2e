//! Stores the changed pages of a private window that are evicted.

use std::sync::Arc;
use std::time::Instant;

use weft_page_io::FetchError;
use weft_page_io::codec::decompress_own;
use weft_page_io::page_source::{PAGE, PageSink};
use weft_page_store::{Write, checksum};
use weft_paging::PAGE_BYTES;
use weft_paging::sectors::Sector;
use weft_paging::slots::Location;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::page_hash::checksum_of;
use crate::private_pages::capacity::PrivatePages;
use crate::private_pages::page_table::PageTable;

/// Stores changed pages in temporary regions, for the window's evictor. All pages of a write arrive, or none has a slot.
pub struct PrivateSink(pub Arc<PrivatePages>);

/// A page of a write.
struct Member {
    page: u64,
    checksum: u64,
    /// Where its bytes are in the content of the write.
    offset: usize,
    len: usize,
}

impl PrivateSink {
    /// A write follows. Pages that the program drops from now on must not be found with its content.
    pub fn expect_write(&self) {
        self.0.table().begin_write();
    }

    /// Writes pages that are compressed already, each with its number.
    pub(crate) fn write_compressed(&self, pages: &[(u64, &[u8])], deadline: Instant) -> Result<(), Vec<FetchError>> {
        let (mut buffer, mut content) = (self.0.buffer.lock_unpoisoned(), [0; PAGE]);
        buffer.clear();
        let mut members = Vec::new();
        for &(page, bytes) in pages {
            decompress_own(bytes, &mut content);
            members.push(Member { page, checksum: checksum(&content), offset: buffer.push(bytes), len: bytes.len() });
        }
        buffer.pad();
        self.store(&[Span::of_const(buffer.bytes())], &members, deadline)
    }

    fn store(&self, contents: &[Span], members: &[Member], deadline: Instant) -> Result<(), Vec<FetchError>> {
        let mut table = self.0.table();
        table.begin_write();
        // Until the write has ended, no fetch of these pages is installed.
        members.iter().for_each(|member| table.remove(member.page));
        drop(table);
        let result = self.write_sectors(contents, deadline, |table, sectors| {
            for &Member { page, checksum, offset, len } in members {
                table.insert(page, checksum, Location::within(sectors, offset, len));
            }
        });
        self.0.table().end_write();
        result
    }

    /// Writes `contents` to free sectors. If all of it arrives, `record` takes references to those that it wants to keep.
    pub(super) fn write_sectors(
        &self,
        contents: &[Span],
        deadline: Instant,
        record: impl FnOnce(&mut PageTable, &[Sector]),
    ) -> Result<(), Vec<FetchError>> {
        let mut write = Write::default();
        let Some(sectors) = write.add(contents, &mut self.0.table().regions, 0) else {
            let detail = "the remote memory of this window is full".to_owned();
            return Err(vec![FetchError { node: "here".to_owned(), code: "internal", detail, temporary: true }]);
        };
        let result = write.perform(|| deadline).map_err(|(_, errors)| errors);
        let mut table = self.0.table();
        if result.is_ok() {
            record(&mut table, &sectors);
        }
        sectors.into_iter().for_each(|sector| table.regions.sectors.release(sector));
        result
    }
}

impl PageSink for PrivateSink {
    /// The content must not change meanwhile.
    fn write(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        let mut members = Vec::new();
        for (offset, span) in writes {
            for index in 0..span.len() / PAGE {
                let page = offset / PAGE_BYTES + index as u64;
                let checksum = checksum_of(span.part(index * PAGE, PAGE).expect("whole pages"));
                members.push(Member { page, checksum, offset: members.len() * PAGE, len: PAGE });
            }
        }
        self.store(&writes.iter().map(|(_, span)| *span).collect::<Vec<_>>(), &members, deadline)
    }

    fn write_unflushed(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.write(writes, deadline)
    }

    fn commit(&mut self, _deadline: Instant) -> Result<(), Vec<FetchError>> {
        Ok(())
    }
}
