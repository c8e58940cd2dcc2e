//! Mutations of one valid message of each kind go through every parser.

use weft_wire::*;

fn messages() -> Vec<Vec<u8>> {
    let grant = Advert::grant_for([1; 16], 7, true, 9).mint(&grant_key(b"secret"));
    let extent = ExtentName { region_id: "r1".to_owned(), index: 2 };
    let advert = Advert::of_extent(1, extent, 3, 4096, grant.clone().into());
    let buffer = Advert { buffer: 7, extent: None, ..advert.clone() };
    let hello = ClientHello { cluster_id: [1; 16], nonce: [2; 32], incarnation: 3, name: "a".to_owned() };
    let range = Range { offset: 4096, length: 100 };
    let greeting = Greeting { host: "::1".into(), port: 1, machine: "m".into(), user: 2, socket: "s".into() };
    let control_messages = [
        ControlMessage::Greet(greeting),
        ControlMessage::Posted { receive: 1, tag: 2, advert: advert.encode() },
        ControlMessage::Landed { receive: 1, length: 2 },
        ControlMessage::Notice { part: 0, parts: 1, total: 1, name: vec![b'n'], bytes: vec![1] },
    ];
    let mut messages = vec![
        Header { length: 4096, ..Header::new(Kind::Read, 1) }.encode().to_vec(),
        hello.encode(),
        ServerHello::prove(&[1; 32], &hello, [4; 32], 5, "b").encode(),
        advert.encode(),
        buffer.encode(),
        Item::of(&buffer, 4096, 9).expect("a buffer has an item").encode().to_vec(),
        open_request(1, 2, 3, 4, &grant).1,
        CacheHead::default().encode([BlockName { key: b"key", size: 1, since: 2 }].into_iter()),
        ChecksummedHead::of(1, b"content").encode().to_vec(),
        RecordHead { stored: 10, length: 100, codec: Codec::Zstd }.encode().to_vec(),
        Forwarding::Pending(1).encode(),
        Forwarding::Failed { node: "a".into(), is_timeout: true, detail: "b".into() }.encode(),
        PluginRequest::Offer { nonce: [1; 16], handle: Box::new([2; 128]), piece_bytes: 4096, name: "a".into() }
            .encode(),
        PluginRequest::Start { is_write: true, handle: 1, ranges: vec![range; 2] }.encode(),
        UnflushedExtents { incarnation: 1, grant: &grant, extents: vec![(1, vec![2, 3])] }.encode(),
        range.encode().to_vec(),
        format!("{}.2.{}", "ab".repeat(32), "cd".repeat(26)).into_bytes(),
        grant,
    ];
    messages.extend(control_messages.map(|one| [&one.topic().to_le_bytes()[..], &one.encode(1, 2)].concat()));
    messages
}

#[test]
fn fuzz_messages() {
    let key = grant_key(b"secret");
    weft_fuzz::fuzz(&messages(), |bytes| {
        if let Some(mut header) = bytes.first_chunk::<HEADER_BYTES>().copied() {
            let sum = crc32fast::hash(&header[..HEADER_BYTES - 4]);
            header[HEADER_BYTES - 4..].copy_from_slice(&sum.to_le_bytes());
            assert!(Header::decode(&header).ok().is_none_or(|header| header.payload_bytes() <= PAYLOAD_BYTES_MAX));
        }
        if let Some((topic, rest)) = bytes.split_first_chunk() {
            _ = ControlMessage::decode(u64::from_le_bytes(*topic), rest);
        }
        _ = ClientHello::decode(bytes);
        _ = ServerHello::decode(bytes);
        _ = ClientProof::decode(bytes);
        _ = Advert::decode(bytes).map(|advert| advert.region());
        _ = Item::decode(bytes).map(|item| item.advert([1; 16], "a", 1));
        _ = decode_opening(bytes);
        _ = CacheHead::decode(bytes);
        _ = bytes.first_chunk().map(ChecksummedHead::decode);
        _ = bytes.first_chunk().map(RecordHead::decode);
        _ = Forwarding::decode(bytes);
        _ = PluginRequest::decode(bytes);
        _ = UnflushedExtents::decode(bytes);
        _ = decode_ranges(bytes, 100);
        _ = serial_of_secret(bytes);
        _ = Grant::claimed_rights(bytes);
        _ = Grant::claimed_end(bytes);
        _ = Grant::verify(bytes, &key);
    });
}
