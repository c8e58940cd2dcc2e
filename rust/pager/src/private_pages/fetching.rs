//! Fetches the pages of a private window: a changed page from where it is stored, any other from the region.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use weft_paging::inflight::low_bits;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::FetchError;
use crate::children::forked_child::Snapshot;
use crate::page_source::PAGE;
use crate::page_source::{ForkedPages, PageChannel, PageSource, ReplyHead};
use crate::private_pages::packed_slots::unpack;
use crate::private_pages::slots::{Packing, Part};
use crate::private_pages::space_on_lenders::PrivatePages;

/// Fetches each page from where it is.
pub struct PrivateSource(pub Arc<PrivatePages>);

impl PageSource for PrivateSource {
    fn channel(&self) -> Result<Box<dyn PageChannel>, FetchError> {
        Ok(Box::new(PrivateChannel::new(Arc::clone(&self.0))?))
    }

    fn home(&self, page: u64) -> Arc<str> {
        self.0.home(page)
    }

    /// A node that refuses some pages of a round fails all of it, because a round is stored as a whole.
    fn is_home(&self, _page: u64, _node: &str) -> bool {
        true
    }

    fn run_at(&self, page: u64) -> u32 {
        self.0.run_at(page)
    }

    fn dropped(&self, first: u64, end: u64) {
        self.0.forget(first, end);
    }

    fn snapshot(&self) -> Option<Box<dyn ForkedPages>> {
        Some(Box::new(Snapshot::of(&self.0)))
    }
}

/// Parts that are posted at a time: half of what a connection allows. The others are posted as replies arrive.
const POSTED_MAX: usize = 128;

/// A channel, opened when first used.
type Lazy = Option<Box<dyn PageChannel>>;

/// Requests most runs of pages from the region or from one place. A run whose pages are in several places is requested
/// in parts, which are received together.
pub(crate) struct PrivateChannel {
    pages: Arc<PrivatePages>,
    region: Box<dyn PageChannel>,
    places: Vec<Lazy>,
    /// The number of parts of each request, oldest first.
    requests: VecDeque<usize>,
    /// The parts of all requests, each with the error of a part that could not be posted.
    parts: VecDeque<(Part, Option<FetchError>)>,
    /// How many of them were posted, or could not be.
    posted: usize,
    /// The reply that was begun and is not complete: its place, and its bytes.
    begun: Option<(Option<usize>, usize)>,
}

impl PrivateChannel {
    pub fn new(pages: Arc<PrivatePages>) -> Result<Self, FetchError> {
        let region = pages.channel_to(None)?;
        Ok(Self {
            pages,
            region,
            places: Vec::new(),
            requests: VecDeque::new(),
            parts: VecDeque::new(),
            posted: 0,
            begun: None,
        })
    }

    fn channel(&mut self, place: Option<usize>) -> Result<&mut dyn PageChannel, FetchError> {
        let Some(index) = place else { return Ok(self.region.as_mut()) };
        if self.places.len() <= index {
            self.places.resize_with(index + 1, || None);
        }
        let channel = match self.places[index].take() {
            Some(channel) => channel,
            None => self.pages.channel_to(place)?,
        };
        Ok(self.places[index].insert(channel).as_mut())
    }

    fn post_parts(&mut self, deadline: Instant) {
        while self.posted < self.parts.len().min(POSTED_MAX) {
            let part = self.parts[self.posted].0;
            let posted = self.channel(part.place).and_then(|channel| channel.post(part.first, part.count, deadline));
            self.parts[self.posted].1 = posted.err();
            self.posted += 1;
        }
    }

    /// The oldest part, with its error if it could not be posted.
    fn next_part(&mut self, deadline: Instant) -> (Part, Option<FetchError>) {
        self.post_parts(deadline);
        self.posted -= 1;
        self.parts.pop_front().expect("a request has parts")
    }

    /// Receives the whole reply to one part.
    fn receive(&mut self, part: Part, into: Span, deadline: Instant) -> Result<ReplyHead, FetchError> {
        let channel = self.channel(part.place)?;
        let mut head = channel.begin(into, deadline)?;
        if head.filled < head.bytes {
            head.filled = channel.fill(into, head.filled, head.bytes, deadline)?;
        }
        self.pages.unpack(part, head, into)
    }

    /// Receives all parts of a reply, also after an error: later replies follow on the same connections.
    fn receive_parts(&mut self, count: usize, into: Span, deadline: Instant) -> Result<ReplyHead, FetchError> {
        let mut whole = ReplyHead { zero_map: 0, bytes: 0, filled: 0 };
        let mut pages = 0;
        let mut failed = None;
        for _ in 0..count {
            let (part, unposted) = self.next_part(deadline);
            let rest = into.part(whole.bytes, part.pages as usize * PAGE).expect("as long as the request");
            let received = unposted.map_or_else(|| self.receive(part, rest, deadline), Err);
            match received {
                Ok(head) => {
                    whole.zero_map |= head.zero_map << pages;
                    whole.bytes += head.bytes;
                }
                Err(error) => failed = failed.or(Some(error)),
            }
            pages += part.pages;
        }
        whole.filled = whole.bytes;
        failed.map_or(Ok(whole), Err)
    }
}

impl PageChannel for PrivateChannel {
    fn post(&mut self, page: u64, count: u32, deadline: Instant) -> Result<(), FetchError> {
        let before = self.parts.len();
        let pages = Arc::clone(&self.pages);
        pages.locate(page, count, |part| self.parts.push_back((part, None)));
        self.post_parts(deadline);
        if self.parts.len() == before + 1
            && let Some(error) = self.parts[before].1.take()
        {
            // Nothing of this request is under way.
            self.parts.truncate(before);
            self.posted = before;
            return Err(error);
        }
        self.requests.push_back(self.parts.len() - before);
        Ok(())
    }

    fn begin(&mut self, into: Span, deadline: Instant) -> Result<ReplyHead, FetchError> {
        let count = self.requests.pop_front().expect("a request was posted");
        if count > 1 || self.parts[0].0.packing.is_some() {
            return self.receive_parts(count, into, deadline);
        }
        let (part, unposted) = self.next_part(deadline);
        unposted.map_or(Ok(()), Err)?;
        let head = self.channel(part.place)?.begin(into, deadline)?;
        if head.filled < head.bytes {
            self.begun = Some((part.place, head.bytes));
        }
        Ok(head)
    }

    fn fill(&mut self, into: Span, filled: usize, at_least: usize, deadline: Instant) -> Result<usize, FetchError> {
        let Some((place, bytes)) = self.begun else { return Ok(filled) };
        let result = self.channel(place)?.fill(into, filled, at_least, deadline);
        if result.as_ref().map_or(true, |filled| *filled == bytes) {
            self.begun = None;
        }
        result
    }

    fn outstanding(&self) -> usize {
        self.requests.len() + usize::from(self.begun.is_some())
    }
}

impl PrivatePages {
    /// Turns the whole reply to a part into its pages, if it is one of packed slots. `into` begins with the reply, and has room
    /// for the pages.
    ///
    /// # Errors
    /// A slot does not hold what was written there.
    pub(crate) fn unpack(&self, part: Part, head: ReplyHead, into: Span) -> Result<ReplyHead, FetchError> {
        let Some(Packing { starts, .. }) = part.packing else { return Ok(head) };
        let page_of = |index: u32| into.part(index as usize * PAGE, PAGE).expect("as long as the request");
        let (mut slot, mut content) = ([0; PAGE], [0; PAGE]);
        let sent_before = |number: u32| (!head.zero_map & low_bits(number)).count_ones();
        if head.bytes != sent_before(part.count) as usize * PAGE {
            return Err(self.damaged(part.page));
        }
        let mut copied = None;
        // From the end, so that no page overwrites a slot that is still needed.
        for index in (0..part.pages).rev() {
            let number = (starts & low_bits(index + 1)).count_ones() - 1;
            match copied.replace(number) {
                Some(before) if before == number => {}
                _ if head.zero_map >> number & 1 == 1 => slot.fill(0),
                _ => page_of(sent_before(number)).copy_to(&mut slot),
            }
            let page = part.page + u64::from(index);
            if !unpack(&slot, page, &mut content) && !self.is_stale(part, number) {
                return Err(self.damaged(page));
            }
            page_of(index).copy_from(&content);
        }
        let bytes = part.pages as usize * PAGE;
        Ok(ReplyHead { zero_map: 0, bytes, filled: bytes })
    }

    /// Whether a slot of a part was freed after it was requested. All its pages have changed or were dropped then, and the
    /// pager installs none of them.
    fn is_stale(&self, part: Part, number: u32) -> bool {
        part.packing.is_some_and(|packing| {
            self.slots.lock_unpoisoned().was_freed(packing.slot + u64::from(number), packing.frees)
        })
    }

    fn damaged(&self, page: u64) -> FetchError {
        let detail = "it returned other bytes than the compressed page that it was given".to_owned();
        FetchError { node: self.home(page).to_string(), code: "bad_frame", detail, temporary: false }
    }
}
