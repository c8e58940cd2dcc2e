//! The messages between two ends of an RDMA connection, sent over TCP. Each but `ring` expects an answer.
//!
//! ```text
//! side      "WRD1" qpn u32 psn u32 lid u16 mtu u8 reads_in u8 reads_out u8 zero[3] gid[16]
//! connect   side                                   → side session u64 lease_ms u64 beacon address u64, key u32, zero u32
//! key       session u64 index u64 incarnation u64 opening   → address u64 length u64 key u32 writable u32 valid_ms u64 version u64
//! part key  session u64 index u64 incarnation u64 part u64 opening   → the same, and first u64 unless that is zero
//! renew     session u64                            → lease_ms u64 version u64
//! cut       session u64                            → nothing, once nothing of the session can land any more
//! ring      side address u64 key u32               what the pagers of a shared range offer each other
//! ```
//!
//! All numbers are little-endian, and every length is exact. An opening is the body of an `open` on the wire: writer,
//! epoch and grant.

use std::ops::RangeInclusive;

use weft_wire::{Reader, WireError};

use crate::ffi::Remote;

/// Exchanges queue pairs.
pub const TOPIC_CONNECT: u64 = 0x5752_4401;
/// Presents a grant, and requests the key to its extent.
pub const TOPIC_KEY: u64 = 0x5752_4402;
/// Renews a session.
pub const TOPIC_RENEW: u64 = 0x5752_4403;
/// Ends a session.
pub const TOPIC_CUT: u64 = 0x5752_4404;
/// As [`TOPIC_KEY`], for one part of a window that cannot be pinned as a whole.
pub const TOPIC_PART_KEY: u64 = 0x5752_4405;
/// All of these topics.
pub const TOPICS: RangeInclusive<u64> = TOPIC_CONNECT..=TOPIC_PART_KEY;
/// Longest answer in bytes.
pub const ANSWER_BYTES_MAX: usize = 128;

const MAGIC: &[u8; 4] = b"WRD1";
const SIDE_BYTES: usize = 36;

/// The answer to a connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connected {
    /// The other end.
    pub side: Remote,
    /// Identifies the session.
    pub session: u64,
    /// How long the session lasts after each message of its holder.
    pub lease_ms: u64,
    /// The address of eight bytes that any session may read, to test the path.
    pub beacon_address: u64,
    /// The key for them.
    pub beacon_key: u32,
}

/// The answer to a key request: the address of an extent, and the key for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key {
    /// The address of the extent's first byte.
    pub address: u64,
    /// The offset of the first byte that the key covers.
    pub first: u64,
    /// The offset after the last one.
    pub length: u64,
    /// The key.
    pub key: u32,
    /// Whether the key permits writing.
    pub writable: bool,
    /// How long it is valid.
    pub valid_ms: u64,
    /// The version of the table it comes from. If the version has grown, the key must be requested again.
    pub version: u64,
}

/// A pager's end of a queue pair, and the ring that its peer may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ring {
    /// The end.
    pub side: Remote,
    /// The address of the ring's first byte.
    pub address: u64,
    /// The key for it.
    pub key: u32,
}

/// A request for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRequest<'a> {
    /// The session.
    pub session: u64,
    /// The extent's index in its region.
    pub index: u64,
    /// The incarnation of the lender that holds it.
    pub incarnation: u64,
    /// The part of the extent; `None` for all of it.
    pub part: Option<u64>,
    /// Writer, epoch and grant.
    pub opening: &'a [u8],
}

const TOO_SHORT: &str = "a message is too short";

fn put_side(side: &Remote, into: &mut Vec<u8>) {
    into.extend_from_slice(MAGIC);
    into.extend_from_slice(&side.queue_pair.to_le_bytes());
    into.extend_from_slice(&side.sequence.to_le_bytes());
    into.extend_from_slice(&side.lid.to_le_bytes());
    into.push(u8::try_from(side.mtu).expect("one of five"));
    into.extend_from_slice(&[side.reads_in_max, side.reads_out_max, 0, 0, 0]);
    into.extend_from_slice(&side.gid);
}

fn take_side(reader: &mut Reader<'_>) -> Result<Remote, WireError> {
    if reader.take(4)? != MAGIC {
        return Err(WireError::Payload("a queue pair address must start with WRD1"));
    }
    let (queue_pair, sequence) = (reader.u32()?, reader.u32()?);
    let lid = reader.u16()?;
    let [mtu, reads_in_max, reads_out_max, zero @ ..] = reader.array::<6>()?;
    let gid = reader.array()?;
    let numbers = queue_pair >> 24 == 0 && sequence >> 24 == 0 && (1..=5).contains(&mtu);
    if !numbers || zero != [0; 3] || reads_in_max == 0 || reads_out_max == 0 || (lid == 0 && gid == [0; 16]) {
        return Err(WireError::Payload("the numbers of a queue pair are out of range"));
    }
    Ok(Remote { queue_pair, sequence, lid, gid, mtu: mtu.into(), reads_in_max, reads_out_max })
}

/// Encodes a connect.
pub fn encode_connect(side: &Remote) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(SIDE_BYTES);
    put_side(side, &mut bytes);
    bytes
}

/// Decodes a connect.
///
/// # Errors
/// It is malformed, as for all of these functions.
pub fn decode_connect(bytes: &[u8]) -> Result<Remote, WireError> {
    let mut reader = Reader::new(bytes, TOO_SHORT);
    let side = take_side(&mut reader)?;
    reader.end(side)
}

impl Connected {
    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(SIDE_BYTES + 32);
        put_side(&self.side, &mut bytes);
        for number in [self.session, self.lease_ms, self.beacon_address, self.beacon_key.into()] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    /// Decodes the answer to a connect.
    ///
    /// # Errors
    /// It is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes, TOO_SHORT);
        let side = take_side(&mut reader)?;
        let (session, lease_ms, beacon_address) = (reader.u64()?, reader.u64()?, reader.u64()?);
        let beacon_key = u32::try_from(reader.u64()?).map_err(|_| WireError::Payload("a key has 32 bits"))?;
        reader.end(Self { side, session, lease_ms, beacon_address, beacon_key })
    }
}

impl Ring {
    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        [&encode_connect(&self.side)[..], &self.address.to_le_bytes(), &self.key.to_le_bytes()].concat()
    }

    /// Decodes it.
    ///
    /// # Errors
    /// It is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes, TOO_SHORT);
        let ring = Self { side: take_side(&mut reader)?, address: reader.u64()?, key: reader.u32()? };
        reader.end(ring)
    }
}

impl<'a> KeyRequest<'a> {
    /// The topic under which it is sent.
    pub fn topic(&self) -> u64 {
        if self.part.is_some() { TOPIC_PART_KEY } else { TOPIC_KEY }
    }

    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(32 + self.opening.len());
        for number in [self.session, self.index, self.incarnation].into_iter().chain(self.part) {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(self.opening);
        bytes
    }

    /// Decodes a request. The opening is checked later, like any grant.
    ///
    /// # Errors
    /// It is malformed.
    pub fn decode(topic: u64, bytes: &'a [u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes, TOO_SHORT);
        let (session, index, incarnation) = (reader.u64()?, reader.u64()?, reader.u64()?);
        let part = (topic == TOPIC_PART_KEY).then(|| reader.u64()).transpose()?;
        Ok(Self { session, index, incarnation, part, opening: reader.rest })
    }
}

impl Key {
    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(48);
        for number in [self.address, self.length] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        for number in [self.key, self.writable.into()] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        for number in [self.valid_ms, self.version].into_iter().chain((self.first != 0).then_some(self.first)) {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    /// Decodes the answer to a key request.
    ///
    /// # Errors
    /// It is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes, TOO_SHORT);
        let (address, length, key, writable) = (reader.u64()?, reader.u64()?, reader.u32()?, reader.u32()?);
        let (valid_ms, version) = (reader.u64()?, reader.u64()?);
        let first = if reader.rest.is_empty() { 0 } else { reader.u64()? };
        if writable > 1 || address.checked_add(length).is_none() {
            return Err(WireError::Payload("a key's range wraps around, or its permission is unknown"));
        }
        reader.end(Self { address, first, length, key, writable: writable == 1, valid_ms, version })
    }
}

/// Encodes two numbers, the answer to a renewal.
pub fn encode_pair(first: u64, second: u64) -> Vec<u8> {
    [first.to_le_bytes(), second.to_le_bytes()].concat()
}

/// Decodes two numbers.
///
/// # Errors
/// It is malformed.
pub fn decode_pair(bytes: &[u8]) -> Result<(u64, u64), WireError> {
    let mut reader = Reader::new(bytes, TOO_SHORT);
    let pair = (reader.u64()?, reader.u64()?);
    reader.end(pair)
}

/// Decodes a message that holds only a session.
///
/// # Errors
/// It is malformed.
pub fn decode_session(bytes: &[u8]) -> Result<u64, WireError> {
    let mut reader = Reader::new(bytes, TOO_SHORT);
    let session = reader.u64()?;
    reader.end(session)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn side() -> Remote {
        Remote { queue_pair: 17, sequence: 0xab_cdef, lid: 0, gid: [7; 16], mtu: 3, reads_in_max: 16, reads_out_max: 4 }
    }

    #[test]
    fn messages_round_trip_exactly() {
        let connected =
            Connected { side: side(), session: 1 << 40, lease_ms: 30_000, beacon_address: 99, beacon_key: 5 };
        let key = Key { address: 4096, first: 0, length: 8192, key: 77, writable: true, valid_ms: 5, version: 3 };
        let ask = KeyRequest { session: 3, index: 1, incarnation: 9, part: None, opening: b"writer, epoch, grant" };
        assert_eq!(decode_connect(&encode_connect(&side())).unwrap(), side());
        assert_eq!(Connected::decode(&connected.encode()).unwrap(), connected);
        for (key, ask) in [(key, ask), (Key { first: 4096, ..key }, KeyRequest { part: Some(0), ..ask })] {
            assert_eq!(Key::decode(&key.encode()).unwrap(), key);
            assert_eq!(KeyRequest::decode(ask.topic(), &ask.encode()).unwrap(), ask);
        }
        assert_eq!(decode_pair(&encode_pair(1, 2)).unwrap(), (1, 2));
        for bytes in [encode_connect(&side()), connected.encode(), key.encode()] {
            assert!(bytes.len() <= ANSWER_BYTES_MAX);
            let longer = [bytes.as_slice(), &[0]].concat();
            for wrong in [&bytes[..bytes.len() - 1], &longer[..], b""] {
                assert!(
                    decode_connect(wrong).is_err() && Connected::decode(wrong).is_err() && Key::decode(wrong).is_err()
                );
            }
        }
    }

    #[test]
    fn invalid_queue_pair_address_is_refused() {
        let wrong = [
            Remote { queue_pair: 1 << 24, ..side() },
            Remote { sequence: 1 << 24, ..side() },
            Remote { mtu: 0, ..side() },
            Remote { mtu: 6, ..side() },
            Remote { reads_in_max: 0, ..side() },
            Remote { gid: [0; 16], ..side() },
        ];
        for side in wrong {
            assert!(decode_connect(&encode_connect(&side)).is_err(), "{side:?}");
        }
    }

    #[test]
    fn fuzz_messages() {
        let valid = [
            encode_connect(&side()),
            Connected { side: side(), session: 1, lease_ms: 2, beacon_address: 3, beacon_key: 4 }.encode(),
            Ring { side: side(), address: 1, key: 2 }.encode(),
            Key { address: 4096, first: 1, length: 8192, key: 77, writable: true, valid_ms: 5, version: 3 }.encode(),
            b"fe80::5054:ff:fe12:3456".to_vec(),
            b"0xfe80000000000000505400fffe123456".to_vec(),
        ];
        weft_fuzz::fuzz(&valid, |bytes| {
            _ = decode_connect(bytes);
            _ = Connected::decode(bytes);
            _ = Ring::decode(bytes);
            _ = Key::decode(bytes);
            _ = KeyRequest::decode(TOPIC_KEY, bytes);
            _ = KeyRequest::decode(TOPIC_PART_KEY, bytes);
            _ = decode_pair(bytes);
            _ = decode_session(bytes);
            _ = crate::parse_gid(&String::from_utf8_lossy(bytes));
        });
    }
}
