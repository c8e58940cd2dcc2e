//! Stores the changed pages of a private window that are evicted.

use std::sync::Arc;
use std::time::Instant;

use weft_page_io::FetchError;
use weft_page_io::page_source::{PAGE, PageSink};
use weft_page_store::{SectorBuffer, Write, checksum};
use weft_paging::PAGE_BYTES;
use weft_paging::sectors::Sector;
use weft_paging::slots::Location;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::private_pages::capacity::PrivatePages;
use crate::private_pages::page_table::PageTable;

/// Stores changed pages in temporary regions, for the window's evictor. All pages of a write arrive, or none has a slot.
pub struct PrivateSink(pub Arc<PrivatePages>);

/// A page of a write.
pub(super) struct Member {
    pub page: u64,
    checksum: u64,
    /// Where its bytes are in the content of the write.
    offset: usize,
    len: usize,
}

impl Member {
    /// Gives the page its slot, once the write has filled `sectors`.
    pub fn insert(&self, table: &mut PageTable, sectors: &[Sector]) {
        table.insert(self.page, self.checksum, Location::within(sectors, self.offset, self.len));
    }
}

/// Makes compressed pages, each given with its number, the content of `buffer`.
pub(super) fn pack<'a>(pages: impl Iterator<Item = (u64, &'a [u8])>, buffer: &mut SectorBuffer) -> Vec<Member> {
    buffer.clear();
    let push = |(page, bytes)| Member { page, checksum: checksum(bytes), offset: buffer.push(bytes), len: bytes.len() };
    let members = pages.map(push).collect();
    buffer.pad();
    members
}

impl PrivateSink {
    /// A write follows. Pages that the program drops from now on must not be found with its content.
    pub fn expect_write(&self) {
        self.0.table().begin_write();
    }

    /// Writes pages that are compressed already, each with its number.
    pub(crate) fn write_compressed(&self, pages: &[(u64, &[u8])], deadline: Instant) -> Result<(), Vec<FetchError>> {
        let mut buffer = self.0.buffer.lock_unpoisoned();
        let members = pack(pages.iter().copied(), &mut buffer);
        self.store(&[Span::of_const(buffer.bytes())], &members, deadline)
    }

    fn store(&self, contents: &[Span], members: &[Member], deadline: Instant) -> Result<(), Vec<FetchError>> {
        let mut table = self.0.table();
        table.begin_write();
        // Until the write has ended, no fetch of these pages is installed.
        members.iter().for_each(|member| table.remove(member.page));
        drop(table);
        let result = self.write_sectors(contents, deadline, |table, sectors| {
            members.iter().for_each(|member| member.insert(table, sectors));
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
    #[expect(unsafe_code, reason = "copying a page would take as long as its checksum")]
    fn write(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        let mut members = Vec::new();
        for (offset, span) in writes {
            // SAFETY: it is staging memory, which nothing writes to until this write has ended.
            for (page, content) in (offset / PAGE_BYTES..).zip(unsafe { span.bytes() }.chunks(PAGE)) {
                members.push(Member { page, checksum: checksum(content), offset: members.len() * PAGE, len: PAGE });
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
