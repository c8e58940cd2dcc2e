//! The conformance suite of `Lane`: the guarantees of every transport, tested on all of them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::world::*;
use weft_engine::{IpcServer, IpcUpgrade};
use weft_sys::memory::Span;
use weft_transport::{
    Compression, Driven, Identity, Lane, Payload, PeerIdentity, Reply, Request, Server, ServerConfig, Submission,
    TcpLane, TransportError, Upgrade, gather,
};
use weft_wire::{Code, Flags, Header, Kind, Range};

/// A transport, whether both ends use TLS, and whether the server itself answers its reads (and counts them).
struct Way {
    name: &'static str,
    tls: bool,
    connect: fn(&weft_transport::Server) -> Box<dyn Lane>,
    served: bool,
}

fn tcp(server: &weft_transport::Server) -> Box<dyn Lane> {
    Box::new(TcpLane::connect(server.address(), "lender", &borrower(), &options()).expect("the lender is up"))
}

fn under_tls(server: &weft_transport::Server) -> Box<dyn Lane> {
    let lane = TcpLane::connect(server.address(), "lender", &borrower_under_tls(), &options());
    Box::new(lane.expect("the lender is up"))
}

fn compressed(server: &weft_transport::Server) -> Box<dyn Lane> {
    let identity = borrower().with_compression(Compression::Always);
    Box::new(TcpLane::connect(server.address(), "lender", &identity, &options()).expect("the lender is up"))
}

fn compressed_under_tls(server: &weft_transport::Server) -> Box<dyn Lane> {
    let identity = borrower_under_tls().with_compression(Compression::Always);
    Box::new(TcpLane::connect(server.address(), "lender", &identity, &options()).expect("the lender is up"))
}

/// Extents are mapped, and read without the server.
fn ipc(server: &weft_transport::Server) -> Box<dyn Lane> {
    let upgrade = IpcUpgrade::new(Arc::new(borrower()), now_ms, None).expect("descriptors");
    let tcp = TcpLane::connect(server.address(), "lender", &borrower(), &options()).expect("the lender is up");
    let lane = upgrade.drive(tcp, soon()).expect("the lender is up");
    assert_eq!(upgrade.counters().upgrades.load(Ordering::Relaxed), 1, "the lender was not found on its own machine");
    Box::new(OneAtATime { lane, posted: VecDeque::new() })
}

/// A non-blocking lane under this suite. A request is submitted when the memory for its reply is known.
struct OneAtATime {
    lane: Box<dyn Driven>,
    posted: VecDeque<Submission>,
}

impl Lane for OneAtATime {
    fn post(&mut self, Request { header, ranges, payload }: Request<'_>, _: Instant) -> Result<(), TransportError> {
        self.lane.advance(&mut Vec::new())?;
        let mut bytes = vec![0; payload.iter().map(|span| span.len()).sum()];
        gather(payload, 0, Span::of(&mut bytes));
        let payload = if bytes.is_empty() { Payload::Empty } else { Payload::Owned(bytes) };
        self.posted.push_back(Submission { id: 0, header, ranges: ranges.into(), payload, into: Default::default() });
        Ok(())
    }

    fn begin(&mut self, into: &[Span], _: Instant) -> Result<Reply, TransportError> {
        let submission = Submission { into: into.into(), ..self.posted.pop_front().expect("a request was posted") };
        call(self.lane.as_mut(), submission).map(|header| Reply { header, filled: header.payload_bytes() as usize })
    }

    fn fill(&mut self, _: &[Span], filled: usize, at_least: usize, _: Instant) -> Result<usize, TransportError> {
        assert!(filled >= at_least, "the reply is too short");
        Ok(filled)
    }

    fn outstanding(&self) -> usize {
        self.posted.len()
    }

    fn peer(&self) -> &PeerIdentity {
        self.lane.peer()
    }

    fn close(&mut self) {
        self.lane.close();
    }
}

const LANES: [Way; 5] = [
    Way { name: "tcp", tls: false, connect: tcp, served: true },
    Way { name: "tcp under TLS", tls: true, connect: under_tls, served: true },
    Way { name: "compressed tcp", tls: false, connect: compressed, served: true },
    Way { name: "compressed tcp under TLS", tls: true, connect: compressed_under_tls, served: true },
    Way { name: "ipc", tls: false, connect: ipc, served: false },
];

fn lender_for(tls: bool, config: ServerConfig) -> Server {
    lender_with(tls.then(|| Certificates::shared().tls("lender")), config)
}

/// Hands over what a server lends, until dropped.
fn handing_over(server: Server) -> (Arc<Server>, IpcServer) {
    let (server, lender) = (Arc::new(server), Identity::new(CLUSTER, SECRET, "lender", LENDER_LIFE));
    // Each incarnation of a lender has one socket name, so this waits for tests that run at the same time.
    let near = loop {
        match IpcServer::lend(&server, &lender) {
            Ok(near) => break near,
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::AddrInUse, "{error}"),
        }
        std::thread::sleep(Duration::from_millis(1));
    };
    (server, near)
}

fn on_every_lane(test: impl Fn(&weft_transport::Server, &mut dyn Lane)) {
    on_every_way(|_, server, lane| test(server, lane));
}

fn on_every_way(test: impl Fn(&Way, &weft_transport::Server, &mut dyn Lane)) {
    for way in LANES {
        let (server, _near) = handing_over(lender_for(way.tls, config(0)));
        let mut lane = (way.connect)(&server);
        println!("on {}", way.name);
        test(&way, &server, lane.as_mut());
    }
}

fn open(lane: &mut dyn Lane) -> u64 {
    let grant = grant();
    let mut header = Header::new(Kind::Open, 0);
    header.tag = LENDER_LIFE;
    let writer = weft_wire::encode_opening(1, 1);
    header.length = (writer.len() + grant.len()) as u64;
    let payload = [Span::of_const(&writer), Span::of_const(&grant)];
    lane.post(Request { header, ranges: &[], payload: &payload }, soon()).unwrap();
    let reply = lane.begin(&[], soon()).unwrap();
    assert_eq!((reply.header.offset, reply.header.tag), (EXTENT_BYTES, 1));
    reply.header.handle
}

fn transfer(kind: Kind, handle: u64, offset: u64, length: u64) -> Header {
    Header { handle, offset, length, ..Header::new(kind, 0) }
}

fn write(lane: &mut dyn Lane, handle: u64, offset: u64, bytes: &[u8]) {
    let header = transfer(Kind::Write, handle, offset, bytes.len() as u64);
    lane.post(Request { header, ranges: &[], payload: &[Span::of_const(bytes)] }, soon()).unwrap();
    lane.begin(&[], soon()).unwrap();
}

fn post_read(lane: &mut dyn Lane, handle: u64, offset: u64, length: u64) {
    let header = transfer(Kind::Read, handle, offset, length);
    lane.post(Request { header, ranges: &[], payload: &[] }, soon()).unwrap();
}

fn receive(lane: &mut dyn Lane, into: &mut [u8]) -> Result<(), TransportError> {
    let wanted = into.len();
    let span = Span::of(into);
    let reply = lane.begin(&[span], soon())?;
    lane.fill(&[span], reply.filled, wanted, soon()).map(|_| ())
}

#[test]
fn read_returns_written_bytes_at_every_alignment() {
    on_every_lane(|_, lane| {
        let handle = open(lane);
        for (offset, length) in [(0, 1), (4095, 2), (1, 4096), (4096, 4096), (123, 100_000), (0, 1 << 20)] {
            let bytes = pattern(length, offset);
            write(lane, handle, offset, &bytes);
            let mut back = vec![0; length];
            post_read(lane, handle, offset, length as u64);
            receive(lane, &mut back).unwrap();
            assert!(back == bytes, "{length} bytes at {offset} differ");
        }
    });
}

#[test]
fn answers_keep_posting_order() {
    on_every_lane(|_, lane| {
        let handle = open(lane);
        let bytes = pattern(64 * 4096, 1);
        write(lane, handle, 0, &bytes);
        for page in 0..64 {
            post_read(lane, handle, page * 4096, 4096);
        }
        assert_eq!(lane.outstanding(), 64);
        for page in 0..64usize {
            let mut back = vec![0; 4096];
            receive(lane, &mut back).unwrap();
            assert!(back == bytes[page * 4096..][..4096]);
        }
        assert_eq!(lane.outstanding(), 0);
    });
}

/// While a long answer waits to be sent, requests queue up. The server then receives more of them at once than it
/// answers in one turn, and no socket event announces the rest. A server that slept now would never answer them.
#[test]
fn queued_requests_are_answered_without_spinning() {
    for way in LANES {
        println!("on {}", way.name);
        let (server, _near) = handing_over(lender_for(way.tls, ServerConfig { spin: Duration::ZERO, ..config(0) }));
        let mut lane = (way.connect)(&server);
        let handle = open(lane.as_mut());
        let bytes = pattern(usize::try_from(EXTENT_BYTES).unwrap(), 3);
        write(lane.as_mut(), handle, 0, &bytes);
        for _ in 0..4 {
            post_read(lane.as_mut(), handle, 0, EXTENT_BYTES);
        }
        for page in 0..100 {
            post_read(lane.as_mut(), handle, page * 4096, 4096);
        }
        std::thread::sleep(Duration::from_millis(50));
        for _ in 0..4 {
            let mut back = vec![0; bytes.len()];
            receive(lane.as_mut(), &mut back).unwrap();
            assert!(back == bytes);
        }
        for page in 0..100usize {
            let mut back = vec![0; 4096];
            receive(lane.as_mut(), &mut back).unwrap();
            assert!(back == bytes[page * 4096..][..4096]);
        }
    }
}

#[test]
fn vectored_transfers_keep_ranges_apart() {
    on_every_lane(|_, lane| {
        let handle = open(lane);
        let ranges: Vec<Range> =
            (0..1000u64).map(|index| Range { offset: index * 4000, length: 7 + index % 90 }).collect();
        let total: u64 = ranges.iter().map(|range| range.length).sum();
        let bytes = pattern(usize::try_from(total).unwrap(), 3);
        let header = transfer(Kind::Write, handle, 0, total);
        lane.post(Request { header, ranges: &ranges, payload: &[Span::of_const(&bytes)] }, soon()).unwrap();
        lane.begin(&[], soon()).unwrap();
        let header = transfer(Kind::Read, handle, 0, total);
        lane.post(Request { header, ranges: &ranges, payload: &[] }, soon()).unwrap();
        let mut back = vec![0; bytes.len()];
        receive(lane, &mut back).unwrap();
        assert!(back == bytes);
    });
}

#[test]
fn unwritten_range_is_zero_without_payload() {
    on_every_way(|way, server, lane| {
        let handle = open(lane);
        post_read(lane, handle, 0, 1 << 20);
        let mut back = vec![9; 1 << 20];
        let reply = lane.begin(&[Span::of(&mut back)], soon()).unwrap();
        assert!(reply.header.flags.has(Flags::ZERO) && reply.bytes() == 0);
        let counted = server.counters().list();
        let pages = if way.served { 256 } else { 0 };
        assert!(counted.contains(&("zero_pages".to_owned(), pages)) && counted.contains(&("read_bytes".to_owned(), 0)));
    });
}

#[test]
fn sparse_read_skips_zero_pages() {
    on_every_lane(|_, lane| {
        let handle = open(lane);
        let bytes = pattern(4096, 8);
        for page in [1, 2, 63] {
            write(lane, handle, page * 4096, &bytes);
        }
        let header = Header { flags: Flags::SPARSE, ..transfer(Kind::Read, handle, 0, 64 * 4096) };
        lane.post(Request { header, ranges: &[], payload: &[] }, soon()).unwrap();
        let mut back = vec![0; 64 * 4096];
        let span = Span::of(&mut back);
        let reply = lane.begin(&[span], soon()).unwrap();
        assert_eq!(reply.header.tag, !(1u64 << 1 | 1 << 2 | 1 << 63));
        assert_eq!(reply.bytes(), 3 * 4096);
        lane.fill(&[span], reply.filled, 3 * 4096, soon()).unwrap();
        assert!((0..3).all(|page| back[page * 4096..][..4096] == bytes[..]));
    });
}

#[test]
fn refusal_keeps_the_lane_usable() {
    on_every_lane(|server, lane| {
        let handle = open(lane);
        write(lane, handle, 0, b"still here");
        post_read(lane, handle, EXTENT_BYTES, 1);
        post_read(lane, handle + 9, 0, 1);
        post_read(lane, handle, 0, 10);
        let mut back = [0; 10];
        assert_eq!(code(receive(lane, &mut back[..1])), "out_of_range");
        assert_eq!(code(receive(lane, &mut back[..1])), "unknown_handle");
        receive(lane, &mut back).unwrap();
        assert_eq!(&back, b"still here");
        assert_eq!(server.counters().refused(Code::OutOfRange), 1);
    });
}

#[test]
fn refused_write_changes_nothing() {
    on_every_lane(|_, lane| {
        let handle = open(lane);
        let bytes = pattern(1 << 20, 4);
        let header = transfer(Kind::Write, handle, EXTENT_BYTES - 4096, bytes.len() as u64);
        lane.post(Request { header, ranges: &[], payload: &[Span::of_const(&bytes)] }, soon()).unwrap();
        assert_eq!(code(lane.begin(&[], soon())), "out_of_range");
        post_read(lane, handle, EXTENT_BYTES - 4096, 4096);
        let reply = lane.begin(&[Span::of(&mut [0; 4096])], soon()).unwrap();
        assert!(reply.header.flags.has(Flags::ZERO), "a refused write left bytes behind");
    });
}

#[test]
fn closed_lane_reports_closed() {
    on_every_lane(|_, lane| {
        lane.close();
        let request = Request { header: transfer(Kind::Read, 1, 0, 1), ranges: &[], payload: &[] };
        assert_eq!(code(lane.post(request, soon())), "closed");
    });
}
