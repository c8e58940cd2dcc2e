//! Our records against rustls's own record layer, which earlier versions of Weft use.

use std::io::{Read, Write};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::crypto::CipherSuiteCommon;
use rustls::pki_types::ServerName;
use rustls::server::ServerSessionMemoryCache;
use rustls::{ClientConnection, Connection, ServerConnection, SupportedCipherSuite};
use weft_sys::memory::Span;

use super::super::config::provider;
use super::super::handshake::Handshake;
use super::*;
use crate::{Authority, Tls};

/// How many records a key may encrypt in these tests, instead of some sixteen million.
pub const RECORDS_PER_KEY: u64 = 8;

pub fn tls_with_short_lived_keys(suite: SupportedCipherSuite) -> Tls {
    let usual = suite.tls13().unwrap();
    let common = CipherSuiteCommon { confidentiality_limit: RECORDS_PER_KEY, ..usual.common };
    let mut provider = provider();
    provider.cipher_suites =
        vec![SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite { common, ..*usual })))];
    let now_s = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()).unwrap();
    let root = Authority::make(now_s, 86_400).unwrap();
    let issued = Authority::of_key(&root.key).unwrap().issue(&["a".to_owned()], now_s, 86_400).unwrap();
    let (authority, certificate) = (root.certificate.as_bytes(), issued.certificate.as_bytes());
    Tls::from_pem_with(authority, certificate, issued.key.as_bytes(), provider).unwrap()
}

/// Our end of a connection, and a peer that is all rustls.
struct Pair {
    records: Records,
    output: Output,
    /// What the peer has sent and we have not opened.
    input: Vec<u8>,
    peer: Connection,
}

/// Both roles with every cipher suite. The peer sends `first` as early as it may.
fn pairs(first: &[u8]) -> Vec<Pair> {
    let mut pairs = Vec::new();
    for tls in provider().cipher_suites.into_iter().map(tls_with_short_lived_keys) {
        let client = ClientConnection::new(tls.client(), ServerName::try_from("weft").unwrap()).unwrap();
        pairs.push(Pair::connect(Handshake::server(&tls).unwrap(), client.into(), first));
        let server = ServerConnection::new(tls.server()).unwrap();
        pairs.push(Pair::connect(Handshake::client(&tls).unwrap(), server.into(), first));
    }
    pairs
}

/// Gives the peer our output, and returns the data in it.
fn deliver(output: &mut Output, peer: &mut Connection) -> Result<Vec<u8>, Error> {
    let mut data = Vec::new();
    while !output.is_empty() {
        let read = peer.read_tls(&mut output.waiting()).unwrap();
        output.sent(read);
        let from = data.len();
        data.resize(from + peer.process_new_packets()?.plaintext_bytes_to_read(), 0);
        peer.reader().read_exact(&mut data[from..]).unwrap();
    }
    Ok(data)
}

fn collect(peer: &mut Connection, input: &mut Vec<u8>) {
    while peer.wants_write() {
        peer.write_tls(input).unwrap();
    }
}

impl Pair {
    fn connect(mut handshake: Handshake, mut peer: Connection, first: &[u8]) -> Self {
        peer.set_buffer_limit(None);
        peer.writer().write_all(first).unwrap();
        let (mut input, mut start, mut output) = (Vec::new(), 0, Output::default());
        let is_complete = (0..4).any(|_| {
            collect(&mut peer, &mut input);
            let is_complete = handshake.advance(&mut input, &mut start, &mut output).unwrap();
            deliver(&mut output, &mut peer).unwrap();
            is_complete
        });
        assert!(is_complete);
        assert_eq!(handshake.peer_names(), ["a"]);
        collect(&mut peer, &mut input);
        Self { records: handshake.finish().unwrap(), output, input: input.split_off(start), peer }
    }

    /// Sends `data`, and returns what the peer read.
    fn send(&mut self, data: &[u8]) -> Vec<u8> {
        let spans = [Span::of_const(data)];
        let mut source = Source::new(&spans);
        while !source.is_empty() {
            self.records.seal_data(&mut source, usize::MAX, &mut self.output).unwrap();
            assert!(self.records.sending.sequence < RECORDS_PER_KEY, "a key was used too often");
        }
        deliver(&mut self.output, &mut self.peer).unwrap()
    }

    fn peer_sends(&mut self, data: &[u8]) {
        self.peer.writer().write_all(data).unwrap();
        collect(&mut self.peer, &mut self.input);
    }

    /// The data of all complete records.
    fn receive(&mut self) -> Result<Vec<u8>, Error> {
        let mut data = Vec::new();
        while let Some((Opened::Data(range), length)) = self.records.open(&mut self.input)? {
            data.extend_from_slice(&self.input[range]);
            self.input.drain(..length);
        }
        Ok(data)
    }
}

#[test]
fn data_crosses_many_key_updates_in_both_directions() {
    let many_keys = 5 * RECORDS_PER_KEY as usize * CONTENT_BYTES_MAX;
    for mut pair in pairs(b"") {
        for length in [0, 1, CONTENT_BYTES_MAX - 1, CONTENT_BYTES_MAX, CONTENT_BYTES_MAX + 1, many_keys, 1] {
            // With trailing zeros, which must not be taken for padding.
            let data: Vec<u8> = (0..length).rev().map(|index| (index / 7) as u8).collect();
            assert!(pair.send(&data) == data);
            pair.peer_sends(&data);
            assert!(pair.receive().unwrap() == data);
        }
    }
}

#[test]
fn data_right_behind_the_handshake_is_left_for_the_records() {
    for mut pair in pairs(b"hello") {
        assert_eq!(pair.receive().unwrap(), b"hello");
    }
}

#[test]
fn requested_key_update_comes_once_before_the_next_data() {
    for mut pair in pairs(b"") {
        pair.send(b"first");
        pair.peer.refresh_traffic_keys().unwrap();
        pair.peer_sends(b"request");
        assert_eq!(pair.receive().unwrap(), b"request");
        for sequence in [1, 2] {
            assert_eq!(pair.send(b"reply"), b"reply");
            assert_eq!(pair.records.sending.sequence, sequence);
        }
    }
}

#[test]
fn any_flipped_bit_is_refused() {
    for mut pair in pairs(b"a page") {
        let record = pair.input.clone();
        for bit in 0..8 * record.len() {
            // Followed by enough bytes for any length that the header may now claim.
            pair.input = [&record[..], &[0; RECORD_BYTES_MAX]].concat();
            pair.input[bit / 8] ^= 1 << (bit % 8);
            assert!(pair.records.open(&mut pair.input).is_err(), "bit {bit}");
        }
        pair.input = record;
        assert_eq!(pair.receive().unwrap(), b"a page");
    }
}

#[test]
fn record_is_opened_only_when_complete_and_only_once() {
    for mut pair in pairs(b"a page") {
        let mut record = pair.input.clone();
        for length in 0..record.len() {
            assert!(pair.records.open(&mut record[..length]).unwrap().is_none());
        }
        assert_eq!(pair.receive().unwrap(), b"a page");
        pair.input = record;
        assert_eq!(pair.receive(), Err(Error::DecryptError));
    }
}

#[test]
fn missing_record_is_noticed() {
    for mut pair in pairs(b"lost") {
        pair.input.clear();
        pair.peer_sends(b"next");
        assert_eq!(pair.receive(), Err(Error::DecryptError));
    }
}

#[test]
fn oversized_record_is_refused_by_its_header() {
    for mut pair in pairs(b"") {
        pair.input = make_tls13_aad(RECORD_BYTES_MAX - HEADER_BYTES + 1).to_vec();
        assert_eq!(pair.receive(), Err(Error::PeerSentOversizedRecord));
    }
}

#[test]
fn both_ends_understand_the_closing_alert() {
    for mut pair in pairs(b"") {
        pair.records.seal_alert(AlertDescription::CloseNotify, &mut pair.output);
        assert!(deliver(&mut pair.output, &mut pair.peer).unwrap().is_empty());
        assert!(pair.peer.process_new_packets().unwrap().peer_has_closed());
        pair.peer.send_close_notify();
        collect(&mut pair.peer, &mut pair.input);
        assert!(matches!(pair.records.open(&mut pair.input), Ok(Some((Opened::Closed, _)))));
    }
}

#[test]
fn both_ends_understand_fatal_alerts() {
    let alert = Error::AlertReceived(AlertDescription::BadRecordMac);
    for mut pair in pairs(b"") {
        pair.records.seal_alert(AlertDescription::BadRecordMac, &mut pair.output);
        assert_eq!(deliver(&mut pair.output, &mut pair.peer).unwrap_err(), alert);
    }
    for mut pair in pairs(b"") {
        // A record that the peer never gets.
        pair.records.seal_message(ContentType::ApplicationData, b"lost", &mut Output::default()).unwrap();
        pair.records.seal_message(ContentType::ApplicationData, b"next", &mut pair.output).unwrap();
        assert_eq!(deliver(&mut pair.output, &mut pair.peer), Err(Error::DecryptError));
        collect(&mut pair.peer, &mut pair.input);
        assert_eq!(pair.receive().unwrap_err(), alert);
    }
}

#[test]
fn session_tickets_are_ignored() {
    let tls = tls_with_short_lived_keys(provider().cipher_suites[0]);
    let mut config = (*tls.server()).clone();
    (config.send_tls13_tickets, config.session_storage) = (2, ServerSessionMemoryCache::new(4));
    let server = ServerConnection::new(Arc::new(config)).unwrap();
    let mut pair = Pair::connect(Handshake::client(&tls).unwrap(), server.into(), b"");
    assert!(!pair.input.is_empty(), "no ticket was sent");
    pair.peer_sends(b"hello");
    assert_eq!(pair.receive().unwrap(), b"hello");
}
