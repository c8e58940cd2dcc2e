//! Requests for the blocks of a cache. Each is a message whose topic names the operation.
//!
//! ```text
//! 0 cache u64   8 share u64   16 lasts_ms u64   24 for each block: size u64, key length u16, key
//! ```
//!
//! `share` is how much of the cache this lender may hold, and `lasts_ms` how long stored blocks last, 0 without end.

use crate::{Reader, WireError};

/// The longest key.
pub const KEY_BYTES_MAX: usize = 512;
/// Most blocks of one `Get` or `Reserve`, because the answer has one bit for each in its tag.
pub const BLOCKS_MOVED_MAX: usize = 64;
/// The handle of writes that bring the bytes of reserved blocks, in order.
pub const RESERVED_BLOCKS: u64 = u64::MAX;

const TOPIC_FIRST: u64 = 0x5743_4100;

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheOperation {
    /// The answer has a u64 for each block: its size plus one, or 0 for a miss.
    Find,
    /// The answer's tag marks the blocks that are there with this size. Its payload has their bytes, unless a block
    /// before one of them is missing.
    Get,
    /// The answer has the next bytes of a `Get`, at most a frame.
    More,
    /// The answer's tag marks the blocks to write, and its offset those that are there or coming.
    Reserve,
    /// Removes blocks. The answer is as for `Find`.
    Drop,
    /// The answer has the cache's counts, each a u64.
    Count,
}

impl CacheOperation {
    const ALL: [Self; 6] = [Self::Find, Self::Get, Self::More, Self::Reserve, Self::Drop, Self::Count];

    /// The topic of its messages.
    pub const fn topic(self) -> u64 {
        TOPIC_FIRST + self as u64
    }

    /// The operation that a topic names.
    pub fn of_topic(topic: u64) -> Option<Self> {
        Self::ALL.get(usize::try_from(topic.checked_sub(TOPIC_FIRST)?).ok()?).copied()
    }
}

/// What every request begins with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheHead {
    /// The cache's id.
    pub cache: u64,
    /// How many bytes of it the lender may hold.
    pub share_bytes: u64,
    /// How long stored blocks last; 0 without end.
    pub lasts_ms: u64,
}

/// A block's key and size.
pub type BlockName<'a> = (&'a [u8], u64);

impl CacheHead {
    /// The payload of a request for these blocks.
    pub fn encode<'a>(self, blocks: impl Iterator<Item = BlockName<'a>>) -> Vec<u8> {
        let mut payload = Vec::with_capacity(24 + 64 * blocks.size_hint().0);
        for number in [self.cache, self.share_bytes, self.lasts_ms] {
            payload.extend_from_slice(&number.to_le_bytes());
        }
        for (key, size) in blocks {
            assert!(key.len() <= KEY_BYTES_MAX, "the caller has checked the key");
            payload.extend_from_slice(&size.to_le_bytes());
            payload.extend_from_slice(&(key.len() as u16).to_le_bytes());
            payload.extend_from_slice(key);
        }
        payload
    }

    /// Reads a payload.
    ///
    /// # Errors
    /// It ends too early, or a key is too long.
    pub fn decode(payload: &[u8]) -> Result<(Self, Vec<BlockName<'_>>), WireError> {
        let mut reader = Reader::new(payload, "a request for blocks ends too early");
        let head = Self { cache: reader.u64()?, share_bytes: reader.u64()?, lasts_ms: reader.u64()? };
        let mut blocks = Vec::new();
        while !reader.rest.is_empty() {
            let (size, length) = (reader.u64()?, usize::from(reader.u16()?));
            let key = reader.take(length).ok().filter(|key| key.len() <= KEY_BYTES_MAX);
            blocks.push((key.ok_or(WireError::Payload("a key is too long, or ends after the request"))?, size));
        }
        Ok((head, blocks))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_read_as_written_and_never_in_part() {
        let head = CacheHead { cache: 7, share_bytes: 1 << 40, lasts_ms: 3 };
        let blocks: [BlockName<'_>; 2] = [(b"", 0), (&[1; KEY_BYTES_MAX], u64::MAX)];
        let payload = head.encode(blocks.into_iter());
        assert_eq!(CacheHead::decode(&payload), Ok((head, blocks.to_vec())));
        let whole: Vec<_> = (0..payload.len()).filter(|end| CacheHead::decode(&payload[..*end]).is_ok()).collect();
        assert_eq!(whole, [24, 34]);
    }
}
