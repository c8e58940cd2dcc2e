//! The client of flushes and arrays: unresponsive lenders, replicas, threads, fencing and fills.

use std::io::{ErrorKind, Read};
use std::net::{SocketAddr, TcpListener};
use std::num::NonZeroUsize;
use std::os::fd::BorrowedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_page_io::page_source::PageSink;
use weft_sys::memory::Span;
use weft_sys::readiness::Interest;
use weft_transport::{
    ArrayError, Axis, Compression, Driven, Finished, Forgotten, Identity, PeerIdentity, RegionSource, RegionSpec,
    Request, Selection, Server, Submission, TcpDriven, TcpLane, TransportError, Upgrade,
};
use weft_wire::{Flags, Grant, Header, Kind, Mode, RANGES_MAX, Range, Rights, STRIPE_BYTES, Stride};

use crate::world::*;

const MIB: usize = 1 << 20;
const STRIPE: usize = STRIPE_BYTES as usize;
const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

fn lender_of(name: &str, extent: u32, bytes: usize) -> Server {
    let server = Server::start(Identity::new(CLUSTER, SECRET, name, LENDER_LIFE), config(0)).unwrap();
    server.store().reserve("r1", extent, bytes as u64, 1).unwrap();
    server
}

/// Lenders with one extent each, of a region of `bytes`.
fn lenders(count: usize, bytes: usize) -> Vec<Server> {
    (0..).zip(&NAMES[..count]).map(|(extent, name)| lender_of(name, extent, bytes / count)).collect()
}

fn striped(bytes: usize, addresses: impl IntoIterator<Item = SocketAddr>) -> RegionSpec {
    let homes: Vec<_> = NAMES.into_iter().zip(addresses).collect();
    region(bytes as u64, &homes.chunks(1).collect::<Vec<_>>(), grant())
}

fn replicated(bytes: usize, addresses: [SocketAddr; 2]) -> RegionSpec {
    region(bytes as u64, &[&[("a", addresses[0]), ("b", addresses[1])]], grant())
}

fn with_threads(threads: usize) -> Identity {
    borrower().with_threads_max(NonZeroUsize::new(threads))
}

fn count(counter: &AtomicU64) -> usize {
    counter.load(Ordering::Relaxed) as usize
}

fn connections(servers: &[Server]) -> usize {
    servers.iter().map(|server| count(&server.counters().connections_accepted)).sum()
}

fn in_a_minute() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

#[test]
fn unresponsive_lender_delays_only_its_own_bytes() {
    // Each lender gets more requests than may be in flight.
    const BYTES: usize = 72 * MIB;
    let (servers, content) = (lenders(2, BYTES), pattern(BYTES, 1));
    let (valve, other) = (Valve::before(servers[0].address()), servers[1].counters());
    let spec = striped(BYTES, [valve.address, servers[1].address()]);
    let while_held = |counter: &AtomicU64, operation: &mut (dyn FnMut() + Send)| {
        let before = count(counter);
        valve.hold();
        std::thread::scope(|scope| {
            let running = scope.spawn(operation);
            until(|| count(counter) == before + BYTES / 2);
            assert!(!running.is_finished());
            valve.release();
        });
    };
    let mut array = Array::new(spec.clone(), false, with_threads(1));
    array.read(STRIPE_BYTES - 1, 2).unwrap();
    while_held(&other.write_bytes, &mut || array.write(0, &content).unwrap());
    while_held(&other.read_bytes, &mut || assert!(array.read(0, BYTES).unwrap() == content));
    let mut sink = RegionSource::new(spec, Arc::new(borrower()), options()).sink();
    // All lenders are told that a flush begins before any gets its pages.
    sink.write(&[(STRIPE_BYTES - 4096, Span::of_const(&[0; 8192]))], soon()).unwrap();
    while_held(&other.write_bytes, &mut || sink.write(&[(0, Span::of_const(&content))], in_a_minute()).unwrap());
}

/// Two replicas with the same content. The first is behind a valve.
fn replicas(content: &[u8]) -> ([Server; 2], Arc<Valve>, RegionSpec) {
    let servers = ["a", "b"].map(|name| lender_of(name, 0, content.len()));
    let valve = Valve::before(servers[0].address());
    let spec = replicated(content.len(), [valve.address, servers[1].address()]);
    Array::new(spec.clone(), false, borrower()).write(0, content).unwrap();
    (servers, valve, spec)
}

#[test]
fn sealed_read_fails_over_from_an_unresponsive_replica() {
    let content = pattern(8 * MIB, 2);
    let (_servers, valve, spec) = replicas(&content);
    for length in [4096, content.len()] {
        let mut array = Array::new(spec.clone(), true, borrower());
        array.read(0, 1).unwrap();
        valve.hold();
        assert!(array.read(0, length).unwrap() == content[..length]);
    }
    valve.release();
}

#[test]
fn sealed_read_fails_over_from_a_dead_replica() {
    let content = pattern(8 * MIB, 3);
    for length in [4096, content.len()] {
        let [a, b] = ["a", "b"].map(|name| lender_of(name, 0, content.len()));
        let mut array = Array::new(replicated(content.len(), [a.address(), b.address()]), true, borrower());
        array.write(0, &content).unwrap();
        drop(a);
        assert!(array.read(0, length).unwrap() == content[..length]);
        drop(b);
        assert_eq!(cause(array.read(0, length)).code, "unreachable");
    }
}

#[test]
fn only_large_sealed_reads_use_both_replicas() {
    let content = pattern(8 * MIB, 4);
    let (servers, _valve, spec) = replicas(&content);
    let served = || servers.each_ref().map(|server| count(&server.counters().read_bytes));
    let mut array = Array::new(spec, true, borrower());
    assert!(array.read(0, STRIPE).unwrap() == content[..STRIPE]);
    assert_eq!(served(), [STRIPE, 0]);
    assert!(array.read(0, content.len()).unwrap() == content);
    assert!(served()[0] > STRIPE && served()[1] > 0, "{:?}", served());
}

#[test]
fn unsealed_read_is_unconfirmed_by_an_unresponsive_replica() {
    let content = pattern(STRIPE, 5);
    for is_preferred in [true, false] {
        let (servers, valve, mut spec) = replicas(&content);
        spec.extents[0].replicas.rotate_left(usize::from(!is_preferred));
        let mut array = Array::new(spec, false, borrower());
        array.read(0, 1).unwrap();
        valve.hold();
        let (bytes, unconfirmed) = array.read_unconfirmed(0, STRIPE).unwrap();
        assert!(bytes == content);
        assert_eq!(unconfirmed.0.iter().map(|home| &**array.access.lender_name(*home)).collect::<Vec<_>>(), ["a"]);
        valve.release();
        array.channel.confirm(&array.access, &unconfirmed).unwrap();
        assert!(servers[0].store().raise_generation("r1", 2, Duration::from_secs(1)));
        let error = cause(array.channel.confirm(&array.access, &unconfirmed));
        assert_eq!((&*error.node, error.code), ("a", "stale_generation"));
    }
}

#[test]
fn failed_handshake_of_an_earlier_read_does_not_fail_a_write() {
    let (listener, b) = (TcpListener::bind((host(), 0)).unwrap(), lender_of("b", 0, STRIPE));
    let address = listener.local_addr().unwrap();
    let mut array = Array::new(replicated(STRIPE, [address, b.address()]), false, borrower());
    assert_eq!(array.read_unconfirmed(0, 1).unwrap().1.0.len(), 1);
    // The client closes the connection when its handshake times out.
    let _ = listener.accept().unwrap().0.read_to_end(&mut Vec::new());
    drop(listener);
    let _recovered = lender_at(address.port(), LENDER_LIFE);
    array.write(0, b"later").unwrap();
}

#[test]
fn threads_match_a_model_and_reuse_their_connections() {
    const BYTES: usize = 48 * MIB;
    const RUN: usize = MIB + 13;
    let (content, runs) = (pattern(BYTES, 6), pattern(40 * RUN, 7));
    // Each offset is used twice, and neighbouring runs overlap.
    let offsets: Vec<usize> = (0..40).map(|index| index * 7 % 20 * (RUN - 5000)).collect();
    let listed: Vec<_> = offsets.iter().map(|offset| (*offset as i64).to_ne_bytes()).collect();
    let selection = Selection { base: 0, axes: &[Axis::Listed(&listed)], run_bytes: RUN as u64 };
    let mut model = content.clone();
    offsets.iter().zip(runs.chunks(RUN)).for_each(|(offset, run)| model[*offset..][..RUN].copy_from_slice(run));
    for (lender_count, connection_count) in [(1, 4), (3, 6), (8, 8)] {
        let servers = lenders(lender_count, BYTES);
        let mut array = Array::new(striped(BYTES, servers.iter().map(Server::address)), false, with_threads(4));
        array.write(0, &content).unwrap();
        assert_eq!(connections(&servers), connection_count);
        array.channel.write(&array.access, selection, 0, Span::of_const(&runs)).unwrap();
        assert!(array.read(0, BYTES).unwrap() == model, "{lender_count} lenders");
        assert_eq!(connections(&servers), connection_count);
    }
}

#[test]
fn bytes_of_an_interrupted_write_cannot_overwrite_a_later_one() {
    const BYTES: usize = 32 * MIB;
    let old = vec![1; BYTES];
    for fails in [false, true] {
        let servers = Arc::new(lenders(2, BYTES));
        let [a, b] = [0, 1].map(|lender| Valve::before(servers[lender].address()));
        let mut array = Array::new(striped(BYTES, [a.address, b.address]), false, with_threads(4));
        array.read(0, BYTES).unwrap();
        assert_eq!(connections(&servers[..1]), 2);
        a.hold();
        b.hold();
        let (held, other, lenders) = (Arc::clone(&a), Arc::clone(&b), Arc::clone(&servers));
        let mut before = Vec::new();
        let interrupt = move || {
            // Pacing decides how much is in flight. It is at least one request on each connection.
            let received = held.received_by_connection();
            let is_held = received == before && received.iter().all(|bytes| *bytes >= 64 << 10);
            before = received;
            if is_held && fails {
                lenders[1].store().release("r1", 1);
                other.release();
            }
            is_held && !fails
        };
        match stopping(interrupt, || array.write(0, &old)) {
            failed if fails => assert_eq!(cause(failed).code, "extent_lost"),
            stopped => assert!(matches!(stopped, Err(ArrayError::Stopped))),
        }
        // These use one connection, and the interrupted write had its stripes on two.
        let offsets = [0, 2 * STRIPE_BYTES];
        offsets.into_iter().for_each(|offset| array.write(offset, &[2; 4096]).unwrap());
        a.release();
        b.release();
        until(|| a.ended() == 2);
        for offset in offsets {
            assert!(array.read(offset, 4096).unwrap() == [2; 4096], "at {offset}, fails: {fails}");
        }
    }
}

#[test]
fn fill_matches_a_model_and_sends_few_bytes() {
    const BYTES: usize = 8 * MIB;
    let servers = lenders(2, BYTES);
    let valves = [0, 1].map(|lender| Valve::before(servers[lender].address()));
    let mut array = Array::new(striped(BYTES, valves.each_ref().map(|valve| valve.address)), false, borrower());
    let sent = || valves.iter().map(|valve| valve.received()).sum::<usize>();
    let mut model = vec![0; BYTES];
    model[5000..][..MIB].copy_from_slice(&pattern(MIB, 8));
    array.write(5000, &model[5000..][..MIB]).unwrap();
    let (before, word) = (sent(), *b"abcdefgh");
    let fills = [
        (MIB - 70_001, 7 * MIB, [0; 8]),
        (3, 1, word),
        (4095, 2, word),
        (9001, 4096, [0; 8]),
        (STRIPE - 40_003, 3 * MIB + 5, word),
        (STRIPE + 1, 100_000, [0; 8]),
        (BYTES - 7, 7, word),
    ];
    for (offset, length, bytes) in fills {
        array.fill(offset as u64, length, bytes).unwrap();
        let repeated = bytes.repeat(length / 8 + 2);
        model[offset..][..length].copy_from_slice(&repeated[offset % 8..][..length]);
        assert!(array.read(0, BYTES).unwrap() == model, "{length} bytes at {offset}");
    }
    let strided = Selection { base: 11, axes: &[Axis::Strided { count: 300, stride: 20_001 }], run_bytes: 5 };
    array.channel.fill(&array.access, strided, (0, 1500), word).unwrap();
    (0..1500).map(|byte| 11 + byte / 5 * 20_001 + byte % 5).for_each(|offset| model[offset] = word[offset % 8]);
    assert!(array.read(0, BYTES).unwrap() == model);
    assert!(sent() - before < 32 << 10, "{} bytes were sent", sent() - before);
}

#[test]
fn zero_fill_leaves_unwritten_pages_unwritten() {
    let server = lender();
    let mut array = Array::at(server.address());
    array.fill(1, STRIPE, [0; 8]).unwrap();
    assert!(array.read(0, 2 * STRIPE).unwrap() == vec![0; 2 * STRIPE]);
    assert_eq!(count(&server.counters().read_bytes), 0);
}

#[test]
fn refused_fills_change_nothing() {
    let server = lender();
    let mut peer = peer(server.address());
    let handle = peer.open(&grant(), 0, LENDER_LIFE, soon()).unwrap();
    let mut fill = |offset, length| {
        let header = Header { handle, offset, length, flags: Flags::FILL, tag: 7, ..Header::new(Kind::Write, 0) };
        let lane = peer.ensure_lane(soon())?;
        lane.post(Request { header, ranges: &[], payload: &[] }, soon())?;
        lane.begin(&[], soon())
    };
    assert_eq!(code(fill(0, STRIPE_BYTES + 1)), "too_large");
    assert_eq!(code(fill(EXTENT_BYTES - 8, 9)), "out_of_range");
    let reading = mint(&Grant { mode: Mode::Read, rights: Rights::READ, ..plain_grant() });
    let mut array = Array::new(region_at(server.address(), reading), false, borrower());
    assert_eq!(cause(array.fill(0, 8, [7; 8])).code, "read_only");
    assert!(array.read(0, 2 * STRIPE).unwrap() == vec![0; 2 * STRIPE]);
}

#[test]
fn refused_strided_writes_change_nothing() {
    let server = lender();
    let mut peer = peer(server.address());
    let handle = peer.open(&grant(), 0, LENDER_LIFE, soon()).unwrap();
    let mut fill = |stride: u64, ranges: &[Range]| {
        let (length, flags) = (ranges.first().map_or(1, |range| range.length), Flags::FILL.with(Flags::STRIDED));
        let header = Header { handle, offset: stride, length, flags, tag: 7, ..Header::new(Kind::Write, 0) };
        let lane = peer.ensure_lane(soon())?;
        lane.post(Request { header, ranges, payload: &[] }, soon())?;
        lane.begin(&[], soon())
    };
    let (stride, byte) = (Stride::new(1, 8).unwrap().encode(), [Range { offset: 0, length: 1 }]);
    assert_eq!(code(fill(stride, &[])), "out_of_range");
    assert_eq!(code(fill(stride, &[Range { offset: EXTENT_BYTES - 8, length: 2 }])), "out_of_range");
    assert_eq!(code(fill(stride, &[Range { offset: 0, length: STRIPE_BYTES / 8 + 1 }])), "too_large");
    for invalid in [0, 8 << 32, 8 << 32 | 8, (Stride::STEP_BYTES_MAX + 1) << 32 | 1] {
        assert_eq!(code(fill(invalid, &byte)), "bad_frame");
    }
    let mut array = Array::new(region_at(server.address(), grant()), false, borrower());
    assert!(array.read(0, 2 * STRIPE).unwrap() == vec![0; 2 * STRIPE]);
}

#[test]
fn large_reads_do_not_stall_on_any_kind_of_connection() {
    const BYTES: usize = 40 * MIB;
    let content = pattern(BYTES, 9);
    for is_encrypted in [false, true] {
        let server = lender_with(is_encrypted.then(|| Certificates::shared().tls("lender")), config(0));
        server.store().release("r1", 0);
        server.store().reserve("r1", 0, BYTES as u64, 1).unwrap();
        let spec = region(BYTES as u64, &[&[("lender", server.address())]], grant());
        let identity = if is_encrypted { borrower_under_tls() } else { borrower().with_checksums(true) };
        let identity = identity.with_threads_max(NonZeroUsize::new(1));
        Array::new(spec.clone(), false, identity.clone()).write(0, &content).unwrap();
        for compression in [Compression::Off, Compression::Always] {
            let mut array = Array::new(spec.clone(), false, identity.clone().with_compression(compression));
            // The second read ends with a short reply, which arrives together with the end of the one before it.
            for length in [BYTES, 4 * MIB + 100] {
                assert!(array.read(0, length).unwrap() == content[..length], "{is_encrypted} {compression:?}");
            }
        }
        assert_eq!(connections(&[server]), 3);
    }
}

#[test]
fn lender_error_has_the_errno_of_a_system_error() {
    let error = cause(Array::at(nowhere()).read(0, 1));
    let kind = error.errno.map(|errno| std::io::Error::from_raw_os_error(errno).kind());
    assert_eq!((error.code, kind), ("unreachable", Some(ErrorKind::ConnectionRefused)));
    let server = lender();
    let error = cause(Array::at(server.address()).read(EXTENT_BYTES, 1));
    assert_eq!((error.code, error.errno), ("out_of_range", None));
}

/// An upgrade whose lanes are TCP with the timing of another transport. They log their turns and their stalls.
#[derive(Clone)]
struct Paced {
    transport: &'static str,
    /// After a submission, so many turns move nothing although the lane is reported as ready. The next ends all requests.
    idle_turns: usize,
    log: Arc<Mutex<Vec<&'static str>>>,
}

struct PacedLane {
    tcp: TcpDriven,
    pace: Paced,
    idle_turns: usize,
}

impl Upgrade for Paced {
    fn drive(&self, lane: TcpLane, _: Instant) -> Result<Box<dyn Driven>, TransportError> {
        Ok(Box::new(PacedLane { tcp: TcpDriven::over(lane), pace: self.clone(), idle_turns: 0 }))
    }

    fn note_stall(&self, _: &TransportError) {
        self.log.lock().unwrap().push("stall");
    }
}

impl Driven for PacedLane {
    fn submit(&mut self, submission: Submission) {
        self.idle_turns = if submission.header.kind == Kind::Open { 0 } else { self.pace.idle_turns };
        self.tcp.submit(submission);
    }

    fn advance(&mut self, finished: &mut Vec<Finished>) -> Result<bool, TransportError> {
        if self.idle_turns > 0 || self.tcp.outstanding() == 0 {
            self.idle_turns = self.idle_turns.saturating_sub(1);
            return Ok(false);
        }
        self.pace.log.lock().unwrap().push(self.pace.transport);
        finished.extend(finish_all(&mut self.tcp)?);
        Ok(true)
    }

    fn forget(&mut self, id: u64) -> Forgotten {
        self.tcp.forget(id)
    }

    fn outstanding(&self) -> usize {
        self.tcp.outstanding()
    }

    fn readiness(&self) -> Option<(BorrowedFd<'_>, Interest)> {
        self.tcp.readiness()
    }

    fn transport(&self) -> &'static str {
        self.pace.transport
    }

    fn peer(&self) -> &PeerIdentity {
        self.tcp.peer()
    }

    fn close(&mut self) {
        self.tcp.close();
    }
}

#[test]
fn lender_that_replies_at_once_does_not_starve_the_others() {
    let (servers, log) = (lenders(2, 2 * STRIPE), Arc::default());
    let mut array = Array::new(striped(2 * STRIPE, servers.iter().map(Server::address)), false, borrower());
    for (name, transport, idle_turns) in [("a", "ipc", 0), ("b", "tcp", 1)] {
        array.access.set_upgrade(name, Some(Arc::new(Paced { transport, idle_turns, log: Arc::clone(&log) })));
    }
    array.read(STRIPE_BYTES - 1, 2).unwrap();
    log.lock().unwrap().clear();
    // Three windows of 64 requests for the first lender, and one byte for the second.
    let offsets = (0..192 * i64::from(RANGES_MAX - 1)).map(|index| 2 * index).chain([STRIPE as i64]);
    let listed: Vec<_> = offsets.map(i64::to_ne_bytes).collect();
    let (selection, mut bytes) =
        (Selection { base: 0, axes: &[Axis::Listed(&listed)], run_bytes: 1 }, vec![0; listed.len()]);
    assert!(array.channel.read(&array.access, selection, 0, Span::of(&mut bytes)).unwrap().0.is_empty());
    assert_eq!(*log.lock().unwrap(), ["ipc", "ipc", "tcp", "ipc"]);
}

#[test]
fn blocking_handshake_of_a_flush_does_not_stall_other_lenders() {
    let (servers, listener) = (lenders(2, 2 * STRIPE), TcpListener::bind((host(), 0)).unwrap());
    let spec = striped(2 * STRIPE, [listener.local_addr().unwrap(), servers[1].address()]);
    let (source, log) = (RegionSource::new(spec, Arc::new(borrower()), options()), Arc::default());
    source.set_upgrade("b", Some(Arc::new(Paced { transport: "rdma", idle_turns: 3, log: Arc::clone(&log) })));
    let mut sink = source.sink();
    sink.write(&[(STRIPE_BYTES, Span::of_const(&[1; 4096]))], soon()).unwrap();
    std::thread::scope(|scope| {
        // The first handshake with "a" times out, which takes as long as an RDMA lane may be silent.
        let accepted = scope.spawn(|| (listener.accept(), source.set_address("a", servers[0].address())));
        sink.write(&[(STRIPE_BYTES - 4096, Span::of_const(&[2; 8192]))], in_a_minute()).unwrap();
        drop(accepted);
    });
    assert!(!log.lock().unwrap().contains(&"stall"));
}
