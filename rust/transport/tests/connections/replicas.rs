//! Extents with several replicas: writes reach all of them, reads need one.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use weft_page_io::BlockingReader;
use weft_page_io::page_source::{PageSink, PageSource};
use weft_paging::stripes_and_bands::{Band, Layout};
use weft_sys::memory::Span;
use weft_transport::{ExtentLenders, Identity, PageState, RegionSource, RegionSpec, Server};
use weft_wire::Unflushed;

use crate::reading::{reader_of, submit};
use crate::world::*;

const PAGE: usize = 4096;

fn lender_named(name: &str) -> Server {
    let server = Server::start(Identity::new(CLUSTER, SECRET, name, LENDER_LIFE), config(0)).expect("a port is free");
    server.store().reserve("r1", 0, EXTENT_BYTES, 1).expect("memory for the extent");
    server
}

fn spec(replicas: &[(&str, SocketAddr)], copies: &[(&str, SocketAddr)]) -> RegionSpec {
    let bands = vec![Band { first_stripe: 0, stripes: EXTENT_BYTES / (2 << 20), extents: vec![0] }];
    let lenders =
        |list: &[(&str, SocketAddr)]| list.iter().map(|(name, _)| ((*name).to_owned(), LENDER_LIFE)).collect();
    RegionSpec {
        layout: Layout::new(2 << 20, bands).unwrap(),
        extents: vec![ExtentLenders { replicas: lenders(replicas), copies: lenders(copies) }],
        addresses: replicas.iter().chain(copies).map(|(name, address)| ((*name).to_owned(), *address)).collect(),
        grant: grant(),
    }
}

fn source(replicas: &[(&str, SocketAddr)], copies: &[(&str, SocketAddr)]) -> RegionSource {
    RegionSource::new(spec(replicas, copies), Arc::new(borrower()), options())
}

fn write(sink: &mut dyn PageSink, page: u64, byte: u8) {
    sink.write(&[(page * PAGE as u64, Span::of_const(&[byte; PAGE]))], soon()).unwrap();
}

fn read(channel: &mut BlockingReader, page: u64) -> u8 {
    let mut landing = [0u8; PAGE];
    channel.read(page, Span::of(&mut landing), soon()).unwrap();
    landing[0]
}

#[test]
fn every_replica_has_what_was_written() {
    let (a, b) = (lender_named("a"), lender_named("b"));
    let (a, b) = (("a", a.address()), ("b", b.address()));
    write(&mut source(&[a, b], &[]).sink(), 7, 5);
    for one in [a, b] {
        assert_eq!(read(&mut reader_of(&source(&[one], &[])), 7), 5);
    }
}

#[test]
fn reads_go_on_when_a_lender_ends() {
    let (a, b) = (lender_named("a"), lender_named("b"));
    let both = source(&[("a", a.address()), ("b", b.address())], &[]);
    write(&mut both.sink(), 7, 5);
    let mut channel = reader_of(&both);
    assert_eq!((read(&mut channel, 7), &*both.home(7)), (5, "a"));
    drop(a);
    let began = Instant::now();
    assert_eq!((read(&mut channel, 7), &*both.home(7)), (5, "b"));
    assert!(began.elapsed() < Duration::from_secs(2), "within a part of a fault's deadline");
    assert!(both.is_home(7, "a") && both.connect_all(soon()).is_ok(), "one replica is enough");
}

#[test]
fn silent_lender_is_passed_over() {
    // Accepts connections and says nothing.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let b = lender_named("b");
    write(&mut source(&[("b", b.address())], &[]).sink(), 7, 5);
    let both = source(&[("a", silent.local_addr().unwrap()), ("b", b.address())], &[]);
    let mut channel = reader_of(&both);
    let began = Instant::now();
    assert_eq!(read(&mut channel, 7), 5);
    assert!(began.elapsed() < Duration::from_secs(4), "before the deadline of the read");
    assert_eq!((read(&mut channel, 8), &*both.home(8)), (0, "b"));
}

#[test]
fn copies_take_writes_and_become_replicas() {
    let (a, b) = (lender_named("a"), lender_named("b"));
    let (at_a, at_b) = (("a", a.address()), ("b", b.address()));
    let region = source(&[at_a], &[at_b]);
    let (mut sink, mut channel) = (region.sink(), reader_of(&region));
    write(&mut sink, 3, 9);
    assert_eq!((read(&mut channel, 3), &*region.home(3)), (9, "a"));
    region.set_layout(spec(&[at_b], &[]));
    assert!(region.is_settled());
    drop(a);
    assert_eq!((read(&mut channel, 3), &*region.home(3)), (9, "b"));
    write(&mut sink, 3, 10);
    assert_eq!(read(&mut channel, 3), 10);
}

#[test]
fn layout_is_settled_when_older_requests_are_done() {
    let a = lender_named("a");
    let way = Arc::new(SlowWay::default());
    way.held_before.store(u64::MAX, Ordering::Release);
    let region = source(&[("a", way.open(a.address()))], &[]);
    let mut landing = [0u8; PAGE];
    let mut channel = reader_of(&region);
    submit(&mut channel, 0, &mut landing, false);
    assert!(channel.step().is_none());
    region.set_layout(spec(&[("a", a.address())], &[]));
    assert!(!region.is_settled());
    channel.wait().1.unwrap();
    way.held_before.store(0, Ordering::Release);
    assert!(region.is_settled());
}

#[test]
fn copy_of_writes_that_were_not_flushed_is_spoiled() {
    let (a, b) = (lender_named("a"), lender_named("b"));
    b.store().release("r1", 0);
    b.store().reserve_copy("r1", 0, EXTENT_BYTES, 1).unwrap();
    let (at_a, at_b) = (("a", a.address()), ("b", b.address()));
    let region = source(&[at_a], &[]);
    let mut sink = region.sink();
    sink.write_unflushed(&[(0, Span::of_const(&[7; PAGE]))], soon()).unwrap();
    region.set_layout(spec(&[at_a], &[at_b]));
    sink.tell_newcomers(soon()).unwrap();
    // The copy gets the page from the other replica, where the end of the writer takes it back.
    let copy = b.store().find("r1", 0).unwrap();
    copy.fill(0, &[7; PAGE]).unwrap();
    copy.complete();
    for (lowest, provisional, spoiled) in [(1, 1, 0), (2, 1, 1)] {
        for (lender, is_copy) in [(&a, 0), (&b, 1)] {
            assert!(lender.store().raise_generation("r1", lowest, Duration::from_secs(1)));
            let found = (lender.store().provisional().len(), lender.store().spoiled().len());
            assert_eq!(found, (provisional * is_copy, spoiled * is_copy), "from generation {lowest} on");
        }
    }
    copy.answer_writer(Unflushed::Commit, 2, &[]).unwrap();
    assert_eq!(b.store().provisional().len(), 1, "the flush of a later writer made useless content good");
}

#[test]
fn copy_on_a_lender_that_had_the_extent_before_is_spoiled_too() {
    let (a, b) = (lender_named("a"), lender_named("b"));
    let (at_a, at_b) = (("a", a.address()), ("b", b.address()));
    let region = source(&[at_a, at_b], &[]);
    let mut sink = region.sink();
    sink.write_unflushed(&[(0, Span::of_const(&[7; PAGE]))], soon()).unwrap();
    b.store().release("r1", 0);
    b.store().reserve_copy("r1", 0, EXTENT_BYTES, 1).unwrap();
    region.set_layout(spec(&[at_a], &[at_b]));
    sink.tell_newcomers(soon()).unwrap();
    b.store().find("r1", 0).unwrap().complete();
    assert!(b.store().raise_generation("r1", 2, Duration::from_secs(1)));
    assert_eq!(b.store().spoiled().len(), 1);
}

#[test]
fn flush_ends_for_every_replica() {
    let (a, b) = (lender_named("a"), lender_named("b"));
    let region = source(&[("a", a.address()), ("b", b.address())], &[]);
    let mut sink = region.sink();
    write(&mut sink, 3, 1);
    sink.commit(soon()).unwrap();
    write(&mut sink, 3, 2);
    let marks: Vec<u64> = [&a, &b]
        .map(|lender| {
            assert!(lender.store().raise_generation("r1", 2, Duration::from_secs(1)));
            lender.store().torn()[0].2
        })
        .to_vec();
    assert_ne!(marks[0], marks[1]);
}

#[test]
fn commit_that_reaches_one_lender_is_an_interrupted_flush() {
    let (a, b) = (lender_named("a"), lender_named("b"));
    let region = source(&[("a", a.address()), ("b", b.address())], &[]);
    let mut sink = region.sink();
    sink.write_unflushed(&[(0, Span::of_const(&[7; PAGE]))], soon()).unwrap();
    drop(b);
    sink.commit(Instant::now() + Duration::from_millis(300)).unwrap_err();
    assert!(a.store().raise_generation("r1", 2, Duration::from_secs(1)));
    assert_eq!(a.store().torn().len(), 1);
}

#[test]
fn silent_lender_takes_no_time_from_the_others() {
    // Accepts connections and says nothing.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let b = lender_named("b");
    let region = source(&[("a", silent.local_addr().unwrap()), ("b", b.address())], &[]);
    let deadline = Instant::now() + Duration::from_secs(3);
    let errors = region.sink().write_unflushed(&[(0, Span::of_const(&[7; PAGE]))], deadline).unwrap_err();
    assert_eq!(errors.iter().map(|error| &*error.node).collect::<Vec<_>>(), ["a"], "{errors:?}");
}

#[test]
fn copy_takes_writes_once_it_has_memory() {
    let (a, b) = (lender_named("a"), lender_named("b"));
    b.store().release("r1", 0);
    let region = source(&[("a", a.address())], &[("b", b.address())]);
    let mut sink = region.sink();
    sink.write_unflushed(&[(0, Span::of_const(&[7; PAGE]))], soon()).unwrap();
    write(&mut sink, 1, 8);
    let errors = sink.tell_newcomers(soon()).expect_err("the layout must not count as settled yet");
    assert!(errors.is_empty(), "no lender refused anything: {errors:?}");
    b.store().reserve_copy("r1", 0, EXTENT_BYTES, 1).unwrap();
    sink.tell_newcomers(soon()).unwrap();
    sink.write_unflushed(&[(2 * PAGE as u64, Span::of_const(&[9; PAGE]))], soon()).unwrap();
    let copy = b.store().find("r1", 0).unwrap();
    assert_eq!([0, 1, 2].map(|page| copy.page(page)), [PageState::Zero, PageState::Zero, PageState::Present]);
}

/// A way to a lender on which requests can be held up.
#[derive(Default)]
struct SlowWay {
    connections: AtomicU64,
    /// Requests of the connections before this one wait.
    held_before: AtomicU64,
    /// How long each request takes at least.
    delay_ms: AtomicU64,
}

impl SlowWay {
    fn open(self: &Arc<Self>, lender: SocketAddr) -> SocketAddr {
        let (way, listener) = (Arc::clone(self), TcpListener::bind((host(), 0)).unwrap());
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(lender) else { return };
                let (requests, to_server) = (client.try_clone().unwrap(), server.try_clone().unwrap());
                std::thread::spawn(move || std::io::copy(&mut &server, &mut &client));
                let way = Arc::clone(&way);
                std::thread::spawn(move || way.pass_on(&requests, &to_server));
            }
        });
        address
    }

    fn pass_on(&self, mut requests: &TcpStream, mut to_server: &TcpStream) {
        let number = self.connections.fetch_add(1, Ordering::AcqRel);
        let mut buffer = [0; 65536];
        while let Ok(got @ 1..) = requests.read(&mut buffer) {
            while number < self.held_before.load(Ordering::Acquire) {
                std::thread::yield_now();
            }
            std::thread::sleep(Duration::from_millis(self.delay_ms.load(Ordering::Relaxed)));
            let _ = to_server.write_all(&buffer[..got]);
        }
        let _ = to_server.shutdown(Shutdown::Write);
    }
}

#[test]
fn late_write_of_an_earlier_layout_does_not_land() {
    let (a, way) = (lender_named("a"), Arc::new(SlowWay::default()));
    let at_a = ("a", way.open(a.address()));
    let region = source(&[at_a], &[]);
    let mut sink = region.sink();
    write(&mut sink, 0, 1);
    way.held_before.store(u64::MAX, Ordering::Release);
    let late = [(0, Span::of_const(&[2; PAGE]))];
    sink.write(&late, Instant::now() + Duration::from_millis(100)).unwrap_err();
    way.held_before.store(way.connections.load(Ordering::Acquire), Ordering::Release);
    region.set_layout(spec(&[at_a], &[]));
    write(&mut sink, 0, 3);
    way.held_before.store(0, Ordering::Release);
    until(|| a.counters().list().into_iter().any(|(name, count)| name == "connections_closed" && count > 0));
    assert_eq!(read(&mut reader_of(&region), 0), 3);
}

#[test]
fn slow_replica_is_asked_again_if_the_other_has_nothing() {
    let (a, b, way) = (lender_named("a"), lender_named("b"), Arc::new(SlowWay::default()));
    write(&mut source(&[("b", b.address())], &[]).sink(), 7, 5);
    a.store().release("r1", 0);
    way.held_before.store(u64::MAX, Ordering::Release);
    let region = source(&[("a", a.address()), ("b", way.open(b.address()))], &[]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Both have failed once by then.
            until(|| region.take_failing());
            way.held_before.store(0, Ordering::Release);
        });
        assert_eq!(read(&mut reader_of(&region), 7), 5);
    });
}

#[test]
fn lenders_behind_a_slow_path_keep_their_connections() {
    let (a, b, way) = (lender_named("a"), lender_named("b"), Arc::new(SlowWay::default()));
    way.delay_ms.store(60, Ordering::Relaxed);
    let region = source(&[("a", way.open(a.address())), ("b", way.open(b.address()))], &[]);
    let mut channel = reader_of(&region);
    assert!((0..20).all(|page| read(&mut channel, page) == 0));
    assert!(way.connections.load(Ordering::Relaxed) < 15, "a new connection for nearly every page");
}

#[test]
fn one_replica_tells_whether_a_flush_was_interrupted() {
    let (a, b) = (lender_named("a"), lender_named("b"));
    let region = source(&[("a", a.address()), ("b", b.address())], &[]);
    write(&mut region.sink(), 3, 1);
    drop(a);
    assert!(!region.is_torn(soon()).unwrap());
    drop(b);
    region.is_torn(soon()).unwrap_err();
}

#[test]
fn reads_are_counted_for_their_extent() {
    let a = lender_named("a");
    let region = source(&[("a", a.address())], &[]);
    let mut channel = reader_of(&region);
    assert!((0..3).all(|page| read(&mut channel, page) == 0));
    region.set_layout(spec(&[("a", a.address())], &[]));
    assert_eq!(read(&mut channel, 3), 0);
    let (reads, timed, _) = region.heat()[0];
    assert_eq!((reads, timed), (4, 4));
}

#[test]
fn read_waits_for_the_lender_that_has_replaced_the_others() {
    let (a, b, c) = (lender_named("a"), lender_named("b"), lender_named("c"));
    let at_c = ("c", c.address());
    write(&mut source(&[at_c], &[]).sink(), 7, 5);
    let region = source(&[("a", a.address()), ("b", b.address())], &[]);
    let mut channel = reader_of(&region);
    assert_eq!(read(&mut channel, 7), 0);
    drop((a, b));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !region.take_failing() {
                std::thread::yield_now();
            }
            region.set_layout(spec(&[at_c], &[]));
        });
        assert_eq!(read(&mut channel, 7), 5);
    });
    assert!(region.is_settled());
}
