//! What peers may do wrong: the peer gets a typed error, the server counts a refusal, and everything else keeps
//! running.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use crate::reading::Attachment;
use crate::world::*;
use weft_sys::memory::Span;
use weft_transport::{Identity, Request, Server, ask};
use weft_wire::{Code, FEATURE_DUPLEX, Grant, HEADER_BYTES, Header, Kind, Mode, Range, Rights, grant_key};

fn refused(server: &Server, code: Code) -> u64 {
    server.counters().refused(code)
}

/// After the violation, an honest peer is served as before.
fn still_serves(server: &Server) {
    assert_eq!(Attachment::at(server.address()).exchange(b"served", soon()).unwrap(), b"served");
}

fn read(peer: &mut Peer, opened: u64, offset: u64, length: usize) -> Result<(), &'static str> {
    let mut bytes = vec![0; length];
    let range = Range { offset, length: length as u64 };
    peer.read(opened, range, &mut bytes, soon()).map_err(|error| error.code())
}

fn write(peer: &mut Peer, opened: u64, offset: u64, bytes: &[u8]) -> Result<(), &'static str> {
    let range = Range { offset, length: bytes.len() as u64 };
    peer.write(opened, range, bytes, soon()).map_err(|error| error.code())
}

/// Sends raw bytes, and returns what came back until the server closed.
fn say(server: &Server, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(server.address()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    stream.write_all(bytes).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut back = Vec::new();
    let _ = stream.read_to_end(&mut back);
    back
}

fn refusal_in(bytes: &[u8]) -> Code {
    let head: &[u8; HEADER_BYTES] = bytes[..HEADER_BYTES].try_into().expect("a whole frame came back");
    let header = Header::decode(head).unwrap();
    assert_eq!(header.kind, Kind::Refusal);
    Code::from_number(header.tag)
}

#[test]
fn peer_of_another_cluster_is_refused() {
    let server = lender();
    let stranger = Identity::new(*b"another  cluster", SECRET, "stranger", 1);
    assert_eq!(code(peer_as(stranger, server.address()).ensure_lane(soon()).map(drop)), "wrong_cluster");
    assert_eq!(refused(&server, Code::WrongCluster), 1);
    still_serves(&server);
}

#[test]
fn pager_with_the_first_packet_format_is_told_both_versions() {
    let server = lender();
    let (_, reply, detail) = crate::fuzzing::offer(server.address(), FEATURE_DUPLEX);
    assert_eq!((reply.kind, Code::from_number(reply.tag)), (Kind::Refusal, Code::UnsupportedVersion));
    let detail = String::from_utf8(detail).unwrap();
    assert!(detail.contains("this pager has version 1") && detail.contains("has version 2"), "{detail}");
    still_serves(&server);
}

#[test]
fn client_detects_wrong_secret_first() {
    let server = lender();
    let stranger = Identity::new(CLUSTER, b"guessed", "stranger", 1);
    assert_eq!(code(peer_as(stranger, server.address()).ensure_lane(soon()).map(drop)), "wrong_secret");
    until(|| refused(&server, Code::WrongSecret) == 1);
    still_serves(&server);
}

#[test]
fn grants_are_checked() {
    let server = lender();
    server.store().raise_generation("r1", 5, Duration::from_secs(1));
    let good = Grant { generation: 5, ..plain_grant() };
    let table = [
        ("grant_forged", good.mint(&grant_key(b"guessed"))),
        ("grant_forged", b"not a grant at all, only long enough to be one, if one did not look closely.....".to_vec()),
        ("grant_expired", Grant { expires_at_ms: 1, ..good.clone() }.mint(&grant_key(SECRET))),
        ("wrong_cluster", Grant { cluster_id: [0; 16], ..good.clone() }.mint(&grant_key(SECRET))),
        ("stale_generation", Grant { generation: 4, ..good.clone() }.mint(&grant_key(SECRET))),
        ("extent_lost", Grant { region_id: "r2".to_owned(), ..good.clone() }.mint(&grant_key(SECRET))),
    ];
    let mut peer = peer(server.address());
    for (expected, bytes) in table {
        assert_eq!(code(peer.open(&bytes, 0, LENDER_LIFE, soon())), expected);
    }
    assert_eq!(code(peer.open(&mint(&good), 7, LENDER_LIFE, soon())), "extent_lost");
    assert_eq!(code(peer.open(&mint(&good), 0, LENDER_LIFE + 1, soon())), "extent_lost");
    assert_eq!(refused(&server, Code::GrantForged), 2);
    peer.open(&mint(&good), 0, LENDER_LIFE, soon()).unwrap();
}

#[test]
fn refused_writes_change_nothing() {
    let server = lender();
    let mut writer = peer(server.address());
    let written = writer.open(&grant(), 0, LENDER_LIFE, soon()).unwrap();
    write(&mut writer, written, 0, b"original").unwrap();
    let mut reader = peer(server.address());
    let reading = Grant { mode: Mode::Read, rights: Rights::READ, ..plain_grant() };
    let opened = reader.open(&mint(&reading), 0, LENDER_LIFE, soon()).unwrap();
    assert_eq!(write(&mut reader, opened, 0, b"replaced"), Err("read_only"));
    assert_eq!(write(&mut writer, written, EXTENT_BYTES - 4, b"replaced"), Err("out_of_range"));
    assert_eq!(read(&mut reader, opened, u64::MAX - 3, 2), Err("out_of_range"));
    let mut back = [0; 8];
    reader.read(opened, Range { offset: 0, length: 8 }, &mut back, soon()).unwrap();
    assert_eq!(&back, b"original");
}

#[test]
fn raised_generation_refuses_older_handles() {
    let server = lender();
    let mut old = peer(server.address());
    let opened = old.open(&grant(), 0, LENDER_LIFE, soon()).unwrap();
    assert!(server.store().raise_generation("r1", 2, Duration::from_secs(1)));
    assert_eq!(read(&mut old, opened, 0, 16), Err("stale_generation"));
    assert_eq!(write(&mut old, opened, 0, b"late"), Err("stale_generation"));
}

#[test]
fn released_extent_is_lost() {
    let server = lender();
    let mut peer = peer(server.address());
    let opened = peer.open(&grant(), 0, LENDER_LIFE, soon()).unwrap();
    server.store().release("r1", 0);
    assert_eq!(read(&mut peer, opened, 0, 16), Err("extent_lost"));
}

#[test]
fn expired_grant_needs_renewal() {
    let server = lender();
    let mut attachment = Attachment::at(server.address());
    attachment.source.renew(&mint(&Grant { expires_at_ms: now_ms() + 300, ..plain_grant() }));
    attachment.write(b"in time", soon()).unwrap();
    until(|| attachment.write(b"late", soon()).is_err_and(|error| error.code == "grant_expired"));
    attachment.source.renew(&grant());
    attachment.write(b"renewed", soon()).unwrap();
}

#[test]
fn renewed_grant_is_presented_when_the_old_one_expires() {
    let server = lender();
    let mut attachment = Attachment::at(server.address());
    attachment.source.renew(&mint(&Grant { expires_at_ms: now_ms() + 300, ..plain_grant() }));
    attachment.write(b"in time", soon()).unwrap();
    attachment.source.renew(&grant());
    until(|| {
        attachment.write(b"renewed", soon()).unwrap();
        refused(&server, Code::GrantExpired) == 1
    });
}

#[test]
fn invalid_frames_are_refused_and_counted() {
    let server = lender();
    let back = say(&server, b"GET / HTTP/1.1\r\nHost: weft\r\nAccept: everything there is, and more than that\r\n\r\n");
    assert_eq!(refusal_in(&back), Code::BadFrame);
    let mut future = Header::new(Kind::Hello, 1).encode();
    future[4] = 9;
    assert_eq!(refusal_in(&say(&server, &future)), Code::BadFrame, "the checksum is that of version 1");
    let checksum = crc32fast::hash(&future[..60]);
    future[60..].copy_from_slice(&checksum.to_le_bytes());
    assert_eq!(refusal_in(&say(&server, &future)), Code::UnsupportedVersion);
    let mut early = Header::new(Kind::Read, 1);
    early.length = 4096;
    assert_eq!(refusal_in(&say(&server, &early.encode())), Code::NotAuthenticated);
    let mut oversized = Header::new(Kind::Write, 1);
    oversized.length = u64::MAX;
    assert_eq!(refusal_in(&say(&server, &oversized.encode())), Code::TooLarge);
    still_serves(&server);
}

#[test]
fn truncated_frame_ends_only_its_connection() {
    let server = lender();
    for length in [0, 1, 63] {
        assert_eq!(say(&server, &Header::new(Kind::Hello, 1).encode()[..length]), b"");
    }
    let mut hello = Header::new(Kind::Hello, 1);
    hello.length = 100;
    assert_eq!(say(&server, &hello.encode()), b"");
    until(|| server.counters().list().contains(&("connections_closed".to_owned(), 4)));
    still_serves(&server);
}

#[test]
fn silent_client_is_disconnected() {
    let server = lender();
    let mut stream = TcpStream::connect(server.address()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let started = Instant::now();
    assert_eq!(stream.read(&mut [0; 1]).unwrap(), 0);
    assert!(started.elapsed() >= Duration::from_millis(400));
    assert!(server.counters().list().contains(&("connections_stalled".to_owned(), 1)));
}

#[test]
fn full_inbox_refuses_messages() {
    let server = lender();
    let mut peer = peer(server.address());
    let lane = peer.ensure_lane(soon()).unwrap();
    let payload = vec![7; 8 << 20];
    let header = Header { tag: 3, length: 8 << 20, ..Header::new(Kind::Message, 0) };
    let mut send = || {
        lane.post(Request { header, ranges: &[], payload: &[Span::of_const(&payload)] }, soon())?;
        lane.begin(&[], soon())
    };
    for _ in 0..8 {
        send().unwrap();
    }
    assert_eq!(code(send()), "busy");
    for _ in 0..8 {
        let message = server.receive_message(Duration::ZERO).expect("eight were taken in");
        assert_eq!((message.sender.as_str(), message.topic, message.payload.len()), ("borrower", 3, 8 << 20));
    }
    assert_eq!(server.receive_message(Duration::ZERO), None);
}

#[test]
fn large_message_waits_until_stalled_ones_are_closed() {
    let server = lender();
    let header = Header { tag: 3, length: 8 << 20, ..Header::new(Kind::Message, 0) };
    let stalled: Vec<_> = (0..weft_transport::BUFFERED_BYTES_MAX >> 23)
        .map(|_| {
            let mut stream = crate::compression::BareClient::connect(&server).0;
            stream.write_all(&header.encode()).unwrap();
            // More than the kernel's buffers hold, so the server has begun to collect it.
            stream.write_all(&vec![7; (8 << 20) - 1]).unwrap();
            stream
        })
        .collect();
    let (mut peer, payload) = (peer(server.address()), vec![7; 8 << 20]);
    let lane = peer.ensure_lane(soon()).unwrap();
    let deadline = Instant::now() + Duration::from_secs(25);
    lane.post(Request { header, ranges: &[], payload: &[Span::of_const(&payload)] }, deadline).unwrap();
    lane.begin(&[], deadline).unwrap();
    assert_eq!(server.receive_message(Duration::ZERO).map(|message| message.payload), Some(payload));
    assert!(server.counters().connections_stalled.load(std::sync::atomic::Ordering::Relaxed) > 0);
    drop(stalled);
}

#[test]
fn message_taker_answers_the_request() {
    let server = lender();
    std::thread::scope(|scope| {
        let asked = scope.spawn(|| {
            let mut peer = peer(server.address());
            let first = ask(peer.ensure_lane(soon()).unwrap(), 7, Span::of_const(b"what is it?"), 100, soon());
            let second = ask(peer.ensure_lane(soon()).unwrap(), 8, Span::of_const(b"and this?"), 100, soon());
            (first.unwrap(), second.unwrap_err().code())
        });
        let message = server.receive_message(Duration::from_secs(5)).expect("it was sent");
        assert_eq!((message.topic, message.payload.as_slice()), (7, b"what is it?".as_slice()));
        let ticket = message.ticket.expect("the sender waits");
        server.answer(ticket, Ok(b"an answer".to_vec()));
        server.answer(ticket, Ok(b"twice is dropped".to_vec()));
        let message = server.receive_message(Duration::from_secs(5)).expect("it was sent");
        server.answer(message.ticket.unwrap(), Err(weft_wire::Refusal::new(Code::NotSupported, "not here")));
        assert_eq!(asked.join().unwrap(), (b"an answer".to_vec(), "not_supported"));
    });
}

#[test]
fn waiting_client_may_disconnect() {
    let server = lender();
    let mut peer = peer(server.address());
    let deadline = Instant::now() + Duration::from_millis(100);
    assert_eq!(code(ask(peer.ensure_lane(soon()).unwrap(), 7, Span::of_const(b"?"), 100, deadline)), "timed_out");
    until(|| server.counters().list().contains(&("connections_closed".to_owned(), 1)));
    let late = server.receive_message(Duration::ZERO).expect("it was taken in");
    server.answer(late.ticket.unwrap(), Ok(b"too late".to_vec()));
    still_serves(&server);
}

#[test]
fn old_connection_cannot_overwrite_newer_writes() {
    use weft_transport::{Lane, Request, TcpLane};
    let server = lender();
    let grant = grant();
    let mut lanes: Vec<(TcpLane, u64)> = Vec::new();
    for epoch in 1..=2 {
        let mut lane = TcpLane::connect(server.address(), "lender", &borrower(), &options()).unwrap();
        let writer = weft_wire::encode_opening(9, epoch);
        let mut header = Header::new(Kind::Open, 0);
        header.tag = LENDER_LIFE;
        header.length = (writer.len() + grant.len()) as u64;
        let payload = [Span::of_const(&writer), Span::of_const(&grant)];
        lane.post(Request { header, ranges: &[], payload: &payload }, soon()).unwrap();
        let handle = lane.begin(&[], soon()).unwrap().header.handle;
        lanes.push((lane, handle));
    }
    let mut write = |index: usize, bytes: &[u8]| {
        let (lane, handle) = &mut lanes[index];
        let header = Header { handle: *handle, length: bytes.len() as u64, ..Header::new(Kind::Write, 0) };
        lane.post(Request { header, ranges: &[], payload: &[Span::of_const(bytes)] }, soon()).unwrap();
        lane.begin(&[], soon()).map(|_| ()).map_err(|error| error.code())
    };
    assert_eq!(write(1, b"newer"), Ok(()));
    assert_eq!(write(0, b"older"), Err("stale_generation"));
    let mut back = [0; 5];
    server.store().find("r1", 0).unwrap().part(Range { offset: 0, length: 5 }).unwrap().copy_to(&mut back);
    assert_eq!(&back, b"newer");
}

#[test]
fn newest_exclusive_holder_fences_older_ones() {
    let server = lender();
    let mut old = peer(server.address());
    let opened = old.open(&grant(), 0, LENDER_LIFE, soon()).unwrap();
    let newer = Grant { generation: 2, ..plain_grant() };
    peer(server.address()).open(&mint(&newer), 0, LENDER_LIFE, soon()).unwrap();
    assert_eq!(write(&mut old, opened, 0, b"late"), Err("stale_generation"));
    let reading = Grant { generation: 3, mode: Mode::Read, rights: Rights::READ, ..plain_grant() };
    let other = Grant { generation: 2, ..reading.clone() };
    let mut readers = peer(server.address());
    readers.open(&mint(&reading), 0, LENDER_LIFE, soon()).unwrap();
    readers.open(&mint(&other), 0, LENDER_LIFE, soon()).unwrap();
}

#[test]
fn unauthenticated_peers_cannot_exhaust_connections() {
    let server = lender();
    let held: Vec<TcpStream> = (0..70).map(|_| TcpStream::connect(server.address()).unwrap()).collect();
    still_serves(&server);
    drop(held);
}
