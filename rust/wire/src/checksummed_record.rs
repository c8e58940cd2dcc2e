//! The head of a record on a connection with checksums.
//!
//! ```text
//! 0 length u32 (bytes that follow)   4 the length with all bits inverted   8 checksum u64
//! ```
//!
//! The checksum is the XXH3-64 of the bytes, XORed with the record's number in its direction, so a record that is lost or
//! repeated fails too. The length is checked separately, because a receiver would otherwise wait for bytes that never come.

use twox_hash::XxHash3_64;

use crate::WireError;

/// The head of a record, with a valid length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChecksummedHead {
    /// Bytes that follow.
    pub length: usize,
    checksum: u64,
}

impl ChecksummedHead {
    /// The size of a head.
    pub const BYTES: usize = 16;
    /// The longest content. A record is checked and copied while it is in the CPU's cache.
    pub const CONTENT_BYTES_MAX: usize = 64 << 10;

    /// The head of record `number`, which has this content.
    pub fn of(number: u64, content: &[u8]) -> Self {
        Self { length: content.len(), checksum: XxHash3_64::oneshot(content) ^ number }
    }

    /// Encodes it.
    ///
    /// # Panics
    /// If the content has 4 GiB or more.
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let length = u32::try_from(self.length).expect("a record is at most 64 KiB");
        let mut bytes = [0; Self::BYTES];
        bytes[..4].copy_from_slice(&length.to_le_bytes());
        bytes[4..8].copy_from_slice(&(!length).to_le_bytes());
        bytes[8..].copy_from_slice(&self.checksum.to_le_bytes());
        bytes
    }

    /// Decodes what a peer sent.
    ///
    /// # Errors
    /// The length is damaged, zero, or too large.
    pub fn decode(bytes: &[u8; Self::BYTES]) -> Result<Self, WireError> {
        let mut reader = crate::Reader::new(bytes, "a record header must have 16 bytes");
        let (length, inverted) = (u32::from_le_bytes(reader.array()?), u32::from_le_bytes(reader.array()?));
        if length != !inverted || !(1..=Self::CONTENT_BYTES_MAX).contains(&(length as usize)) {
            return Err(WireError::Payload("the length of a record is invalid"));
        }
        Ok(Self { length: length as usize, checksum: reader.u64()? })
    }
}
