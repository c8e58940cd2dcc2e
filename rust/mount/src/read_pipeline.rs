//! Keeps many reads of a region's file in flight with one thread.
//!
//! The kernel has a request for each thread that waits for a page, and only a few threads answer it. A read that would
//! leave none of them free comes here instead.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use weft_page_io::page_source::Completion;
use weft_page_io::{BlockingReader, FetchError};
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{PAGE_BYTES, Span};
use weft_sys::readiness::Waker;

use crate::region_pages::RegionPages;
use crate::tree::Delivered;

/// Further reads stay queued while this many bytes are in flight.
const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;

struct Queued {
    offset: u64,
    size: usize,
    began: Instant,
    done: Delivered,
}

/// A read whose runs are in flight.
struct Started {
    read: Queued,
    pages: Vec<u8>,
    runs: usize,
    error: Option<FetchError>,
}

/// Reads that have not started, bounded by the requests of the kernel; `None` once the file is closed.
type Queue = Mutex<Option<VecDeque<Queued>>>;

/// The thread, and its queue. Dropping it ends the reads first.
pub(crate) struct ReadPipeline {
    queue: Arc<Queue>,
    waker: Arc<Waker>,
    thread: Option<JoinHandle<()>>,
}

impl ReadPipeline {
    pub fn start(pages: Arc<RegionPages>) -> io::Result<Self> {
        let (queue, reader) = (Arc::new(Mutex::new(Some(VecDeque::new()))), pages.reader()?);
        let (waker, shared) = (reader.waker(), Arc::clone(&queue));
        let serve = move || Reading { reader, started: BTreeMap::new(), bytes: 0, next_id: 0, pages }.serve(&shared);
        Ok(Self { queue, waker, thread: Some(thread::Builder::new().name("weft-file-read".to_owned()).spawn(serve)?) })
    }

    pub fn push(&self, offset: u64, size: usize, done: Delivered) {
        self.queue.lock_unpoisoned().get_or_insert_default().push_back(Queued {
            offset,
            size,
            began: clock::now(),
            done,
        });
        self.waker.wake();
    }
}

impl Drop for ReadPipeline {
    fn drop(&mut self) {
        // A read is still pending only if the kernel no longer waits for it.
        *self.queue.lock_unpoisoned() = None;
        self.waker.wake();
        self.thread.take().into_iter().for_each(|thread| thread.join().expect("the reader does not panic"));
    }
}

struct Reading {
    /// Dropped first, which cancels the reads into the memory of `started`.
    reader: BlockingReader,
    /// By the id of the first run; the ids of the other runs follow it.
    started: BTreeMap<u64, Started>,
    bytes: usize,
    next_id: u64,
    pages: Arc<RegionPages>,
}

impl Reading {
    fn serve(mut self, queue: &Queue) {
        loop {
            while self.bytes < IN_FLIGHT_BYTES_MAX {
                let Some(next) = queue.lock_unpoisoned().as_mut().map(VecDeque::pop_front) else { return };
                let Some(read) = next else { break };
                self.start(read);
            }
            if let Some(completion) = self.reader.step() {
                self.complete(completion);
            }
        }
    }

    fn start(&mut self, read: Queued) {
        let mut pages = vec![0; (read.offset as usize % PAGE_BYTES + read.size).next_multiple_of(PAGE_BYTES)];
        let runs = self.pages.submit(&mut self.reader, self.next_id, read.offset, Span::of(&mut pages));
        self.bytes += pages.len();
        self.started.insert(self.next_id, Started { read, pages, runs, error: None });
        self.next_id += runs as u64;
    }

    fn complete(&mut self, (id, result): Completion) {
        let (&first_id, started) = self.started.range_mut(..=id).next_back().expect("a run belongs to a read");
        started.error = started.error.take().or(result.map(|reply| reply.fill_zeros()).err());
        started.runs -= 1;
        if started.runs > 0 {
            return;
        }
        let Started { read, pages, error, .. } = self.started.remove(&first_id).expect("it was found above");
        self.bytes -= pages.len();
        match error {
            Some(error) => (read.done)(Err(self.pages.failed("read", &error))),
            None => {
                self.pages.count_read(read.size, read.began);
                (read.done)(Ok(&pages[read.offset as usize % PAGE_BYTES..][..read.size]));
            }
        }
    }
}
