//! Receives remote pages, expands and verifies them: in the event loop, or in the thread of a shard.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use weft_page_io::page_source::{PageChannel, PageRead, PageSource};
use weft_page_io::{Dialing, FetchError, Reactor};
use weft_run_policy::{Load, Sector};
use weft_sys::memory::{Mapping, PAGE_BYTES as PAGE, Span};
use weft_sys::readiness::Waker;
use weft_transport::RegionSource;

use super::encoding::{Hasher, expand};

/// How soon an idle thread closes the connections of a released region.
const CHECKED: Duration = Duration::from_secs(5);

/// Why pages are read. Only the failure of a demand read loses them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Demand,
    Readahead,
    /// To compress them, because lenders are full.
    Repack,
}

/// A load whose pages are all remote.
pub struct Read {
    pub load: Load,
    pub purpose: Purpose,
    /// The pages that did not arrive intact, and the last cause.
    pub failed: u64,
    pub error: Option<FetchError>,
    /// Has one page for each of the load's. Sectors arrive at its start, and are expanded in place.
    pub(super) buffer: Span,
    /// It holds references to these, because a slot may move meanwhile.
    pub(super) sectors: Vec<Sector>,
    pub(super) stored: Vec<Stored>,
    pub(super) runs: Vec<Run>,
    pub(super) deadline: Instant,
}

/// One page of a read: its index in the block, and where its bytes arrive in the buffer.
pub(super) struct Stored {
    pub index: usize,
    pub bytes: Range<usize>,
    pub checksum: u64,
}

/// Sectors of the buffer that one request fills, from a `page` of a region on.
pub(super) struct Run {
    pub sectors: Range<usize>,
    pub region: usize,
    pub source: Arc<RegionSource>,
    pub page: u64,
}

impl Read {
    /// The content of `count` consecutive pages of the load.
    pub fn content(&self, index: u32, count: u32) -> Span {
        let before = (self.load.pages.bits & !(u64::MAX << index)).count_ones() as usize;
        self.buffer.part(before * PAGE, count as usize * PAGE).expect("they are pages of the load")
    }

    fn fail(&mut self, run: usize, error: FetchError) {
        let pages = self.stored.iter().filter(|page| self.runs[run].sectors.contains(&(page.bytes.start / PAGE)));
        self.failed |= pages.map(|page| 1 << page.index).sum::<u64>();
        self.error = Some(error);
    }

    fn expand_and_verify(&mut self, hasher: Hasher) {
        // SAFETY: all requests have ended, so only this read uses its buffer.
        let buffer = unsafe { std::slice::from_raw_parts_mut(self.buffer.base(), self.buffer.len()) };
        let mut capacity = [0; PAGE];
        // From the end, so that no page overwrites a sector that is still needed.
        for (position, Stored { index, bytes, checksum }) in self.stored.iter().enumerate().rev() {
            let page = position * PAGE..(position + 1) * PAGE;
            if *bytes != page && expand(&buffer[bytes.clone()], &mut capacity) {
                buffer[page.clone()].copy_from_slice(&capacity);
            }
            if self.failed >> index & 1 == 0 && hasher.checksum(&buffer[page]) != *checksum {
                let run = self.runs.iter().find(|run| run.sectors.contains(&(bytes.start / PAGE)));
                let node = run.map(|run| run.source.home(run.page).to_string()).expect("each sector is in a run");
                let detail = "it returned different data than was stored".to_owned();
                self.error = Some(FetchError { node, code: "bad_frame", detail, temporary: false });
                self.failed |= 1 << index;
            }
        }
    }
}

/// One thread's connections and reads.
pub struct Reader {
    channels: BTreeMap<usize, (Weak<RegionSource>, Box<dyn PageChannel>)>,
    /// Each with the number of its requests that have not ended.
    in_flight: BTreeMap<u64, (Read, usize)>,
    started: u64,
    hasher: Hasher,
    /// Last, so that the buffers outlive the connections.
    _buffers: Arc<Mapping>,
}

impl Reader {
    pub fn new(hasher: Hasher, buffers: Arc<Mapping>) -> Self {
        Self { channels: BTreeMap::new(), in_flight: BTreeMap::new(), started: 0, hasher, _buffers: buffers }
    }

    pub fn submit(&mut self, read: Read) {
        self.started += 1;
        for (id, Run { sectors, region, source, page }) in (self.started * 64..).zip(&read.runs) {
            let into = read.buffer.part(sectors.start * PAGE, sectors.len() * PAGE).expect("a page for each sector");
            let (count, is_optional) = (sectors.len() as u32, read.purpose != Purpose::Demand);
            let (_, channel) =
                self.channels.entry(*region).or_insert_with(|| (Arc::downgrade(source), source.channel()));
            channel.submit(PageRead { id, page: *page, count, into, deadline: read.deadline, is_optional });
        }
        let requests = read.runs.len();
        self.in_flight.insert(self.started, (read, requests));
    }

    /// Sends and receives. Returns the reads that have ended.
    pub fn advance(&mut self, reactor: &mut Reactor) -> Vec<Read> {
        let (mut completions, mut ended) = (Vec::new(), Vec::new());
        self.channels.retain(|_, (source, channel)| {
            channel.advance(reactor, &mut completions);
            source.strong_count() > 0
        });
        for (id, result) in completions {
            let (read, requests) = self.in_flight.get_mut(&(id / 64)).expect("it was started");
            match result {
                Ok(reply) => reply.fill_zeros(),
                Err(error) => read.fail((id % 64) as usize, error),
            }
            *requests -= 1;
            if *requests == 0 {
                read.expand_and_verify(self.hasher);
                ended.extend(self.in_flight.remove(&(id / 64)).map(|(read, _)| read));
            }
        }
        ended
    }

    fn serve(mut self, mut reactor: Reactor, queue: &Receiver<Read>, deliver: impl Fn(Read)) {
        loop {
            match queue.try_recv() {
                Ok(read) => self.submit(read),
                Err(TryRecvError::Disconnected) => return,
                Err(TryRecvError::Empty) => {
                    self.advance(&mut reactor).into_iter().for_each(&deliver);
                    reactor.wake_at(reactor.now() + CHECKED);
                    reactor.wait_or_receive(None, None).expect("nothing else has this poller");
                }
            }
        }
    }
}

/// A reader in its own thread, which exits after this is dropped. The buffers bound its queue.
pub struct ReaderThread(Sender<Read>, Arc<Waker>);

impl ReaderThread {
    pub fn start(reader: Reader, deliver: impl Fn(Read) + Send + 'static) -> io::Result<Self> {
        let ((reads, queue), waker) = (channel(), Arc::new(Waker::new()?));
        let reactor = Reactor::new(Arc::clone(&waker), Dialing::Threads)?;
        weft_page_io::spawn("weft-reader", move || reader.serve(reactor, &queue, deliver)).map_err(io::Error::other)?;
        Ok(Self(reads, waker))
    }

    pub fn submit(&self, read: Read) {
        assert!(self.0.send(read).is_ok(), "the thread runs");
        self.1.wake();
    }
}
