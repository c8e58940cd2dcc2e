//! Packs pages into sectors, and writes those to temporary regions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use weft_page_io::FetchError;
use weft_paging::PAGE_BYTES;
use weft_paging::sectors::Sector;
use weft_sys::memory::{PAGE_BYTES as PAGE, Span};

use crate::regions::{RegionWriter, Regions};

/// Pages, compressed or not, none of which crosses a sector boundary. A lender knows nothing of this: it stores 4 KiB as for any page.
#[derive(Default)]
pub struct SectorBuffer(Vec<u8>);

impl SectorBuffer {
    /// It grows beyond so many sectors if it must.
    pub fn with_capacity(sectors: usize) -> Self {
        Self(Vec::with_capacity(sectors * PAGE))
    }

    /// Where the next page of `len` bytes would begin.
    pub fn next_offset(&self, len: usize) -> usize {
        let end = self.0.len();
        if end % PAGE + len > PAGE { end.next_multiple_of(PAGE) } else { end }
    }

    /// Appends a page, and returns its offset.
    pub fn push(&mut self, content: &[u8]) -> usize {
        let offset = self.next_offset(content.len());
        self.0.resize(offset, 0);
        self.0.extend_from_slice(content);
        offset
    }

    /// Fills the last sector with zeros.
    pub fn pad(&mut self) {
        self.0.resize(self.0.len().next_multiple_of(PAGE), 0);
    }

    /// The content.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Removes all pages, and keeps the memory.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// Content, each part with its offset in a region.
type Parts = Vec<(u64, Span)>;

/// Content with its destinations. It needs no [`Regions`] any more, so any thread can perform it.
#[derive(Default)]
pub struct Write(BTreeMap<usize, (Arc<dyn RegionWriter>, Parts)>);

impl Write {
    /// Allocates a sector for each page of `contents`, which must outlive the write. The caller has a reference to each, and
    /// releases it afterwards. `None` if too few are free.
    pub fn add(&mut self, contents: &[Span], regions: &mut Regions, thread: usize) -> Option<Vec<Sector>> {
        let sectors = regions.sectors.allocate(contents.iter().map(|content| content.len() / PAGE).sum())?;
        let addresses: Vec<_> = sectors.iter().map(|sector| regions.sectors.locate(*sector)).collect();
        let mut rest = &addresses[..];
        for content in contents {
            let own = rest.split_off(..content.len() / PAGE).expect("they were counted");
            let mut offset = 0;
            for run in own.chunk_by(|one, next| (one.0, one.1 + 1) == *next) {
                let (region, page) = run[0];
                let new = || (Arc::clone(&regions.get(region).writers[thread]), Vec::new());
                let part = content.part(offset, run.len() * PAGE).expect("a page for each sector");
                self.0.entry(region).or_insert_with(new).1.push((page * PAGE_BYTES, part));
                offset += part.len();
            }
        }
        Some(sectors)
    }

    /// Writes what has not arrived yet, with a new `deadline` for each region.
    ///
    /// # Errors
    /// The first region that fails, with its lenders' errors.
    pub fn perform(&mut self, deadline: impl Fn() -> Instant) -> Result<(), (usize, Vec<FetchError>)> {
        while let Some(region) = self.0.first_entry() {
            let (writer, parts) = region.get();
            writer.write(parts, deadline()).map_err(|errors| (*region.key(), errors))?;
            region.remove();
        }
        Ok(())
    }
}
