//! TLS 1.3 records after the handshake (RFC 8446, section 5), encrypted and decrypted in place.
//!
//! rustls derives every key and nonce, and runs the cipher. This file writes the headers, counts the records, and handles
//! key updates and alerts. rustls's own record layer copies each byte three more times (decision 27).
//!
//! A sequence number must never be used twice with one key. So only [`Records::seal`] encrypts, and a [`Keyed`] cipher
//! is only ever replaced together with its count.

mod messages;

use std::io;
use std::ops::Range;

use rustls::client::ClientConnectionData;
use rustls::crypto::cipher::{AeadKey, InboundOpaqueMessage, Iv, MessageDecrypter, make_tls13_aad};
use rustls::kernel::KernelConnection;
use rustls::quic::PacketKey;
use rustls::server::ServerConnectionData;
use rustls::{
    AlertDescription, ConnectionTrafficSecrets, ContentType, Error, ExtractedSecrets, InvalidMessage, PeerMisbehaved,
    ProtocolVersion, Tls13CipherSuite,
};

use self::messages::{Messages, OWN_KEY_UPDATE};
use super::TlsFault;
use crate::connections::record_buffers::{Output, Source};

/// Most content in one record (section 5.1).
pub(super) const CONTENT_BYTES_MAX: usize = 16 << 10;
const HEADER_BYTES: usize = 5;
/// The longest record, with its header (section 5.2).
pub(super) const RECORD_BYTES_MAX: usize = HEADER_BYTES + CONTENT_BYTES_MAX + 256;
/// Alert levels (section 6).
const WARNING: u8 = 1;
const FATAL: u8 = 2;

/// The length of the record that `bytes` begin with, including its header; `None` until the header is complete.
pub(super) fn record_length(bytes: &[u8]) -> Option<usize> {
    let &[.., high, low] = bytes.first_chunk::<HEADER_BYTES>()?;
    Some(HEADER_BYTES + usize::from(u16::from_be_bytes([high, low])))
}

/// What rustls keeps of a connection to derive its next keys.
pub(super) enum KeySchedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

/// The cipher of one direction, and the sequence number of its next record.
struct Keyed<Cipher: ?Sized> {
    cipher: Box<Cipher>,
    sequence: u64,
}

/// What the first record of some received bytes held.
pub(super) enum Opened {
    /// Application data, now in this part of the bytes. It is empty for other records.
    Data(Range<usize>),
    /// The peer has closed its side.
    Closed,
}

/// The record layer of one connection.
pub(super) struct Records {
    schedule: KeySchedule,
    suite: &'static Tls13CipherSuite,
    /// QUIC protects a packet exactly as TLS does a record (RFC 9001, section 5.3), and only this interface of rustls
    /// encrypts in place.
    sending: Keyed<dyn PacketKey>,
    receiving: Keyed<dyn MessageDecrypter>,
    messages: Messages,
    is_key_update_requested: bool,
    has_sent_alert: bool,
}

impl Records {
    /// Continues where a handshake ended.
    pub fn new(secrets: ExtractedSecrets, schedule: KeySchedule) -> Result<Self, Error> {
        let suite = match &schedule {
            KeySchedule::Client(client) => client.negotiated_cipher_suite(),
            KeySchedule::Server(server) => server.negotiated_cipher_suite(),
        };
        let suite = suite.tls13().ok_or_else(unsupported)?;
        let (sending, receiving) = (encrypter(suite, secrets.tx)?, decrypter(suite, secrets.rx)?);
        let messages = Messages::new(matches!(schedule, KeySchedule::Client(_)));
        Ok(Self {
            schedule,
            suite,
            sending,
            receiving,
            messages,
            is_key_update_requested: false,
            has_sent_alert: false,
        })
    }

    /// Appends a record with the next bytes of `source`, `limit` at most. Returns how many it took.
    ///
    /// # Errors
    /// The source cannot be read; `BrokenPipe` after an alert; rustls's, as a [`TlsFault`].
    pub fn seal_data(&mut self, source: &mut Source<'_>, limit: usize, output: &mut Output) -> io::Result<usize> {
        if self.has_sent_alert {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let failed = |error: Error| TlsFault::from(error).into_io();
        // The last record of a key announces the next key.
        if self.is_key_update_requested || self.sending.sequence >= self.suite.common.confidentiality_limit - 1 {
            self.update_sending_key(output).map_err(failed)?;
        }
        let length = source.take(content_space(output, limit.min(CONTENT_BYTES_MAX)))?;
        if length > 0 {
            self.seal(ContentType::ApplicationData, length, output).map_err(failed)?;
        }
        Ok(length)
    }

    /// Appends an alert, unless there was one. It is the last record in this direction.
    pub fn seal_alert(&mut self, alert: AlertDescription, output: &mut Output) {
        let level = if alert == AlertDescription::CloseNotify { WARNING } else { FATAL };
        if !std::mem::replace(&mut self.has_sent_alert, true) {
            // Without the alert, the peer still sees the socket close.
            let _ = self.seal_message(ContentType::Alert, &[level, alert.into()], output);
        }
    }

    /// Authenticates and decrypts the first record of `input`. Also returns its length; `None` until it is complete.
    ///
    /// # Errors
    /// The record is corrupt, out of order or of an unexpected kind, or it is a fatal alert. None may be opened after it.
    pub fn open(&mut self, input: &mut [u8]) -> Result<Option<(Opened, usize)>, Error> {
        let Some(length) = record_length(input) else { return Ok(None) };
        if ContentType::from(input[0]) != ContentType::ApplicationData {
            return Err(InvalidMessage::UnexpectedMessage("an unencrypted record").into());
        }
        // rustls authenticates the header that a record of this length must have, not the one that arrived.
        if input[..HEADER_BYTES] != make_tls13_aad(length - HEADER_BYTES) {
            return Err(Error::DecryptError);
        }
        if length > RECORD_BYTES_MAX {
            return Err(Error::PeerSentOversizedRecord);
        }
        let Some(body) = input.get_mut(HEADER_BYTES..length) else { return Ok(None) };
        let record = InboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, body);
        let message = self.receiving.cipher.decrypt(record, self.receiving.sequence)?;
        self.receiving.sequence += 1;
        let data_length = match (message.typ, message.payload) {
            (ContentType::Handshake, content @ [_, ..]) => {
                if let Some(update) = self.messages.add(content)? {
                    self.is_key_update_requested |= update.is_request;
                    self.update_receiving_key()?;
                }
                0
            }
            _ if self.messages.is_incomplete() => {
                return Err(PeerMisbehaved::MessageInterleavedWithHandshakeMessage.into());
            }
            (ContentType::ApplicationData, data) => data.len(),
            (ContentType::Alert, &[_, alert]) => match AlertDescription::from(alert) {
                AlertDescription::CloseNotify => return Ok(Some((Opened::Closed, length))),
                // `CloseNotify` follows it.
                AlertDescription::UserCanceled => 0,
                alert => return Err(Error::AlertReceived(alert)),
            },
            _ => return Err(InvalidMessage::UnexpectedMessage("an empty or unknown record").into()),
        };
        Ok(Some((Opened::Data(HEADER_BYTES..HEADER_BYTES + data_length), length)))
    }

    fn update_sending_key(&mut self, output: &mut Output) -> Result<(), Error> {
        self.seal_message(ContentType::Handshake, &OWN_KEY_UPDATE, output)?;
        let secrets = match &mut self.schedule {
            KeySchedule::Client(client) => client.update_tx_secret(),
            KeySchedule::Server(server) => server.update_tx_secret(),
        };
        self.sending = encrypter(self.suite, secrets?)?;
        self.is_key_update_requested = false;
        Ok(())
    }

    fn update_receiving_key(&mut self) -> Result<(), Error> {
        let secrets = match &mut self.schedule {
            KeySchedule::Client(client) => client.update_rx_secret(),
            KeySchedule::Server(server) => server.update_rx_secret(),
        };
        self.receiving = decrypter(self.suite, secrets?)?;
        Ok(())
    }

    fn seal_message(&mut self, kind: ContentType, message: &[u8], output: &mut Output) -> Result<(), Error> {
        content_space(output, message.len()).copy_from_slice(message);
        self.seal(kind, message.len(), output)
    }

    /// Turns `length` bytes in the [`content_space`] of `output` into a record.
    fn seal(&mut self, kind: ContentType, length: usize, output: &mut Output) -> Result<(), Error> {
        let sequence = self.sending.sequence;
        self.sending.sequence += 1;
        let body_length = length + 1 + self.sending.cipher.tag_len();
        let (header, body) = output.space(HEADER_BYTES + body_length).split_at_mut(HEADER_BYTES);
        let (plaintext, tag) = body.split_at_mut(length + 1);
        header.copy_from_slice(&make_tls13_aad(body_length));
        plaintext[length] = kind.into();
        tag.copy_from_slice(self.sending.cipher.encrypt_in_place(sequence, header, plaintext)?.as_ref());
        output.filled(HEADER_BYTES + body_length);
        Ok(())
    }
}

/// The alert that tells the peer of an error of [`Records::open`] (section 6.2). Its own alerts get no answer.
pub(super) fn alert_for(error: &Error) -> Option<AlertDescription> {
    Some(match error {
        Error::AlertReceived(_) => return None,
        Error::DecryptError => AlertDescription::BadRecordMac,
        Error::PeerSentOversizedRecord => AlertDescription::RecordOverflow,
        Error::InvalidMessage(InvalidMessage::InvalidKeyUpdate) => AlertDescription::IllegalParameter,
        Error::InvalidMessage(InvalidMessage::TrailingData(_)) => AlertDescription::DecodeError,
        _ => AlertDescription::UnexpectedMessage,
    })
}

/// Where the content of the next record goes. There is space for the rest of the record around it.
fn content_space(output: &mut Output, length: usize) -> &mut [u8] {
    &mut output.space(RECORD_BYTES_MAX)[HEADER_BYTES..][..length]
}

fn encrypter(
    suite: &Tls13CipherSuite,
    (sequence, secrets): (u64, ConnectionTrafficSecrets),
) -> Result<Keyed<dyn PacketKey>, Error> {
    let (key, iv) = key_and_iv(secrets)?;
    Ok(Keyed { cipher: suite.quic.ok_or_else(unsupported)?.packet_key(key, iv), sequence })
}

fn decrypter(
    suite: &Tls13CipherSuite,
    (sequence, secrets): (u64, ConnectionTrafficSecrets),
) -> Result<Keyed<dyn MessageDecrypter>, Error> {
    let (key, iv) = key_and_iv(secrets)?;
    Ok(Keyed { cipher: suite.aead_alg.decrypter(key, iv), sequence })
}

fn key_and_iv(secrets: ConnectionTrafficSecrets) -> Result<(AeadKey, Iv), Error> {
    match secrets {
        ConnectionTrafficSecrets::Aes128Gcm { key, iv }
        | ConnectionTrafficSecrets::Aes256Gcm { key, iv }
        | ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => Ok((key, iv)),
        _ => Err(unsupported()),
    }
}

fn unsupported() -> Error {
    Error::General("the cipher suite is not supported".to_owned())
}

#[cfg(test)]
pub(super) mod tests;
