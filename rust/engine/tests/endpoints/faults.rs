//! Each frame between two endpoints in turn is lost, delayed, cut, truncated, duplicated or damaged. Every transfer
//! must end by its deadline, completed ones must be correct, and afterwards everything must work as before.
//!
//! The network is a proxy that knows frames, so the endpoints send no checksummed records. With
//! records, every such fault but a delay ends the connection; `protection.rs` of the transport tests that.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::world::*;
use weft_engine::{Direction, Endpoint, Link, Status, Transfer};
use weft_sys::memory::Span;
use weft_wire::{HEADER_BYTES, Header, RANGE_BYTES};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Drop,
    Delay,
    Cut,
    Truncate,
    Duplicate,
    Flip,
    /// A flipped bit in the version, which must not be mistaken for a peer that speaks another version.
    FlipVersion,
}

const FAULTS: [Fault; 7] =
    [Fault::Drop, Fault::Delay, Fault::Cut, Fault::Truncate, Fault::Duplicate, Fault::Flip, Fault::FlipVersion];

/// Forwards to `target`, and applies `fault` to frame number `at`, counted over both directions.
fn proxy(target: SocketAddr, fault: Fault, at: usize) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let count = Arc::new(AtomicUsize::new(0));
    let counting = Arc::clone(&count);
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let (Ok(client), Ok(server)) = (client, TcpStream::connect(target)) else { return };
            let _ = (client.set_nodelay(true), server.set_nodelay(true));
            for (from, to) in [(&client, &server), (&server, &client)] {
                let (from, to) = (from.try_clone().expect("a descriptor"), to.try_clone().expect("a descriptor"));
                let count = Arc::clone(&counting);
                std::thread::spawn(move || {
                    let _ = forward(&from, &to, &count, fault, at);
                    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                });
            }
        }
    });
    (address, count)
}

fn forward(
    mut from: &TcpStream,
    mut to: &TcpStream,
    count: &AtomicUsize,
    fault: Fault,
    at: usize,
) -> std::io::Result<()> {
    loop {
        let mut frame = vec![0; HEADER_BYTES];
        from.read_exact(&mut frame)?;
        let header = Header::decode(frame[..].try_into().expect("a head's worth")).expect("endpoints send frames");
        let rest = header.count as usize * RANGE_BYTES + usize::try_from(header.payload_bytes()).expect("bounded");
        frame.resize(HEADER_BYTES + rest, 0);
        from.read_exact(&mut frame[HEADER_BYTES..])?;
        if count.fetch_add(1, Ordering::SeqCst) != at {
            to.write_all(&frame)?;
            continue;
        }
        match fault {
            Fault::Drop => {}
            Fault::Delay => {
                std::thread::sleep(Duration::from_millis(20));
                to.write_all(&frame)?;
            }
            Fault::Cut => return Ok(()),
            Fault::Truncate => {
                to.write_all(&frame[..frame.len() / 2])?;
                return Ok(());
            }
            Fault::Duplicate => {
                to.write_all(&frame)?;
                to.write_all(&frame)?;
            }
            Fault::Flip => {
                frame[at * 7 % HEADER_BYTES] ^= 1 << (at % 8);
                to.write_all(&frame)?;
            }
            Fault::FlipVersion => {
                frame[4] ^= 1 << (at % 8);
                to.write_all(&frame)?;
            }
        }
    }
}

fn shortly() -> Instant {
    Instant::now() + Duration::from_millis(400)
}

/// Whether it succeeded. Its own deadline ends it; the wait is longer because other processes may have the CPUs.
fn done(transfer: &Transfer, what: &str) -> bool {
    let started = Instant::now();
    let status = transfer.wait(started + Duration::from_secs(30));
    assert!(status.is_terminal(), "{what} did not end: {status:?} after {:?}", started.elapsed());
    matches!(status, Status::Done(_))
}

/// Connects. Retries if the fault hit the handshake, including the handshake of an earlier attempt that timed out.
fn meet(other: &Endpoint, address: SocketAddr, case: &str) -> Arc<Link> {
    let tries = [shortly as fn() -> Instant, soon, soon];
    let mut failure = String::new();
    for until in tries {
        match other.connect(address, until()) {
            Ok(link) => return link,
            Err(error) => failure = error.to_string(),
        }
    }
    panic!("{case}: {failure}")
}

/// One run of a pair of endpoints under one fault, over `tcp` or over `tcpx` without a plugin. Returns how many frames
/// passed until the fault was over.
fn life(fault: Fault, at: usize, is_tcpx: bool) -> usize {
    let case = format!("{fault:?} at frame {at}{}", if is_tcpx { ", tcpx" } else { "" });
    let (owner, other) = (endpoint("owner"), endpoint_without_checksums("other"));
    if is_tcpx {
        other.use_net_plugin();
    }
    let mut memory = pattern(300_000, 1);
    let mut model = memory.clone();
    let (registration, advert) = advertise(&owner, &mut memory, true);
    // A second buffer, for vectors. Its second half is never written, because a forged advert is beside it in the
    // vector.
    let mut beside = pattern(40_000, 9);
    let mut beside_model = beside.clone();
    let (beside_registration, beside_advert) = advertise(&owner, &mut beside, true);
    let forged = {
        let mut grant = advert.grant.to_vec();
        *grant.last_mut().expect("a proof") ^= 1;
        Arc::new(weft_wire::Advert { grant: grant.into(), ..(*advert).clone() })
    };
    let (address, count) = proxy(owner.address(), fault, at);
    let link = meet(&other, address, &case);
    // Blocking reads and writes.
    let mut into = vec![0; 100_000];
    if other.move_now(&link, Direction::Read, &[part(&advert, 1000, &mut into)], shortly()).is_ok() {
        assert!(into == model[1000..101_000], "{case}: a read that was waited for brought something else");
    }
    let mut data = pattern(50_000, 2);
    let written = other.move_now(&link, Direction::Write, &[part(&advert, 0, &mut data)], shortly()).is_ok();
    // Posted reads and writes, each on its own range.
    let mut posted = vec![0; 60_000];
    let read = other.post(&link, Direction::Read, &[part(&advert, 200_000, &mut posted)], shortly()).unwrap();
    if done(&read, &case) {
        assert!(posted == model[200_000..260_000], "{case}: a posted read brought something else");
    }
    let mut more = pattern(40_000, 3);
    let write = other.post(&link, Direction::Write, &[part(&advert, 60_000, &mut more)], shortly()).unwrap();
    let posted_write = done(&write, &case);
    // Vectors of two valid adverts, and of a valid and a forged one.
    let (mut here, mut there) = (pattern(10_000, 4), pattern(10_000, 5));
    let vector = [part(&advert, 110_000, &mut here), part(&beside_advert, 5_000, &mut there)];
    let wrong = [part(&beside_advert, 20_000, &mut there), part(&forged, 130_000, &mut here)];
    let _ = other.move_now(&link, Direction::Write, &vector, shortly());
    assert!(other.move_now(&link, Direction::Write, &wrong, shortly()).is_err(), "{case}: a forged advert was taken");
    let vectored = other.post(&link, Direction::Write, &vector, shortly()).unwrap();
    done(&vectored, &case);
    let wrongly = other.post(&link, Direction::Write, &wrong, shortly()).unwrap();
    assert!(!done(&wrongly, &case), "{case}: a forged advert was taken");
    // Notifications: each arrives once or not at all, in order.
    let told: Vec<_> = (0..3u8).map(|word| other.notify(&link, b"n", &[word], shortly()).unwrap()).collect();
    let heard: Vec<bool> = told.iter().map(|word| done(word, &case)).collect();
    let frames = count.load(Ordering::SeqCst);
    // The fault is over: the same writes again, and everything must be correct.
    other
        .move_now(&link, Direction::Write, &[part(&advert, 0, &mut data)], soon())
        .unwrap_or_else(|failure| panic!("{case}: {failure}"));
    let write = other.post(&link, Direction::Write, &[part(&advert, 60_000, &mut more)], soon()).unwrap();
    assert!(matches!(ended(&write), Status::Done(40_000)), "{case}: {:?}", write.poll());
    let vectored = other.post(&link, Direction::Write, &vector, soon()).unwrap();
    assert!(matches!(ended(&vectored), Status::Done(20_000)), "{case}: {:?}", vectored.poll());
    model[110_000..120_000].copy_from_slice(&here);
    beside_model[5_000..15_000].copy_from_slice(&there);
    model[..50_000].copy_from_slice(&data);
    model[60_000..100_000].copy_from_slice(&more);
    let mut whole = vec![0; 300_000];
    other.move_now(&link, Direction::Read, &[part(&advert, 0, &mut whole)], soon()).unwrap();
    assert!(whole == model, "{case}: the memory differs (written {written}, {posted_write})");
    assert!(matches!(ended(&other.notify(&link, b"n", &[9], soon()).unwrap()), Status::Done(1)), "{case}");
    let mut words: Vec<u8> = Vec::new();
    until(|| {
        words.extend(owner.notices(Instant::now()).iter().map(|notice| notice.bytes[0]));
        words.last() == Some(&9)
    });
    assert!(words.is_sorted() && words.windows(2).all(|pair| pair[0] != pair[1]), "{case}: {words:?}");
    for (word, heard) in heard.iter().enumerate() {
        assert!(!heard || words.contains(&u8::try_from(word).unwrap()), "{case}: word {word} was lost: {words:?}");
    }
    // Once a peer can no longer access memory, only its owner uses it.
    owner.release(registration).unwrap_or_else(|failure| panic!("{case}: {failure}"));
    owner.release(beside_registration).unwrap_or_else(|failure| panic!("{case}: {failure}"));
    assert!(memory == model, "{case}: the owner's memory differs");
    assert!(beside == beside_model, "{case}: a vector was written in part, or beside its place");
    frames
}

/// Distributes the cases over some threads, which mostly wait.
fn in_turn<C: Copy + Sync>(cases: &[C], run: impl Fn(C) + Sync) {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..12 {
            scope.spawn(|| {
                while let Some(case) = cases.get(next.fetch_add(1, Ordering::SeqCst)) {
                    run(*case);
                }
            });
        }
    });
}

fn every_fault_at_every_frame(frames: usize) -> Vec<(Fault, usize)> {
    FAULTS.into_iter().flat_map(|fault| (0..frames).map(move |at| (fault, at))).collect()
}

#[test]
fn transfers_survive_any_single_frame_fault() {
    let frames = life(Fault::Delay, usize::MAX, false);
    assert!(frames > 50, "only {frames} frames");
    in_turn(&every_fault_at_every_frame(frames), |(fault, at)| {
        life(fault, at, false);
    });
}

#[test]
fn tcpx_transfers_survive_frame_faults() {
    let frames = life(Fault::Delay, usize::MAX, true);
    // Control messages and headers are covered by the other test. Here every third frame is enough, with each fault at
    // other frames than the next.
    let cases: Vec<_> = every_fault_at_every_frame(frames)
        .into_iter()
        .enumerate()
        .filter(|(index, (_, at))| (index / frames + at).is_multiple_of(3))
        .map(|(_, case)| case)
        .collect();
    in_turn(&cases, |(fault, at)| {
        life(fault, at, true);
    });
}

/// One run of two endpoints that send each other data, with a fault in the frames to the owner. Returns their number.
fn exchange(fault: Fault, at: usize) -> usize {
    let case = format!("{fault:?} at frame {at}");
    let (owner, other) = (endpoint("owner"), endpoint_without_checksums("other"));
    let (address, count) = proxy(owner.address(), fault, at);
    let link = meet(&other, address, &case);
    // If the fault hit the greeting, the greeting was repeated.
    let back = owner.accept(soon()).unwrap().expect("it connected");
    for round in 0..20u8 {
        // The last round comes when the fault is over; each round has a tag of its own, to keep cancelled sends apart.
        let last = round >= 3 && (at == usize::MAX || count.load(Ordering::SeqCst) > at);
        let until = if last { soon } else { shortly };
        let (data, mut buffer) = (vec![round + 1; 30_000], vec![0; 30_000]);
        let (there, mut answer) = (vec![round + 101; 5_000], vec![0; 5_000]);
        let receive = owner.receive(&back, round.into(), Span::of(&mut buffer), soon()).unwrap();
        let send = other.send(&link, round.into(), Span::of_const(&data), until()).unwrap();
        let answered = other.receive(&link, round.into(), Span::of(&mut answer), soon()).unwrap();
        let answering = owner.send(&back, round.into(), Span::of_const(&there), until()).unwrap();
        for (what, sender, receiver, taker, data, buffer) in [
            ("send", &send, &receive, &owner, &data, &buffer),
            ("answer", &answering, &answered, &other, &there, &answer),
        ] {
            let case = format!("{case}, {what} of round {round}");
            let whole = Status::Done(data.len() as u64);
            let sent = done(sender, &case);
            assert!(sent || !last, "{case}: {:?} when the fault had passed", sender.poll());
            if !sent {
                // The bytes may have arrived all the same, and only the message about them was lost.
                taker.cancel(receiver);
            }
            let received = ended(receiver);
            assert!(received == whole || (!sent && received == Status::Cancelled), "{case}: {received:?}");
            if received == whole {
                assert!(buffer == data, "{case}: something else arrived");
            }
        }
        if last {
            return count.load(Ordering::SeqCst);
        }
    }
    panic!("{case}: the fault never came");
}

/// A send whose messages or bytes meet a fault arrives complete at one receive, or its sender gets an error.
#[test]
fn sends_survive_frame_faults() {
    let frames = exchange(Fault::Delay, usize::MAX);
    assert!(frames > 20, "only {frames} frames");
    in_turn(&every_fault_at_every_frame(frames), |(fault, at)| {
        exchange(fault, at);
    });
}
