//! Cuts a transfer into pieces that fit one request each.

use std::collections::HashMap;
use std::sync::Arc;

use smallvec::SmallVec;
use weft_cuda::Staged;
use weft_sys::memory::{Span, Spans};
use weft_transport::{Payload, Submission};
use weft_wire::{Advert, Grant, Header, Kind, PAYLOAD_BYTES_MAX, RANGES_MAX, Range};

use crate::Failure;

/// The direction of a transfer, seen from this side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the advert into this side's memory.
    Read,
    /// From this side's memory into the advert.
    Write,
}

/// A contiguous range of one advert, and the local memory for it.
#[derive(Clone, Debug)]
pub struct Part {
    /// The advert.
    pub advert: Arc<Advert>,
    /// The offset in it.
    pub offset: u64,
    /// The local memory; its length is the length of the range.
    pub span: Span,
}

/// What one request carries: ranges of one advert.
#[derive(Clone, Debug)]
pub struct Piece {
    /// The advert.
    pub advert: Arc<Advert>,
    /// The offset of the first range.
    pub offset: u64,
    /// The ranges; empty if there is only one.
    pub ranges: Arc<[Range]>,
    /// The local memory.
    pub spans: Spans,
    /// Bytes in all.
    pub length: u64,
}

/// A piece's pinned buffer, and the memory of the transfer that it stands for.
pub struct StagedPiece {
    /// The buffer, which the lane uses.
    pub buffer: Arc<Staged>,
    /// The memory, at least partly a GPU's.
    pub memory: Spans,
}

/// The pieces of a transfer. A single piece, as in small transfers, needs no allocation.
pub type Pieces = SmallVec<Piece, 1>;

impl Piece {
    /// The request with number `id`, for a lane on which the advert has `handle`.
    pub fn submission(&self, id: u64, direction: Direction, handle: u64) -> Submission {
        let (kind, payload, into) = match direction {
            Direction::Read => (Kind::Read, Payload::Empty, self.spans.clone()),
            Direction::Write => (Kind::Write, Payload::Spans(self.spans.clone()), Spans::new()),
        };
        let header = Header { handle, offset: self.offset, length: self.length, ..Header::new(kind, 0) };
        Submission { id, header, ranges: Arc::clone(&self.ranges), payload, into }
    }
}

/// A question to the owners of a write's target, before its first byte is sent.
#[derive(Debug)]
pub struct Inquiry {
    /// Reads of the first and last byte that will be written in each advert.
    pub pieces: Pieces,
    /// Receives those bytes. They are ignored: a successful read shows that the advert is valid.
    _space: Box<[u8]>,
}

impl Inquiry {
    /// Checks whether an advert is still valid, by reading its first byte.
    pub fn of(advert: &Arc<Advert>) -> Self {
        let mut space = vec![0u8].into_boxed_slice();
        let spans = SmallVec::from([Span::of(&mut space)]);
        let piece = Piece { advert: Arc::clone(advert), offset: 0, ranges: Arc::default(), spans, length: 1 };
        Self { pieces: SmallVec::from([piece]), _space: space }
    }
}

/// The inquiry before a write that needs several frames. The owner of an advert checks each frame as a whole, but
/// without an inquiry the first frame could be written although the last is refused.
///
/// What if an advert ends between the answer and the write? Then the write fails in the middle, as when a peer dies.
///
/// # Errors
/// `read_only` if a grant does not permit writing, whatever its advert says.
pub fn inquire(direction: Direction, pieces: &[Piece]) -> Result<Option<Inquiry>, Failure> {
    if direction == Direction::Read || pieces.len() < 2 {
        return Ok(None);
    }
    let mut ends: Vec<(&Arc<Advert>, u64, u64)> = Vec::new();
    let mut positions: HashMap<u64, usize> = HashMap::new();
    for piece in pieces {
        let single = [Range { offset: piece.offset, length: piece.length }];
        let ranges = if piece.ranges.is_empty() { &single[..] } else { &piece.ranges };
        let position = *positions.entry(piece.advert.buffer).or_insert_with(|| {
            ends.push((&piece.advert, u64::MAX, 0));
            ends.len() - 1
        });
        for range in ranges {
            let (_, first, last) = &mut ends[position];
            *first = (*first).min(range.offset);
            *last = (*last).max(range.offset + range.length - 1);
        }
    }
    let mut space = vec![0u8; ends.len() * 2].into_boxed_slice();
    let mut pieces = Pieces::with_capacity(ends.len());
    for ((advert, first, last), bytes) in ends.into_iter().zip(space.as_chunks_mut::<2>().0) {
        if Grant::claimed_rights(&advert.grant).is_some_and(|rights| !rights.can_write()) {
            let detail =
                "its grant has no write permission, regardless of the advert; ask its owner for a writable one";
            return Err(Failure::new("read_only", &advert.owner, detail).at(&Advert::region_id(advert.buffer), first));
        }
        let ranges: Arc<[Range]> =
            if first == last { Arc::default() } else { [first, last].map(|offset| Range { offset, length: 1 }).into() };
        let length = ranges.len().max(1);
        let spans = SmallVec::from([Span::of(&mut bytes[..length])]);
        pieces.push(Piece { advert: Arc::clone(advert), offset: first, ranges, spans, length: length as u64 });
    }
    Ok(Some(Inquiry { pieces, _space: space }))
}

/// An unfinished piece: its advert, ranges, memory and bytes.
type Unfinished = (Arc<Advert>, Vec<Range>, Spans, u64);

/// Cuts parts into pieces of at most `piece_bytes_max`; consecutive parts of one advert share a piece.
pub fn cut(parts: &[Part], piece_bytes_max: u64) -> Pieces {
    assert!(piece_bytes_max > 0 && piece_bytes_max <= PAYLOAD_BYTES_MAX, "a piece fits one frame");
    if let [part] = parts
        && part.span.len() as u64 <= piece_bytes_max
    {
        return SmallVec::from([Piece {
            advert: Arc::clone(&part.advert),
            offset: part.offset,
            ranges: Arc::default(),
            spans: SmallVec::from([part.span]),
            length: part.span.len() as u64,
        }]);
    }
    let mut pieces = Pieces::new();
    let mut open: Option<Unfinished> = None;
    let close = |open: &mut Option<Unfinished>, pieces: &mut Pieces| {
        if let Some((advert, ranges, spans, length)) = open.take() {
            let offset = ranges[0].offset;
            let ranges = if ranges.len() == 1 { Arc::default() } else { ranges.into() };
            pieces.push(Piece { advert, offset, ranges, spans, length });
        }
    };
    for part in parts {
        let mut done = 0usize;
        while done < part.span.len() {
            if open.as_ref().is_some_and(|(advert, ranges, _, length)| {
                advert.buffer != part.advert.buffer || ranges.len() == RANGES_MAX as usize || *length == piece_bytes_max
            }) {
                close(&mut open, &mut pieces);
            }
            let (_, ranges, spans, length) =
                open.get_or_insert_with(|| (Arc::clone(&part.advert), Vec::new(), Spans::new(), 0));
            let rest = (part.span.len() - done) as u64;
            let take = rest.min(piece_bytes_max - *length);
            let offset = part.offset + done as u64;
            match ranges.last_mut() {
                Some(last) if last.offset + last.length == offset => last.length += take,
                _ => ranges.push(Range { offset, length: take }),
            }
            let take_bytes = usize::try_from(take).expect("a piece fits one frame");
            spans.push(part.span.part(done, take_bytes).expect("within the span"));
            *length += take;
            done += take_bytes;
        }
    }
    close(&mut open, &mut pieces);
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advert(buffer: u64, size_bytes: u64, writable: bool) -> Arc<Advert> {
        let (incarnation, owner, extent) = (1, "owner".to_owned(), None);
        Arc::new(Advert { buffer, incarnation, size_bytes, writable, owner, grant: Arc::new([]), extent })
    }

    fn part(advert: &Arc<Advert>, offset: u64, bytes: &mut [u8]) -> Part {
        Part { advert: Arc::clone(advert), offset, span: Span::of(bytes) }
    }

    #[test]
    fn pieces_cover_every_byte_once_and_in_order() {
        let advert = advert(1, 1 << 30, true);
        let mut memory = vec![0u8; 10_000];
        let parts: Vec<Part> =
            (0..10).map(|index| part(&advert, index as u64 * 5_000, &mut memory[index * 1_000..][..1_000])).collect();
        let pieces = cut(&parts, 1_700);
        assert_eq!(pieces.iter().map(|piece| piece.length).sum::<u64>(), 10_000);
        let mut expected = memory.as_ptr() as usize;
        for piece in &pieces {
            assert!(piece.length <= 1_700);
            for span in &piece.spans {
                assert_eq!(span.base() as usize, expected);
                expected += span.len();
            }
        }
    }

    #[test]
    fn adjacent_parts_share_a_range() {
        let (first, second) = (advert(1, 100, true), advert(2, 100, true));
        let mut memory = [0u8; 30];
        let (one, rest) = memory.split_at_mut(10);
        let (two, three) = rest.split_at_mut(10);
        let pieces = cut(&[part(&first, 0, one), part(&first, 10, two), part(&second, 20, three)], 1_000);
        assert_eq!(pieces.len(), 2);
        assert!(pieces[0].ranges.is_empty() && pieces[0].length == 20 && pieces[0].spans.len() == 2);
        assert_eq!((pieces[1].advert.buffer, pieces[1].offset), (2, 20));
    }
}
