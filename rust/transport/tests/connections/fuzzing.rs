//! Seeded mutations of valid conversations, against a real server and a real client, in every stage of a connection.
//!
//! `SEEDS` says how many to try, and `SEED` where to begin. Headers mostly get a valid CRC again after a mutation, and
//! records a valid checksum, so that the parsers behind those checks are reached.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use crate::reading::Attachment;
use crate::world::*;
use weft_fuzz::{Random, seeds};
use weft_transport::{Compression, Lane, TcpLane};
use weft_wire::{
    CACHE_GRANT_TOPIC, CACHE_PROBE_TOPIC, CacheHead, CacheOperation, ChecksummedHead, ClientHello, ClientProof,
    FEATURE_CHECKSUMS, HEADER_BYTES, Header, Hello, Kind, ServerHello, encode_opening, hello_key,
};

const SEEDS_BY_DEFAULT: u64 = 400;

/// Changes half of the frames that it is given.
fn mutate(random: &mut Random, mut frame: Vec<u8>) -> Vec<u8> {
    for _ in 0..random.below(4).saturating_sub(1) {
        let at = if random.below(2) == 0 { 4 + random.below(52) } else { random.below(frame.len()) };
        match random.below(6) {
            0 => frame.truncate(at.max(HEADER_BYTES)),
            1 => frame.extend(pattern(random.below(200), random.0)),
            2 => frame[at..].iter_mut().take(8).for_each(|byte| *byte = 0xff),
            3 => frame[at] = random.below(10) as u8,
            _ => frame[at] ^= 1 << random.below(8),
        }
    }
    if random.below(10) > 0 {
        let sum = crc32fast::hash(&frame[..HEADER_BYTES - 4]);
        frame[HEADER_BYTES - 4..HEADER_BYTES].copy_from_slice(&sum.to_le_bytes());
    }
    frame
}

fn frame(header: Header, payload: &[u8]) -> Vec<u8> {
    [&Header { length: payload.len() as u64, ..header }.encode()[..], payload].concat()
}

fn tagged(kind: Kind, tag: u64) -> Header {
    Header { tag, ..Header::new(kind, 1) }
}

fn receive(socket: &mut TcpStream) -> std::io::Result<(Header, Vec<u8>)> {
    let mut head = [0; HEADER_BYTES];
    socket.read_exact(&mut head)?;
    let header = Header::decode(&head).map_err(std::io::Error::other)?;
    let mut payload = vec![0; header.length as usize];
    socket.read_exact(&mut payload).map(|()| (header, payload))
}

fn client_hello() -> ClientHello {
    ClientHello { cluster_id: CLUSTER, nonce: [3; 32], incarnation: 1, name: "raw".to_owned() }
}

fn connected(address: SocketAddr) -> TcpStream {
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    socket
}

/// A socket after a handshake that offered these features.
pub(crate) fn authenticated(address: SocketAddr, features: u64) -> TcpStream {
    let (socket, reply, _) = offer(address, features);
    assert_eq!(reply.kind, Kind::Reply);
    socket
}

/// Offers these features in a handshake, and returns the server's last frame too.
pub(crate) fn offer(address: SocketAddr, features: u64) -> (TcpStream, Header, Vec<u8>) {
    let mut socket = connected(address);
    socket.write_all(&frame(tagged(Kind::Hello, Hello::Client as u64), &client_hello().encode())).unwrap();
    let server = ServerHello::decode(&receive(&mut socket).unwrap().1).unwrap();
    let proof = ClientProof::prove(&hello_key(SECRET), &client_hello(), &server);
    socket
        .write_all(&frame(Header { offset: features, ..tagged(Kind::Hello, Hello::Proof as u64) }, &proof.proof))
        .unwrap();
    let (reply, payload) = receive(&mut socket).unwrap();
    (socket, reply, payload)
}

fn handshake_frames() -> Vec<Vec<u8>> {
    let tls_record = [&[22, 3, 1, 0, 70, 1, 0, 0, 66, 3, 3][..], &[0; 64]].concat();
    vec![
        frame(tagged(Kind::Hello, Hello::Client as u64), &client_hello().encode()),
        frame(tagged(Kind::Hello, Hello::Proof as u64), &[1; 32]),
        [frame(tagged(Kind::Hello, Hello::Encrypt as u64), &[]), tls_record].concat(),
    ]
}

fn request_frames() -> Vec<Vec<u8>> {
    let on_extent = |kind| Header { handle: 1, offset: 1 << 20, length: 5000, ..Header::new(kind, 1) };
    let ranges = [0u64, 100, 8192, 4900].map(u64::to_le_bytes).concat();
    let count = CacheHead::default().encode(std::iter::empty());
    vec![
        frame(tagged(Kind::Open, LENDER_LIFE), &[&encode_opening(1, 1)[..], &grant()].concat()),
        on_extent(Kind::Read).encode().to_vec(),
        [&Header { count: 2, ..on_extent(Kind::Read) }.encode()[..], &ranges].concat(),
        frame(on_extent(Kind::Write), &[7; 5000]),
        frame(tagged(Kind::Message, CACHE_GRANT_TOPIC), &grant()),
        frame(tagged(Kind::Message, CacheOperation::Count.topic()), &count),
        frame(tagged(Kind::Message, CACHE_PROBE_TOPIC), &[]),
    ]
}

#[test]
fn server_survives_mutated_conversations() {
    let server = lender();
    for seed in seeds(SEEDS_BY_DEFAULT) {
        let mut random = Random(seed);
        let features = (random.below(3) > 0).then(|| random.below(8) as u64);
        let (mut socket, frames) = match features {
            Some(features) => (authenticated(server.address(), features), request_frames()),
            None => (connected(server.address()), handshake_frames()),
        };
        for number in 0..6 {
            let is_opening = number == 0 && features.is_some();
            let chosen = frames[if is_opening { 0 } else { random.below(frames.len()) }].clone();
            let mut bytes = if is_opening { chosen } else { mutate(&mut random, chosen) };
            if features.is_some_and(|features| features & FEATURE_CHECKSUMS != 0) {
                bytes.splice(..0, ChecksummedHead::of(number, &bytes).encode());
                let at = random.below(20 * ChecksummedHead::BYTES);
                bytes.get_mut(at).filter(|_| at < ChecksummedHead::BYTES).into_iter().for_each(|byte| *byte ^= 1);
            }
            // The server may have closed the connection already.
            let _ = socket.write_all(&bytes);
        }
        let _ = socket.shutdown(Shutdown::Write);
        let ended = socket.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert_ne!(ended, Err(std::io::ErrorKind::WouldBlock), "seed {seed}: the server did not close the connection");
        assert_eq!(Attachment::at(server.address()).exchange(b"alive", soon()).unwrap(), b"alive", "seed {seed}");
    }
}

#[test]
fn client_survives_mutated_answers() {
    let listener = TcpListener::bind((host(), 0)).unwrap();
    let (address, mut connected_count) = (listener.local_addr().unwrap(), 0);
    let mut tried_count = 0;
    for seed in seeds(SEEDS_BY_DEFAULT) {
        tried_count += 1;
        let identity = borrower().with_compression(Compression::Always);
        identity.encryption().set_required(seed % 8 == 7);
        std::thread::scope(|scope| {
            scope.spawn(|| answer_with_mutations(listener.accept().unwrap().0, Random(seed)));
            if let Ok(mut lane) = TcpLane::connect(address, "lender", &identity, &options()) {
                connected_count += 1;
                let answer = weft_transport::ask(&mut lane, 9, weft_sys::memory::Span::of_const(&[]), 100, soon());
                assert!(answer.is_err() || answer.is_ok_and(|answer| answer.len() <= 100), "seed {seed}");
                lane.close();
            }
        });
    }
    assert!(connected_count > 0 || tried_count < 50, "the mutations never let a handshake through");
}

fn answer_with_mutations(mut socket: TcpStream, mut random: Random) -> std::io::Result<()> {
    socket.set_read_timeout(Some(Duration::from_millis(200)))?;
    let (header, payload) = receive(&mut socket)?;
    let hello = ClientHello::decode(&payload).unwrap_or_else(|_| client_hello());
    let proof = ServerHello::prove(&hello_key(SECRET), &hello, [5; 32], 1, "lender").encode();
    socket.write_all(&mutate(&mut random, frame(Header { tag: Hello::Server as u64, ..header }, &proof)))?;
    let (request, features) = (receive(&mut socket)?.0.request, random.below(8) as u64);
    socket.write_all(&mutate(
        &mut random,
        frame(Header { offset: features, ..Header::new(Kind::Reply, request) }, &[]),
    ))?;
    socket.read_exact(&mut [0; HEADER_BYTES])?;
    let mut answer = mutate(&mut random, frame(Header::new(Kind::Reply, request + 1), &[1; 50]));
    if features & FEATURE_CHECKSUMS != 0 {
        answer.splice(..0, ChecksummedHead::of(0, &answer).encode());
    }
    socket.write_all(&answer)
}
