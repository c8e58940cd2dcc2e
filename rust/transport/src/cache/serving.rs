//! Answers one connection's requests for blocks.
//!
//! A connection has at most one unfinished request: blocks that it has reserved and not written yet, or the rest of an
//! answer that is larger than a frame. Its next request ends that, and so does a deadline that closes the connection.
//! So a client that is stopped keeps memory and keys from others only for a while.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::memory::{Span, Spans};
use weft_sys::socket::Wait;
use weft_wire::{
    BLOCKS_MOVED_MAX, BlockName, CacheHead, CacheOperation, Code, Header, Kind, PAYLOAD_BYTES_MAX, Refusal,
};

use super::index::{Caches, Reserved};
use super::pages::Block;
use crate::connections::stream::Stream;
use crate::lender::serving::Answer;

/// How long a client may pause within a request.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The memory that the kernel provides in one call, ahead of the bytes for it. Other connections wait meanwhile.
const BACKED_AHEAD_BYTES: usize = 256 << 10;
/// Most spans of one receive.
const RECEIVE_SPANS_MAX: usize = 64;

/// What one connection has begun.
#[derive(Default)]
pub struct CacheSession {
    /// The memory that is yet to be sent or received.
    left: VecDeque<Span>,
    left_bytes: u64,
    found: Vec<Arc<Block>>,
    /// The answers to a writer's request, in its order.
    reserved: Vec<Reserved>,
    /// The cache that they are for.
    written_to: Option<(Arc<Caches>, u64)>,
    /// How much of the memory to receive is backed already; `None` if all is.
    backed_bytes: Option<usize>,
    deadline: Option<Instant>,
}

impl CacheSession {
    /// When the connection must end unless the client goes on with its request.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Answers a request.
    pub fn answer(
        &mut self,
        caches: &Arc<Caches>,
        operation: CacheOperation,
        request: u64,
        payload: &[u8],
    ) -> Result<Answer, Refusal> {
        let (head, names) = CacheHead::decode(payload)?;
        if operation != CacheOperation::More || self.found.is_empty() {
            *self = Self::default();
            caches.admit(head)?;
        }
        let moves = matches!(operation, CacheOperation::Get | CacheOperation::Reserve | CacheOperation::Replace);
        if moves && names.len() > BLOCKS_MOVED_MAX {
            return Err(Refusal::new(
                Code::TooLarge,
                format!("a request can transfer at most {BLOCKS_MOVED_MAX} blocks"),
            ));
        }
        let (mut reply, mut body) = (Header::new(Kind::Reply, request), Vec::new());
        let mut add_size = |size: Option<u64>| body.extend_from_slice(&size.map_or(0, |size| size + 1).to_le_bytes());
        match operation {
            CacheOperation::Find if head.has(CacheHead::CLAIMS) => {
                caches.claim(head, &names).into_iter().for_each(add_size)
            }
            CacheOperation::Find => {
                caches
                    .find(head, &names, |_, _| true)
                    .into_iter()
                    .for_each(|one| add_size(one.map(|block| block.size)));
            }
            CacheOperation::Drop => names.iter().for_each(|name| add_size(caches.remove(head.cache, name.key))),
            CacheOperation::Count => {
                let counts = caches.counts().remove(&head.cache).unwrap_or_default();
                let [first @ .., source_bytes] = counts.to_array();
                body.extend(first.into_iter().flat_map(u64::to_le_bytes));
                reply.offset = source_bytes;
            }
            CacheOperation::Retire => caches.retire(head.cache),
            CacheOperation::Reserve | CacheOperation::Replace => {
                (reply.tag, reply.offset) = self.reserve(caches, head, &names, operation == CacheOperation::Replace);
            }
            CacheOperation::Get => {
                reply.tag = self.find(caches, head, &names);
                if reply.tag.trailing_ones() == reply.tag.count_ones() {
                    return Ok(self.next_frame(reply));
                }
                // The client learns first where the bytes belong, and then asks for more.
                self.end_if_complete();
            }
            CacheOperation::More => return Ok(self.next_frame(reply)),
        }
        reply.length = body.len() as u64;
        Ok(Answer::Frame(reply, body))
    }

    /// Checks that a write of this length brings bytes of reserved blocks.
    pub fn check_write(&self, length: u64) -> Result<(), Refusal> {
        if self.reserved.is_empty() || length == 0 || length > self.left_bytes {
            return Err(Refusal::new(Code::OutOfRange, "this connection has not reserved blocks for these bytes"));
        }
        Ok(())
    }

    /// Copies bytes of a write to their blocks.
    pub fn take(&mut self, mut bytes: &[u8]) {
        self.back_ahead();
        for span in self.advance(bytes.len()) {
            span.copy_from(bytes.split_off(..span.len()).expect("the spans have as many bytes"));
        }
        self.end_if_complete();
    }

    /// Receives at most `bytes_max` of a write directly into their blocks. Returns how many.
    pub fn receive(&mut self, stream: &mut Stream, bytes_max: usize) -> io::Result<usize> {
        let (mut space, mut spans) = (bytes_max.min(self.back_ahead()), Vec::new());
        for span in self.left.iter().take(RECEIVE_SPANS_MAX) {
            spans.extend(span.part(0, span.len().min(space)).filter(|part| !part.is_empty()));
            space = space.saturating_sub(span.len());
        }
        let received = stream.receive(&spans, Wait::No)?;
        if received == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.advance(received);
        self.end_if_complete();
        Ok(received)
    }

    fn find(&mut self, caches: &Caches, head: CacheHead, names: &[BlockName<'_>]) -> u64 {
        let mut hits = 0;
        for (index, found) in caches.find(head, names, |size, block| block.size == size).into_iter().enumerate() {
            if let Some(block) = found {
                hits |= 1 << index;
                self.add(&block);
                self.found.push(block);
            }
        }
        hits
    }

    fn reserve(
        &mut self,
        caches: &Arc<Caches>,
        head: CacheHead,
        names: &[BlockName<'_>],
        replaces: bool,
    ) -> (u64, u64) {
        let (mut to_write, mut there) = (0, 0);
        for (index, name) in names.iter().enumerate() {
            let reserved = caches.reserve(head, *name, replaces);
            match &reserved {
                Reserved::There(_) => there |= 1 << index,
                Reserved::Space(reservation) => {
                    to_write |= 1 << index;
                    self.add(&reservation.block);
                    self.backed_bytes = self.backed_bytes.or(reservation.block.is_unbacked.then_some(0));
                }
                Reserved::NoSpace => {}
            }
            self.reserved.push(reserved);
        }
        self.written_to = Some((Arc::clone(caches), head.cache));
        self.end_if_complete();
        (to_write, there)
    }

    fn add(&mut self, block: &Block) {
        self.left.extend(&block.spans);
        self.left_bytes += block.size;
    }

    fn next_frame(&mut self, mut header: Header) -> Answer {
        header.length = self.left_bytes.min(PAYLOAD_BYTES_MAX);
        let parts = self.advance(header.length as usize);
        let blocks = if self.left_bytes == 0 { std::mem::take(&mut self.found) } else { self.found.clone() };
        self.end_if_complete();
        Answer::Blocks { header, parts, blocks }
    }

    /// Takes the next bytes off the memory that is left.
    fn advance(&mut self, mut bytes: usize) -> Spans {
        self.left_bytes -= bytes as u64;
        self.backed_bytes = self.backed_bytes.map(|backed| backed.saturating_sub(bytes));
        let mut taken = Spans::new();
        while bytes > 0 {
            let span = self.left.pop_front().expect("`left_bytes` counts the spans");
            let length = span.len().min(bytes);
            taken.extend(span.part(0, length));
            if length < span.len() {
                self.left.push_front(span.part(length, span.len() - length).expect("the rest of the span"));
            }
            bytes -= length;
        }
        taken
    }

    /// Has the kernel provide the next pages together, which is faster than a fault for each. Returns the bytes backed.
    fn back_ahead(&mut self) -> usize {
        if self.backed_bytes == Some(0)
            && let Some(next) = self.left.front()
        {
            // A copy may have ended within a page.
            let skipped = next.base().align_offset(weft_sys::memory::discarded_page_bytes()).min(next.len());
            let ahead = next.part(skipped, (next.len() - skipped).min(BACKED_AHEAD_BYTES)).expect("within the span");
            ahead.allocate_ahead();
            self.backed_bytes = Some(skipped + ahead.len());
        }
        self.backed_bytes.unwrap_or(usize::MAX)
    }

    fn end_if_complete(&mut self) {
        if let Some((caches, id)) = self.written_to.take_if(|_| self.left_bytes == 0) {
            // In reverse, so that the request's first block is the last to be evicted.
            for reserved in self.reserved.drain(..).rev() {
                match reserved {
                    Reserved::There(key) => caches.touch(id, &key),
                    Reserved::Space(reservation) => reservation.complete(),
                    Reserved::NoSpace => {}
                }
            }
        }
        self.deadline = (self.left_bytes > 0).then(|| clock::now() + PAUSE_MAX);
    }
}
