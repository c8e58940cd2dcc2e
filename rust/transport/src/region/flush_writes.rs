//! Writes modified pages back to the lenders of a region.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use weft_pager::FetchError;
use weft_pager::page_source::PageSink;
use weft_sys::clock::halfway;
use weft_sys::memory::Span;
use weft_wire::{Kind, PAGE_BYTES, Range};

use crate::TransportError;
use crate::connections::batch::{Batch, complete};
use crate::region::homes::{Links, fetch_error};
use crate::region::keep_old_content::UnflushedWrites;
use crate::region::replicas::{InUse, Placement, Placements};
use crate::region::router::Router;
use crate::transport_error::GRANT_EXPIRED;

/// Most bytes of one write frame: large enough to hide the round trip, small enough that a lender's other readers wait
/// little.
const WRITE_BYTES_MAX: u64 = 4 << 20;
/// Most ranges of one write frame.
const WRITE_RANGES_MAX: usize = 256;
/// Write frames in flight to one lender.
const WRITES_IN_FLIGHT: usize = 2;

/// Writes pages to their lenders, pipelined over all of them.
pub struct RegionSink {
    placements: Arc<Placements>,
    placement: Arc<Placement>,
    links: Links,
    unflushed: UnflushedWrites,
}

/// The writes of one frame, all to one extent.
struct Frame {
    extent: usize,
    batch: Batch,
}

impl RegionSink {
    pub(crate) fn new(placements: Arc<Placements>) -> Self {
        let placement = placements.current();
        let links = Links::new(Arc::clone(&placement.homes));
        Self { placements, placement, links, unflushed: UnflushedWrites::default() }
    }

    /// Begins an operation, in the newest layout.
    fn enter(&mut self) -> InUse {
        let in_use = self.placements.enter();
        if !Arc::ptr_eq(&in_use.0, &self.placement) {
            self.placement = Arc::clone(&in_use.0);
            self.links = self.links.for_layout(Arc::clone(&self.placement.homes));
        }
        in_use
    }

    /// Splits writes into frames, with a queue for each lender. Every replica gets the same.
    fn frames(&self, writes: &[(u64, Span)]) -> Result<Vec<VecDeque<Frame>>, FetchError> {
        let mut queues: Vec<VecDeque<Frame>> = self.links.lenders().map(|_| VecDeque::new()).collect();
        for (offset, span) in writes {
            let mut done = 0usize;
            while done < span.len() {
                let at = offset + done as u64;
                let router = &self.placement.router;
                let within = at % PAGE_BYTES;
                let contiguous = router.contiguous(at / PAGE_BYTES) * PAGE_BYTES - within;
                let length = contiguous.min((span.len() - done) as u64).min(WRITE_BYTES_MAX);
                let part = span.part(done, usize::try_from(length).expect("bounded")).expect("within the span");
                // Fails for a page outside the region.
                router.locate(at / PAGE_BYTES)?;
                for place in router.all(at / PAGE_BYTES) {
                    let range = Range { offset: place.offset + within, length };
                    push(&mut queues[self.links.lender_of(place.extent)], place.extent, range, part);
                }
                done += part.len();
            }
        }
        Ok(queues)
    }

    /// Posts and completes the queues of all lenders in turn, so that they work in parallel.
    fn send(&mut self, queues: &[VecDeque<Frame>], deadline: Instant) -> Result<(), (usize, FetchError)> {
        let mut next = vec![0usize; queues.len()];
        let mut completed = vec![0usize; queues.len()];
        let mut epochs = vec![None; queues.len()];
        loop {
            let mut busy = false;
            for lender in 0..queues.len() {
                while next[lender] < queues[lender].len() && next[lender] - completed[lender] < WRITES_IN_FLIGHT {
                    let epoch = self.post(&queues[lender][next[lender]], deadline).map_err(|error| (lender, error))?;
                    // A new lane does not answer requests of the old one: the pipeline starts over.
                    if *epochs[lender].get_or_insert(epoch) != epoch {
                        return Err((lender, replaced(self.links.name_of(lender))));
                    }
                    next[lender] += 1;
                }
            }
            for lender in 0..queues.len() {
                if completed[lender] < next[lender] {
                    busy = true;
                    let frame = &queues[lender][completed[lender]];
                    let peer = self.links.peer(lender).expect("posted through this peer");
                    let node = peer.node().to_owned();
                    if Some(peer.epoch()) != epochs[lender] || peer.lane().is_none() {
                        return Err((lender, replaced(&node)));
                    }
                    let result = match peer.lane() {
                        Some(lane) => complete(lane, Kind::Write, &frame.batch, deadline),
                        None => Err(TransportError::Closed { peer: node.clone() }),
                    };
                    result.map_err(|error| (lender, fetch_error(&error, &node)))?;
                    completed[lender] += 1;
                }
            }
            if !busy {
                return Ok(());
            }
        }
    }

    /// Posts on the lender's current lane, and returns that lane's number.
    fn post(&mut self, frame: &Frame, deadline: Instant) -> Result<u64, FetchError> {
        let (peer, opened) = self.links.ready(frame.extent, deadline)?;
        let result = peer.handle(opened, deadline).and_then(|handle| {
            peer.lane().expect("a handle comes with a lane").post(frame.batch.request(Kind::Write, handle), deadline)
        });
        result.map(|()| peer.epoch()).map_err(|error| fetch_error(&error, peer.node()))
    }

    /// Sends the rest of one lender's queue by itself, using the peer's retries.
    fn send_alone(&mut self, queue: &VecDeque<Frame>, deadline: Instant) -> Result<(), FetchError> {
        for frame in queue {
            let (peer, opened) = self.links.ready(frame.extent, deadline)?;
            peer.write(opened, &frame.batch.ranges, &frame.batch.spans, deadline)
                .map_err(|error| fetch_error(&error, peer.node()))?;
        }
        Ok(())
    }
}

impl PageSink for RegionSink {
    fn write(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.write_everywhere(writes, deadline, |sink, queues| {
            // A single page arrives whole or not at all, so its lender need not know of the flush, if there is nothing
            // else to flush. Two replicas of the page need to, because only one of them may get it.
            let bytes: u64 = queues.iter().flatten().map(|frame| frame.batch.length).sum();
            if bytes <= PAGE_BYTES && sink.unflushed.is_empty() {
                return Ok(());
            }
            let extents: BTreeSet<usize> = queues.iter().flatten().map(|frame| frame.extent).collect();
            let homes = sink.links.homes();
            sink.unflushed.begin(&mut sink.links, &homes, extents.into_iter(), halfway(deadline))
        })
    }

    fn write_unflushed(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.write_everywhere(writes, deadline, |sink, queues| {
            let ranges = queues
                .iter()
                .flatten()
                .flat_map(|frame| frame.batch.ranges.iter().map(|range| (frame.extent, range.offset, range.length)));
            let homes = sink.links.homes();
            sink.unflushed.keep(&mut sink.links, &homes, ranges, halfway(deadline))
        })
    }

    fn commit(&mut self, deadline: Instant) -> Result<(), Vec<FetchError>> {
        let _in_use = self.enter();
        let homes = self.links.homes();
        self.unflushed.commit(&mut self.links, &homes, deadline)
    }

    fn tell_newcomers(&mut self, deadline: Instant) -> Result<(), Vec<FetchError>> {
        let in_use = self.enter();
        let homes = self.links.homes();
        let copies: Vec<usize> = in_use.0.router.copies().collect();
        if copies.iter().any(|copy| matches!(self.links.has_memory(*copy, halfway(deadline)), Ok(false))) {
            return Err(Vec::new());
        }
        self.unflushed.tell_newcomers(&mut self.links, &homes, &copies, deadline)
    }
}

impl RegionSink {
    /// Writes to every home that has memory for the extent, after `tell` has told the lenders.
    ///
    /// A node that is to make a copy may still be reserving its memory. It fetches the content afterwards, from a replica
    /// that has these writes.
    fn write_everywhere(
        &mut self,
        writes: &[(u64, Span)],
        deadline: Instant,
        tell: impl Fn(&mut Self, &[VecDeque<Frame>]) -> Result<(), Vec<FetchError>>,
    ) -> Result<(), Vec<FetchError>> {
        let in_use = self.enter();
        let copies: BTreeSet<usize> = in_use.0.router.copies().collect();
        loop {
            let mut queues = self.queues(writes)?;
            let written: BTreeSet<usize> = queues.iter().flatten().map(|frame| frame.extent).collect();
            let mut without_memory: BTreeSet<usize> = copies.intersection(&written).copied().collect();
            without_memory.retain(|copy| matches!(self.links.has_memory(*copy, halfway(deadline)), Ok(false)));
            queues.iter_mut().for_each(|queue| queue.retain(|frame| !without_memory.contains(&frame.extent)));
            let told = tell(self, &queues);
            self.send_if_told(queues, told, deadline)?;
            // One that has its memory by now may be fetching content from before these writes.
            if without_memory.iter().all(|copy| matches!(self.links.has_memory(*copy, deadline), Ok(false))) {
                return Ok(());
            }
        }
    }

    fn queues(&self, writes: &[(u64, Span)]) -> Result<Vec<VecDeque<Frame>>, Vec<FetchError>> {
        self.frames(writes).map_err(|error| {
            let named = |lender| FetchError { node: self.links.name_of(lender).to_owned(), ..error.clone() };
            self.links.lenders().map(named).collect::<Vec<_>>()
        })
    }

    /// Sends the queues of all lenders that could be told of the writes; `told` has the errors of the others.
    fn send_if_told(
        &mut self,
        mut queues: Vec<VecDeque<Frame>>,
        told: Result<(), Vec<FetchError>>,
        deadline: Instant,
    ) -> Result<(), Vec<FetchError>> {
        let mut errors = told.err().unwrap_or_default();
        for (lender, queue) in queues.iter_mut().enumerate() {
            if errors.iter().any(|error| error.node == self.links.name_of(lender)) {
                queue.clear();
            }
        }
        errors.extend(self.send_all(&queues, deadline).err().into_iter().flatten());
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    fn send_all(&mut self, queues: &[VecDeque<Frame>], deadline: Instant) -> Result<(), Vec<FetchError>> {
        let Err((slowest, error)) = self.send(queues, halfway(deadline)) else { return Ok(()) };
        // The pipelines stopped halfway, so the state of every lane is unknown. Repeating the writes is harmless.
        for lender in 0..queues.len() {
            if let Some(peer) = self.links.peer(lender) {
                peer.drop_lane();
            }
        }
        // Each lender by itself, the failed one last, so that a silent lender takes no time from the others.
        let mut failed = Vec::new();
        for lender in (0..queues.len()).filter(|lender| *lender != slowest) {
            failed.extend(self.send_alone(&queues[lender], halfway(deadline)).err());
        }
        let is_final = !error.temporary && error.code != GRANT_EXPIRED;
        failed.extend(if is_final { Some(error) } else { self.send_alone(&queues[slowest], deadline).err() });
        if failed.is_empty() { Ok(()) } else { Err(failed) }
    }
}

fn replaced(lender: &str) -> FetchError {
    FetchError {
        node: lender.to_owned(),
        code: "disconnected",
        detail: "its connection was replaced in the middle of a flush".to_owned(),
        temporary: true,
    }
}

fn push(queue: &mut VecDeque<Frame>, extent: usize, range: Range, part: Span) {
    if let Some(last) = queue.back_mut()
        && last.extent == extent
        && last.batch.length + range.length <= WRITE_BYTES_MAX
        && last.batch.ranges.len() < WRITE_RANGES_MAX
    {
        last.batch.length += range.length;
        last.batch.spans.push(part);
        match last.batch.ranges.last_mut() {
            Some(before) if before.offset + before.length == range.offset => before.length += range.length,
            _ => last.batch.ranges.push(range),
        }
        return;
    }
    let batch = Batch { ranges: vec![range], spans: vec![part], length: range.length };
    queue.push_back(Frame { extent, batch });
}
