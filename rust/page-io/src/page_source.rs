//! The traits through which the pager fetches pages from other nodes and writes them back.
//!
//! The pager asks for runs of pages and sends ranges back. The implementation knows which nodes lend the memory, how to
//! reach them, and how to repair a lost connection. Offsets and page numbers are relative to the region; they are never
//! addresses. In `weft_transport`, the folder `region` implements these traits.
//!
//! The pager relies on these promises of an implementation:
//! * every read and write ends by its deadline, if need be with an error;
//! * returned bytes are the home node's bytes: lost content is an error, never zeros;
//! * each channel belongs to one thread. Neither opening nor using one blocks.

use std::sync::Arc;
use std::time::Instant;

use weft_sys::memory::Span;

use crate::FetchError;
use crate::reactor::Reactor;
use weft_paging::page_bits::bits_of;

/// The page size as a length of memory.
pub const PAGE: usize = weft_paging::PAGE_BYTES as usize;
/// Most pages that one request may ask for: one bit each in [`PageReply::zero_map`].
pub const RUN_PAGES_MAX: u32 = 64;

/// A read of consecutive pages, as many as [`PageSource::run_at`] allows.
#[derive(Clone, Copy, Debug)]
pub struct PageRead {
    /// Unique among the channel's outstanding reads.
    pub id: u64,
    /// The first page.
    pub page: u64,
    /// How many pages.
    pub count: u32,
    /// Memory for exactly these pages. The channel may write to it until the read has ended or the channel is dropped.
    pub into: Span,
    /// When it must have ended.
    pub deadline: Instant,
    /// Whether the caller can do without it. It then delays no other read, and fails early if its lender is unresponsive.
    pub is_optional: bool,
}

/// The pages that a read has brought.
#[derive(Clone, Debug)]
pub struct PageReply {
    /// The read's memory, with each page in its place.
    pub pages: Span,
    /// If bit `i` is set, page `i` is zero, and its place in the memory is undefined.
    pub zero_map: u64,
    /// How many bytes came from a lender.
    pub bytes: usize,
    /// That lender.
    pub home: Arc<str>,
}

impl PageReply {
    /// Writes the zero pages into the memory too.
    pub fn fill_zeros(&self) {
        for index in bits_of(self.zero_map) {
            self.pages.part(index as usize * PAGE, PAGE).expect("a page of the read").copy_from(&[0; PAGE]);
        }
    }
}

/// The id of a read, and how it ended.
pub type Completion = (u64, Result<PageReply, FetchError>);

/// The home nodes of a window's pages.
pub trait PageSource: Send + Sync {
    /// Opens a channel for one thread. It connects when it is first used.
    fn channel(&self) -> Box<dyn PageChannel>;

    /// Makes reads that wait out an outage fail soon, and later ones too.
    fn stop_waiting(&self) {}

    /// The home node of `page`, for messages to people: the one that is asked first.
    fn home(&self, page: u64) -> Arc<str>;

    /// Whether `node` is one of the home nodes of `page`.
    fn is_home(&self, page: u64, node: &str) -> bool {
        *self.home(page) == *node
    }

    /// What was stored of pages `first..end` is of no use any more. A fetch of them brings what the region holds.
    fn dropped(&self, first: u64, end: u64) {
        let _ = (first, end);
    }

    /// How many pages from `page` on one request may cover. They must be contiguous in one extent: at least 1 page, at
    /// most [`RUN_PAGES_MAX`].
    fn run_at(&self, page: u64) -> u32;
}

/// One thread's connections to the home nodes. Every read ends exactly once, in any order. The channel reconnects, retries
/// and turns to other replicas by itself, so an error is final.
pub trait PageChannel: Send {
    /// Accepts a read. The caller bounds how many are outstanding.
    fn submit(&mut self, read: PageRead);

    /// Sends and receives what it can without blocking, and appends the reads that have ended. It is called after every
    /// wait of `reactor`, always the same one, and tells that what to wait for next. It is also called repeatedly during a wait,
    /// while [`Reactor::is_polling`].
    fn advance(&mut self, reactor: &mut Reactor, done: &mut Vec<Completion>);

    /// Whether the last reply was processed on the calling thread's CPU, so that polling for the next would delay it.
    fn shares_cpu(&self) -> bool {
        true
    }

    /// The index of the lender that the last read was sent to, so that the caller can keep reply times for each lender.
    fn last_lender(&self) -> usize {
        0
    }
}

/// A channel that fails every read.
pub struct Refusing {
    error: FetchError,
    ids: Vec<u64>,
}

impl Refusing {
    /// A channel whose reads end with `error`.
    pub fn channel(error: FetchError) -> Box<dyn PageChannel> {
        Box::new(Self { error, ids: Vec::new() })
    }
}

impl PageChannel for Refusing {
    fn submit(&mut self, read: PageRead) {
        self.ids.push(read.id);
    }

    fn advance(&mut self, _: &mut Reactor, done: &mut Vec<Completion>) {
        done.extend(self.ids.drain(..).map(|id| (id, Err(self.error.clone()))));
    }
}

/// Writes pages back to their home nodes.
pub trait PageSink: Send {
    /// Writes each span to its offset in the region, pipelined over the home nodes. A span covers whole pages, may span
    /// several extents, and may be modified by other threads while it is sent.
    ///
    /// # Errors
    /// One error for each home node that did not acknowledge all of its writes by the deadline, with the node named as
    /// [`PageSource::home`] names it. The writes to the other home nodes succeeded.
    fn write(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>>;

    /// As [`write`](Self::write), for pages that leave local memory before they were flushed. Until [`commit`](Self::commit)
    /// they belong to the attachment: if it ends first, the home nodes take them back.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    fn write_unflushed(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>>;

    /// Makes everything written so far outlive the attachment.
    ///
    /// # Errors
    /// One error for each home node that did not confirm it.
    fn commit(&mut self, deadline: Instant) -> Result<(), Vec<FetchError>>;

    /// Tells home nodes that joined the region since the last call that there are writes without a commit.
    ///
    /// # Errors
    /// As [`commit`](Self::commit). Without an error in the list, one of them is not ready to be told.
    fn tell_newcomers(&mut self, deadline: Instant) -> Result<(), Vec<FetchError>> {
        let _ = deadline;
        Ok(())
    }
}
