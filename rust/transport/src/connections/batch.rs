//! A read or write that fits one frame.

use std::time::Instant;

use weft_sys::memory::Span;
use weft_wire::{Flags, Header, Kind, RANGES_MAX, Range, total_bytes};

use crate::connections::spans::{spans_bytes, zero};
use crate::{Lane, Request, TransportError};

/// What fits in one frame: ranges, and the memory they are read into or written from.
pub(crate) struct Batch {
    pub ranges: Vec<Range>,
    pub spans: Vec<Span>,
    pub length: u64,
}

impl Batch {
    /// Checks that `ranges` and their memory belong together, and fit one frame.
    pub fn of(ranges: &[Range], spans: &[Span]) -> Result<Self, TransportError> {
        let bad = |what: &str| Err(TransportError::BadArgument(what.to_owned()));
        if ranges.iter().any(|range| range.length == 0 || range.end().is_none()) {
            return bad("a range is empty or wraps around; give each an offset and a length of at least one byte");
        }
        let Some(length) = total_bytes(ranges).filter(|_| ranges.len() <= RANGES_MAX as usize) else {
            return bad("the ranges do not fit in one frame; split them across several calls");
        };
        if spans_bytes(spans) as u64 != length {
            return bad("the buffer and the ranges have different sizes; they must hold the same number of bytes");
        }
        Ok(Self { ranges: ranges.to_vec(), spans: spans.to_vec(), length })
    }

    pub fn request(&self, kind: Kind, handle: u64) -> Request<'_> {
        let mut header = Header::new(kind, 0);
        header.handle = handle;
        header.length = self.length;
        let contiguous = self.ranges.len() == 1;
        if contiguous {
            header.offset = self.ranges[0].offset;
        }
        Request {
            header,
            ranges: if contiguous { &[] } else { &self.ranges },
            payload: if kind == Kind::Write { &self.spans } else { &[] },
        }
    }
}

/// Receives the answer to `batch`, the oldest request of `lane`.
pub(crate) fn complete(
    lane: &mut dyn Lane,
    kind: Kind,
    batch: &Batch,
    deadline: Instant,
) -> Result<(), TransportError> {
    if kind == Kind::Write {
        return lane.begin(&[], deadline).map(|_| ());
    }
    let reply = lane.begin(&batch.spans, deadline)?;
    let wanted = usize::try_from(batch.length).expect("a batch is at most 64 MiB");
    if reply.header.flags.has(Flags::ZERO) && reply.bytes() == 0 {
        for span in &batch.spans {
            zero(*span);
        }
        return Ok(());
    }
    if reply.bytes() != wanted {
        lane.close();
        return Err(TransportError::too_short(lane.peer().name.clone()));
    }
    lane.fill(&batch.spans, reply.filled, wanted, deadline).map(|_| ())
}
