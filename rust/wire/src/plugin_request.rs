//! Requests about payload that travels through a network plugin, beside the TCP connection that carries them.
//!
//! ```text
//! offer    1 u8   nonce [16]   handle [128]   piece bytes u32   the plugin's name      answered with a handle
//! start    2 u8   is write u8  handle u64     length u64        ranges
//! check    3 u8
//! ```

use crate::{Range, Reader, WireError, decode_ranges};

/// The topic of all three.
pub const PLUGIN_TOPIC: u64 = 0x5745_5020;

/// A request to the owner of advertised memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PluginRequest {
    /// Asks the owner to connect its plugin to the sender's.
    Offer {
        /// The first payload in each direction.
        nonce: [u8; 16],
        /// The sender's listener.
        handle: Box<[u8; 128]>,
        /// The size at which both ends cut transfers.
        piece_bytes: u32,
        /// The plugin's own name.
        name: String,
    },
    /// Announces a transfer. The payload of a write follows at once, and that of a read if the owner accepts it.
    Start {
        /// Whether the owner receives.
        is_write: bool,
        /// The advert, as opened on this connection.
        handle: u64,
        /// At least one range in it.
        ranges: Vec<Range>,
    },
    /// Asks whether the owner's plugin has failed. The refusal says why.
    Check,
}

impl PluginRequest {
    /// The payload of its message.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Offer { nonce, handle, piece_bytes, name } => {
                [&[1], &nonce[..], &handle[..], &piece_bytes.to_le_bytes(), name.as_bytes()].concat()
            }
            Self::Start { is_write, handle, ranges } => {
                let length: u64 = ranges.iter().map(|range| range.length).sum();
                let mut bytes = [&[2, u8::from(*is_write)][..], &handle.to_le_bytes(), &length.to_le_bytes()].concat();
                bytes.extend(ranges.iter().flat_map(|range| range.encode()));
                bytes
            }
            Self::Check => vec![3],
        }
    }

    /// Reads the payload of a message.
    ///
    /// # Errors
    /// It is none of the three, or its ranges are invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let too_short = "a request about a network plugin is truncated";
        match bytes {
            [1, rest @ ..] => {
                let (fixed, name) = rest.split_at_checked(16 + 128 + 4).ok_or(WireError::Payload(too_short))?;
                let (mut reader, name) = (Reader::new(fixed, too_short), String::from_utf8_lossy(name).into_owned());
                Ok(Self::Offer {
                    nonce: reader.array()?,
                    handle: Box::new(reader.array()?),
                    piece_bytes: reader.u32()?,
                    name,
                })
            }
            [2, is_write @ 0..=1, rest @ ..] if rest.len() > 16 => {
                let mut reader = Reader::new(rest, too_short);
                let (handle, length) = (reader.u64()?, reader.u64()?);
                Ok(Self::Start { is_write: *is_write == 1, handle, ranges: decode_ranges(&rest[16..], length)? })
            }
            [3] => Ok(Self::Check),
            _ => Err(WireError::Payload("this is not a request about a network plugin")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_round_trip_and_truncated_ones_are_refused() {
        let ranges = vec![Range { offset: 7, length: 9 }, Range { offset: 99, length: 1 }];
        for request in [
            PluginRequest::Offer { nonce: [1; 16], handle: Box::new([2; 128]), piece_bytes: 3, name: String::new() },
            PluginRequest::Start { is_write: true, handle: 5, ranges },
            PluginRequest::Check,
        ] {
            let bytes = request.encode();
            assert_eq!(PluginRequest::decode(&bytes), Ok(request));
            assert!((0..bytes.len()).all(|length| PluginRequest::decode(&bytes[..length]).is_err()));
        }
    }
}
