//! Drives a [`PageChannel`] for a thread that waits for its reads.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_sys::memory::Span;
use weft_sys::readiness::Waker;
use weft_sys::spin::Spin;

use crate::FetchError;
use crate::dialers::Dialers;
use crate::page_source::{Completion, PAGE, PageChannel, PageRead};
use crate::reactor::{Dialing, Reactor};

/// How long a wait may poll before it sleeps: the cost of a wake-up.
const SPIN: Duration = Duration::from_micros(50);

/// A channel with a reactor of its own. Dropping it cancels its reads, and their memory is no longer touched.
pub struct BlockingReader {
    channel: Box<dyn PageChannel>,
    reactor: Reactor,
    spin: Spin,
    done: Vec<Completion>,
    outstanding: usize,
}

impl BlockingReader {
    /// Reads through `channel`.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn new(channel: Box<dyn PageChannel>) -> io::Result<Self> {
        Self::with_dialers(channel, None)
    }

    /// As [`new`](Self::new), for a thread that must not start another.
    pub fn with_dialers(channel: Box<dyn PageChannel>, dialers: Option<Arc<Dialers>>) -> io::Result<Self> {
        let reactor = Reactor::new(Arc::new(Waker::new()?), dialers.map_or(Dialing::Threads, Dialing::Dialers))?;
        Ok(Self { channel, reactor, spin: Spin::new(SPIN), done: Vec::new(), outstanding: 0 })
    }

    /// Adds a read. It is sent by the next [`wait`](Self::wait).
    pub fn submit(&mut self, read: PageRead) {
        self.outstanding += 1;
        self.channel.submit(read);
    }

    /// Reads that were submitted and not returned by [`wait`](Self::wait).
    pub fn outstanding(&self) -> usize {
        self.outstanding
    }

    /// Ends the current or the next [`step`](Self::step) from another thread.
    pub fn waker(&self) -> Arc<Waker> {
        Arc::clone(self.reactor.waker())
    }

    /// Returns a read that has ended, in any order. One must be outstanding.
    pub fn wait(&mut self) -> Completion {
        assert!(self.outstanding > 0, "a wait follows a read");
        loop {
            if let Some(completion) = self.step() {
                return completion;
            }
        }
    }

    /// Sends what was submitted, and returns a read that has ended. If there is none, it waits for one event first.
    pub fn step(&mut self) -> Option<Completion> {
        self.reactor.skip_wait();
        self.channel.advance(&mut self.reactor, &mut self.done);
        if self.done.is_empty() {
            // If the program has closed the poller, the channel still ends every read by its deadline.
            if self.reactor.wait((self.outstanding > 0).then_some(&mut self.spin)).is_err() {
                std::thread::sleep(Duration::from_millis(1));
            }
            if self.spin.should_check_cpu() && !self.channel.shares_cpu() {
                self.spin.peer_has_other_cpu();
            }
            self.channel.advance(&mut self.reactor, &mut self.done);
        }
        let completion = self.done.pop()?;
        self.outstanding -= 1;
        Some(completion)
    }

    /// Performs all `reads`, and fills in their zero pages. Returns `false` as soon as one fails.
    pub fn read_all(mut self, reads: Vec<PageRead>) -> bool {
        reads.into_iter().for_each(|read| self.submit(read));
        (0..self.outstanding).all(|_| self.wait().1.map(|reply| reply.fill_zeros()).is_ok())
    }

    /// Fills `into` with the pages from `page` on, which one read may cover. Nothing else may be outstanding.
    ///
    /// # Errors
    /// No lender returned them by the deadline.
    pub fn read(&mut self, page: u64, into: Span, deadline: Instant) -> Result<(), FetchError> {
        self.submit(PageRead { id: 0, page, count: (into.len() / PAGE) as u32, into, deadline, is_optional: false });
        self.wait().1.map(|reply| reply.fill_zeros())
    }
}
