//! Control messages between two endpoints, sent as the payload of messages.
//!
//! ```text
//!  0 "WEP1"   4 topic u32   8 writer u64   16 sequence u64   24 the body
//! ```
//!
//! A sender sends one control message at a time and repeats it until it is answered. The receiver recognises
//! repetitions by writer and sequence. Bodies are little-endian, every length is checked, and no bytes may be left
//! over.

use crate::handshake::name;
use crate::{NOTICE_BYTES_MAX, NOTICE_NAME_BYTES_MAX, Reader, WireError};

const MAGIC: [u8; 4] = *b"WEP1";
/// Bytes before the body.
pub const ENVELOPE_BYTES: usize = 24;

/// A control message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlMessage {
    /// Who the sender is, where it listens, and on which machine it runs.
    Greet(Greeting),
    /// A receive was posted, and its bytes go here.
    Posted {
        /// The receive; an endpoint's numbers only grow.
        receive: u64,
        /// The tag that sends must match.
        tag: u64,
        /// The encoded advert of the receive's buffer.
        advert: Vec<u8>,
    },
    /// The bytes of a receive have been written.
    Landed {
        /// The receive.
        receive: u64,
        /// How many bytes.
        length: u64,
    },
    /// A receive was withdrawn.
    Withdrawn {
        /// The receive.
        receive: u64,
    },
    /// A notification, or a part of one.
    Notice {
        /// The part's index, from zero.
        part: u32,
        /// The number of parts.
        parts: u32,
        /// Bytes of the content over all parts.
        total: u64,
        /// Its name.
        name: Vec<u8>,
        /// The content, or this part of it.
        bytes: Vec<u8>,
    },
    /// Bytes of a cancelled send may still arrive at a receive: post it again.
    Spoiled {
        /// The receive.
        receive: u64,
    },
    /// The partly sent notification was abandoned.
    Unfinished,
}

/// How to reach an endpoint, and the identity of its machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Greeting {
    /// The address on which it listens, as text.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The kernel's boot id, and the numbers of its PID and network namespaces; empty if the kernel does not say.
    pub machine: String,
    /// The user the process runs as.
    pub user: u32,
    /// The name of its abstract UNIX socket; empty if it has none.
    pub socket: String,
}

impl ControlMessage {
    /// Whether messages with this topic carry control messages.
    pub const fn is_topic(topic: u64) -> bool {
        matches!(topic, 0x5745_5001..=0x5745_5007)
    }

    /// The topic of the message that carries it.
    pub const fn topic(&self) -> u64 {
        match self {
            Self::Greet(_) => 0x5745_5001,
            Self::Posted { .. } => 0x5745_5002,
            Self::Landed { .. } => 0x5745_5003,
            Self::Withdrawn { .. } => 0x5745_5004,
            Self::Notice { .. } => 0x5745_5005,
            Self::Spoiled { .. } => 0x5745_5006,
            Self::Unfinished => 0x5745_5007,
        }
    }

    /// Encodes it as control message number `sequence` of `writer`.
    pub fn encode(&self, writer: u64, sequence: u64) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(ENVELOPE_BYTES + 64);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&u32::try_from(self.topic()).expect("topics are small").to_le_bytes());
        bytes.extend_from_slice(&writer.to_le_bytes());
        bytes.extend_from_slice(&sequence.to_le_bytes());
        match self {
            Self::Greet(greeting) => {
                bytes.extend_from_slice(&greeting.port.to_le_bytes());
                bytes.extend_from_slice(&greeting.user.to_le_bytes());
                for text in [&greeting.host, &greeting.machine, &greeting.socket] {
                    put(&mut bytes, text.as_bytes());
                }
            }
            Self::Posted { receive, tag, advert } => {
                bytes.extend_from_slice(&receive.to_le_bytes());
                bytes.extend_from_slice(&tag.to_le_bytes());
                put(&mut bytes, advert);
            }
            Self::Landed { receive, length } => {
                bytes.extend_from_slice(&receive.to_le_bytes());
                bytes.extend_from_slice(&length.to_le_bytes());
            }
            Self::Withdrawn { receive } | Self::Spoiled { receive } => bytes.extend_from_slice(&receive.to_le_bytes()),
            Self::Unfinished => {}
            Self::Notice { part, parts, total, name, bytes: content } => {
                bytes.extend_from_slice(&part.to_le_bytes());
                bytes.extend_from_slice(&parts.to_le_bytes());
                bytes.extend_from_slice(&total.to_le_bytes());
                put(&mut bytes, name);
                put(&mut bytes, content);
            }
        }
        bytes
    }

    /// Decodes a message with this `topic`; returns the control message, its writer and its sequence.
    ///
    /// # Errors
    /// Another magic or topic, a length that exceeds the message, bytes left over, or invalid text.
    pub fn decode(topic: u64, bytes: &[u8]) -> Result<(Self, u64, u64), WireError> {
        let mut reader = Reader::new(bytes, "a control message is truncated");
        if reader.take(4)? != MAGIC {
            return Err(WireError::Payload("a control message starts with WEP1"));
        }
        if u64::from(reader.u32()?) != topic {
            return Err(WireError::Payload("a control message's topic differs from its message's"));
        }
        let (writer, sequence) = (reader.u64()?, reader.u64()?);
        let word = match topic {
            0x5745_5001 => {
                let (port, user) = (reader.u16()?, reader.u32()?);
                let mut text = || name(sized(&mut reader)?);
                Self::Greet(Greeting { host: text()?, port, machine: text()?, user, socket: text()? })
            }
            0x5745_5002 => {
                Self::Posted { receive: reader.u64()?, tag: reader.u64()?, advert: sized(&mut reader)?.to_vec() }
            }
            0x5745_5003 => Self::Landed { receive: reader.u64()?, length: reader.u64()? },
            0x5745_5004 => Self::Withdrawn { receive: reader.u64()? },
            0x5745_5005 => {
                let (part, parts, total) = (reader.u32()?, reader.u32()?, reader.u64()?);
                let (name, content) = (sized(&mut reader)?.to_vec(), sized(&mut reader)?.to_vec());
                if part >= parts || total > NOTICE_BYTES_MAX || content.len() as u64 > total {
                    return Err(WireError::Payload("a notification's parts do not fit together"));
                }
                if name.len() > NOTICE_NAME_BYTES_MAX {
                    return Err(WireError::Payload("a notification's name is too long"));
                }
                Self::Notice { part, parts, total, name, bytes: content }
            }
            0x5745_5006 => Self::Spoiled { receive: reader.u64()? },
            0x5745_5007 => Self::Unfinished,
            _ => return Err(WireError::Payload("there is no such control message")),
        };
        reader.end((word, writer, sequence))
    }
}

fn put(into: &mut Vec<u8>, bytes: &[u8]) {
    into.extend_from_slice(&u32::try_from(bytes.len()).expect("bounded by a message").to_le_bytes());
    into.extend_from_slice(bytes);
}

/// Reads what `put` wrote: a length, and as many bytes.
fn sized<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], WireError> {
    let length = reader.u32()? as usize;
    reader.take(length)
}
