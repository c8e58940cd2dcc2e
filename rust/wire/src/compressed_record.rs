//! The head of a record on a compressed connection.
//!
//! ```text
//! 0 stored u32 (bytes that follow)   4 length (bytes that they stand for) in the low 31 bits of a u32; bit 31: Zstandard
//! ```
//!
//! If both are equal, the bytes follow as they are. Otherwise they are one LZ4 block, or one Zstandard frame. If both are
//! zero, this was the last record, and what follows is not compressed.

use crate::WireError;

/// The size of a record's head in bytes.
pub const RECORD_HEAD_BYTES: usize = 8;
/// Most bytes that one record stands for. The receiver needs space for no more, whatever a peer sends.
pub const RECORD_BYTES_MAX: usize = 64 << 10;

/// The bit of the length that says that the bytes are compressed with Zstandard.
const ZSTD_BIT: u32 = 1 << 31;

/// How the bytes of a record are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    /// An LZ4 block: fast.
    Lz4,
    /// A Zstandard frame: small.
    Zstd,
}

/// The head of a record, checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHead {
    /// Bytes that follow.
    pub stored: usize,
    /// Bytes that they stand for.
    pub length: usize,
    /// How they are compressed, if they are.
    pub codec: Codec,
}

impl RecordHead {
    /// The head after which no more records follow.
    pub const END: Self = Self { stored: 0, length: 0, codec: Codec::Lz4 };

    /// Whether the bytes that follow are compressed.
    pub const fn is_compressed(&self) -> bool {
        self.stored < self.length
    }

    /// Encodes it.
    pub fn encode(&self) -> [u8; RECORD_HEAD_BYTES] {
        let mut bytes = [0u8; RECORD_HEAD_BYTES];
        let number = |size: usize| u32::try_from(size).expect("a record is at most 64 KiB");
        let codec = if self.codec == Codec::Zstd { ZSTD_BIT } else { 0 };
        bytes[..4].copy_from_slice(&number(self.stored).to_le_bytes());
        bytes[4..].copy_from_slice(&(number(self.length) | codec).to_le_bytes());
        bytes
    }

    /// Decodes what a peer sent.
    ///
    /// # Errors
    /// The record is empty, larger than allowed, or larger than what it stands for.
    pub fn decode(bytes: &[u8; RECORD_HEAD_BYTES]) -> Result<Self, WireError> {
        let number = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
        let (stored, length) = (number(0) as usize, (number(4) & !ZSTD_BIT) as usize);
        let codec = if number(4) & ZSTD_BIT == 0 { Codec::Lz4 } else { Codec::Zstd };
        if (stored, length) == (0, 0) {
            return Ok(Self::END);
        }
        if length == 0 || length > RECORD_BYTES_MAX {
            return Err(WireError::Payload("a record must decompress to 1 to 65536 bytes"));
        }
        if stored == 0 || stored > length {
            return Err(WireError::Payload("a record is empty, or larger than its uncompressed size"));
        }
        Ok(Self { stored, length, codec })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_checked() {
        let decode = |stored: u32, length: u32| {
            let mut bytes = [0u8; RECORD_HEAD_BYTES];
            bytes[..4].copy_from_slice(&stored.to_le_bytes());
            bytes[4..].copy_from_slice(&length.to_le_bytes());
            RecordHead::decode(&bytes)
        };
        let head = RecordHead { stored: 20, length: RECORD_BYTES_MAX, codec: Codec::Lz4 };
        for head in [head, RecordHead { codec: Codec::Zstd, ..head }] {
            assert_eq!(RecordHead::decode(&head.encode()), Ok(head));
        }
        assert!(head.is_compressed() && !decode(5, 5).expect("as it is").is_compressed());
        for (stored, length) in [(0, 4), (4, 0), (5, 4), (1, 65_537), (u32::MAX, u32::MAX)] {
            assert!(decode(stored, length).is_err(), "{stored} bytes for {length}");
        }
    }
}
