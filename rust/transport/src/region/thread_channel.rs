//! The pager's [`PageChannel`], carried out over lanes.
//!
//! A [`Channel`] belongs to one thread and keeps one connection to each lender it needs, so that the thread that took a
//! fault also resolves it. What if a connection breaks with requests outstanding? They are repeated, in order, on the
//! next one: repeating a read is harmless. A lender that restarted refuses to open the extents of its previous life,
//! and that refusal is the result.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_pager::FetchError;
use weft_pager::page_source::{PageChannel, ReplyHead};
use weft_sys::clock;
use weft_sys::memory::Span;
use weft_wire::{Flags, Header, Kind, PAGE_BYTES};

use crate::connections::retry::Retry;
use crate::region::lender_connections::{Links, fetch_error};
use crate::transport_error::GRANT_EXPIRED;
use crate::{Lane, Reply, Request, TransportError};

/// How long to wait at least for a page's first lender before asking another one that has the page. Each further try may
/// take twice as long.
const PATIENCE_MIN: Duration = Duration::from_millis(50);
/// The same for lenders at the end of a slow path: a few times what the last answer took, and at most this.
const PATIENCE_MAX: Duration = Duration::from_secs(1);
const ANSWERS: u32 = 4;

/// Where pages are stored: an extent, by its index in [`crate::region::lender_connections::Homes::extents`], and the
/// offset in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The extent.
    pub extent: usize,
    /// Byte offset of the first page in it.
    pub offset: u64,
    /// How many pages are contiguous there, including the first.
    pub pages: u64,
}

/// Tells where a page is stored.
pub trait Router: Send + Sync {
    /// The place of `page`.
    ///
    /// # Errors
    /// No lender is known to hold it.
    fn locate(&self, page: u64) -> Result<Place, FetchError>;

    /// How many lenders can be asked for the page.
    fn replicas(&self, _page: u64) -> usize {
        1
    }

    /// Records that `page` was read. `took` is `None` if another request was ahead of it on the connection, because the
    /// time then includes that request's.
    fn note_read(&self, _page: u64, _took: Option<Duration>) {}

    /// Notes that every lender of a page has failed, so that the program looks for a newer layout. Returns whether there
    /// is one.
    fn look_for_newer(&self) -> bool {
        false
    }

    /// Makes `locate` return another place than `extent` from now on, if the page has another.
    fn avoid(&self, _page: u64, _extent: usize) {}
}

/// One thread's connections to the lenders of a window's pages.
pub struct Channel<R> {
    links: Links,
    router: Arc<R>,
    posted: VecDeque<Posted>,
    /// The reply that was begun, and the lender and lane on which it began.
    begun: Option<(ReplyHead, (usize, u64))>,
    patience: Duration,
}

#[derive(Clone, Copy)]
struct Posted {
    page: u64,
    count: u32,
    place: Place,
    lender: usize,
    /// The lane on which it was posted.
    epoch: u64,
    /// When it was posted, if nothing else was outstanding.
    alone_since: Option<Instant>,
}

impl<R: Router> Channel<R> {
    /// Creates a channel over these connections; missing ones are made when needed.
    pub fn new(links: Links, router: Arc<R>) -> Self {
        Self { links, router, posted: VecDeque::with_capacity(64), begun: None, patience: PATIENCE_MIN }
    }

    /// Posts on the lender's current lane, and returns that lane's number.
    fn post_now(&mut self, posted: Posted, deadline: Instant) -> Result<u64, FetchError> {
        let (peer, opened) = self.links.ready(posted.place.extent, deadline)?;
        let mut header = Header::new(Kind::Read, 0);
        header.flags = Flags::SPARSE;
        header.offset = posted.place.offset;
        header.length = u64::from(posted.count) * PAGE_BYTES;
        let result = peer.handle(opened, deadline).and_then(|handle| {
            header.handle = handle;
            let lane = peer.lane().expect("a handle comes with a lane");
            lane.post(Request { header, ranges: &[], payload: &[] }, deadline)
        });
        match result {
            Ok(()) => Ok(peer.epoch()),
            Err(error) => {
                let failed = fetch_error(&error, peer.node());
                if error.breaks_lane() {
                    peer.drop_lane();
                }
                Err(failed)
            }
        }
    }

    /// Whether everything outstanding on `lender` was posted on its current lane. A lane may be replaced whenever a
    /// grant or an address changes, and requests posted on the old lane are not answered on the new one.
    fn is_current(&mut self, lender: usize) -> bool {
        let Some(peer) = self.links.peer(lender) else { return false };
        let epoch = if peer.lane().is_some() { peer.epoch() } else { return false };
        self.posted.iter().all(|posted| posted.lender != lender || posted.epoch == epoch)
    }

    /// Repeats every request outstanding on `lender`, in order, on a new connection.
    fn post_again(&mut self, lender: usize, deadline: Instant) -> Result<(), FetchError> {
        let mut retry = Retry::until(deadline);
        loop {
            if let Some(peer) = self.links.peer(lender) {
                peer.drop_lane();
            }
            let mut failed = None;
            for index in 0..self.posted.len() {
                if self.posted[index].lender == lender {
                    match self.post_now(self.posted[index], deadline) {
                        Ok(epoch) => self.posted[index].epoch = epoch,
                        Err(error) => {
                            failed = Some(error);
                            break;
                        }
                    }
                }
            }
            match failed {
                None if self.is_current(lender) => return Ok(()),
                // The lane was replaced while posting on it. Start over; this ends when the changes do.
                None if clock::now() < deadline => {}
                None => return Err(given_up(self.links.name_of(lender))),
                Some(error) => {
                    if !may_pass(&error) || !retry.wait(error.code) {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// Runs `receive` on the lane of the oldest request, and goes on to the page's next replica while that may help.
    fn receive(
        &mut self,
        deadline: Instant,
        mut receive: impl FnMut(&mut dyn Lane, u64, Posted, Instant) -> Result<Reply, TransportError>,
    ) -> Result<Reply, FetchError> {
        let page = self.posted.front().expect("a reply follows a request").page;
        let replicas = self.router.replicas(page);
        let mut patience = self.patience;
        // How many replicas in a row can never answer. One that was only slow deserves another try.
        let (mut refusals, mut tries) = (0, 0);
        loop {
            let began = clock::now();
            let until = if replicas > 1 { deadline.min(began + patience) } else { deadline };
            let error = match self.receive_here(until, &mut receive) {
                Ok(reply) => {
                    if replicas > 1 {
                        self.patience = patience_after(clock::since(began));
                    }
                    return Ok(reply);
                }
                Err(error) => error,
            };
            refusals = if error.temporary { 0 } else { refusals + 1 };
            tries += 1;
            let is_outdated = tries >= replicas && self.router.look_for_newer();
            if replicas == 1 || refusals >= replicas || is_outdated || clock::now() >= deadline {
                self.posted.pop_front();
                return Err(error);
            }
            let front = self.posted.front_mut().expect("it is still outstanding");
            self.router.avoid(page, front.place.extent);
            front.place = self.router.locate(page)?;
            front.lender = self.links.lender_of(front.place.extent);
            front.epoch = 0;
            patience *= 2;
        }
    }

    /// As `receive`, from one lender; the request stays outstanding after an error.
    fn receive_here(
        &mut self,
        deadline: Instant,
        receive: &mut impl FnMut(&mut dyn Lane, u64, Posted, Instant) -> Result<Reply, TransportError>,
    ) -> Result<Reply, FetchError> {
        let lender = self.posted.front().expect("a reply follows a request").lender;
        let mut retry = Retry::until(deadline);
        let mut presented = false;
        loop {
            if !self.is_current(lender) {
                self.post_again(lender, deadline)?;
            }
            let posted = *self.posted.front().expect("it is still outstanding");
            let peer = self.links.peer(lender).expect("posted through this peer");
            let lane = peer.lane().expect("it is current");
            let error = match receive(lane, posted.epoch, posted, deadline) {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            let expired = matches!(&error, TransportError::Refused { code: weft_wire::Code::GrantExpired, .. });
            // The grant may have been renewed already: present it before waiting.
            let is_first = expired && !presented;
            presented |= expired;
            let failed = fetch_error(&error, peer.node());
            if error.breaks_lane() || error.temporary() || expired {
                // Refused requests must be repeated in order, which takes a new lane.
                peer.drop_lane();
            }
            if !is_first && (!(error.temporary() || expired) || !retry.wait(error.code())) {
                return Err(failed);
            }
        }
    }

    /// The oldest outstanding request: its first page, and how many.
    pub fn oldest(&self) -> Option<(u64, u32)> {
        self.posted.front().map(|posted| (posted.page, posted.count))
    }

    fn finish_oldest(&mut self) {
        if let Some(done) = self.posted.pop_front() {
            self.router.note_read(done.page, done.alone_since.map(|since| clock::now() - since));
        }
    }

    /// Posts a request at the end of the queue of one lender.
    fn post_to(&mut self, posted: Posted, deadline: Instant) -> Result<(), FetchError> {
        match self.post_now(posted, deadline) {
            Ok(epoch) => self.posted.push_back(Posted { epoch, ..posted }),
            Err(error) if may_pass(&error) => self.posted.push_back(posted),
            Err(error) => return Err(error),
        }
        if self.is_current(posted.lender) {
            return Ok(());
        }
        self.post_again(posted.lender, deadline).inspect_err(|_| {
            self.posted.pop_back();
        })
    }
}

impl<R: Router> PageChannel for Channel<R> {
    fn post(&mut self, page: u64, count: u32, deadline: Instant) -> Result<(), FetchError> {
        let replicas = self.router.replicas(page);
        let (mut patience, mut refusals, mut tries) = (self.patience, 0, 0);
        loop {
            let place = self.router.locate(page)?;
            assert!(u64::from(count) <= place.pages, "a run lies in one stretch of one extent");
            let alone_since = self.posted.is_empty().then(clock::now);
            let lender = self.links.lender_of(place.extent);
            let posted = Posted { page, count, place, lender, epoch: 0, alone_since };
            let until = if replicas > 1 { deadline.min(clock::now() + patience) } else { deadline };
            let Err(error) = self.post_to(posted, until) else { return Ok(()) };
            refusals = if error.temporary { 0 } else { refusals + 1 };
            tries += 1;
            let is_outdated = tries >= replicas && self.router.look_for_newer();
            if replicas == 1 || refusals >= replicas || is_outdated || clock::now() >= deadline {
                return Err(error);
            }
            self.router.avoid(page, place.extent);
            patience *= 2;
        }
    }

    fn begin(&mut self, into: Span, deadline: Instant) -> Result<ReplyHead, FetchError> {
        let count = self.posted.front().expect("begin follows a post").count;
        let mut begun_on = (0, 0);
        let reply = self.receive(deadline, |lane, epoch, posted, deadline| {
            begun_on = (posted.lender, epoch);
            begin_now(lane, into, posted.count, deadline)
        })?;
        let head = reply_head(&reply, count);
        if head.filled == head.bytes {
            self.finish_oldest();
        } else {
            self.begun = Some((head, begun_on));
        }
        Ok(head)
    }

    fn fill(&mut self, into: Span, filled: usize, at_least: usize, deadline: Instant) -> Result<usize, FetchError> {
        if filled >= at_least {
            return Ok(filled);
        }
        let (begun, mut begun_on) = self.begun.expect("fill follows a begin that was not complete");
        let mut already = filled;
        let reply = self.receive(deadline, |lane, epoch, posted, deadline| {
            let room = into.part(0, begun.bytes).expect("the span holds the reply");
            if (posted.lender, epoch) != begun_on {
                // This is a new lane, so the reply is received again from its start, over the same bytes.
                let reply = begin_now(lane, room, posted.count, deadline)?;
                if reply_head(&reply, posted.count).zero_map != begun.zero_map {
                    return Err(TransportError::TimedOut {
                        peer: lane.peer().name.clone(),
                        doing: "repeating a read whose pages changed meanwhile",
                    });
                }
                (already, begun_on) = (reply.filled, (posted.lender, epoch));
            }
            let filled = lane.fill(&[room], already, at_least.max(already), deadline)?;
            Ok(Reply { header: Header::new(Kind::Reply, 0), filled })
        });
        let filled = reply.map(|reply| reply.filled);
        match filled {
            Ok(filled) if filled < begun.bytes => self.begun = Some((begun, begun_on)),
            Ok(_) => {
                self.begun = None;
                self.finish_oldest();
            }
            Err(_) => self.begun = None,
        }
        filled
    }

    fn outstanding(&self) -> usize {
        self.posted.len()
    }
}

/// Whether the same request may succeed later. An expired grant is renewed by another thread.
fn may_pass(error: &FetchError) -> bool {
    error.temporary || error.code == GRANT_EXPIRED
}

fn begin_now(lane: &mut dyn Lane, into: Span, count: u32, deadline: Instant) -> Result<Reply, TransportError> {
    let wanted = count as usize * PAGE_BYTES as usize;
    let room = into.part(0, wanted.min(into.len())).expect("bounded by the span");
    let reply = lane.begin(&[room], deadline)?;
    check_size(lane, &reply, count)?;
    Ok(reply)
}

fn given_up(lender: &str) -> FetchError {
    FetchError {
        node: lender.to_owned(),
        code: "timed_out",
        detail: "its connection kept being replaced until the deadline".to_owned(),
        temporary: true,
    }
}

fn reply_head(reply: &Reply, count: u32) -> ReplyHead {
    let all = if count == 64 { u64::MAX } else { (1 << count) - 1 };
    let zero_map = if reply.header.flags.has(Flags::ZERO) {
        all
    } else if reply.header.flags.has(Flags::SPARSE) {
        reply.header.tag & all
    } else {
        0
    };
    ReplyHead { zero_map, bytes: reply.bytes(), filled: reply.filled }
}

/// Rejects a reply whose size does not match its number of non-zero pages: it would shift every page after the first.
fn check_size(lane: &mut dyn Lane, reply: &Reply, count: u32) -> Result<(), TransportError> {
    let zero_pages = reply_head(reply, count).zero_map.count_ones();
    if reply.bytes() == (count - zero_pages) as usize * PAGE_BYTES as usize {
        return Ok(());
    }
    lane.close();
    Err(TransportError::Garbage {
        peer: lane.peer().name.clone(),
        cause: weft_wire::WireError::Payload("the size of the reply does not match the pages it announced"),
    })
}

/// The patience with a lender whose last answer took so long.
fn patience_after(took: Duration) -> Duration {
    (ANSWERS * took).clamp(PATIENCE_MIN, PATIENCE_MAX)
}
