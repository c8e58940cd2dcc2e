//! Handshake messages that arrive after the handshake (RFC 8446, section 4.6). Records may split or combine them.

use rustls::{Error, InvalidMessage, PeerMisbehaved};

const NEW_SESSION_TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;
/// The type, and the length of the body in three bytes.
const HEADER_BYTES: usize = 4;
/// A `KeyUpdate` that does not ask the peer for one.
pub(super) const OWN_KEY_UPDATE: [u8; 5] = [KEY_UPDATE, 0, 0, 1, 0];

/// The peer's next record has a new key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct KeyUpdate {
    /// Whether it asks this side to update its key too.
    pub is_request: bool,
}

/// Reassembles the messages. It holds one of 64 KiB at most, and one record more.
pub(super) struct Messages {
    incomplete: Vec<u8>,
    /// A client skips session tickets, because it never resumes a session. A server must get none.
    is_client: bool,
}

impl Messages {
    pub fn new(is_client: bool) -> Self {
        Self { incomplete: Vec::new(), is_client }
    }

    /// Whether the next record must continue a message.
    pub fn is_incomplete(&self) -> bool {
        !self.incomplete.is_empty()
    }

    /// Takes the content of a handshake record, and returns the key update that it completes.
    pub fn add(&mut self, content: &[u8]) -> Result<Option<KeyUpdate>, Error> {
        self.incomplete.extend_from_slice(content);
        while let Some((header, rest)) = self.incomplete.split_first_chunk::<HEADER_BYTES>() {
            match (*header, rest) {
                ([NEW_SESSION_TICKET, 0, high, low], _) if self.is_client => {
                    let length = usize::from(u16::from_be_bytes([high, low]));
                    if rest.len() < length {
                        break;
                    }
                    self.incomplete.drain(..HEADER_BYTES + length);
                }
                ([KEY_UPDATE, 0, 0, 1], []) => break,
                ([KEY_UPDATE, 0, 0, 1], &[request @ (0 | 1)]) => {
                    self.incomplete.clear();
                    return Ok(Some(KeyUpdate { is_request: request == 1 }));
                }
                ([KEY_UPDATE, 0, 0, 1], [_]) => return Err(InvalidMessage::InvalidKeyUpdate.into()),
                // What follows a key update belongs in a record with the new key (section 5.1).
                ([KEY_UPDATE, 0, 0, 1], _) => return Err(PeerMisbehaved::KeyEpochWithPendingFragment.into()),
                ([KEY_UPDATE, ..], _) => return Err(InvalidMessage::TrailingData("KeyUpdate").into()),
                _ => return Err(InvalidMessage::UnexpectedMessage("a handshake message").into()),
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICKET: [u8; 7] = [NEW_SESSION_TICKET, 0, 0, 3, KEY_UPDATE, 0, 0];

    #[test]
    fn key_update_is_found_behind_tickets_however_they_are_split() {
        let bytes = [&TICKET[..], &TICKET, &[KEY_UPDATE, 0, 0, 1, 1]].concat();
        for record_bytes in 1..=bytes.len() {
            let mut messages = Messages::new(true);
            let mut updates: Vec<_> = bytes.chunks(record_bytes).map(|part| messages.add(part).unwrap()).collect();
            assert_eq!(updates.pop().unwrap(), Some(KeyUpdate { is_request: true }));
            assert!(updates.iter().all(Option::is_none) && !messages.is_incomplete());
        }
    }

    #[test]
    fn invalid_messages_are_refused() {
        let too_long_ticket = [NEW_SESSION_TICKET, 1, 0, 0];
        let two_updates = [OWN_KEY_UPDATE; 2].concat();
        for bytes in
            [&[KEY_UPDATE, 0, 0, 1, 2][..], &[KEY_UPDATE, 0, 0, 0], &two_updates, &too_long_ticket, &[1, 0, 0, 0]]
        {
            assert!(Messages::new(true).add(bytes).is_err(), "{bytes:?}");
        }
        assert!(Messages::new(false).add(&TICKET).is_err());
    }
}
