//! A connection of which at least one direction is compressed.

use std::io;

use weft_sys::memory::Span;
use weft_sys::socket::Wait;

use super::LinkWatch;
use super::reader::RecordReader;
use super::writer::RecordWriter;
use crate::connections::stream::Stream;

/// A connection whose two directions are compressed independently. As under TLS, accepted bytes may still be here, and
/// more may have arrived than a receive had room for.
pub(crate) struct CompressedStream {
    /// The connection beneath, plain or under TLS.
    pub inner: Stream,
    writer: Option<RecordWriter>,
    reader: Option<RecordReader>,
}

impl CompressedStream {
    /// Both directions are as they were.
    pub fn new(inner: Stream) -> Self {
        Self { inner, writer: None, reader: None }
    }

    /// Sends records, after `plain_bytes` that are sent as they are.
    pub fn send_records(&mut self, plain_bytes: usize, watch: LinkWatch) {
        self.writer = Some(RecordWriter::new(plain_bytes, watch));
    }

    /// Ends the records that are sent, if they do not save time.
    pub fn end_records(&mut self) -> Option<LinkWatch> {
        self.writer.as_mut().and_then(RecordWriter::end_if_useless)
    }

    /// Expects records, of which `arrived` were received already. Returns `false` if it already does.
    pub fn receive_records(&mut self, arrived: &[u8]) -> bool {
        let Some(reader) = RecordReader::after(self.reader.as_ref(), arrived) else { return false };
        self.reader = Some(reader);
        true
    }

    /// Whether what arrives is compressed.
    pub fn receives_records(&self) -> bool {
        self.reader.is_some()
    }

    /// As [`Stream::receive`].
    pub fn receive(&mut self, spans: &[Span], wait: Wait) -> io::Result<usize> {
        if self.reader.as_ref().is_some_and(RecordReader::is_used_up) {
            self.reader = None;
        }
        match &mut self.reader {
            Some(reader) => reader.receive(&mut self.inner, spans, wait),
            None => self.inner.receive(spans, wait),
        }
    }

    /// As [`Stream::send`].
    pub fn send(&mut self, spans: &[Span], wait: Wait) -> io::Result<usize> {
        match &mut self.writer {
            Some(writer) => writer.send(&mut self.inner, spans, wait),
            None => self.inner.send(spans, wait),
        }
    }

    /// As [`Stream::is_unflushed`].
    pub fn is_unflushed(&self) -> bool {
        self.writer.as_ref().is_some_and(RecordWriter::is_unflushed) || self.inner.is_unflushed()
    }

    /// As [`Stream::flush`].
    pub fn flush(&mut self, wait: Wait) -> io::Result<()> {
        match &mut self.writer {
            Some(writer) => writer.flush(&mut self.inner, wait),
            None => self.inner.flush(wait),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::time::{Duration, Instant};

    use weft_sys::socket;
    use weft_wire::{Codec, RECORD_BYTES_MAX, RecordHead};

    use super::super::{Compression, codecs};
    use super::*;

    /// Two ends of a connection, whose calls block for one slice at most.
    fn pair() -> (Stream, Stream) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let client = TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
        let (server, _) = listener.accept().expect("a client");
        for socket in [&client, &server] {
            socket::set_waits(socket, Duration::from_millis(50)).expect("a connected socket");
        }
        (Stream::Plain(client), Stream::Plain(server))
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
        let watch = LinkWatch::new(&client, Compression::Always).expect("always");
        client.send_records(5, watch);
        std::thread::scope(|scope| {
            scope.spawn(|| send_all(&mut client, &sent));
            let mut arrived = vec![0; sent.len()];
            // The first bytes are plain, and some records come with them.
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
            let mut watch = LinkWatch::new(&client, Compression::Always).expect("always");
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
                let mut room = vec![0; codecs::room_for(codec, bytes.len())];
                let stored = codecs::compress(codec, bytes, &mut room).expect("there is room");
                room.truncate(stored);
                room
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
}
