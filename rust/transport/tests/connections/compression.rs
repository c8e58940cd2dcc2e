//! Compression between versions: a peer that knows nothing of it sees the bytes that it always saw.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::world::*;
use weft_transport::{Compression, Identity};
use weft_wire::{
    ClientHello, ClientProof, Flags, HEADER_BYTES, Header, Hello, Kind, Range, ServerHello, hello_key, open_request,
};

/// A client that asks for no feature, written out.
pub struct BareClient(pub TcpStream);

impl BareClient {
    pub fn connect(server: &weft_transport::Server) -> Self {
        let mut client = Self(TcpStream::connect(server.address()).expect("it listens"));
        let (key, nonce) = (hello_key(SECRET), [7; 32]);
        let hello = ClientHello { cluster_id: CLUSTER, nonce, incarnation: 5, name: "bare".to_owned() };
        let (_, answer) =
            client.ask(Header { tag: Hello::Client as u64, ..Header::new(Kind::Hello, 1) }, &hello.encode());
        let proof = ClientProof::prove(&key, &hello, &ServerHello::decode(&answer).expect("a hello"));
        let (head, _) = client.ask(Header { tag: Hello::Proof as u64, ..Header::new(Kind::Hello, 2) }, &proof.proof);
        assert_eq!(head, Header::new(Kind::Reply, 2).encode());
        client
    }

    /// Returns the head of the answer as it came, and its bytes.
    fn ask(&mut self, header: Header, payload: &[u8]) -> ([u8; HEADER_BYTES], Vec<u8>) {
        let length = if header.kind == Kind::Read { header.length } else { payload.len() as u64 };
        self.0.write_all(&Header { length, ..header }.encode()).expect("the server reads");
        self.0.write_all(payload).expect("the server reads");
        let mut head = [0; HEADER_BYTES];
        self.0.read_exact(&mut head).expect("an answer");
        let bytes = Header::decode(&head).expect("a head").payload_bytes();
        let mut answer = vec![0; usize::try_from(bytes).expect("a frame")];
        self.0.read_exact(&mut answer).expect("its bytes");
        (head, answer)
    }
}

#[test]
fn client_without_features_gets_bare_frames() {
    let server = lender();
    let text = b"much alike ".repeat(10_000);
    let grant = grant();
    let mut writer = peer(server.address());
    let opened = writer.open(&grant, 0, LENDER_LIFE, soon()).expect("a good grant");
    let range = Range { offset: 0, length: text.len() as u64 };
    writer.write(opened, range, &text, soon()).expect("a good range");

    let mut client = BareClient::connect(&server);
    let (open, payload) = open_request(0, LENDER_LIFE, 1, 1, &grant);
    let (head, _) = client.ask(Header { request: 3, ..open }, &payload);
    let handle = Header::decode(&head).expect("a head").handle;
    let read = Header { handle, length: range.length, ..Header::new(Kind::Read, 4) };
    let (head, bytes) = client.ask(read, &[]);
    assert_eq!(head, Header { length: range.length, ..Header::new(Kind::Reply, 4) }.encode());
    assert!(bytes == text);
}

#[test]
fn peers_compress_only_if_both_do() {
    let text = b"much alike ".repeat(10_000);
    for here in [Compression::Auto, Compression::Always, Compression::Off] {
        for there in [Compression::Auto, Compression::Always, Compression::Off] {
            let identity = Identity::new(CLUSTER, SECRET, "lender", LENDER_LIFE).with_compression(there);
            let server = weft_transport::Server::start(identity, config(0)).expect("a port is free");
            server.store().reserve("r1", 0, EXTENT_BYTES, 1).expect("memory for the extent");
            let mut peer = peer_as(borrower().with_compression(here), server.address());
            let opened = peer.open(&grant(), 0, LENDER_LIFE, soon()).expect("a good grant");
            let range = Range { offset: 0, length: text.len() as u64 };
            let mut back = vec![0; text.len()];
            peer.write(opened, range, &text, soon()).expect("a good range");
            peer.read(opened, range, &mut back, soon()).expect("a good range");
            assert!(back == text, "{here:?} here and {there:?} there");
        }
    }
}

#[test]
fn compression_without_agreement_ends_the_connection() {
    let server = lender();
    let mut client = BareClient::connect(&server);
    let ping = Header { flags: Flags::COMPRESSED, ..Header::new(Kind::Message, 3) };
    let (head, detail) = client.ask(ping, &[]);
    assert_eq!(Header::decode(&head).expect("a head").kind, Kind::Refusal);
    assert!(String::from_utf8_lossy(&detail).contains("compression was not negotiated"));
    assert_eq!(client.0.read(&mut [0]).expect("it closes in order"), 0);
    // Others are served on.
    peer(server.address()).ensure_lane(soon()).expect("the server lives");
}
