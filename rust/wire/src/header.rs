//! Every frame begins with this header. It has 64 bytes, and this is version 1 of its format.
//!
//! ```text
//!  0 magic "WEFT"   4 version u8   5 kind u8      6 flags u16     8 lane u16   10 zero u16
//! 12 count u32     16 request u64                24 handle u64
//! 32 offset u64                                  40 length u64 (payload bytes that follow, or bytes asked for)
//! 48 tag u64                                     56 zero u32                  60 crc32 of bytes 0..60
//! ```
//!
//! The control messages between endpoints have a format of their own, in `control_message.rs`.

use crate::{HELLO_BYTES_MAX, MESSAGE_BYTES_MAX, PAYLOAD_BYTES_MAX, RANGES_MAX, VERSION, WireError};

/// The size of every header in bytes.
pub const HEADER_BYTES: usize = 64;
/// The first four bytes of every frame.
pub const MAGIC: [u8; 4] = *b"WEFT";

/// The kind of a frame. This list is complete; later features do not add to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// A step of the handshake; `tag` says which.
    Hello = 1,
    /// Presents a grant for one extent; `offset` is the extent's index, `tag` the lender's incarnation.
    Open = 2,
    /// Requests bytes of an opened extent.
    Read = 3,
    /// Writes bytes to an opened extent.
    Write = 4,
    /// Everything except bulk data; `tag` is the topic.
    Message = 5,
    /// Gives a sender space for more.
    Credit = 6,
    /// Cancels a request; `tag` names it.
    Cancel = 7,
    /// The answer to a request that succeeded.
    Reply = 8,
    /// The answer to a request that was refused; `tag` is the code, the payload a sentence.
    Refusal = 9,
}

impl Kind {
    /// The kind with this number.
    pub const fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Hello,
            2 => Self::Open,
            3 => Self::Read,
            4 => Self::Write,
            5 => Self::Message,
            6 => Self::Credit,
            7 => Self::Cancel,
            8 => Self::Reply,
            9 => Self::Refusal,
            _ => return None,
        })
    }

    /// Whether frames of this kind are followed by `length` bytes of payload.
    ///
    /// The `length` of a read is what it asks for; no payload follows.
    pub const fn carries_payload(self) -> bool {
        !matches!(self, Self::Read | Self::Credit | Self::Cancel)
    }
}

/// Properties of a frame, one bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Flags(u16);

impl Flags {
    /// No properties.
    pub const NONE: Self = Self(0);
    /// Reply: everything requested is zero, and no bytes follow.
    pub const ZERO: Self = Self(1);
    /// Read: the client supports a bitmap of zero pages. Reply: `tag` is that bitmap, one bit for each page, and only
    /// the bytes of the other pages follow.
    pub const SPARSE: Self = Self(2);
    /// Message: the sender expects an answer, as the payload of the reply.
    pub const ANSWER: Self = Self(4);
    /// Any frame, if both sides agreed on it in the handshake: everything that follows this header on the connection,
    /// in this direction, is sent as records ([`crate::RecordHead`]).
    pub const COMPRESSED: Self = Self(8);
    /// Write, if both sides agreed on it in the handshake: no bytes follow. The byte at each offset `o` of the ranges
    /// becomes byte `o % 8` of `tag`, which is little-endian.
    pub const FILL: Self = Self(16);
    /// Write, if both sides agreed on it in the handshake: `offset` is a [`crate::Stride`], which applies to every range.
    pub const STRIDED: Self = Self(32);
    const KNOWN: u16 = 63;

    /// Whether every bit of `other` is set.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// These flags and those of `other`.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// These flags without those of `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// The bits.
    pub const fn bits(self) -> u16 {
        self.0
    }
}

/// The header of one frame, checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The kind of the frame.
    pub kind: Kind,
    /// Its properties.
    pub flags: Flags,
    /// The lane on which it is sent.
    pub lane: u16,
    /// The number of ranges that follow the header.
    pub count: u32,
    /// Chosen by the client, repeated in the answer.
    pub request: u64,
    /// An opened extent, by the server's number.
    pub handle: u64,
    /// The offset in the extent, in bytes.
    pub offset: u64,
    /// Bytes that follow, or that are requested.
    pub length: u64,
    /// Its meaning depends on the kind.
    pub tag: u64,
}

impl Header {
    /// A header of this kind with every other field zero.
    pub const fn new(kind: Kind, request: u64) -> Self {
        Self { kind, flags: Flags::NONE, lane: 0, count: 0, request, handle: 0, offset: 0, length: 0, tag: 0 }
    }

    /// Bytes of payload that follow the ranges.
    pub const fn payload_bytes(&self) -> u64 {
        if self.kind.carries_payload() && !self.is_fill() { self.length } else { 0 }
    }

    /// Whether it is a write with [`Flags::FILL`].
    pub const fn is_fill(&self) -> bool {
        matches!(self.kind, Kind::Write) && self.flags.has(Flags::FILL)
    }

    /// Encodes the header.
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0u8; HEADER_BYTES];
        bytes[0..4].copy_from_slice(&MAGIC);
        bytes[4] = VERSION;
        bytes[5] = self.kind as u8;
        bytes[6..8].copy_from_slice(&self.flags.0.to_le_bytes());
        bytes[8..10].copy_from_slice(&self.lane.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.count.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.request.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.handle.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.offset.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.length.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.tag.to_le_bytes());
        let checksum = crc32fast::hash(&bytes[..60]);
        bytes[60..64].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes a header sent by a peer.
    ///
    /// # Errors
    /// The first invalid field, in the order magic, version, checksum, kind, flags, reserved fields, count, length. The
    /// version comes before the checksum, so that a peer with another version is told that and not "corrupted". But a
    /// header whose checksum matches with our version was sent with our version, and has been corrupted.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, WireError> {
        if bytes[0..4] != MAGIC {
            return Err(WireError::Magic([bytes[0], bytes[1], bytes[2], bytes[3]]));
        }
        if bytes[4] != VERSION {
            let mut restored = *bytes;
            restored[4] = VERSION;
            return Err(if checksum_matches(&restored) { WireError::Checksum } else { WireError::Version(bytes[4]) });
        }
        if !checksum_matches(bytes) {
            return Err(WireError::Checksum);
        }
        let kind = Kind::from_number(bytes[5]).ok_or(WireError::Kind(bytes[5]))?;
        let flags = u16_at(bytes, 6);
        if flags & !Flags::KNOWN != 0 {
            return Err(WireError::Flags(flags));
        }
        if u16_at(bytes, 10) != 0 || u32_at(bytes, 56) != 0 {
            return Err(WireError::Reserved);
        }
        let header = Self {
            kind,
            flags: Flags(flags),
            lane: u16_at(bytes, 8),
            count: u32_at(bytes, 12),
            request: u64_at(bytes, 16),
            handle: u64_at(bytes, 24),
            offset: u64_at(bytes, 32),
            length: u64_at(bytes, 40),
            tag: u64_at(bytes, 48),
        };
        if header.count > RANGES_MAX {
            return Err(WireError::Count(header.count));
        }
        let length_max = match kind {
            Kind::Hello | Kind::Open => HELLO_BYTES_MAX * 2,
            Kind::Message => MESSAGE_BYTES_MAX,
            _ => PAYLOAD_BYTES_MAX,
        };
        if header.length > length_max {
            return Err(WireError::Length { length: header.length, max: length_max });
        }
        Ok(header)
    }
}

fn checksum_matches(header: &[u8; HEADER_BYTES]) -> bool {
    crc32fast::hash(&header[..60]) == u32_at(header, 60)
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
