//! Writes to the home nodes of an exclusive window, past its memory.

use std::sync::Arc;
use std::time::Instant;

use weft_page_io::FetchError;
use weft_page_io::page_source::PageSink;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::calls::pager::Pager;

/// Stores pages at the home nodes of this window, which must be exclusive and have no other use: those of a private window,
/// or of a file. The program learns from this window, as from any other, which home nodes refuse pages.
pub struct TemporaryRegionSink(pub Arc<Pager>);

impl PageSink for TemporaryRegionSink {
    fn write(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        let mut sink = self.0.sink.lock_unpoisoned();
        let written = sink.as_mut().expect("an exclusive window has a sink").writer().write(writes, deadline);
        written.inspect_err(|errors| self.0.target.refusing().note(errors))
    }

    fn write_unflushed(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.write(writes, deadline)
    }

    fn commit(&mut self, deadline: Instant) -> Result<(), Vec<FetchError>> {
        let mut sink = self.0.sink.lock_unpoisoned();
        let committed = sink.as_mut().expect("an exclusive window has a sink").writer().commit(deadline);
        committed.inspect_err(|errors| self.0.target.refusing().note(errors))
    }
}
