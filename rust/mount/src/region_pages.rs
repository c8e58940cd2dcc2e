//! Reads and writes the pages of a region's file at their lenders.
//!
//! What if a lender dies? With replicas, reads take another one by themselves. A write waits until the coordinator has
//! taken the dead lender out of the region, and is then repeated. Without replicas the program gets an error, never zeros.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use weft_page_io::page_source::{PageRead, PageSink, PageSource};
use weft_page_io::{BlockingReader, FetchError};
use weft_sys::lock::MutexExt;
use weft_sys::memory::{PAGE_BYTES, Span};
use weft_sys::{clock, outage};

use crate::tree::Delivered;
use crate::write_queue::Write;

/// How long a read may take. A lender that restarts or a cable that is changed should not end a program.
const READ_DEADLINE: Duration = Duration::from_secs(20);
/// How long a write may take: long enough for the coordinator to replace a lender that has died.
const WRITE_DEADLINE: Duration = Duration::from_secs(60);
/// How long one attempt to write may take.
const ATTEMPT_DEADLINE: Duration = Duration::from_secs(5);
/// How long either may take once the program that uses the file is being ended.
const LAST_DEADLINE: Duration = Duration::from_millis(50);
/// Pause between attempts.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(100);
/// Idle channels that are kept. Each has a connection to every lender that it was used for.
const CHANNELS_MAX: usize = 8;

const _: () = assert!(ATTEMPT_DEADLINE.as_secs() < WRITE_DEADLINE.as_secs());

/// What was read and written, for reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RegionFileCounts {
    /// Reads.
    pub reads: u64,
    /// Pages that reads fetched.
    pub pages_read: u64,
    /// The sum of the reads' times in microseconds.
    pub read_us: u64,
    /// Pages written.
    pub pages_written: u64,
}

#[derive(Default)]
struct Counters {
    reads: AtomicU64,
    pages_read: AtomicU64,
    read_us: AtomicU64,
    pages_written: AtomicU64,
}

/// One thread's connections, and the memory into which it reads.
struct Lane {
    reader: BlockingReader,
    buffer: Vec<u8>,
}

/// The pages of a region, for several threads at once.
pub(crate) struct RegionPages {
    region: String,
    source: Arc<dyn PageSource>,
    /// The lock is kept while a write is repeated, so that a later write to the same page cannot overtake it.
    sink: Option<Mutex<Box<dyn PageSink>>>,
    lanes: Mutex<Vec<Lane>>,
    bytes: u64,
    /// How much longer reads and writes wait for unreachable lenders.
    outage_timeout: Duration,
    counters: Counters,
    has_failed: AtomicBool,
    /// Whether the program that uses the file is being ended.
    is_ending: AtomicBool,
}

impl RegionPages {
    /// The region `region` of `bytes` bytes. Without a sink it can only be read.
    pub fn new(
        region: &str,
        bytes: u64,
        source: Arc<dyn PageSource>,
        sink: Option<Box<dyn PageSink>>,
        outage_timeout: Duration,
    ) -> Self {
        Self {
            region: region.to_owned(),
            source,
            sink: sink.map(Mutex::new),
            lanes: Mutex::default(),
            bytes,
            outage_timeout,
            counters: Counters::default(),
            has_failed: AtomicBool::new(false),
            is_ending: AtomicBool::new(false),
        }
    }

    /// What was read and written so far.
    pub fn counts(&self) -> RegionFileCounts {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        RegionFileCounts {
            reads: load(&self.counters.reads),
            pages_read: load(&self.counters.pages_read),
            read_us: load(&self.counters.read_us),
            pages_written: load(&self.counters.pages_written),
        }
    }

    /// Whether a read or a write has failed for good.
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    /// From now on, no lost lender is waited for: the program that uses the file is being ended.
    pub fn end(&self) {
        self.is_ending.store(true, Ordering::Relaxed);
        if outage::is_waited_out(self.outage_timeout) {
            self.source.stop_waiting();
        }
    }

    fn deadline(&self, usual: Duration) -> Instant {
        clock::now() + if self.is_ending.load(Ordering::Relaxed) { LAST_DEADLINE } else { usual }
    }

    /// The region's size.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Passes a range on to `done`, in this thread.
    pub fn read(&self, offset: u64, size: usize, done: Delivered) {
        let (began, mut done) = (clock::now(), Some(done));
        let read = self.with_pages(offset, size, |pages, within| {
            self.count_read(size, began);
            done.take().into_iter().for_each(|done| done(Ok(&pages[within..within + size])));
        });
        if let (Err(error), Some(done)) = (read, done) {
            done(Err(error));
        }
    }

    /// Counts a read that has succeeded.
    pub fn count_read(&self, size: usize, began: Instant) {
        let took = u64::try_from(clock::since(began).as_micros()).unwrap_or(u64::MAX);
        self.counters.reads.fetch_add(1, Ordering::Relaxed);
        self.counters.pages_read.fetch_add(size.div_ceil(PAGE_BYTES) as u64, Ordering::Relaxed);
        self.counters.read_us.fetch_add(took, Ordering::Relaxed);
    }

    /// New connections for one thread.
    pub fn reader(&self) -> io::Result<BlockingReader> {
        BlockingReader::new(self.source.channel())
    }

    /// Submits the runs that fill `into` with whole pages, from the one that holds `offset` on. Their ids count from
    /// `first_id`. Returns how many there are.
    pub fn submit(&self, reader: &mut BlockingReader, first_id: u64, offset: u64, into: Span) -> usize {
        let (deadline, mut done, mut runs) = (self.deadline(READ_DEADLINE + self.outage_timeout), 0, 0);
        while done < into.len() {
            let page = (offset + done as u64) / PAGE_BYTES as u64;
            let count = (self.source.run_at(page) as usize).min((into.len() - done) / PAGE_BYTES);
            let into = into.part(done, count * PAGE_BYTES).expect("within the buffer");
            reader.submit(PageRead {
                id: first_id + runs as u64,
                page,
                count: count as u32,
                into,
                deadline,
                is_optional: false,
            });
            (done, runs) = (done + into.len(), runs + 1);
        }
        runs
    }

    /// Runs `use_pages` on the whole pages that hold a range.
    fn with_pages<T>(&self, offset: u64, size: usize, use_pages: impl FnOnce(&mut [u8], usize) -> T) -> io::Result<T> {
        let within = (offset % PAGE_BYTES as u64) as usize;
        let bytes = (within + size).next_multiple_of(PAGE_BYTES);
        let idle = self.lanes.lock_unpoisoned().pop();
        let mut lane = match idle {
            Some(lane) => lane,
            None => Lane { reader: self.reader()?, buffer: Vec::new() },
        };
        lane.buffer.resize(bytes.max(lane.buffer.len()), 0);
        for _ in 0..self.submit(&mut lane.reader, 0, offset, Span::of(&mut lane.buffer[..bytes])) {
            // After an error the lane is dropped, which cancels its other runs.
            lane.reader.wait().1.map_err(|error| self.failed("read", &error))?.fill_zeros();
        }
        let result = use_pages(&mut lane.buffer[..bytes], within);
        let mut lanes = self.lanes.lock_unpoisoned();
        if lanes.len() < CHANNELS_MAX {
            lanes.push(lane);
        }
        Ok(result)
    }

    /// Tries until it succeeds or the time is over.
    fn insist(&self, done: &str, attempt: &mut dyn FnMut(Instant) -> Result<(), Vec<FetchError>>) -> io::Result<()> {
        let mut deadline = self.deadline(WRITE_DEADLINE);
        loop {
            let Err(errors) = attempt(deadline.min(clock::now() + ATTEMPT_DEADLINE)) else { return Ok(()) };
            if outage::is_waited_out(self.outage_timeout) {
                deadline = deadline.max(clock::now() + ATTEMPT_DEADLINE);
            }
            // The file may have been ended meanwhile.
            deadline = deadline.min(self.deadline(WRITE_DEADLINE));
            if clock::now() + ATTEMPT_PAUSE >= deadline {
                let error = errors.first().map(|error| self.failed(done, error));
                return Err(error.unwrap_or_else(|| io::Error::from_raw_os_error(libc::EIO)));
            }
            thread::sleep(ATTEMPT_PAUSE);
        }
    }

    /// Makes everything written so far outlive the attachment.
    pub fn store(&self) -> io::Result<()> {
        let Some(sink) = &self.sink else { return Ok(()) };
        let mut sink = sink.lock_unpoisoned();
        self.insist("stored", &mut |until| sink.commit(until))
    }

    /// Writes in order, and reports each. Whole pages are sent together.
    pub fn write(&self, writes: Vec<Write>) {
        let Some(sink) = &self.sink else { return };
        let mut sink = sink.lock_unpoisoned();
        let (whole, others): (Vec<Write>, Vec<Write>) = writes.into_iter().partition(Write::is_whole_pages);
        let spans: Vec<(u64, Span)> = whole.iter().map(|write| (write.offset, Span::of_const(&write.data))).collect();
        let together = sink.write(&spans, self.deadline(ATTEMPT_DEADLINE));
        for write in whole {
            // If a lender has died, only the writes to it have to wait and may fail.
            let written =
                if together.is_ok() { Ok(()) } else { self.write_one(&mut **sink, write.offset, &write.data) };
            self.report(write, written);
        }
        for write in others {
            let written = self.write_part(&mut **sink, write.offset, &write.data);
            self.report(write, written);
        }
    }

    fn report(&self, write: Write, written: io::Result<()>) {
        if written.is_ok() {
            let pages = write.data.len().div_ceil(PAGE_BYTES) as u64;
            self.counters.pages_written.fetch_add(pages, Ordering::Relaxed);
        }
        (write.done)(written);
    }

    fn write_one(&self, sink: &mut dyn PageSink, offset: u64, pages: &[u8]) -> io::Result<()> {
        self.insist("written", &mut |until| sink.write(&[(offset, Span::of_const(pages))], until))
    }

    /// Writes a range that begins or ends within a page.
    fn write_part(&self, sink: &mut dyn PageSink, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut whole = self.with_pages(offset, data.len(), |pages, _| pages.to_vec())?;
        let within = (offset % PAGE_BYTES as u64) as usize;
        whole[within..within + data.len()].copy_from_slice(data);
        self.write_one(sink, offset - within as u64, &whole)
    }

    /// Says once on standard error what failed, because the kernel passes on only a number.
    pub fn failed(&self, done: &str, error: &FetchError) -> io::Error {
        if !self.has_failed.swap(true, Ordering::Relaxed) {
            eprintln!(
                "weft: region {} cannot be {done}: {error}. Without --replicas 2, one machine failure loses pages",
                self.region
            );
        }
        io::Error::from_raw_os_error(libc::EIO)
    }
}
