//! Messages about writes that are not flushed yet. The lender keeps what it held before, and takes the writes back if
//! the attachment ends first.
//!
//! ```text
//! 0 incarnation u64   8 grant bytes u32   12 extents u32   grant   then for each extent: index u32, stripes u32, their numbers u32 each
//! ```
//!
//! The answer has one byte for each extent.

use crate::{Reader, WireError};

/// The unit of a region's layout, and in which a lender keeps earlier content. `python/weft/model/stripes.py` has it too.
pub const STRIPE_BYTES: u64 = 2 << 20;

/// The topic of a message in the same format that names at most one stripe of one extent. The answer is the stripe's
/// 64-bit digest. Without a stripe it is empty, and only confirms that the grant is current.
pub const STRIPE_DIGEST_TOPIC: u64 = 0x5752_44f4;

/// The topic of a message in the same format that names one extent of an array. Its "stripes" are none, or the low and the high half
/// of a length that it announces. The answer is the greatest that was announced under the grant's generation, in 64 bits.
pub const LENGTH_TOPIC: u64 = 0x5752_44f6;

/// What a writer asks of its lender. The value is the message's topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Unflushed {
    /// "I am about to write to these stripes: keep what they hold." The answer is 1 for an extent that was never
    /// written and needs no further such messages.
    Keep = 0x5752_44f0,
    /// "I am about to write what I flush." If nothing follows, the extent holds parts of two states.
    Begin = 0x5752_44f1,
    /// "What I wrote is flushed: forget what was before."
    Commit = 0x5752_44f2,
    /// "Was an earlier writer stopped in the middle of a flush?" The answer is 1 for yes.
    Ask = 0x5752_44f3,
}

impl Unflushed {
    /// The request with this topic.
    pub const fn of_topic(topic: u64) -> Option<Self> {
        Some(match topic {
            0x5752_44f0 => Self::Keep,
            0x5752_44f1 => Self::Begin,
            0x5752_44f2 => Self::Commit,
            0x5752_44f3 => Self::Ask,
            _ => return None,
        })
    }
}

/// The extents that a request is about, with the stripes to keep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnflushedExtents<'a> {
    /// The incarnation of the lender that holds them.
    pub incarnation: u64,
    /// The writer's grant.
    pub grant: &'a [u8],
    /// Each extent's index, and its stripes.
    pub extents: Vec<(u32, Vec<u32>)>,
}

impl<'a> UnflushedExtents<'a> {
    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.incarnation.to_le_bytes().to_vec();
        let count = |list: usize| u32::try_from(list).expect("a message is at most 8 MiB").to_le_bytes();
        bytes.extend(count(self.grant.len()));
        bytes.extend(count(self.extents.len()));
        bytes.extend(self.grant);
        for (index, stripes) in &self.extents {
            bytes.extend(index.to_le_bytes());
            bytes.extend(count(stripes.len()));
            stripes.iter().for_each(|stripe| bytes.extend(stripe.to_le_bytes()));
        }
        bytes
    }

    /// Decodes it.
    ///
    /// # Errors
    /// It is too short or too long for what it says it holds.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes, "a message about unflushed writes is truncated");
        let (incarnation, grant_bytes, count) = (reader.u64()?, reader.u32()?, reader.u32()?);
        let grant = reader.take(grant_bytes as usize)?;
        let mut extents = Vec::new();
        for _ in 0..count {
            let (index, stripes) = (reader.u32()?, reader.u32()?);
            extents.push((index, (0..stripes).map(|_| reader.u32()).collect::<Result<_, _>>()?));
        }
        reader.end(Self { incarnation, grant, extents })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_cut_ones_are_refused() {
        let extents = vec![(7, vec![1, 2, 500]), (8, vec![])];
        let message = UnflushedExtents { incarnation: 99, grant: b"a grant", extents };
        let bytes = message.encode();
        assert_eq!(UnflushedExtents::decode(&bytes).unwrap(), message);
        for length in 0..bytes.len() {
            assert!(UnflushedExtents::decode(&bytes[..length]).is_err(), "{length} bytes");
        }
        assert!(UnflushedExtents::decode(&[&bytes[..], &[0]].concat()).is_err());
        for request in [Unflushed::Keep, Unflushed::Begin, Unflushed::Commit, Unflushed::Ask] {
            assert_eq!(Unflushed::of_topic(request as u64), Some(request));
        }
    }
}
