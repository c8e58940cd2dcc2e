//! The traits through which the pager fetches pages from other nodes and writes them back.
//!
//! The pager asks for runs of pages and sends ranges back. The implementation knows which nodes lend the memory, how to
//! reach them, and how to repair a lost connection. Offsets and page numbers are relative to the region; they are never
//! addresses. In `weft_transport`, the folder `region` implements these traits.
//!
//! The pager relies on these promises of an implementation:
//! * every wait ends by its deadline, if need be with an error;
//! * returned bytes are the home node's bytes: lost content is an error, never zeros;
//! * each channel belongs to one thread. Opening one may block; using one allocates nothing once it is warm.

use std::sync::Arc;
use std::time::Instant;

use weft_sys::memory::Span;

use crate::FetchError;

/// The page size as a length of memory.
pub(crate) const PAGE: usize = weft_paging::PAGE_BYTES as usize;
/// Most pages that one request may ask for: one bit each in [`ReplyHead::zero_map`].
pub const RUN_PAGES_MAX: u32 = 64;

/// The head of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyHead {
    /// If bit `i` is set, page `i` of the request is zero and its bytes are not sent.
    pub zero_map: u64,
    /// Payload bytes of the whole reply: the non-zero pages, in order.
    pub bytes: usize,
    /// Payload bytes already received into the span given to [`PageChannel::begin`].
    pub filled: usize,
}

/// The home nodes of a window's pages.
pub trait PageSource: Send + Sync {
    /// Opens a channel for one thread. It may connect now or when first used.
    ///
    /// # Errors
    /// The home node could not be reached, if it connects now.
    fn channel(&self) -> Result<Box<dyn PageChannel>, FetchError>;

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

    /// What the pages are now, for a forked child; `None` if the source does not keep that.
    fn snapshot(&self) -> Option<Box<dyn ForkedPages>> {
        None
    }

    /// How many pages from `page` on one request may cover. They must be contiguous in one extent: at least 1 page, at
    /// most [`RUN_PAGES_MAX`].
    fn run_at(&self, page: u64) -> u32;
}

/// What the pages of a window were when the process forked. One child uses it.
pub trait ForkedPages: Send {
    /// The same, for a child of the child.
    fn again(&self) -> Box<dyn ForkedPages>;

    /// The content of a page that was on its way to its home node.
    fn keep(&mut self, page: u64, content: Arc<[u8]>);

    /// The child has dropped pages `first..end`: they are zeros now.
    fn dropped(&mut self, first: u64, end: u64);

    /// The first page from `page` on that is not zeros.
    fn next_page(&self, page: u64) -> Option<u64>;

    /// Fetches a page and some that follow it, as many as `into` has room for; returns how many. Zero pages: it is zeros.
    ///
    /// # Errors
    /// Its home node does not have it, or does not answer by the deadline.
    fn fetch(&mut self, page: u64, into: Span, deadline: Instant) -> Result<usize, FetchError>;
}

/// One thread's connection to the home nodes. Requests complete in the order in which they were posted.
///
/// Every posted request completes exactly once: either [`begin`](Self::begin) returns `Ok` and [`fill`](Self::fill)
/// reaches the reply's last byte, or one of them returns `Err`. An error ends only the oldest request; later ones stay
/// outstanding. The channel reconnects and retries by itself until the deadline, so an error is final.
pub trait PageChannel: Send {
    /// Requests `count` pages from `page` on, a run that [`PageSource::run_at`] allows. Does not wait for the reply.
    ///
    /// # Errors
    /// The request was not posted and will not complete.
    fn post(&mut self, page: u64, count: u32, deadline: Instant) -> Result<(), FetchError>;

    /// Waits for the head of the oldest reply. Payload that has already arrived is received into `into` with it
    /// (usually by one `recvmsg`). `into` must be at least as long as the request; bytes of a later reply never land in
    /// it beyond [`ReplyHead::filled`].
    ///
    /// # Errors
    /// The oldest request failed and is no longer outstanding.
    fn begin(&mut self, into: Span, deadline: Instant) -> Result<ReplyHead, FetchError>;

    /// Waits until `into` holds at least `at_least` payload bytes of the reply that was begun; it takes more if they
    /// have arrived. `into` starts where the payload starts, and `filled` says how much it holds already. Returns the
    /// new `filled`.
    ///
    /// # Errors
    /// The reply broke off; the request is no longer outstanding.
    fn fill(&mut self, into: Span, filled: usize, at_least: usize, deadline: Instant) -> Result<usize, FetchError>;

    /// Requests posted and not completed. A reply that was begun but not filled counts.
    fn outstanding(&self) -> usize;
}

/// Writes pages back to their home nodes.
pub trait PageSink: Send {
    /// Whether there is room for changed pages.
    fn takes_pages(&self) -> bool {
        true
    }

    /// Changed pages may need room soon: asks for it, if there is none, and does not wait.
    fn ask_for_room(&self) {}

    /// Changed pages had to stay: waits a moment for room, if there was none, and returns whether there is some now.
    fn await_room(&self) -> bool {
        false
    }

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

    /// As [`write_unflushed`](Self::write_unflushed), for pages that are compressed already, each with its number. All of them
    /// arrive, or none. `None` if this sink needs them as they are in the window.
    fn write_compressed(&mut self, pages: &[(u64, &[u8])], deadline: Instant) -> Option<Result<(), Vec<FetchError>>> {
        let _ = (pages, deadline);
        None
    }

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
