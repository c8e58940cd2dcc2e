//! Why the bytes of a peer are refused, in words: another version of the protocol, or a damaged frame.

use std::fmt;

use crate::{Code, RANGES_MAX, Refusal, VERSION};

/// Why bytes are not a valid frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WireError {
    /// The first four bytes are not "WEFT": this is another protocol.
    Magic([u8; 4]),
    /// This side does not support the version.
    Version(u8),
    /// The header's checksum does not match.
    Checksum,
    /// The kind does not exist.
    Kind(u8),
    /// A flag does not exist.
    Flags(u16),
    /// A field that must be zero is not.
    Reserved,
    /// More ranges than a frame can have.
    Count(u32),
    /// More bytes than a frame of this kind can have.
    Length {
        /// The length in the header.
        length: u64,
        /// The largest length allowed.
        max: u64,
    },
    /// The payload does not have the format of its kind.
    Payload(&'static str),
}

impl fmt::Display for WireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Magic(found) => write!(f, "the frame starts with {found:02x?} and not with \"WEFT\""),
            Self::Version(found) => write!(f, "the peer speaks wire version {found}, this process speaks {VERSION}"),
            Self::Checksum => f.write_str("the header's checksum does not match its bytes"),
            Self::Kind(found) => write!(f, "there is no frame kind {found}"),
            Self::Flags(found) => write!(f, "flags {found:#06x} contain an unknown bit"),
            Self::Reserved => f.write_str("a reserved field of the header is not zero"),
            Self::Count(found) => write!(f, "{found} ranges in one frame, at most {RANGES_MAX} are allowed"),
            Self::Length { length, max } => write!(f, "{length} bytes in one frame, at most {max} are allowed"),
            Self::Payload(what) => write!(f, "the payload is malformed: {what}"),
        }
    }
}

impl std::error::Error for WireError {}

/// A request that cannot be decoded is refused as a bad frame.
impl From<WireError> for Refusal {
    fn from(error: WireError) -> Self {
        Self::new(Code::BadFrame, error.to_string())
    }
}
