//! Packs a page of integers into the bits that they use, as columnar formats do. On such a page, LZ4 is slow and saves less.
//!
//! The low and the high halves of 128 words are one *frame* each: the smallest as 4 bytes, a width in bits, and the differences from
//! the smallest in that width. So the same code serves integers of 32 and of 64 bits.
//!
//! A frame has four *lanes*, each with its own stream of 32-bit words. All shift alike, so the compiler uses one SIMD register.

use weft_sys::memory::PAGE_BYTES as PAGE;

/// The first byte of a packed page. In LZ4 it would mean a match, with which no block can begin.
pub(super) const MARK: u8 = 0;
/// With more, LZ4 is often better, and no two would share a page on a lender.
pub(super) const PACKED_BYTES_MAX: usize = PAGE / 2;
const FRAME_WORDS: usize = 128;
const LANES: usize = 4;
/// What each bit of a frame's width takes: one word of each lane.
const ROW_BYTES: usize = FRAME_WORDS / 8;
const HEAD_BYTES: usize = 5;

type Frame = [u32; FRAME_WORDS];

/// Returns the packed length. It gives up as soon as the start of the page has not halved.
pub(super) fn pack(page: &[u8], into: &mut [u8]) -> Option<usize> {
    let mut len = 1;
    into[0] = MARK;
    for (index, words) in page.as_chunks::<8>().0.as_chunks::<FRAME_WORDS>().0.iter().enumerate() {
        let (mut low, mut high) = ([0; FRAME_WORDS], [0; FRAME_WORDS]);
        for ((low, high), word) in low.iter_mut().zip(&mut high).zip(words) {
            (*low, *high) = (u64::from_le_bytes(*word) as u32, (u64::from_le_bytes(*word) >> 32) as u32);
        }
        for frame in [&mut low, &mut high] {
            let smallest = subtract_smallest(frame);
            let width = u32::BITS - frame.iter().fold(0, |bits, half| bits | half).leading_zeros();
            let end = len + HEAD_BYTES + width as usize * ROW_BYTES;
            let buffer = into[..(index + 1) * size_of_val(words) / 2].get_mut(len..end)?;
            buffer[..4].copy_from_slice(&smallest.to_le_bytes());
            buffer[4] = width as u8;
            write_bits(frame, width, buffer[HEAD_BYTES..].as_chunks_mut().0);
            len = end;
        }
    }
    Some(len)
}

/// Numbers count as signed, because -1 is a common mark for a missing one.
fn subtract_smallest(frame: &mut Frame) -> u32 {
    let smallest = frame.iter().fold(i32::MAX, |smallest, half| smallest.min(half.cast_signed())).cast_unsigned();
    frame.iter_mut().for_each(|half| *half = half.wrapping_sub(smallest));
    smallest
}

/// Fills `width` rows.
fn write_bits(frame: &Frame, width: u32, rows: &mut [[u8; ROW_BYTES]]) {
    let mut numbers = frame.as_chunks::<LANES>().0.iter();
    // The next row, and how many of its bits are filled.
    let (mut next, mut filled) = ([0_u32; LANES], 0);
    for row in rows {
        let mut last = [0; LANES];
        while filled < u32::BITS {
            last = *numbers.next().expect("32 numbers fill the rows");
            next = std::array::from_fn(|lane| next[lane] | last[lane] << filled);
            filled += width;
        }
        row.copy_from_slice(next.map(u32::to_le_bytes).as_flattened());
        filled -= u32::BITS;
        // Two shifts, because one by 32 would overflow.
        next = last.map(|number| number >> 1 >> (width - filled - 1));
    }
}

/// Takes the bytes after the mark. Returns `None` if they are not a packed page.
pub(super) fn unpack(mut packed: &[u8], page: &mut [u8]) -> Option<()> {
    let (mut low, mut high) = ([0; FRAME_WORDS], [0; FRAME_WORDS]);
    for words in page.as_chunks_mut::<8>().0.as_chunks_mut::<FRAME_WORDS>().0 {
        let smallest = (read_frame(&mut packed, &mut low)?, read_frame(&mut packed, &mut high)?);
        for ((low, high), word) in low.iter().zip(&high).zip(words) {
            word[..4].copy_from_slice(&low.wrapping_add(smallest.0).to_le_bytes());
            word[4..].copy_from_slice(&high.wrapping_add(smallest.1).to_le_bytes());
        }
    }
    packed.is_empty().then_some(())
}

/// Returns the smallest number.
fn read_frame(packed: &mut &[u8], differences: &mut Frame) -> Option<u32> {
    let (&[smallest @ .., width @ ..=32], rest) = packed.split_first_chunk::<HEAD_BYTES>()? else { return None };
    let (bits, rest) = rest.split_at_checked(usize::from(width) * ROW_BYTES)?;
    read_bits(bits.as_chunks().0, width.into(), differences);
    *packed = rest;
    Some(u32::from_le_bytes(smallest))
}

fn read_bits(rows: &[[u8; ROW_BYTES]], width: u32, frame: &mut Frame) {
    let Some(last) = rows.len().checked_sub(1) else { return frame.fill(0) };
    let words = |index: usize| -> [u32; LANES] {
        std::array::from_fn(|lane| u32::from_le_bytes(rows[index.min(last)].as_chunks().0[lane]))
    };
    let mask = u32::MAX >> (u32::BITS - width);
    for (numbers, index) in frame.as_chunks_mut::<LANES>().0.iter_mut().zip(0..) {
        let (row, shift) = ((index * width / u32::BITS) as usize, index * width % u32::BITS);
        let (first, second) = (words(row), words(row + 1));
        *numbers = std::array::from_fn(|lane| (first[lane] >> shift | second[lane] << 1 << (31 - shift)) & mask);
    }
}
