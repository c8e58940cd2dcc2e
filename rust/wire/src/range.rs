//! The range list of a vectored read or write: `count` pairs of (offset, length), 16 bytes each.

use crate::{PAYLOAD_BYTES_MAX, WireError};

/// The encoded size of one range in bytes.
pub const RANGE_BYTES: usize = 16;

/// A range of bytes in an extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// Its offset in the extent, in bytes.
    pub offset: u64,
    /// Its length in bytes.
    pub length: u64,
}

impl Range {
    /// One past its last byte; `None` if that exceeds 64 bits.
    pub const fn end(self) -> Option<u64> {
        self.offset.checked_add(self.length)
    }

    /// Encodes the range.
    pub fn encode(self) -> [u8; RANGE_BYTES] {
        let mut bytes = [0; RANGE_BYTES];
        bytes[..8].copy_from_slice(&self.offset.to_le_bytes());
        bytes[8..].copy_from_slice(&self.length.to_le_bytes());
        bytes
    }
}

/// Decodes a range list whose ranges must add up to `length`.
///
/// # Errors
/// The list is not whole ranges, a range is empty or wraps around, or the sum is not `length`.
pub fn decode_ranges(bytes: &[u8], length: u64) -> Result<Vec<Range>, WireError> {
    if !bytes.len().is_multiple_of(RANGE_BYTES) {
        return Err(WireError::Payload("the range list is not a whole number of ranges"));
    }
    let ranges: Vec<Range> = bytes
        .as_chunks::<RANGE_BYTES>()
        .0
        .iter()
        .map(|pair| Range {
            offset: u64::from_le_bytes(pair[..8].try_into().expect("eight bytes")),
            length: u64::from_le_bytes(pair[8..].try_into().expect("eight bytes")),
        })
        .collect();
    if ranges.iter().any(|range| range.length == 0 || range.end().is_none()) {
        return Err(WireError::Payload("a range is empty or wraps around"));
    }
    match total_bytes(&ranges) {
        Some(total) if total == length => Ok(ranges),
        _ => Err(WireError::Payload("the ranges do not add up to the length")),
    }
}

/// The sum of the ranges' lengths; `None` if it is more than a frame can carry.
pub fn total_bytes(ranges: &[Range]) -> Option<u64> {
    let mut total = 0u64;
    for range in ranges {
        total = total.checked_add(range.length)?;
        if total > PAYLOAD_BYTES_MAX {
            return None;
        }
    }
    Some(total)
}
