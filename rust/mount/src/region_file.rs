//! A region as a file, for programs and for the kernel's swap.
//!
//! The pages pass the window of the attachment by, so nothing of the region is kept in this process. The kernel keeps
//! what programs read in its page cache.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use weft_page_io::page_source::{PageSink, PageSource};

use crate::read_pipeline::ReadPipeline;
use crate::region_pages::{RegionFileCounts, RegionPages};
use crate::tree::{Delivered, Written};
use crate::write_queue::{Write, WriteQueue};

/// Reads that wait in the threads that call, which saves a wake-up. Further ones go to the pipeline.
const WAITING_READS_MAX: usize = 2;

/// A region that is read and written like a file. Writes run in a thread of its own, in order.
pub struct RegionFile {
    pages: Arc<RegionPages>,
    waiting_reads: AtomicUsize,
    pipeline: ReadPipeline,
    queue: Arc<WriteQueue>,
    /// `None` if the file can only be read.
    writer: Option<JoinHandle<()>>,
}

impl RegionFile {
    /// The region `region` of `bytes` bytes. Without a sink it can only be read.
    ///
    /// # Errors
    /// No thread could be started.
    pub fn new(
        region: &str,
        bytes: u64,
        source: Arc<dyn PageSource>,
        sink: Option<Box<dyn PageSink>>,
        outage_timeout: std::time::Duration,
    ) -> io::Result<Self> {
        let is_writable = sink.is_some();
        let pages = Arc::new(RegionPages::new(region, bytes, source, sink, outage_timeout));
        let (pipeline, queue) = (ReadPipeline::start(Arc::clone(&pages))?, Arc::<WriteQueue>::default());
        let writer = is_writable.then(|| {
            let (pages, queue) = (Arc::clone(&pages), Arc::clone(&queue));
            thread::Builder::new().name("weft-file".to_owned()).spawn(move || write_queued(&pages, &queue))
        });
        Ok(Self { pages, waiting_reads: AtomicUsize::new(0), pipeline, queue, writer: writer.transpose()? })
    }

    /// Passes the bytes from `offset` on to `done`: `size` of them, fewer at the end. That may happen later and in another
    /// thread. It is an error if no lender has the pages, or none responds.
    pub fn read(&self, offset: u64, size: usize, done: Delivered) {
        let size = self.end_of(offset, size);
        let has_turn = |waiting| (waiting < WAITING_READS_MAX).then_some(waiting + 1);
        if size == 0 {
            done(Ok(&[]));
        } else if self.waiting_reads.try_update(Ordering::Relaxed, Ordering::Relaxed, has_turn).is_ok() {
            self.pages.read(offset, size, done);
            self.waiting_reads.fetch_sub(1, Ordering::Relaxed);
        } else {
            self.pipeline.push(offset, size, done);
        }
    }

    /// Writes all of `data`, and passes the result to `done`, later and in another thread.
    pub fn write(&self, offset: u64, data: &[u8], done: Written) {
        if self.writer.is_none() {
            done(Err(io::Error::from_raw_os_error(libc::EROFS)));
        } else if self.end_of(offset, data.len()) < data.len() {
            // A region has a fixed size.
            done(Err(io::Error::from_raw_os_error(libc::ENOSPC)));
        } else if data.is_empty() {
            done(Ok(()));
        } else {
            self.queue.push(Write { offset, data: data.to_vec(), done });
        }
    }

    /// Accepts the size that the region has, and zero.
    ///
    /// # Errors
    /// Any other size: that of a region is fixed.
    pub fn set_size(&self, size: u64) -> io::Result<()> {
        // `cp` and others first empty the file that they write to; here they write over what is there.
        if size == 0 || size == self.pages.bytes() { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::EPERM)) }
    }

    /// Makes everything written so far outlive the attachment.
    ///
    /// # Errors
    /// A lender is lost.
    pub fn store(&self) -> io::Result<()> {
        self.pages.store()
    }

    /// What was read and written so far.
    pub fn counts(&self) -> RegionFileCounts {
        self.pages.counts()
    }

    /// Whether a read or a write has failed for good.
    pub fn has_failed(&self) -> bool {
        self.pages.has_failed()
    }

    /// From now on, no lost lender is waited for: the program that uses the file is being ended.
    pub fn end(&self) {
        self.pages.end();
    }

    fn end_of(&self, offset: u64, size: usize) -> usize {
        usize::try_from(self.pages.bytes().saturating_sub(offset)).map_or(size, |rest| rest.min(size))
    }
}

impl Drop for RegionFile {
    fn drop(&mut self) {
        self.queue.close();
        if let Some(writer) = self.writer.take() {
            // A write is still queued only if the kernel no longer waits for it.
            self.end();
            writer.join().expect("the writer does not panic");
        }
    }
}

/// Sends writes until the queue is closed.
fn write_queued(pages: &RegionPages, queue: &WriteQueue) {
    loop {
        let writes = queue.take();
        if writes.is_empty() {
            return;
        }
        pages.write(writes);
    }
}
