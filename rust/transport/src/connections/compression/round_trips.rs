//! Tests both directions of a compressed connection together.

use std::io;
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use weft_sys::memory::Span;
use weft_sys::socket::{self, Wait};
use weft_wire::{Codec, RECORD_BYTES_MAX, RecordHead};

use super::{Compression, LinkWatch, codecs};
use crate::connections::base_stream::BaseStream;
use crate::connections::stream::Stream;

/// Two ends of a connection, whose calls block for one slice at most.
fn pair() -> (Stream, Stream) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let client = TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
    let (server, _) = listener.accept().expect("a client");
    for socket in [&client, &server] {
        socket::set_waits(socket, Duration::from_millis(50)).expect("a connected socket");
    }
    (Stream::new(BaseStream::Unencrypted(client)), Stream::new(BaseStream::Unencrypted(server)))
}

fn send_all(stream: &mut Stream, mut bytes: &[u8]) {
    while !bytes.is_empty() || stream.is_unflushed() {
        let sent = if bytes.is_empty() {
            stream.flush(Wait::Yes).map(|()| 0)
        } else {
            stream.send(&[Span::of_const(bytes)], Wait::Yes)
        };
        match sent {
            Ok(sent) => bytes = &bytes[sent..],
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock, "{error}"),
        }
    }
}

/// Receives into parts of many sizes.
fn receive_all(stream: &mut Stream, into: &mut [u8]) -> io::Result<()> {
    let mut filled = 0;
    let deadline = Instant::now() + Duration::from_secs(60);
    while filled < into.len() {
        // The sender may have panicked.
        assert!(Instant::now() < deadline, "{filled} of {} bytes arrived", into.len());
        let part = (1 + filled % 100_000).min(into.len() - filled);
        match stream.receive(&[Span::of(&mut into[filled..filled + part])], Wait::Yes) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(got) => filled += got,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Text, zeros, one repeated byte, and noise.
fn content() -> Vec<u8> {
    let mut noise = vec![0; 300_000];
    weft_sys::random::fill(&mut noise).expect("randomness");
    let text = b"a page of text, which repeats itself; ".repeat(8_000);
    [text, vec![0; 200_000], vec![7; 200_000], noise].concat()
}

#[test]
fn content_arrives_unchanged() {
    let (mut client, mut server) = pair();
    let sent = content();
    let watch = LinkWatch::new(&client.base, Compression::Always).expect("always");
    client.send_records(5, watch);
    std::thread::scope(|scope| {
        scope.spawn(|| send_all(&mut client, &sent));
        let mut arrived = vec![0; sent.len()];
        // The first bytes are uncompressed, and some records come with them.
        receive_all(&mut server, &mut arrived[..5]).expect("plain bytes");
        let mut early = [0; 1000];
        receive_all(&mut server, &mut early).expect("records");
        assert!(server.receive_records(&early), "it received none before");
        receive_all(&mut server, &mut arrived[5..]).expect("records");
        assert!(arrived == sent);
    });
}

#[test]
fn records_end_and_begin_again() {
    let (mut client, mut server) = pair();
    for round in 0..3u8 {
        let mut watch = LinkWatch::new(&client.base, Compression::Always).expect("always");
        watch.always = false;
        client.send_records(0, watch);
        assert!(server.receive_records(&[]), "round {round}");
        // Noise gains nothing on any link.
        let mut sent = vec![0; 8 << 20];
        weft_sys::random::fill(&mut sent).expect("randomness");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                send_all(&mut client, &sent);
                assert!(client.end_records().is_some(), "it is of no use");
                send_all(&mut client, &[9; 100]);
            });
            let mut arrived = vec![0; sent.len()];
            receive_all(&mut server, &mut arrived).expect("records");
            assert!(arrived == sent);
            receive_all(&mut server, &mut arrived[..100]).expect("plain bytes");
            assert_eq!(arrived[..100], [9; 100]);
        });
    }
}

#[test]
fn damaged_records_are_refused() {
    for codec in [Codec::Lz4, Codec::Zstd] {
        let compress = |bytes: &[u8]| {
            let mut space = vec![0; codecs::space_for(codec, bytes.len())];
            let stored = codecs::compress(codec, bytes, &mut space).expect("there is room");
            space.truncate(stored);
            space
        };
        let zeros = compress(&[0; RECORD_BYTES_MAX]);
        let stored = zeros.len();
        let mut less = compress(&[0; 4096]);
        less.resize(stored, 0);
        let head = |stored, length| RecordHead { stored, length, codec }.encode();
        for (what, head, body) in [
            ("no head", [0xff; 8], vec![]),
            ("noise", head(100, 200), vec![9; 100]),
            ("more than its head says", head(stored, 60_000), zeros.clone()),
            ("less than its head says", head(stored, RECORD_BYTES_MAX), less),
        ] {
            let (mut client, mut server) = pair();
            assert!(server.receive_records(&head));
            send_all(&mut client, &body);
            let error = receive_all(&mut server, &mut vec![0; RECORD_BYTES_MAX]).expect_err(what);
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{codec:?}, {what}: {error}");
        }
    }
}
