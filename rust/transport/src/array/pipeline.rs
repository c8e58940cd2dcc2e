//! The requests of one array operation: gathers ranges into frames, and keeps several in flight to every lender.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::memory::Span;
use weft_wire::{Kind, RANGES_MAX, Range, STRIPE_DIGEST_TOPIC, UnflushedExtents};

use crate::array::error::ArrayError;
use crate::connections::batch::{Batch, complete};
use crate::connections::lane::answer;
use crate::region::homes::{Links, fetch_error};
use crate::{Lane, Request, TransportError, question};

/// Most bytes of one frame. Lenders take turns by frames, so a larger one would leave the others idle.
const FRAME_BYTES_MAX: u64 = 2 << 20;
/// Most requests in flight to one lender.
const REQUESTS_MAX: usize = 32;
/// Most ranges of the reads among them. A lender receives nothing while it sends an answer, and this thread receives
/// nothing while it sends a request, so the requests (16 bytes a range) must fit into the sockets' buffers.
const READ_RANGES_MAX: usize = 4 * RANGES_MAX as usize;
/// How long a lender may take for one frame: a fault's five seconds, and the largest frame at 1 MB/s.
const FRAME_DEADLINE: Duration = Duration::from_secs(7);

/// The ranges of one extent that are not sent yet, and their parts of the buffer.
#[derive(Default)]
struct Frame {
    ranges: Vec<Range>,
    parts: Vec<Range>,
    length: u64,
}

/// A request in flight, for this home.
enum Sent {
    Bytes(usize, Batch),
    /// With the index of its result, if it is not only a check of the grant.
    Digest(usize, Option<usize>),
}

#[derive(Default)]
struct InFlight {
    requests: VecDeque<Sent>,
    ranges: usize,
    /// Whether the lender got any request of this operation.
    is_asked: bool,
}

/// Dropping it before [`finish`](Self::finish) closes the connections that still have requests in flight, so nothing
/// touches the buffer afterwards.
pub(super) struct Pipeline<'a> {
    links: &'a mut Links,
    kind: Kind,
    buffer: Span,
    /// By home.
    frames: Vec<Frame>,
    /// By lender.
    in_flight: Vec<InFlight>,
    digests: Vec<u64>,
}

impl<'a> Pipeline<'a> {
    /// A pipeline that reads into `buffer`, or writes from it.
    pub fn new(links: &'a mut Links, kind: Kind, buffer: Span) -> Self {
        let frames = links.homes().extents.iter().map(|_| Frame::default()).collect();
        let in_flight = links.lenders().map(|_| InFlight::default()).collect();
        Self { links, kind, buffer, frames, in_flight, digests: Vec::new() }
    }

    /// Transfers a range of a home's extent, whose bytes are at `at` in the buffer. A home's ranges keep their order.
    pub fn push(&mut self, home: usize, mut range: Range, mut at: u64) -> Result<(), ArrayError> {
        while range.length > 0 {
            let frame = &mut self.frames[home];
            let length = range.length.min(FRAME_BYTES_MAX - frame.length);
            append(&mut frame.ranges, Range { offset: range.offset, length });
            append(&mut frame.parts, Range { offset: at, length });
            frame.length += length;
            // One span is left for the header.
            if frame.length == FRAME_BYTES_MAX || frame.ranges.len().max(frame.parts.len()) == RANGES_MAX as usize - 1 {
                self.send_frame(home)?;
            }
            (range, at) = (Range { offset: range.offset + length, length: range.length - length }, at + length);
        }
        Ok(())
    }

    /// Sends the frames that are not full.
    pub fn flush(&mut self) -> Result<(), ArrayError> {
        (0..self.frames.len())
            .try_for_each(|home| if self.frames[home].length > 0 { self.send_frame(home) } else { Ok(()) })
    }

    /// Has a home's lender confirm that the grant is current, unless another request does that already.
    pub fn check_grant(&mut self, home: usize) -> Result<(), ArrayError> {
        if self.in_flight[self.links.lender_of(home)].is_asked { Ok(()) } else { self.ask(home, Vec::new(), None) }
    }

    /// Asks for the digest of one stripe of a home's extent.
    pub fn ask_digest(&mut self, home: usize, stripe: u32) -> Result<(), ArrayError> {
        self.digests.push(0);
        self.ask(home, vec![stripe], Some(self.digests.len() - 1))
    }

    /// Waits for all answers. Returns the digests, in the order in which they were asked for.
    pub fn finish(mut self) -> Result<Vec<u64>, ArrayError> {
        self.flush()?;
        while self.in_flight.iter().any(|lender| !lender.requests.is_empty()) {
            self.links.lenders().try_for_each(|lender| self.complete_oldest(lender))?;
        }
        Ok(std::mem::take(&mut self.digests))
    }

    fn send_frame(&mut self, home: usize) -> Result<(), ArrayError> {
        let Frame { ranges, parts, length } = std::mem::take(&mut self.frames[home]);
        let span = |part: &Range| self.buffer.part(part.offset as usize, part.length as usize).expect("in the buffer");
        let (batch, kind) = (Batch { ranges, spans: parts.iter().map(span).collect(), length }, self.kind);
        let lender = self.post(home, batch.ranges.len(), |lane, handle, deadline| {
            lane.post(batch.request(kind, handle), deadline)
        })?;
        lender.ranges += batch.ranges.len();
        lender.requests.push_back(Sent::Bytes(home, batch));
        Ok(())
    }

    fn ask(&mut self, home: usize, stripes: Vec<u32>, result: Option<usize>) -> Result<(), ArrayError> {
        let homes = self.links.homes();
        let (extent, grant) = (&homes.extents[home], homes.grant(home));
        let incarnation = extent.incarnation.expect("a layout names incarnations");
        let payload = UnflushedExtents { incarnation, grant: &grant, extents: vec![(extent.index, stripes)] }.encode();
        let header = question(STRIPE_DIGEST_TOPIC, payload.len());
        let lender = self.post(home, 0, |lane, _, deadline| {
            lane.post(Request { header, ranges: &[], payload: &[Span::of_const(&payload)] }, deadline)
        })?;
        lender.requests.push_back(Sent::Digest(home, result));
        Ok(())
    }

    /// Waits until a home's lender has room for a request with so many ranges, and sends it.
    fn post(
        &mut self,
        home: usize,
        ranges: usize,
        send: impl FnOnce(&mut dyn Lane, u64, Instant) -> Result<(), TransportError>,
    ) -> Result<&mut InFlight, ArrayError> {
        let lender = self.links.lender_of(home);
        while self.in_flight[lender].requests.len() == REQUESTS_MAX
            || self.kind == Kind::Read && self.in_flight[lender].ranges + ranges > READ_RANGES_MAX
        {
            self.complete_oldest(lender)?;
        }
        let (index, deadline) = (self.index_of(home), clock::now() + FRAME_DEADLINE);
        let failed = |cause| ArrayError::Lender { extent: index, cause };
        // It connects only if nothing is in flight: a connection ends only with an error, which ends the pipeline.
        let (peer, opened) = self.links.ready(home, deadline).map_err(failed)?;
        let sent = peer
            .handle(opened, deadline)
            .and_then(|handle| send(peer.lane().expect("a handle comes with a lane"), handle, deadline));
        if let Err(error) = sent {
            peer.drop_lane();
            return Err(failed(fetch_error(&error, peer.node())));
        }
        self.in_flight[lender].is_asked = true;
        Ok(&mut self.in_flight[lender])
    }

    fn complete_oldest(&mut self, lender: usize) -> Result<(), ArrayError> {
        let Some(sent) = self.in_flight[lender].requests.pop_front() else { return Ok(()) };
        let peer = self.links.peer(lender).expect("it was posted through this peer");
        let (lane, deadline) = (peer.lane().expect("it has a request in flight"), clock::now() + FRAME_DEADLINE);
        let (home, result) = match sent {
            Sent::Bytes(home, batch) => {
                self.in_flight[lender].ranges -= batch.ranges.len();
                (home, complete(lane, self.kind, &batch, deadline))
            }
            Sent::Digest(home, result) => {
                let answered = answer(lane, size_of::<u64>(), deadline).and_then(|bytes| {
                    let Some(result) = result else { return Ok(()) };
                    let bytes = bytes.try_into().map_err(|_| TransportError::too_short(lane.peer().name.clone()))?;
                    self.digests[result] = u64::from_le_bytes(bytes);
                    Ok(())
                });
                (home, answered)
            }
        };
        let Err(error) = result else { return Ok(()) };
        peer.drop_lane();
        let cause = fetch_error(&error, peer.node());
        Err(ArrayError::Lender { extent: self.index_of(home), cause })
    }

    fn index_of(&self, home: usize) -> u32 {
        self.links.homes().extents[home].index
    }
}

impl Drop for Pipeline<'_> {
    fn drop(&mut self) {
        for (lender, in_flight) in self.in_flight.iter().enumerate() {
            if let Some(peer) = self.links.peer(lender).filter(|_| !in_flight.requests.is_empty()) {
                peer.drop_lane();
            }
        }
    }
}

/// Adds a range to a list, by extending the last one if it continues that.
fn append(ranges: &mut Vec<Range>, range: Range) {
    match ranges.last_mut() {
        Some(last) if last.offset + last.length == range.offset => last.length += range.length,
        _ => ranges.push(range),
    }
}
