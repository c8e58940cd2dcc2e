//! Requests for the blocks of a cache. Each is a message whose topic names the operation.
//!
//! ```text
//! 0 cache u64   8 share u64   16 lasts_ms u64   24 epoch u64   32 flags u64
//! 40 for each block: size u64, since u64, key length u16, key
//! ```
//!
//! `share` is how much of the cache this lender may hold, and `lasts_ms` how long stored blocks last, 0 without end.
//!
//! An *epoch* numbers one list of a cache's lenders. `since` is the epoch from which the key has belonged to this lender
//! without interruption. A block stored before that may have been replaced elsewhere.

use crate::{Reader, WireError};

/// The longest key.
pub const KEY_BYTES_MAX: usize = 512;
/// Most blocks of one `Get` or `Reserve`, because the answer has one bit for each in its tag.
pub const BLOCKS_MOVED_MAX: usize = 64;
/// The handle of writes that bring the bytes of reserved blocks, in order.
pub const RESERVED_BLOCKS: u64 = u64::MAX;

/// In place of a size: another client is fetching the block.
pub const CLAIMED: u64 = u64::MAX - 1;

/// The topic of the message with which a client of 0.5.0 begins. It gets [`CACHE_PROBE_TAG`] and
/// [`CACHE_PROBE_BYTES`] zeros.
pub const CACHE_PROBE_TOPIC: u64 = 0x5743_4105;
/// Tells that client to send epochs (1) and a grant (2).
pub const CACHE_PROBE_TAG: u64 = 1 | 2;
/// The length of the payload that it expects.
pub const CACHE_PROBE_BYTES: usize = 56;
/// The topic of the message that presents a grant, once for each connection and before any request.
pub const CACHE_GRANT_TOPIC: u64 = 0x5743_4120;
/// What that grant has in place of a region's id. No region can have this one.
pub const CACHES_GRANTED: &str = "*caches";

const TOPIC_FIRST: u64 = 0x5743_4110;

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
    /// The answer has the cache's counts, each a u64. Its offset is the bytes read from sources.
    Count,
    /// As `Reserve`, but replaces the blocks that are there or coming.
    Replace,
    /// Removes the cache. Later requests for its id are refused.
    Retire,
}

impl CacheOperation {
    const ALL: [Self; 8] =
        [Self::Find, Self::Get, Self::More, Self::Reserve, Self::Drop, Self::Count, Self::Replace, Self::Retire];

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
    /// The epoch of the client's list of lenders; 0 if it has none.
    pub epoch: u64,
    /// A combination of the constants of this type.
    pub flags: u64,
}

/// A block in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockName<'a> {
    /// At most [`KEY_BYTES_MAX`] bytes.
    pub key: &'a [u8],
    /// The size of the client's buffer.
    pub size: u64,
    /// The epoch from which the key has belonged to this lender.
    pub since: u64,
}

impl CacheHead {
    /// The value of a key may change. The request is refused if the lender knows a later epoch, and `since` also applies
    /// to blocks that `Reserve` stored.
    pub const STRICT: u64 = 1;
    /// The cache's statistics do not count the request's hits.
    pub const UNCOUNTED_HITS: u64 = 2;
    /// The cache's statistics do not count the request's misses.
    pub const UNCOUNTED_MISSES: u64 = 4;

    /// A `Find` claims the fetch of each missing block for `lasts_ms`, or answers [`CLAIMED`].
    pub const CLAIMS: u64 = 8;
    /// Such a claim replaces an earlier one.
    pub const RENEWS: u64 = 16;
    /// A full cache keeps its blocks in favor of these, unless they are no longer read.
    pub const KEEPS: u64 = 32;
    /// A granted claim counts as a miss, and reserved bytes count as read from a source.
    pub const FROM_SOURCE: u64 = 64;

    /// Whether a flag is set.
    pub const fn has(self, flag: u64) -> bool {
        self.flags & flag != 0
    }

    /// The payload of a request for these blocks.
    pub fn encode<'a>(self, blocks: impl Iterator<Item = BlockName<'a>>) -> Vec<u8> {
        let mut payload = Vec::with_capacity(40 + 72 * blocks.size_hint().0);
        for number in [self.cache, self.share_bytes, self.lasts_ms, self.epoch, self.flags] {
            payload.extend_from_slice(&number.to_le_bytes());
        }
        for BlockName { key, size, since } in blocks {
            assert!(key.len() <= KEY_BYTES_MAX, "the caller has checked the key");
            payload.extend_from_slice(&size.to_le_bytes());
            payload.extend_from_slice(&since.to_le_bytes());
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
        let mut reader = Reader::new(payload, "a block request is truncated");
        let (cache, share_bytes, lasts_ms) = (reader.u64()?, reader.u64()?, reader.u64()?);
        let (epoch, flags) = (reader.u64()?, reader.u64()?);
        let mut blocks = Vec::new();
        while !reader.rest.is_empty() {
            let (size, since) = (reader.u64()?, reader.u64()?);
            let length = usize::from(reader.u16()?);
            let key = reader.take(length).ok().filter(|key| key.len() <= KEY_BYTES_MAX);
            let key = key.ok_or(WireError::Payload("a key is too long, or ends after the request"))?;
            blocks.push(BlockName { key, size, since });
        }
        Ok((Self { cache, share_bytes, lasts_ms, epoch, flags }, blocks))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_read_as_written_and_never_in_part() {
        let head = CacheHead { cache: 7, share_bytes: 1 << 40, lasts_ms: 3, epoch: 5, flags: 6 };
        let longest = BlockName { key: &[1; KEY_BYTES_MAX], size: u64::MAX, since: 4 };
        let blocks = [BlockName { key: b"", size: 0, since: 0 }, longest];
        let payload = head.encode(blocks.into_iter());
        assert_eq!(CacheHead::decode(&payload), Ok((head, blocks.to_vec())));
        let is_whole = |end: &usize| CacheHead::decode(&payload[..*end]).is_ok();
        assert_eq!((0..payload.len()).filter(is_whole).collect::<Vec<_>>(), [40, 58]);
    }

    #[test]
    fn topics_name_their_operation() {
        assert_eq!(CacheOperation::Count.topic(), 0x5743_4115);
        for operation in CacheOperation::ALL {
            assert_eq!(CacheOperation::of_topic(operation.topic()), Some(operation));
        }
        assert_eq!([CACHE_PROBE_TOPIC, CACHE_GRANT_TOPIC].map(CacheOperation::of_topic), [None, None]);
    }
}
