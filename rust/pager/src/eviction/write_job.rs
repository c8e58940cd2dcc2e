//! The write-back of one batch, as a job for the writer thread.

use std::time::Duration;

use weft_page_io::FetchError;
use weft_sys::clock;
use weft_sys::memory::Span;

use crate::eviction::workers::Job;
use crate::private_pages::sink::Sink;

/// The write of one batch, which has the sink until it is collected.
pub(super) struct Write {
    pub sink: Sink,
    pub writes: Vec<(u64, Span)>,
    pub timeout: Duration,
    pub errors: Vec<FetchError>,
    pub took: Duration,
}

impl Job for Write {
    fn run(&mut self) {
        let began = clock::now();
        self.errors = self.sink.writer().write_unflushed(&self.writes, began + self.timeout).err().unwrap_or_default();
        self.took = clock::since(began);
    }
}
