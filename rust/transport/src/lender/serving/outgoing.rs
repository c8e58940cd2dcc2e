//! The answer that a connection is sending.

use std::io;
use std::sync::Arc;

use smallvec::SmallVec;
use weft_cuda::Staged;
use weft_sys::memory::{Span, Spans};
use weft_sys::socket;
use weft_wire::{Code, HEADER_BYTES, Refusal};

use super::answer::Answer;
use super::gpu_payload::GpuAnswer;
use crate::cache::pages::Block;
use crate::{Extent, parts};

/// About what one send accepts, so that few pages are verified in vain.
const VERIFIED_BYTES_MAX: usize = 256 << 10;

/// An answer being sent.
pub struct Outgoing {
    /// The header, and the body of a small answer.
    pub head: SmallVec<u8, HEADER_BYTES>,
    /// The memory that follows.
    pub parts: Spans,
    /// Bytes sent so far, of `length`.
    pub sent: usize,
    /// Bytes of the head and all parts.
    pub length: usize,
    /// The extent that `parts` belong to, and the generation that its gate must still admit.
    pub keep: Option<(Arc<Extent>, u64)>,
    /// Whether sending was tried before. The kernel may have read pages from the disk again since they were verified.
    pub has_waited: bool,
    /// The blocks of a cache that `parts` belong to.
    pub _blocks: Vec<Arc<Block>>,
    /// The buffer behind `parts`, and the parts that follow, of an answer from GPU memory.
    pub staged: Option<(Arc<Staged>, Box<GpuAnswer>)>,
}

impl Outgoing {
    /// The next spans, verified again, of an answer from the disk that has waited; none for any other answer.
    ///
    /// # Errors
    /// The disk has lost a page meanwhile, so the answer must not be completed.
    pub fn verified_again(&self) -> io::Result<Vec<Span>> {
        let keep = self.keep.as_ref().filter(|_| self.has_waited && self.sent < self.length);
        let Some(memory) = keep.and_then(|(extent, _)| extent.lent_memory()).filter(|memory| memory.uses_disk()) else {
            return Ok(Vec::new());
        };
        let start = self.sent.saturating_sub(self.head.len());
        if !parts(&self.parts, start, start + VERIFIED_BYTES_MAX).all(|part| memory.verify_part(part)) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(unsent(self, self.sent, VERIFIED_BYTES_MAX))
    }

    /// Continues with the next part of an answer from GPU memory. Returns whether there is one.
    pub fn take_next_part(&mut self) -> io::Result<bool> {
        let Some((buffer, rest)) = &mut self.staged else { return Ok(false) };
        let Some((next, part)) = rest.next_part_begun()? else { return Ok(false) };
        *buffer = next;
        self.head.clear();
        (self.parts, self.sent, self.length) = (SmallVec::from([part]), 0, part.len());
        Ok(true)
    }
}

/// The spans left to send, limited to `bytes_max`.
pub fn unsent(outgoing: &Outgoing, sent: usize, bytes_max: usize) -> Vec<Span> {
    let mut spans = Vec::with_capacity(outgoing.parts.len() + 1);
    let head = Span::of_const(&outgoing.head);
    let all = std::iter::once(&head).chain(&outgoing.parts);
    spans.extend(parts(all, sent, sent + bytes_max).take(socket::SPANS_MAX));
    spans
}

/// Stages the first part of an answer from GPU memory.
pub fn stage(answer: Answer) -> Answer {
    let Answer::Bytes { header, parts, extent, generation } = answer else { return answer };
    if !extent.is_on_gpu() || parts.is_empty() {
        return Answer::Bytes { header, parts, extent, generation };
    }
    let first = GpuAnswer::new(&extent, generation, parts).and_then(|mut rest| Ok((rest.next_part()?, rest)));
    match first {
        Ok((Some((buffer, part)), rest)) => Answer::FromGpu { header, part, buffer, rest: Box::new(rest) },
        Ok((None, _)) => Answer::Refuse(Refusal::new(Code::Internal, "a read of GPU memory had no bytes")),
        Err(refusal) => Answer::Refuse(refusal),
    }
}
