//! Every wait ends: with peers that stop, die, restart, or never existed.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use crate::reading::Attachment;
use crate::world::*;
use weft_transport::{Identity, Request, Server, question};
use weft_wire::Range;

#[test]
fn refused_connection_fails_at_once() {
    let started = Instant::now();
    assert_eq!(code(peer(nowhere()).ensure_lane(soon()).map(drop)), "unreachable");
    assert!(started.elapsed() < Duration::from_secs(2));
}

#[test]
fn silent_peer_times_out() {
    let without_listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let started = Instant::now();
    let deadline = started + Duration::from_millis(300);
    assert_eq!(code(peer(without_listener.local_addr().unwrap()).ensure_lane(deadline).map(drop)), "timed_out");
    assert!(started.elapsed() < Duration::from_secs(1));
}

#[test]
fn other_protocol_is_detected() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let other = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let _ = stream.read(&mut [0; 256]);
        let _ = stream.write_all(&[b'x'; 256]);
        let _ = stream.read(&mut [0; 256]);
    });
    assert_eq!(code(peer(address).ensure_lane(soon()).map(drop)), "bad_frame");
    other.join().unwrap();
}

#[test]
fn channel_survives_server_restart() {
    let server = lender();
    let port = server.address().port();
    let mut array = Array::at(server.address());
    array.read(0, 4096).unwrap();
    drop(server);
    let _again = lender_at(port, LENDER_LIFE);
    assert_eq!(array.read(0, 4096).unwrap(), [0; 4096]);
}

#[test]
fn restarted_lender_reports_lost_extents() {
    let server = lender();
    let port = server.address().port();
    let mut array = Array::at(server.address());
    array.write(0, &[7; 4096]).unwrap();
    drop(server);
    let _again = lender_at(port, LENDER_LIFE + 1);
    assert_eq!(cause(array.read(0, 4096)).code, "extent_lost");
}

#[test]
fn retries_to_dead_lender_are_bounded() {
    let server = lender();
    let mut attachment = Attachment::at(server.address());
    attachment.write(&[7; 4096], soon()).unwrap();
    drop(server);
    let started = Instant::now();
    assert_eq!(attachment.write(&[7; 4096], soon()).unwrap_err().code, "unreachable");
    assert!(started.elapsed() < Duration::from_secs(1));
}

#[test]
fn interrupted_write_tears_no_page() {
    for (cut_at, has_checksums) in
        [1, 4095, 4096, 5000, 100_000, 999_999].into_iter().flat_map(|at| [(at, false), (at, true)])
    {
        let server = lender();
        let mut steady = peer(server.address());
        let opened = steady.open(&grant(), 0, LENDER_LIFE, soon()).unwrap();
        let (old, new) = (vec![1u8; 1 << 20], vec![2u8; 1 << 20]);
        let whole = Range { offset: 0, length: 1 << 20 };
        steady.write(opened, whole, &old, soon()).unwrap();
        // A proxy passes on the handshake and the head of the write, and cuts the connection after so many bytes of
        // payload.
        let mut cut = peer_as(borrower().with_checksums(has_checksums), cutting_middleman(server.address(), cut_at));
        let through = cut.open(&grant(), 0, LENDER_LIFE, soon()).unwrap();
        let deadline = Instant::now() + Duration::from_millis(500);
        cut.write(through, whole, &new, deadline).unwrap_err();
        until(|| {
            let closed = server.counters().list().into_iter().find(|(name, _)| name == "connections_closed");
            closed.is_some_and(|(_, count)| count >= 1)
        });
        let mut back = vec![0u8; 1 << 20];
        steady.read(opened, whole, &mut back, soon()).unwrap();
        let pages: Vec<u8> = back
            .chunks(4096)
            .map(|page| {
                assert!(page.iter().all(|byte| *byte == page[0]), "a page is torn when cut after {cut_at} bytes");
                page[0]
            })
            .collect();
        assert!(pages.iter().all(|byte| *byte == 1 || *byte == 2));
        assert_eq!(pages.last(), Some(&1), "the cut came before the end");
    }
}

/// Forwards everything until `payload` bytes have followed the first large frame's head, then cuts both sides.
fn cutting_middleman(to: SocketAddr, payload: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let (mut client, _) = listener.accept().unwrap();
        let mut server = std::net::TcpStream::connect(to).unwrap();
        let (mut answers, mut back) = (server.try_clone().unwrap(), client.try_clone().unwrap());
        std::thread::spawn(move || std::io::copy(&mut answers, &mut back));
        let mut left: Option<usize> = None;
        let mut buffer = vec![0u8; 65536];
        while let Ok(got) = client.read(&mut buffer) {
            if got == 0 {
                break;
            }
            // The head of the write starts the first read that holds a frame of kind 4, after the head of a record.
            let is_write = |at: &usize| got >= at + 64 && buffer[*at..].starts_with(b"WEFT") && buffer[at + 5] == 4;
            if let Some(at) =
                [0, weft_wire::ChecksummedHead::BYTES].into_iter().find(is_write).filter(|_| left.is_none())
            {
                left = Some(at + 64 + payload);
            }
            let pass = left.map_or(got, |left| left.min(got));
            if server.write_all(&buffer[..pass]).is_err() {
                break;
            }
            if let Some(left) = &mut left {
                *left -= pass;
                if *left == 0 {
                    break;
                }
            }
        }
        let _ = server.shutdown(std::net::Shutdown::Both);
        let _ = client.shutdown(std::net::Shutdown::Both);
    });
    address
}

#[test]
fn fenced_writes_do_not_land() {
    let server = lender();
    let whole = Range { offset: 0, length: 1 << 20 };
    let mut writers: Vec<_> = (0..3).map(|_| peer(server.address())).collect();
    let opened: Vec<_> =
        writers.iter_mut().map(|writer| writer.open(&grant(), 0, LENDER_LIFE, soon()).unwrap()).collect();
    std::thread::scope(|scope| {
        for (writer, opened) in writers.iter_mut().zip(opened) {
            scope.spawn(move || {
                let bytes = vec![1u8; 1 << 20];
                let refused = loop {
                    if let Err(error) = writer.write(opened, whole, &bytes, soon()) {
                        break error;
                    }
                };
                assert_eq!(refused.code(), "stale_generation");
            });
        }
        until(|| server.counters().list().iter().any(|(name, count)| name == "writes" && *count > 20));
        assert!(server.store().raise_generation("r1", 2, Duration::from_secs(2)));
        let extent = server.store().find("r1", 0).unwrap();
        extent.part(whole).unwrap().copy_from(&vec![2u8; 1 << 20]);
        // The scope ends when every older writer was refused; none of them may have changed the extent since.
    });
    let mut now = vec![0u8; 1 << 20];
    server.store().find("r1", 0).unwrap().part(whole).unwrap().copy_to(&mut now);
    assert!(now.iter().all(|byte| *byte == 2));
}

#[test]
fn racing_servers_get_different_ports() {
    let mut config = config(0);
    let first = nowhere().port();
    config.ports = first..=first.saturating_add(20);
    let servers: Vec<Server> = std::thread::scope(|scope| {
        let starting: Vec<_> = (0..4)
            .map(|life| {
                let config = config.clone();
                scope.spawn(move || Server::start(Identity::new(CLUSTER, SECRET, "lender", life), config).unwrap())
            })
            .collect();
        starting.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let mut ports: Vec<u16> = servers.iter().map(|server| server.address().port()).collect();
    ports.sort_unstable();
    ports.dedup();
    assert_eq!(ports.len(), 4);
    for server in &servers {
        peer(server.address()).ensure_lane(soon()).map(drop).unwrap();
    }
}

#[test]
fn server_starts_no_more_loops_than_its_limit() {
    for (limit, expected) in [(1, [0; 5]), (3, [0, 1, 2, 0, 1])] {
        let identity = Identity::new(CLUSTER, SECRET, "lender", 1).with_threads_max(NonZeroUsize::new(limit));
        let server = Server::start(identity, config(0)).unwrap();
        let mut peers = [(); 5].map(|()| peer(server.address()));
        let loops = peers.each_mut().map(|peer| {
            let request = Request { header: question(7, 0), ranges: &[], payload: &[] };
            peer.ensure_lane(soon()).unwrap().post(request, soon()).unwrap();
            server.receive_message(Duration::from_secs(5)).unwrap().ticket.unwrap().event_loop
        });
        assert_eq!(loops, expected);
    }
}
