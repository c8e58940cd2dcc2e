//! The prefix of the grant in an `open` request: the writer, and the number of its connection.
//!
//! When a writer replaces a connection, bytes of the old one that are still in flight must not overwrite later ones.
//! Once the newer `open` is answered, the lender discards writes of the older connection.

use crate::{Header, Kind, Reader, WireError};

/// Its size in bytes: writer u64, epoch u64.
pub const OPENING_BYTES: usize = 16;

/// Encodes it.
pub fn encode_opening(writer: u64, epoch: u64) -> [u8; OPENING_BYTES] {
    let mut bytes = [0; OPENING_BYTES];
    bytes[..8].copy_from_slice(&writer.to_le_bytes());
    bytes[8..].copy_from_slice(&epoch.to_le_bytes());
    bytes
}

/// Decodes the writer, the epoch, and the bytes of the grant that follow.
///
/// # Errors
/// The payload is too short.
pub fn decode_opening(bytes: &[u8]) -> Result<(u64, u64, &[u8]), WireError> {
    let mut reader = Reader::new(bytes, "an open request must start with writer and epoch");
    Ok((reader.u64()?, reader.u64()?, reader.rest))
}

/// The request that opens an extent with a grant, for any lane: its head and its payload.
pub fn open_request(index: u32, incarnation: u64, writer: u64, epoch: u64, grant: &[u8]) -> (Header, Vec<u8>) {
    let payload = [&encode_opening(writer, epoch), grant].concat();
    let length = payload.len() as u64;
    let header = Header { offset: index.into(), tag: incarnation, length, ..Header::new(Kind::Open, 0) };
    (header, payload)
}
