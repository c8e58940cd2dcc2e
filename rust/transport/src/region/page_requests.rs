//! How reads of pages travel over a link.

use std::sync::Arc;

use weft_paging::inflight::low_bits;
use weft_sys::memory::{PAGE_BYTES as PAGE, Span};
use weft_wire::{Flags, Header, Kind, Range, WireError};

use crate::region::homes::Homes;
use crate::region::lender_link::LinkRequest;
use crate::{Payload, Submission, TransportError};

/// A read, as a link knows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    pub id: u64,
    pub extent: usize,
    pub offset: u64,
    pub into: Span,
    pub is_optional: bool,
}

impl LinkRequest for Part {
    /// The bits of its zero pages.
    type Reply = u64;

    /// They resume together, and a link of a gigabit carries them in half a millisecond.
    const MERGED_MAX: usize = 16;

    fn id(&self) -> u64 {
        self.id
    }

    fn extent(&self) -> usize {
        self.extent
    }

    fn paced_bytes(&self) -> u64 {
        if self.is_optional && self.into.len() > PAGE { self.into.len() as u64 } else { 0 }
    }

    /// Single pages of one extent share a request, and so one reply and one system call of the lender.
    fn merge_key(&self) -> Option<usize> {
        (self.into.len() == PAGE).then_some(self.extent)
    }

    /// A sparse read of one run, or a vectored read of several single pages.
    fn submission(parts: &[Self], id: u64, handle: u64, _: &Homes) -> Submission {
        let length = parts.iter().map(|part| part.into.len() as u64).sum();
        let mut header = Header { handle, length, ..Header::new(Kind::Read, 0) };
        let mut ranges = Arc::<[Range]>::default();
        match parts {
            [only] => (header.offset, header.flags) = (only.offset, Flags::SPARSE),
            _ => ranges = parts.iter().map(|part| Range { offset: part.offset, length: PAGE as u64 }).collect(),
        }
        Submission { id, header, ranges, payload: Payload::Empty, into: parts.iter().map(|part| part.into).collect() }
    }

    fn reply(parts: &[Self], reply: Header, _: Vec<u8>, lender: &str) -> Result<u64, TransportError> {
        zeros_of(reply, parts, lender)
    }
}

/// Which pages of each part of a request are zero. Moves the others of a sparse reply to their places.
fn zeros_of(reply: Header, parts: &[Part], lender: &str) -> Result<u64, TransportError> {
    let into = parts[0].into;
    let count = into.len() / PAGE;
    if reply.flags.has(Flags::ZERO) {
        return Ok(low_bits(count as u32));
    }
    if !reply.flags.has(Flags::SPARSE) {
        return Ok(0);
    }
    let zeros = reply.tag & low_bits(count as u32);
    let mut sent = count - zeros.count_ones() as usize;
    if parts.len() > 1 || reply.length != (sent * PAGE) as u64 {
        // Every page after the first that is missing would be shifted.
        let cause = WireError::Payload("the size of the reply does not match the pages it announced");
        return Err(TransportError::Garbage { peer: lender.to_owned(), cause });
    }
    let page = |index: usize| into.part(index * PAGE, PAGE).expect("a page of the read");
    for index in (0..count).rev().filter(|index| zeros >> index & 1 == 0) {
        sent -= 1;
        if sent < index {
            page(sent).copy_span_to(page(index));
        }
    }
    Ok(zeros)
}
