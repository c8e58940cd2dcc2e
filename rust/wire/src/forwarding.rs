//! The question of an array's writer to the first replica of an extent: whether the others have what it has written.
//!
//! The question has the format of [`UnflushedExtents`](crate::UnflushedExtents), and names one extent. It has no stripes
//! at first. When it is repeated, its two "stripes" are the low and the high half of the mark in the last answer.
//!
//! ```text
//! done     0
//! pending  1  mark u64
//! failed   2  timed out u8  node length u16  node utf-8  detail utf-8
//! ```

use crate::{Reader, WireError};

/// The topic of the question.
pub const FORWARDING_TOPIC: u64 = 0x5752_44f5;

/// The answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Forwarding {
    /// Every replica has the bytes that had arrived when the question was first asked.
    Done,
    /// They are on their way. Ask again with this mark, so that later writes of others are not waited for.
    Pending(u64),
    /// A lender did not take them.
    Failed {
        /// Its name.
        node: String,
        /// Whether it was unresponsive.
        is_timeout: bool,
        /// What happened, for people.
        detail: String,
    },
}

impl Forwarding {
    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Done => vec![0],
            Self::Pending(mark) => [&[1][..], &mark.to_le_bytes()].concat(),
            Self::Failed { node, is_timeout, detail } => {
                let length = u16::try_from(node.len()).expect("a node's name is short").to_le_bytes();
                [&[2, u8::from(*is_timeout)], &length, node.as_bytes(), detail.as_bytes()].concat()
            }
        }
    }

    /// Decodes it.
    ///
    /// # Errors
    /// It has another format.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes, "an answer about forwarded writes is truncated");
        match reader.array()? {
            [0] => reader.end(Self::Done),
            [1] => {
                let mark = reader.u64()?;
                reader.end(Self::Pending(mark))
            }
            [2] => {
                let is_timeout = reader.array()? == [1];
                let length = usize::from(reader.u16()?);
                let node = String::from_utf8_lossy(reader.take(length)?).into_owned();
                Ok(Self::Failed {
                    node,
                    is_timeout,
                    detail: String::from_utf8_lossy(&bytes[4 + length..]).into_owned(),
                })
            }
            _ => Err(WireError::Payload("an answer about forwarded writes is of an unknown kind")),
        }
    }

    /// The stripes of the question that follows a pending answer.
    pub fn stripes_of(mark: u64) -> Vec<u32> {
        vec![mark as u32, (mark >> 32) as u32]
    }

    /// The mark in a question; `None` in the first one.
    pub fn mark_of(stripes: &[u32]) -> Option<u64> {
        let [low, high] = stripes else { return None };
        Some(u64::from(*low) | u64::from(*high) << 32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_and_marks_round_trip() {
        let failed = Forwarding::Failed { node: "ada".into(), is_timeout: true, detail: "it sleeps".into() };
        for answer in [Forwarding::Done, Forwarding::Pending(7 << 40), failed] {
            assert_eq!(Forwarding::decode(&answer.encode()).unwrap(), answer);
        }
        for wrong in [&[][..], &[0, 0], &[1, 0], &[2, 0, 9, 0, b'a'], &[3]] {
            Forwarding::decode(wrong).unwrap_err();
        }
        assert_eq!(Forwarding::mark_of(&Forwarding::stripes_of(5 << 32 | 9)), Some(5 << 32 | 9));
    }
}
