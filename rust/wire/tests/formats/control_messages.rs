//! Control messages and adverts as bytes: what was encoded is decoded, and everything else is refused with an
//! explanation.

use std::sync::Arc;

use proptest::prelude::*;
use weft_wire::{
    Advert, ControlMessage, Grant, Greeting, NOTICE_BYTES_MAX, Rights, WireError, cluster_of_secret, http_token,
};

fn sentence(error: &WireError) -> String {
    error.to_string()
}

fn words() -> impl Strategy<Value = ControlMessage> {
    prop_oneof![
        ("[a-z0-9.:]{0,40}", any::<u16>(), "[ -~]{0,100}", any::<u32>(), "[a-z0-9-]{0,60}").prop_map(
            |(host, port, machine, user, socket)| ControlMessage::Greet(Greeting { host, port, machine, user, socket })
        ),
        (any::<u64>(), any::<u64>(), prop::collection::vec(any::<u8>(), 0..300))
            .prop_map(|(receive, tag, advert)| ControlMessage::Posted { receive, tag, advert }),
        (any::<u64>(), any::<u64>()).prop_map(|(receive, length)| ControlMessage::Landed { receive, length }),
        any::<u64>().prop_map(|receive| ControlMessage::Withdrawn { receive }),
        any::<u64>().prop_map(|receive| ControlMessage::Spoiled { receive }),
        Just(ControlMessage::Unfinished),
        (0..9u32, 1..9u32, prop::collection::vec(any::<u8>(), 0..255), prop::collection::vec(any::<u8>(), 0..5000))
            .prop_map(|(part, more, name, bytes)| ControlMessage::Notice {
                part,
                parts: part + more,
                total: bytes.len() as u64 + 7,
                name,
                bytes,
            }),
    ]
}

proptest! {
    #[test]
    fn control_messages_round_trip(word in words(), writer: u64, sequence: u64) {
        let bytes = word.encode(writer, sequence);
        prop_assert_eq!(ControlMessage::decode(word.topic(), &bytes).unwrap(), (word, writer, sequence));
    }

    #[test]
    fn truncated_or_extended_message_is_refused(word in words(), at: prop::sample::Index) {
        let mut bytes = word.encode(1, 2);
        prop_assert!(ControlMessage::decode(word.topic(), &bytes[..at.index(bytes.len())]).is_err());
        bytes.push(0);
        prop_assert!(sentence(&ControlMessage::decode(word.topic(), &bytes).unwrap_err()).contains("trailing bytes"));
    }

    #[test]
    fn message_with_wrong_magic_or_topic_is_refused(word in words(), at in 0..8usize, bit in 0..8u32) {
        let mut bytes = word.encode(1, 2);
        bytes[at] ^= 1 << bit;
        prop_assert!(ControlMessage::decode(word.topic(), &bytes).is_err());
        prop_assert!(ControlMessage::decode(word.topic() + 16, &word.encode(1, 2)).is_err());
    }

    #[test]
    fn any_bytes_are_a_message_or_refused(topic in 0x5745_4fff_u64..0x5745_5009, bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = ControlMessage::decode(topic, &bytes);
    }

    #[test]
    fn damaged_message_is_valid_or_refused(word in words(), at: prop::sample::Index, byte: u8) {
        let mut bytes = word.encode(1, 2);
        let index = at.index(bytes.len());
        bytes[index] = byte;
        let _ = ControlMessage::decode(word.topic(), &bytes);
    }

    #[test]
    fn adverts_round_trip(
        buffer: u64, incarnation: u64, size in 1..u64::MAX, writable: bool, owner in "\\PC{0,60}",
        grant in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let (grant, extent) = (Arc::from(grant), None);
        let advert = Advert { buffer, incarnation, size_bytes: size, writable, owner, grant, extent };
        let bytes = advert.encode();
        prop_assert_eq!(Advert::decode(&bytes).unwrap(), advert);
        for length in 0..bytes.len() {
            prop_assert!(Advert::decode(&bytes[..length]).is_err());
        }
    }

    #[test]
    fn any_bytes_are_an_advert_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = Advert::decode(&bytes);
    }
}

#[test]
fn oversized_notification_is_refused() {
    let word =
        ControlMessage::Notice { part: 0, parts: 1, total: NOTICE_BYTES_MAX + 1, name: Vec::new(), bytes: Vec::new() };
    assert!(ControlMessage::decode(word.topic(), &word.encode(1, 1)).is_err());
    let word = ControlMessage::Notice { part: 1, parts: 1, total: 0, name: Vec::new(), bytes: Vec::new() };
    assert!(ControlMessage::decode(word.topic(), &word.encode(1, 1)).is_err());
    let word = ControlMessage::Notice { part: 0, parts: 1, total: 0, name: vec![0; 256], bytes: Vec::new() };
    assert!(ControlMessage::decode(word.topic(), &word.encode(1, 1)).is_err());
}

/// Inputs that fuzzing found, and others worth keeping: `ok` or `refused`, the topic in hex, a space, the bytes in hex.
#[test]
fn corpus_decodes_as_recorded() {
    let corpus = include_str!("../corpus/words.txt");
    let mut count = 0;
    for line in corpus.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let [verdict, topic, bytes] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let topic = u64::from_str_radix(topic, 16).unwrap();
        let bytes: Vec<u8> = (0..bytes.len() / 2)
            .map(|index| u8::from_str_radix(&bytes[index * 2..index * 2 + 2], 16).unwrap())
            .collect();
        assert_eq!(ControlMessage::decode(topic, &bytes).is_ok(), verdict == "ok", "{line}");
        count += 1;
    }
    assert!(count >= 12, "the corpus lost its lines");
}

/// The other half is in tests/dataplane/test_wire_vectors.py. C and Python endpoints with the same secret must be in
/// the same cluster.
#[test]
fn cluster_of_secret_matches_python() {
    let hex: String = cluster_of_secret(b"a test's secret").iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, "271d17f03dbd9b4d084051d50d6c1a3f");
}

#[test]
fn http_token_matches_python() {
    let expected = "7903f12fe8d0ba15d5271c204f87914d249a1f1c4652a2492e42d29c4b15189c";
    assert_eq!(http_token(b"a test's secret"), expected);
}

#[test]
fn grant_states_its_claims() {
    for (writable, rights) in [(true, Rights::READ_WRITE), (false, Rights::READ)] {
        let grant = Advert::grant_for([1; 16], 7, writable, 99).mint(&[2; 32]);
        assert_eq!(Grant::claimed_rights(&grant), Some(rights));
        assert_eq!(Grant::claimed_end(&grant), Some(99));
        assert_eq!(Grant::claimed_end(&grant[..39]), None);
        assert_eq!(Grant::claimed_rights(&grant[..5]), None);
        assert_eq!(Grant::claimed_rights(&grant[1..]), None);
    }
}
