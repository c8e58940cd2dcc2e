//! One request of a cache's client to one lender, and its reply.
//!
//! A request takes the last blocks of a list. So a long list is sent from its end, and its first blocks are the most recently
//! used.

use std::time::{Duration, Instant};

use weft_sys::memory::{Span, Spans};
use weft_wire::{
    BLOCKS_MOVED_MAX, BlockName, CACHE_GRANT_TOPIC, CACHES_GRANTED, CacheHead, CacheOperation, Grant, Header, Kind,
    Mode, PAYLOAD_BYTES_MAX, RESERVED_BLOCKS, Rights, WireError,
};

use crate::{Identity, Lane, Reply, Request, TcpLane, TransportError, ask, parts, question};

/// Most keys of one look-up. With the longest keys, that is about half of the largest message.
const KEYS_ASKED_MAX: usize = 8192;
/// Bytes may take this many times as long as they did lately.
const SLOWER_MAX: f64 = 10.0;

/// A block as it is requested from one lender.
#[derive(Clone, Copy)]
pub struct Wanted<'a> {
    pub key: &'a [u8],
    pub span: Span,
    /// See [`BlockName::since`].
    pub since: u64,
}

/// One request and its answer.
pub struct Call<'a> {
    pub lane: &'a mut TcpLane,
    pub head: CacheHead,
    /// It grows with the bytes that are moved.
    pub deadline: Instant,
    pub bytes_per_s: f64,
    pub moved_bytes: u64,
}

impl Call<'_> {
    /// Presents the grant, which a new connection must do first.
    pub fn present_grant(&mut self, identity: &Identity) -> Result<(), TransportError> {
        ask(self.lane, CACHE_GRANT_TOPIC, Span::of_const(&grant_of(identity)), 0, self.deadline).map(drop)
    }

    pub fn counts(&mut self) -> Result<Vec<u64>, TransportError> {
        let mut answer = [0; 8 * 7];
        let into = [Span::of(&mut answer)];
        let reply = self.ask(CacheOperation::Count, &[], &into)?;
        self.receive(reply, &into)?;
        Ok(answer.as_chunks().0.iter().map(|number| u64::from_le_bytes(*number)).chain([reply.header.offset]).collect())
    }

    /// Has the lender refuse later requests for this cache.
    pub fn retire(&mut self) -> Result<(), TransportError> {
        self.numbers(CacheOperation::Retire, &[], 0).map(drop)
    }

    pub fn sizes(
        &mut self,
        operation: CacheOperation,
        blocks: &[Wanted<'_>],
    ) -> Result<Vec<Option<u64>>, TransportError> {
        let blocks = &blocks[blocks.len().saturating_sub(KEYS_ASKED_MAX)..];
        Ok(self.numbers(operation, blocks, blocks.len())?.into_iter().map(|size| size.checked_sub(1)).collect())
    }

    fn numbers(
        &mut self,
        operation: CacheOperation,
        blocks: &[Wanted<'_>],
        count: usize,
    ) -> Result<Vec<u64>, TransportError> {
        let mut answer = vec![0; 8 * count];
        let into = [Span::of(&mut answer)];
        let reply = self.ask(operation, blocks, &into)?;
        self.receive(reply, &into)?;
        Ok(answer.as_chunks().0.iter().map(|number| u64::from_le_bytes(*number)).collect())
    }

    pub fn get(&mut self, blocks: &[Wanted<'_>]) -> Result<Vec<bool>, TransportError> {
        let blocks = last_request(blocks);
        let all: Spans = blocks.iter().map(|block| block.span).filter(|span| !span.is_empty()).collect();
        let reply = self.ask(CacheOperation::Get, blocks, &all)?;
        let hits = reply.header.tag;
        let (spans, bytes) = self.marked(blocks, hits);
        // Bytes come with the answer only if no block before a hit is missing, because their place is known then.
        let mut begun = (reply.bytes() > 0).then_some(reply);
        for frame in frames(&spans, bytes) {
            let reply = begun.take().map_or_else(|| self.ask(CacheOperation::More, &[], &frame), Ok)?;
            self.receive(reply, &frame)?;
        }
        begun.map_or(Ok(()), |unwanted| self.receive(unwanted, &[]))?;
        Ok(bits(hits, blocks.len()))
    }

    /// Stores blocks. Only with `replaces` does it send those that the lender has.
    pub fn put(&mut self, blocks: &[Wanted<'_>], replaces: bool) -> Result<Vec<bool>, TransportError> {
        let blocks = last_request(blocks);
        let operation = if replaces { CacheOperation::Replace } else { CacheOperation::Reserve };
        let reply = self.ask(operation, blocks, &[])?;
        self.receive(reply, &[])?;
        let (spans, bytes) = self.marked(blocks, reply.header.tag);
        for frame in frames(&spans, bytes) {
            let length = frame.iter().map(|span| span.len() as u64).sum();
            let header = Header { handle: RESERVED_BLOCKS, length, ..Header::new(Kind::Write, 0) };
            self.lane.post(Request { header, ranges: &[], payload: &frame }, self.deadline)?;
            let written = self.lane.begin(&[], self.deadline)?;
            self.receive(written, &[])?;
        }
        Ok(bits(reply.header.tag | if replaces { 0 } else { reply.header.offset }, blocks.len()))
    }

    fn ask(
        &mut self,
        operation: CacheOperation,
        blocks: &[Wanted<'_>],
        into: &[Span],
    ) -> Result<Reply, TransportError> {
        let names = blocks.iter().map(|one| BlockName { key: one.key, size: one.span.len() as u64, since: one.since });
        let payload = self.head.encode(names);
        let header = question(operation.topic(), payload.len());
        self.lane.post(Request { header, ranges: &[], payload: &[Span::of_const(&payload)] }, self.deadline)?;
        self.lane.begin(into, self.deadline)
    }

    /// Receives the rest of an answer, which must fill `into` exactly.
    fn receive(&mut self, reply: Reply, into: &[Span]) -> Result<(), TransportError> {
        if reply.bytes() != into.iter().map(|span| span.len()).sum::<usize>() {
            let cause = WireError::Payload("the response length does not match the blocks");
            return Err(TransportError::Garbage { peer: self.lane.peer().name.clone(), cause });
        }
        if reply.filled < reply.bytes() {
            self.lane.fill(into, reply.filled, reply.bytes(), self.deadline)?;
        }
        Ok(())
    }

    /// The memory of the blocks whose bits are set, and its size. Adds the time that it may take to the deadline.
    fn marked(&mut self, blocks: &[Wanted<'_>], marks: u64) -> (Spans, u64) {
        let marked =
            blocks.iter().enumerate().filter(|(index, block)| marks >> index & 1 == 1 && !block.span.is_empty());
        let spans: Spans = marked.map(|(_, block)| block.span).collect();
        self.moved_bytes = spans.iter().map(|span| span.len() as u64).sum();
        self.deadline += Duration::from_secs_f64(SLOWER_MAX * self.moved_bytes as f64 / self.bytes_per_s);
        (spans, self.moved_bytes)
    }
}

/// A grant for the caches. Their clients have the secret and sign it themselves, so it needs no expiry.
fn grant_of(identity: &Identity) -> Vec<u8> {
    let grant = Grant {
        cluster_id: identity.cluster_id,
        region_id: CACHES_GRANTED.to_owned(),
        generation: 0,
        mode: Mode::Shared,
        rights: Rights::READ_WRITE,
        holder: identity.name.clone(),
        expires_at_ms: u64::MAX,
    };
    identity.keyring.mint(&grant)
}

/// The last blocks that fit one frame, and at least one. A lender keeps them in place until all have moved.
fn last_request<'a, 'b>(blocks: &'a [Wanted<'b>]) -> &'a [Wanted<'b>] {
    let mut bytes = 0;
    let fitting = blocks.iter().rev().take(BLOCKS_MOVED_MAX).take_while(|block| {
        bytes += block.span.len() as u64;
        bytes <= PAYLOAD_BYTES_MAX
    });
    &blocks[blocks.len() - fitting.count().max(1)..]
}

fn frames(spans: &[Span], bytes: u64) -> impl Iterator<Item = Spans> {
    let (bytes, step) = (bytes as usize, PAYLOAD_BYTES_MAX as usize);
    (0..bytes).step_by(step).map(move |start| parts(spans, start, start + step).collect())
}

fn bits(marks: u64, count: usize) -> Vec<bool> {
    (0..count).map(|index| marks >> index & 1 == 1).collect()
}
