//! A window whose connections break in the middle of replies.

#[path = "../../transport/tests/world/mod.rs"]
mod world;

use std::io::Read;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use crate::world::*;
use weft_pager::{LOCAL_BYTES_MIN, LocalBudget, Options, Pager, RegionMode};
use weft_paging::stripes_and_bands::{Band, Layout};
use weft_transport::{ExtentLenders, Identity, RegionSource, RegionSpec, Server};

const PAGE: usize = 4096;
const STRIPE_BYTES: u64 = 2 << 20;
/// Twice the least budget.
const STRIPES: u64 = 2 * LOCAL_BYTES_MIN / STRIPE_BYTES;
const PAGES: u64 = STRIPES * STRIPE_BYTES / PAGE as u64;
/// Each connection breaks after about this many bytes of answers, at a different place in a reply.
const LIFE_BYTES: u64 = 1_000_000;

/// Connects clients to `lender`, and breaks each connection after a while.
fn breaking_connections(lender: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for (number, client) in (0..).zip(listener.incoming().flatten()) {
            let Ok(server) = TcpStream::connect(lender) else { return };
            let (mut requests, mut to_server) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut requests, &mut to_server));
            std::thread::spawn(move || {
                let _ = std::io::copy(&mut (&server).take(LIFE_BYTES + number * 12_345 % 200_000), &mut &client);
                let _ = (client.shutdown(Shutdown::Both), server.shutdown(Shutdown::Both));
            });
        }
    });
    address
}

/// Writes every page of a window that is twice its budget, again and again, and compares what is fetched.
#[test]
fn pages_survive_broken_connections() {
    let layout = Layout::new(STRIPE_BYTES, vec![Band { first_stripe: 0, stripes: STRIPES, extents: vec![0] }]).unwrap();
    let server = Server::start(Identity::new(CLUSTER, SECRET, "a", LENDER_LIFE), config(0)).unwrap();
    server.store().reserve("r1", 0, layout.extent_bytes(0).unwrap(), 1).unwrap();
    let source = |address| {
        let extents = vec![ExtentLenders::single("a", LENDER_LIFE)];
        let spec =
            RegionSpec { layout: layout.clone(), extents, addresses: vec![("a".into(), address)], grant: grant() };
        Arc::new(RegionSource::new(spec, Arc::new(borrower()), options()))
    };
    // Compressed, these pages would all stay here, and meet no connection.
    let local = LocalBudget::Bytes(LOCAL_BYTES_MIN);
    let options = Options { threads: 2, local, compresses: false, ..Options::default() };
    let sink = Some(Box::new(source(server.address()).sink()) as Box<_>);
    let breaking = source(breaking_connections(server.address()));
    let bytes = PAGES * PAGE as u64;
    let Some(pager) = weft_sys::skipped_tests::or_skip(Pager::region(
        "r1",
        bytes,
        RegionMode::Exclusive,
        breaking,
        sink,
        &[],
        &options,
    )) else {
        return;
    };
    for round in 0..6u64 {
        for page in 0..PAGES as usize {
            let word = pager.span().part(page * PAGE, 8).unwrap();
            let mut found = [0; 8];
            word.copy_to(&mut found);
            assert_eq!(u64::from_le_bytes(found), round, "page {page}");
            word.copy_from(&(round + 1).to_le_bytes());
        }
    }
}
