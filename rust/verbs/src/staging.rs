//! One end of a queue pair between two pagers of a shared range. Each reads the ring in which the other stages its pages.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::memory::Span;
use weft_transport::{STAGED_BYTES_MAX, STAGING_BYTES, Staging};

use crate::borrower_session::Connector;
use crate::connection_messages::Ring;
use crate::ffi::{Access, Bounds, CompletionQueue, MemoryRegion, QueuePair, Verb, Work};
use crate::{Status, VerbsError};

/// How long the read of a page may take. It counts against a fault's deadline, and a false alarm costs only some seconds on TCP.
const READ_MAX: Duration = Duration::from_millis(250);
/// The same for the test, which nothing waits for.
const TEST_MAX: Duration = Duration::from_secs(5);

pub(crate) struct RdmaStaging {
    // Dropped in this order: the queue pair before the memory that it uses.
    queue_pair: QueuePair,
    completions: Arc<CompletionQueue>,
    ring: MemoryRegion,
    landing: MemoryRegion,
    connector: Arc<Connector>,
    peer: String,
    peer_ring: Option<Ring>,
    /// The length and the deadline of the read in progress.
    read: Option<(usize, Instant)>,
    /// Whether the first read, which only tests the path, has succeeded.
    is_tested: bool,
}

impl RdmaStaging {
    pub fn new(connector: &Arc<Connector>, peer: &str) -> Result<Self, VerbsError> {
        let rail = &connector.rail;
        rail.check()?;
        let completions = CompletionQueue::new(rail.device(), 1)?;
        let bounds = Bounds { work: 1, inline_bytes: 0, answers: true };
        Ok(Self {
            queue_pair: QueuePair::new(rail.domain(), &completions, bounds, rail.sequence()?)?,
            completions,
            ring: MemoryRegion::allocate(rail.domain(), STAGING_BYTES, Access::RemoteRead)?,
            landing: MemoryRegion::allocate(rail.domain(), STAGED_BYTES_MAX, Access::Local)?,
            connector: Arc::clone(connector),
            peer: peer.to_owned(),
            peer_ring: None,
            read: None,
            is_tested: false,
        })
    }

    /// Does one step. If that fails, the next connections to the peer stay on TCP for a while.
    fn attempt<T>(&mut self, step: impl FnOnce(&mut Self) -> Result<T, VerbsError>) -> io::Result<T> {
        step(self).map_err(|error| {
            self.connector.rail.counters.fallbacks.fetch_add(self.is_tested.into(), Ordering::Relaxed);
            self.connector.failed(&self.peer, &error);
            io::Error::other(error)
        })
    }

    fn poll(&mut self) -> Result<Option<Span>, VerbsError> {
        self.completions.clear_notifications();
        let Some((length, deadline)) = self.read else { return Ok(None) };
        // Before polling, so that a read that ends in between is announced.
        self.completions.arm()?;
        let mut ended = Vec::new();
        self.completions.poll(&mut ended)?;
        match ended.first().map(|completion| completion.status) {
            None if clock::now() < deadline => return Ok(None),
            None => return Err(VerbsError::TimedOut("reading a page over RDMA")),
            Some(Status::Done) => self.read = None,
            Some(status) => return Err(VerbsError::Work { doing: "reading a page over RDMA", status }),
        }
        if std::mem::replace(&mut self.is_tested, true) {
            self.connector.rail.counters.read_bytes.fetch_add(length as u64, Ordering::Relaxed);
            self.connector.reset_backoff();
        } else {
            self.connector.upgraded(&self.peer);
        }
        Ok(self.landing.span().part(0, length))
    }
}

impl Staging for RdmaStaging {
    fn address(&self) -> Vec<u8> {
        let side = self.connector.rail.side(self.queue_pair.number(), self.queue_pair.sequence());
        Ring { side, address: self.ring.address(), key: self.ring.remote_key() }.encode()
    }

    fn connect(&mut self, address: &[u8]) -> io::Result<()> {
        self.attempt(|end| {
            let ring = Ring::decode(address).map_err(VerbsError::InvalidMessage)?;
            end.connector.check_device(&ring.side)?;
            end.queue_pair.connect(&ring.side)?;
            end.peer_ring = Some(ring);
            Ok(())
        })
    }

    fn stage(&mut self, offset: usize, bytes: &[u8]) {
        self.ring.span().part(offset, bytes.len()).expect("a record lies within the ring").copy_from(bytes);
    }

    fn start_read(&mut self, offset: usize, length: usize) -> io::Result<()> {
        self.attempt(|end| {
            let (Some(ring), None) = (end.peer_ring, end.read) else {
                return Err(VerbsError::State("the peer has announced a page before the path was tested".to_owned()));
            };
            let verb = Verb::Read { address: ring.address.wrapping_add(offset as u64), key: ring.key };
            end.queue_pair.post(&Work { id: 0, verb, memory: &end.landing, offset: 0, length })?;
            end.read = Some((length, clock::now() + if end.is_tested { READ_MAX } else { TEST_MAX }));
            Ok(())
        })
    }

    fn finish_read(&mut self) -> io::Result<Option<Span>> {
        self.attempt(Self::poll)
    }

    fn deadline(&self) -> Option<Instant> {
        self.read.map(|(_, deadline)| deadline)
    }
}

impl AsFd for RdmaStaging {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.completions.as_fd()
    }
}

impl Drop for RdmaStaging {
    fn drop(&mut self) {
        self.queue_pair.fail();
    }
}
