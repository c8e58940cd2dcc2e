//! The requests of flushes and arrays, and how ranges of a region are gathered into them.

use std::sync::Arc;

use weft_sys::memory::{Span, Spans};
use weft_wire::{
    FEATURE_LENGTHS, FEATURE_STRIDES, Flags, Header, Kind, LENGTH_TOPIC, RANGES_MAX, Range, STRIPE_BYTES, Stride,
    UnflushedExtents,
};

use crate::region::homes::Homes;
use crate::region::replicas::RegionRouter;
use crate::{Payload, Submission, question};

/// Homes, each with some of its stripes.
pub(crate) type Stripes = Vec<(usize, Vec<u32>)>;

/// One request to a lender.
pub(crate) enum Request {
    Transfer(Operation, Frame),
    /// A message with this topic, in the format of [`UnflushedExtents`].
    Message(u64, Stripes),
    /// It only shows whether the lender opens the extent.
    Ping,
}

/// What happens to the ranges of a transfer.
#[derive(Clone)]
pub(crate) enum Operation {
    Read,
    Write,
    /// With eight bytes that repeat from the start of the region on.
    Fill([u8; 8]),
}

/// Ranges of one extent, and the memory that they are read into or written from.
#[derive(Default)]
pub(crate) struct Frame {
    pub ranges: Vec<Range>,
    /// Set if each range consists of runs.
    stride: Option<Stride>,
    memory: Spans,
    pub length: u64,
}

impl Frame {
    fn append(&mut self, range: Range, memory: Option<Span>) {
        match self.ranges.last_mut() {
            Some(last) if self.stride.is_none() && last.offset + last.length == range.offset => {
                last.length += range.length
            }
            _ => self.ranges.push(range),
        }
        if let Some(memory) = memory {
            match self.memory.last_mut().and_then(|last| Some((last.joined(memory)?, last))) {
                Some((joined, last)) => *last = joined,
                None => self.memory.push(memory),
            }
        }
        self.length += range.length;
    }

    fn is_full(&self, bytes_max: u64) -> bool {
        // One span is left for the header.
        self.length == bytes_max || self.ranges.len().max(self.memory.len()) == RANGES_MAX as usize - 1
    }
}

impl Request {
    /// Its frame, if it is a transfer.
    pub fn frame(&self) -> Option<&Frame> {
        if let Self::Transfer(_, frame) = self { Some(frame) } else { None }
    }

    /// The bytes of its data that cross the link.
    pub fn payload_bytes(&self) -> u64 {
        if let Self::Transfer(Operation::Read | Operation::Write, frame) = self { frame.length } else { 0 }
    }

    /// The features of the handshake that it needs.
    pub fn features(&self) -> u64 {
        match self {
            Self::Message(LENGTH_TOPIC, _) => FEATURE_LENGTHS,
            _ if self.frame().is_some_and(|frame| frame.stride.is_some()) => FEATURE_STRIDES,
            _ => 0,
        }
    }

    /// What is sent. A message carries the newest grant.
    pub fn submission(&self, id: u64, handle: u64, homes: &Homes) -> Submission {
        let (operation, frame) = match self {
            Self::Transfer(operation, frame) => (operation, frame),
            Self::Ping => return Submission::owning(id, Header::new(Kind::Message, 0), Vec::new()),
            Self::Message(topic, stripes) => {
                let first = stripes[0].0;
                let incarnation = homes.extents[first].incarnation.expect("a layout names incarnations");
                let extents = stripes.iter().map(|(home, those)| (homes.extents[*home].index, those.clone())).collect();
                let body = UnflushedExtents { incarnation, grant: &homes.grant(first), extents }.encode();
                return Submission::owning(id, question(*topic, body.len()), body);
            }
        };
        let mut header = Header { handle, length: frame.length, ..Header::new(Kind::Write, 0) };
        let (mut ranges, mut payload, mut into) = (Arc::default(), Payload::Empty, Spans::new());
        match frame.ranges[..] {
            [only] if frame.stride.is_none() => header.offset = only.offset,
            _ => ranges = frame.ranges[..].into(),
        }
        match operation {
            Operation::Read => (header.kind, into) = (Kind::Read, frame.memory.clone()),
            Operation::Write => payload = Payload::Spans(frame.memory.clone()),
            Operation::Fill(pattern) => (header.flags, header.tag) = (Flags::FILL, u64::from_le_bytes(*pattern)),
        }
        if let Some(stride) = frame.stride {
            (header.flags, header.offset) = (header.flags.with(Flags::STRIDED), stride.encode());
        }
        Submission { id, header, ranges, payload, into }
    }
}

/// The requests for one extent, or for its stripes of one `way`, in the order of their ranges.
pub(crate) struct ExtentRequests {
    pub extent: usize,
    pub way: usize,
    pub requests: Vec<Arc<Request>>,
}

/// How an operation is divided.
#[derive(Clone, Copy)]
pub(crate) struct Division {
    pub threads: usize,
    /// Connections to each lender.
    pub ways: usize,
    pub request_bytes: u64,
}

/// Gathers ranges of a region into the requests of one transfer.
///
/// An extent's stripes are dealt to several `ways` in turn, so that each can have a connection of its own. All ranges with
/// the same byte are in the same way, and so keep their order.
pub(crate) struct Gatherer<'a> {
    router: &'a RegionRouter,
    operation: Operation,
    stride: Option<Stride>,
    ways: usize,
    request_bytes: u64,
    /// By extent and way: its index in `gathered`, if it has ranges.
    indices: Vec<Option<u32>>,
    /// Each with the frame that is not full yet.
    gathered: Vec<(ExtentRequests, Frame)>,
}

impl<'a> Gatherer<'a> {
    pub fn new(router: &'a RegionRouter, operation: Operation, Division { ways, request_bytes, .. }: Division) -> Self {
        Self {
            router,
            operation,
            stride: None,
            ways,
            request_bytes,
            indices: vec![None; router.extent_count() * ways],
            gathered: Vec::new(),
        }
    }

    /// The same for a write whose ranges all consist of such runs.
    pub fn with_stride(self, stride: Stride) -> Self {
        Self { stride: Some(stride), request_bytes: self.request_bytes.min(stride.bytes_within(STRIPE_BYTES)), ..self }
    }

    /// Adds a range, with its memory unless it is filled. Returns `None` if it is not inside the region.
    pub fn add(&mut self, range: Range, memory: Option<Span>) -> Option<()> {
        let mut done = 0;
        while done < range.length {
            let distance = self.stride.map_or(done, |stride| stride.offset_of(done));
            let location = self.router.locate_byte(range.offset.checked_add(distance)?)?;
            let extent = location.extent as usize;
            let way = if self.ways == 1 { 0 } else { (location.offset / STRIPE_BYTES) as usize % self.ways };
            let index = *self.indices[extent * self.ways + way].get_or_insert_with(|| {
                self.gathered.push((ExtentRequests { extent, way, requests: Vec::new() }, Frame::default()));
                self.gathered.len() as u32 - 1
            });
            let (full, frame) = &mut self.gathered[index as usize];
            let contiguous = location.contiguous.min(STRIPE_BYTES - location.offset % STRIPE_BYTES);
            let fitting = match self.stride {
                None => contiguous,
                Some(stride) if done.is_multiple_of(stride.run_bytes()) => stride.bytes_within(contiguous),
                // A strided range begins with a whole run, so the rest of a divided one is a range of its own.
                Some(stride) => contiguous.min(stride.run_bytes() - done % stride.run_bytes()),
            };
            let length = (range.length - done).min(fitting).min(self.request_bytes - frame.length);
            let part = memory.map(|memory| memory.part(done as usize, length as usize).expect("as long as the range"));
            frame.stride = self.stride;
            frame.append(Range { offset: location.offset, length }, part);
            if frame.is_full(self.request_bytes) {
                full.requests.push(Arc::new(Request::Transfer(self.operation.clone(), std::mem::take(frame))));
            }
            done += length;
        }
        Some(())
    }

    pub fn finish(self) -> Vec<ExtentRequests> {
        let finish = |(mut all, last): (ExtentRequests, Frame)| {
            if last.length > 0 {
                all.requests.push(Arc::new(Request::Transfer(self.operation.clone(), last)));
            }
            all
        };
        self.gathered.into_iter().map(finish).collect()
    }
}
