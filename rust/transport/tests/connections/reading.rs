//! Reads and flushes the pages of a region as a pager does.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use weft_page_io::page_source::{PageRead, PageSink, PageSource};
use weft_page_io::{BlockingReader, FetchError};
use weft_sys::memory::Span;
use weft_transport::{ConnectOptions, Identity, RegionSink, RegionSource};

use crate::world::{borrower, grant, options, region_at, soon};

/// New connections to the lenders of a region.
pub fn reader_of(source: &dyn PageSource) -> BlockingReader {
    BlockingReader::new(source.channel()).unwrap()
}

/// Submits a read of whole pages, with its first page as its id.
pub fn submit(reader: &mut BlockingReader, page: u64, into: &mut [u8], is_optional: bool) {
    let (count, into) = (u32::try_from(into.len() / 4096).unwrap(), Span::of(into));
    reader.submit(PageRead { id: page, page, count, into, deadline: soon(), is_optional });
}

/// The region of one lender, with a connection for flushes and one for reads. Both retry until their deadlines.
pub struct Attachment {
    pub source: RegionSource,
    sink: RegionSink,
    reader: BlockingReader,
}

impl Attachment {
    pub fn at(address: SocketAddr) -> Self {
        Self::of(borrower(), address)
    }

    pub fn of(identity: Identity, address: SocketAddr) -> Self {
        Self::with(identity, address, options())
    }

    pub fn with(identity: Identity, address: SocketAddr, options: ConnectOptions) -> Self {
        let source = RegionSource::new(region_at(address, grant()), Arc::new(identity), options);
        Self { sink: source.sink(), reader: reader_of(&source), source }
    }

    /// Flushes bytes to the start of the region.
    pub fn write(&mut self, bytes: &[u8], deadline: Instant) -> Result<(), FetchError> {
        self.sink.write(&[(0, Span::of_const(bytes))], deadline).map_err(|mut errors| errors.remove(0))
    }

    /// A write, and then a read of it.
    pub fn exchange(&mut self, bytes: &[u8], deadline: Instant) -> Result<Vec<u8>, FetchError> {
        self.write(bytes, deadline)?;
        let mut back = vec![0; bytes.len().next_multiple_of(4096)];
        for (page, run) in (0..).step_by(64).zip(back.chunks_mut(64 * 4096)) {
            self.reader.read(page, Span::of(run), deadline)?;
        }
        back.truncate(bytes.len());
        Ok(back)
    }
}
