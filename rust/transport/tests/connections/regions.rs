//! A region over several lenders: reads return what was written, whatever happens to the connections.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use proptest::prelude::*;
use weft_page_io::BlockingReader;
use weft_page_io::page_source::{PageSink, PageSource};
use weft_paging::stripes_and_bands::{Band, Layout};
use weft_sys::memory::Span;
use weft_transport::{
    Driven, ExtentLenders, Identity, RegionSource, RegionSpec, Server, TcpDriven, TcpLane, TransportError, Upgrade,
};
use weft_wire::Grant;

use crate::reading::{reader_of, submit};
use crate::world::*;

const STRIPE: u64 = 2 << 20;
const PAGE: usize = 4096;

/// Three lenders with unequal space: one band over all of them, then one over the last two.
struct World {
    servers: Vec<Server>,
    layout: Layout,
}

const LENDERS: [&str; 3] = ["a", "b", "c"];
const EXTENT_LENDERS: [usize; 5] = [0, 1, 2, 1, 2];
const PAGES: u64 = 7 * STRIPE / PAGE as u64;

impl World {
    fn new() -> Self {
        let layout = Layout::new(
            STRIPE,
            vec![
                Band { first_stripe: 0, stripes: 4, extents: vec![0, 1, 2] },
                Band { first_stripe: 4, stripes: 3, extents: vec![3, 4] },
            ],
        )
        .unwrap();
        let servers: Vec<Server> = LENDERS
            .iter()
            .map(|name| Server::start(Identity::new(CLUSTER, SECRET, *name, LENDER_LIFE), config(0)).unwrap())
            .collect();
        for (index, lender) in (0u32..).zip(EXTENT_LENDERS) {
            servers[lender].store().reserve("r1", index, layout.extent_bytes(index).unwrap(), 1).unwrap();
        }
        Self { servers, layout }
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.servers.iter().map(Server::address).collect()
    }

    fn source_through(&self, addresses: &[SocketAddr]) -> RegionSource {
        let spec = RegionSpec {
            layout: self.layout.clone(),
            extents: EXTENT_LENDERS.iter().map(|lender| ExtentLenders::single(LENDERS[*lender], LENDER_LIFE)).collect(),
            addresses: LENDERS.iter().map(|name| (*name).to_owned()).zip(addresses.iter().copied()).collect(),
            grant: grant(),
        };
        RegionSource::new(spec, Arc::new(borrower()), options())
    }

    fn source(&self) -> RegionSource {
        self.source_through(&self.addresses())
    }
}

/// Reads `count` pages from `page` on, with all their runs in flight.
fn read(source: &RegionSource, channel: &mut BlockingReader, page: u64, count: u64) -> Vec<u8> {
    let mut all = vec![0xEE; usize::try_from(count).unwrap() * PAGE];
    let (mut next, mut rest) = (page, &mut all[..]);
    while !rest.is_empty() {
        let run = (source.run_at(next) as usize).min(rest.len() / PAGE);
        submit(channel, next, rest.split_off_mut(..run * PAGE).unwrap(), false);
        next += run as u64;
    }
    while channel.outstanding() > 0 {
        channel.wait().1.unwrap().fill_zeros();
    }
    all
}

#[derive(Clone, Debug)]
struct Piece {
    page: u64,
    pages: u64,
    seed: u64,
}

fn pieces() -> impl Strategy<Value = Vec<Piece>> {
    let piece = (0..PAGES, 1u64..700, any::<u64>()).prop_map(|(page, pages, seed)| Piece {
        page,
        pages: pages.min(PAGES - page),
        seed,
    });
    prop::collection::vec(piece, 1..8)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn reads_return_written_pages(pieces in pieces(), from in 0..PAGES, count in 1u64..900) {
        let world = World::new();
        let source = world.source();
        let mut sink = source.sink();
        let mut model = vec![0u8; usize::try_from(PAGES).unwrap() * PAGE];
        let contents: Vec<Vec<u8>> =
            pieces.iter().map(|piece| pattern(usize::try_from(piece.pages).unwrap() * PAGE, piece.seed)).collect();
        for (piece, content) in pieces.iter().zip(&contents) {
            sink.write(&[(piece.page * PAGE as u64, Span::of_const(content))], soon()).unwrap();
            model[usize::try_from(piece.page).unwrap() * PAGE..][..content.len()].copy_from_slice(content);
        }
        let mut channel = reader_of(&source);
        let count = count.min(PAGES - from);
        let back = read(&source, &mut channel, from, count);
        prop_assert!(back == model[usize::try_from(from).unwrap() * PAGE..][..back.len()]);
    }
}

/// Forwards to `to`, and cuts each of the first `cuts` connections after a number of bytes that grows each time.
fn cutting(to: SocketAddr, cuts: usize, after: u64) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let done = Arc::new(AtomicUsize::new(0));
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(to) else { return };
            let nth = done.fetch_add(1, Ordering::SeqCst);
            let limit = if nth < cuts { after * (nth as u64 + 1) } else { u64::MAX };
            let (mut up_from, mut up_to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            std::thread::spawn(move || {
                let _ = std::io::copy(&mut up_from, &mut up_to);
                let _ = up_to.shutdown(std::net::Shutdown::Both);
            });
            std::thread::spawn(move || {
                let mut limited = std::io::Read::take(&server, limit);
                let _ = std::io::copy(&mut limited, &mut (&client));
                let _ = client.shutdown(std::net::Shutdown::Both);
                let _ = server.shutdown(std::net::Shutdown::Both);
            });
        }
    });
    address
}

#[test]
fn reads_survive_cut_connections() {
    let world = World::new();
    let content = pattern(usize::try_from(PAGES).unwrap() * PAGE, 9);
    world.source().sink().write(&[(0, Span::of_const(&content))], soon()).unwrap();
    for after in [700, 5_000, 70_000, 300_000] {
        let addresses: Vec<SocketAddr> =
            world.addresses().into_iter().map(|address| cutting(address, 2, after)).collect();
        let source = world.source_through(&addresses);
        let mut channel = reader_of(&source);
        assert!(read(&source, &mut channel, 0, PAGES) == content, "cut after {after} bytes");
    }
}

#[test]
fn writes_survive_cut_connections() {
    let world = World::new();
    let content = pattern(usize::try_from(PAGES).unwrap() * PAGE, 11);
    let addresses: Vec<SocketAddr> = world.addresses().into_iter().map(|address| cutting(address, 2, 300)).collect();
    world.source_through(&addresses).sink().write(&[(0, Span::of_const(&content))], soon()).unwrap();
    let source = world.source();
    let mut channel = reader_of(&source);
    assert!(read(&source, &mut channel, 0, PAGES) == content);
}

#[test]
fn lost_extent_does_not_affect_others() {
    let world = World::new();
    let content = pattern(usize::try_from(PAGES).unwrap() * PAGE, 12);
    world.source().sink().write(&[(0, Span::of_const(&content))], soon()).unwrap();
    world.servers[2].store().release("r1", 2);
    let source = world.source();
    let mut channel = reader_of(&source);
    let stripe_pages = STRIPE / PAGE as u64;
    assert!(read(&source, &mut channel, 0, stripe_pages) == content[..usize::try_from(STRIPE).unwrap()]);
    // Stripe 2 was in the lost extent; its lender still serves extent 4, in the second band.
    let mut landing = vec![0u8; PAGE];
    let failed = channel.read(2 * stripe_pages, Span::of(&mut landing), soon()).unwrap_err();
    assert_eq!((failed.node.as_str(), failed.code, failed.temporary), ("c", "extent_lost", false));
    let page = 5 * stripe_pages;
    assert!(read(&source, &mut channel, page, 64) == content[usize::try_from(page).unwrap() * PAGE..][..64 * PAGE]);
}

#[test]
fn address_change_does_not_mix_answers() {
    let world = World::new();
    let content = pattern(usize::try_from(PAGES).unwrap() * PAGE, 21);
    world.source().sink().write(&[(0, Span::of_const(&content))], soon()).unwrap();
    let direct = world.addresses();
    let detours: Vec<SocketAddr> = direct.iter().map(|address| cutting(*address, 0, 0)).collect();
    let source = world.source();
    let mut channel = reader_of(&source);
    let stripe_pages = STRIPE / PAGE as u64;
    for turn in 0..20u64 {
        let first = turn * 37 % (stripe_pages - 8);
        let mut landing = vec![0u8; 5 * PAGE];
        let (earlier, last) = landing.split_at_mut(4 * PAGE);
        (first..).zip(earlier.chunks_mut(PAGE)).for_each(|(page, into)| submit(&mut channel, page, into, false));
        // Sends them.
        channel.waker().wake();
        channel.step().into_iter().for_each(|(_, result)| drop(result.unwrap()));
        let addresses = if turn % 2 == 0 { &detours } else { &direct };
        for (name, address) in LENDERS.iter().zip(addresses) {
            source.set_address(name, *address);
        }
        submit(&mut channel, first + 4, last, false);
        while channel.outstanding() > 0 {
            channel.wait().1.unwrap();
        }
        assert!(landing == content[usize::try_from(first).unwrap() * PAGE..][..5 * PAGE], "turn {turn}");
    }
}

#[test]
fn flush_survives_address_change() {
    let world = World::new();
    let direct = world.addresses();
    let detours: Vec<SocketAddr> = direct.iter().map(|address| cutting(*address, 0, 0)).collect();
    let source = world.source();
    std::thread::scope(|scope| {
        let flushing = scope.spawn(|| {
            let mut sink = source.sink();
            for seed in 0..10 {
                let content = pattern(usize::try_from(PAGES).unwrap() * PAGE, seed);
                sink.write(&[(0, Span::of_const(&content))], soon()).unwrap();
                let plain = world.source();
                let mut channel = reader_of(&plain);
                assert!(read(&plain, &mut channel, 0, PAGES) == content, "flush {seed}");
            }
        });
        for turn in 0.. {
            if flushing.is_finished() {
                break;
            }
            let addresses = if turn % 2 == 0 { &detours } else { &direct };
            for (name, address) in LENDERS.iter().zip(addresses) {
                source.set_address(name, *address);
            }
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
    });
}

#[test]
fn short_outage_loses_nothing() {
    let world = World::new();
    let content = pattern(PAGE, 5);
    world.source().sink().write(&[(0, Span::of_const(&content))], soon()).unwrap();
    // At first there is no listener at this lender's address; the lender moves there while the read is being retried.
    let mut addresses = world.addresses();
    addresses[0] = nowhere();
    let source = world.source_through(&addresses);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(std::time::Duration::from_millis(500));
            source.set_address(LENDERS[0], world.addresses()[0]);
        });
        let mut channel = reader_of(&source);
        assert!(read(&source, &mut channel, 0, 1) == content);
    });
}

/// An upgrade that changes nothing, and counts how often it was called.
#[derive(Default)]
struct Counting(AtomicUsize);

impl Upgrade for Counting {
    fn drive(&self, lane: TcpLane, _: Instant) -> Result<Box<dyn Driven>, TransportError> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(Box::new(TcpDriven::over(lane)))
    }
}

#[test]
fn upgrade_change_reconnects_only_its_lender() {
    let world = World::new();
    let source = world.source();
    let [one, other] = [(); 2].map(|()| Arc::new(Counting::default()));
    let asked = |upgrade: &Counting| upgrade.0.load(Ordering::Relaxed);
    source.set_upgrade(LENDERS[0], Some(Arc::clone(&one) as _));
    source.set_upgrade("unknown", Some(Arc::clone(&other) as _));
    let mut channel = reader_of(&source);
    let all = PAGES;
    read(&source, &mut channel, 0, all);
    assert_eq!((asked(&one), asked(&other)), (1, 0), "each lender has a way of its own");
    source.set_upgrade(LENDERS[0], Some(Arc::clone(&other) as _));
    assert_eq!(read(&source, &mut channel, 0, all).len() as u64, 7 * STRIPE);
    read(&source, &mut channel, 0, all);
    assert_eq!((asked(&one), asked(&other)), (1, 1), "turned once");
    source.set_upgrade(LENDERS[0], None);
    read(&source, &mut channel, 0, all);
    assert_eq!((asked(&one), asked(&other)), (1, 1));
}

#[test]
fn connect_all_reports_refusals_early() {
    let world = World::new();
    world.source().connect_all(soon()).expect("all is well");

    let late = world.source();
    late.renew(&mint(&Grant { expires_at_ms: 1, ..plain_grant() }));
    assert_eq!(late.connect_all(soon()).expect_err("its clock or its lender's is wrong").code, "grant_expired");

    world.servers[2].store().release("r1", 4);
    let lost = world.source().connect_all(soon()).expect_err("one extent is gone");
    assert_eq!((lost.code, lost.node.as_str()), ("extent_lost", "c"));
}

/// An upgrade that completes only while the handshakes with all lenders are under way.
#[derive(Default)]
struct Rendezvous(AtomicUsize);

impl Upgrade for Rendezvous {
    fn drive(&self, lane: TcpLane, deadline: Instant) -> Result<Box<dyn Driven>, TransportError> {
        self.0.fetch_add(1, Ordering::SeqCst);
        while self.0.load(Ordering::SeqCst) < LENDERS.len() {
            assert!(Instant::now() < deadline, "the other handshakes wait for this one");
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        Ok(Box::new(TcpDriven::over(lane)))
    }
}

#[test]
fn connect_all_shakes_hands_with_all_lenders_at_once() {
    let world = World::new();
    let (source, rendezvous) = (world.source(), Arc::new(Rendezvous::default()));
    LENDERS.iter().for_each(|name| source.set_upgrade(name, Some(Arc::clone(&rendezvous) as _)));
    source.connect_all(soon()).expect("all is well");
    assert_eq!(rendezvous.0.load(Ordering::SeqCst), LENDERS.len());
}

/// How many connections are made for one read of readahead from each of so many lenders.
fn connections_of_readahead(count: u32) -> usize {
    let band = Band { first_stripe: 0, stripes: count.into(), extents: (0..count).collect() };
    let (mut extents, mut addresses, mut servers) = (Vec::new(), Vec::new(), Vec::new());
    for index in 0..count {
        let name = format!("lender{index}");
        let server = Server::start(Identity::new(CLUSTER, SECRET, name.as_str(), LENDER_LIFE), config(0)).unwrap();
        server.store().reserve("r1", index, STRIPE, 1).unwrap();
        extents.push(ExtentLenders::single(&name, LENDER_LIFE));
        addresses.push((name, server.address()));
        servers.push(server);
    }
    let layout = Layout::new(STRIPE, vec![band]).unwrap();
    let spec = RegionSpec { layout, extents, addresses: addresses.clone(), grant: grant() };
    let (source, made) = (RegionSource::new(spec, Arc::new(borrower()), options()), Arc::new(Counting::default()));
    addresses.iter().for_each(|(name, _)| source.set_upgrade(name, Some(Arc::clone(&made) as _)));
    source.connect_all(soon()).unwrap();
    let (mut channel, mut landing) = (reader_of(&source), vec![0u8; count as usize * 16 * PAGE]);
    for (stripe, into) in (0..).zip(landing.chunks_mut(16 * PAGE)) {
        submit(&mut channel, stripe * STRIPE / PAGE as u64, into, true);
    }
    while channel.outstanding() > 0 {
        channel.wait().1.unwrap();
    }
    // A handshake that is still under way holds a reference.
    drop((channel, source));
    let deadline = soon();
    while Arc::strong_count(&made) > 1 {
        assert!(Instant::now() < deadline, "a handshake does not end");
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    made.0.load(Ordering::SeqCst)
}

#[test]
fn readahead_gets_a_second_connection_unless_its_window_is_short() {
    assert_eq!([2, 8].map(connections_of_readahead), [4, 8]);
}

#[test]
fn read_waits_for_renewal_of_expired_grant() {
    // A program that was stopped for longer than its lease touches a page before another thread has renewed the grant.
    let world = World::new();
    let (source, refused) = (world.source(), Arc::new(Counting::default()));
    source.set_upgrade(LENDERS[0], Some(Arc::clone(&refused) as _));
    source.renew(&mint(&Grant { expires_at_ms: 1, ..plain_grant() }));
    let mut channel = reader_of(&source);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Each refusal leads to another connection.
            let ends_at = soon();
            while refused.0.load(Ordering::Relaxed) < 3 && Instant::now() < ends_at {
                std::thread::yield_now();
            }
            source.renew(&grant());
        });
        assert_eq!(read(&source, &mut channel, 0, 8).len(), 8 * PAGE);
    });
}

fn counter(server: &Server, name: &str) -> u64 {
    server.counters().list().into_iter().find(|(known, _)| *known == name).unwrap().1
}

#[test]
fn single_pages_of_one_lender_share_a_request() {
    let world = World::new();
    let content = pattern(64 * PAGE, 3);
    let source = world.source();
    source.sink().write(&[(0, Span::of_const(&content[..32 * PAGE]))], soon()).unwrap();
    let (mut channel, mut landing) = (reader_of(&source), vec![0xEE; 64 * PAGE]);
    // Written and unwritten pages in turns.
    let page_of = |index: usize| index / 2 + index % 2 * 32;
    landing
        .chunks_mut(PAGE)
        .enumerate()
        .for_each(|(index, into)| submit(&mut channel, page_of(index) as u64, into, false));
    (0..64).for_each(|_| channel.wait().1.unwrap().fill_zeros());
    for (index, found) in landing.chunks(PAGE).enumerate() {
        assert!(
            found == if index % 2 == 0 { &content[page_of(index) * PAGE..][..PAGE] } else { &[0; PAGE] },
            "{index}"
        );
    }
    assert_eq!(counter(&world.servers[0], "reads"), 4);
}

#[test]
fn unresponsive_lender_delays_only_its_own_reads() {
    let world = World::new();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut addresses = world.addresses();
    addresses[0] = silent.local_addr().unwrap();
    let (source, other) = (world.source_through(&addresses), STRIPE / PAGE as u64);
    let mut landings = [[0u8; PAGE]; 3];
    let mut channel = reader_of(&source);
    let [needed, optional, healthy] = &mut landings;
    submit(&mut channel, 0, needed, false);
    submit(&mut channel, 1, optional, true);
    submit(&mut channel, other, healthy, false);
    // The optional read frees its buffer long before its deadline, and the needed one keeps waiting.
    let mut ended = [channel.wait(), channel.wait()].map(|(page, result)| (page, result.is_ok()));
    ended.sort_unstable();
    assert_eq!(ended, [(1, false), (other, true)]);
    source.set_address(LENDERS[0], world.addresses()[0]);
    assert!(matches!(channel.wait(), (0, Ok(_))));
}
