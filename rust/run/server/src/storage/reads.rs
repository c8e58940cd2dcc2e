//! Turns loads into reads, and gives those their buffers and their readers: the event loop, or the thread of a shard.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::time::{Duration, Instant};

use weft_page_io::{Dialing, Reactor};
use weft_page_store::{Checksums, Reader};
use weft_paging::PAGE_BYTES;
use weft_paging::holes::Holes;
use weft_paging::slots::{SlotId, Slots};
use weft_run_policy::Load;
use weft_sys::memory::{Mapping, PAGE_BYTES as PAGE, Span};
use weft_sys::readiness::Waker;

use super::Storage;

/// Receiving fewer pages takes less time than a handoff to another thread and back.
const SHARDED_PAGES_MIN: u64 = 16;
/// How soon an idle thread closes the connections of a released region.
const CHECKED: Duration = Duration::from_secs(5);

/// Why pages are read. Only the failure of a demand read loses them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Demand,
    Readahead,
    /// To compress them, because lenders are full or the program thrashes.
    Repack,
}

/// A load whose pages are all remote.
pub struct Request {
    pub load: Load,
    pub purpose: Purpose,
    pub began: Instant,
    pub deadline: Instant,
}

pub type Read = weft_page_store::Read<Request>;

/// The content of `count` consecutive pages of a read's load.
pub fn content_of(read: &Read, index: u32, count: u32) -> Span {
    let before = (read.context.load.pages.bits & !(u64::MAX << index)).count_ones() as usize;
    read.buffer.part(before * PAGE, count as usize * PAGE).expect("they are pages of the load")
}

/// The reads in flight, and their buffers.
pub struct Reads {
    own: Reader<Request>,
    /// Empty if there is only one shard.
    shards: Vec<ReaderThread>,
    ended: Receiver<Read>,
    /// After the readers, so that it outlives their connections.
    memory: Arc<Mapping>,
    free: Holes,
    free_bytes: usize,
}

impl Reads {
    /// With `buffer_bytes` for each shard. Their threads call `waker` when a read has ended.
    pub fn new(buffer_bytes: u64, shards: usize, waker: &Arc<Waker>) -> io::Result<Self> {
        let (memory, (done, ended)) = (Arc::new(Mapping::anonymous(shards * buffer_bytes as usize, true)?), channel());
        let start = |_| {
            let (done, waker) = (done.clone(), Arc::clone(waker));
            ReaderThread::start(Arc::clone(&memory), move |read| {
                let _ = done.send(read);
                waker.wake();
            })
        };
        let shards = (0..shards).filter(|_| shards > 1).map(start).collect::<io::Result<_>>()?;
        let (free, free_bytes) = (Holes::new(memory.len() as u64, 0), memory.len());
        Ok(Self { own: Reader::new(Checksums::OfPages), shards, ended, memory, free, free_bytes })
    }

    /// A buffer for so many pages. A quarter of the memory is kept for demand reads.
    pub fn allocate(&mut self, pages: u64, purpose: Purpose) -> Option<Span> {
        if purpose != Purpose::Demand && self.free_bytes < self.memory.len() / 4 {
            return None;
        }
        let buffer = self.memory.span().part(self.free.take(pages * PAGE_BYTES)? as usize, pages as usize * PAGE)?;
        self.free_bytes -= buffer.len();
        Some(buffer)
    }

    /// Requests the pages of a load.
    pub fn start(&mut self, request: Request, buffer: Span, storage: &mut Storage, slots: &Slots) {
        let pages = request.load.pages;
        let ids: Vec<(usize, SlotId)> = pages.indices().map(|index| (index, request.load.slot(index))).collect();
        let read = Read::new(request, ids.into_iter(), buffer, slots, &mut storage.regions);
        match (pages.block as usize).checked_rem(self.shards.len()) {
            Some(shard) if pages.count() >= SHARDED_PAGES_MIN => self.shards[shard].submit(read),
            _ => submit(&mut self.own, read),
        }
    }

    /// Sends and receives. Returns the reads that have ended, each of which must be passed to [`finish`](Self::finish).
    pub fn advance(&mut self, reactor: &mut Reactor, storage: &mut Storage) -> Vec<Read> {
        let mut ended = self.own.advance(reactor);
        ended.extend(self.ended.try_iter());
        ended.iter_mut().for_each(|read| read.release(&mut storage.regions));
        ended
    }

    /// Frees the buffer of a read.
    pub fn finish(&mut self, read: Read) -> Load {
        self.free.give_back(read.buffer.base() as u64 - self.memory.base() as u64, read.buffer.len() as u64);
        self.free_bytes += read.buffer.len();
        read.context.load
    }
}

fn submit(reader: &mut Reader<Request>, read: Read) {
    let Request { deadline, purpose, .. } = read.context;
    reader.submit(read, deadline, purpose != Purpose::Demand);
}

/// A reader in its own thread, which exits after this is dropped. The buffers bound its queue.
struct ReaderThread(Sender<Read>, Arc<Waker>);

impl ReaderThread {
    fn start(buffers: Arc<Mapping>, deliver: impl Fn(Read) + Send + 'static) -> io::Result<Self> {
        let ((reads, queue), waker) = (channel(), Arc::new(Waker::new()?));
        let reactor = Reactor::new(Arc::clone(&waker), Dialing::Threads)?;
        let run = move || {
            serve(Reader::new(Checksums::OfPages), reactor, &queue, deliver);
            drop(buffers);
        };
        weft_page_io::spawn("weft-reader", run).map_err(io::Error::other)?;
        Ok(Self(reads, waker))
    }

    fn submit(&self, read: Read) {
        assert!(self.0.send(read).is_ok(), "the thread runs");
        self.1.wake();
    }
}

fn serve(mut reader: Reader<Request>, mut reactor: Reactor, queue: &Receiver<Read>, deliver: impl Fn(Read)) {
    loop {
        match queue.try_recv() {
            Ok(read) => submit(&mut reader, read),
            Err(TryRecvError::Disconnected) => return,
            Err(TryRecvError::Empty) => {
                reader.advance(&mut reactor).into_iter().for_each(&deliver);
                reactor.wake_at(reactor.now() + CHECKED);
                reactor.wait_or_receive(None, None).expect("nothing else has this poller");
            }
        }
    }
}
