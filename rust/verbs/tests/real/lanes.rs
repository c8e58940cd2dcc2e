//! A lender as a borrower sees it, whichever transport carries the bytes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_transport::{ArrayError, Outcome};
use weft_wire::{Mode, Range, Rights};

use super::asking::{Borrower, by_rdma, reading, reading_ranges, region_lane};
use super::world::{EXTENT_BYTES, call, finish_all, pattern, stopping};
use super::{Lending, World, grant};

/// A borrower whose extent has a key.
fn borrower(world: &World, lending: &Lending, grant: Arc<[u8]>) -> Borrower {
    let mut borrower = Borrower::new(&world.rail, lending.address, Some(lending.record), grant);
    borrower.warm();
    borrower
}

fn writing() -> Arc<[u8]> {
    grant(1, Mode::Exclusive, Rights::READ_WRITE)
}

pub fn every_size_arrives_whole(world: &World) {
    let mut lending = Lending::start();
    let mut borrower = borrower(world, &lending, writing());
    let before = by_rdma(&world.rail);
    let mut moved = 0;
    for (seed, length) in [(1, 1), (2, 8), (3, 4095), (4, 4096), (5, 65_536), (6, 262_145), (7, 3 << 20)] {
        let bytes = pattern(length, seed);
        borrower.write(4096 - seed, &bytes).unwrap();
        assert_eq!(borrower.read(4096 - seed, length).unwrap(), bytes, "{length} bytes");
        moved += 2 * length as u64;
    }
    assert_eq!(by_rdma(&world.rail) - before, moved, "all of it went by queue pair");
    assert_eq!(borrower.read(EXTENT_BYTES - 1, 2).unwrap_err().code, "out_of_range");
    assert_eq!(borrower.why_tcp(), None, "what the key cannot reach is refused over TCP, and costs nothing else");
    assert_eq!(lending.tell("counts"), (1, 1));
}

pub fn concurrent_reads_are_not_mixed_up(world: &World) {
    let lending = Lending::start();
    let (mut lane, handle) = region_lane(&world.rail, lending.address, &writing());
    let pages = pattern(64 * 4096, 8);
    call(lane.as_mut(), super::asking::writing(0, handle, 0, &pages)).unwrap();
    let (before, mut back, mut parts) = (by_rdma(&world.rail), vec![0; pages.len()], vec![0; 6400]);
    for (page, into) in (0..).zip(back.chunks_mut(4096)) {
        lane.submit(reading(page, handle, page * 4096, into));
    }
    let ranges: Vec<Range> = (0..64).rev().map(|page| Range { offset: page * 4096 + 7, length: 100 }).collect();
    lane.submit(reading_ranges(64, handle, &ranges, &mut parts));
    assert!(finish_all(lane.as_mut()).unwrap().iter().all(|read| matches!(read.outcome, Outcome::Done(..))));
    assert!(back == pages);
    for (part, page) in parts.chunks(100).zip((0..64usize).rev()) {
        assert_eq!(part, &pages[page * 4096 + 7..][..100]);
    }
    assert_eq!(by_rdma(&world.rail) - before, (back.len() + parts.len()) as u64);
}

pub fn a_readers_key_does_not_write(world: &World) {
    let lending = Lending::start();
    let mut borrower = borrower(world, &lending, grant(1, Mode::Read, Rights::READ));
    assert_eq!(borrower.write(0, b"no").unwrap_err().code, "read_only");
    assert_eq!(borrower.read(0, 2).unwrap(), [0, 0]);
    assert_eq!(borrower.why_tcp(), None);
}

pub fn a_key_ends_with_its_generation(world: &World) {
    let mut lending = Lending::start();
    let mut borrower = borrower(world, &lending, writing());
    assert_eq!(lending.tell("counts"), (1, 1));
    assert_eq!(lending.tell("raise 2"), (1, 0), "the key is gone when raising returns");
    assert_eq!(borrower.write(0, b"late").unwrap_err().code, "stale_generation");
    assert!(borrower.why_tcp().is_some(), "a refused key ends the queue pair");
    borrower.present(grant(2, Mode::Exclusive, Rights::READ_WRITE));
    assert_eq!(borrower.read(0, 4).unwrap(), [0; 4]);
    assert_eq!(lending.tell("counts"), (0, 0), "and its session was cut");
}

pub fn a_lender_gives_rdma_up(world: &World) {
    let mut lending = Lending::start();
    let mut borrower = borrower(world, &lending, writing());
    let bytes = pattern(1 << 20, 4);
    borrower.write(0, &bytes).unwrap();
    lending.tell("close-rdma");
    let started = Instant::now();
    assert_eq!(borrower.read(0, 1 << 20).unwrap(), bytes, "over TCP, the same bytes");
    assert!(borrower.why_tcp().is_some());
    println!("    fell back within {} ms", started.elapsed().as_millis());
}

pub fn a_lender_is_killed(world: &World) {
    let lending = Lending::start();
    let mut borrower = borrower(world, &lending, writing());
    let deadline = Instant::now() + Duration::from_secs(5);
    let error = std::thread::scope(|scope| {
        // What is in flight may arrive before the process has ended; a later read notices it in any case.
        let reads = scope.spawn(|| {
            std::iter::from_fn(|| (Instant::now() < deadline).then(|| borrower.read(0, 4 << 20))).find_map(Result::err)
        });
        lending.signal(libc::SIGKILL);
        reads.join().unwrap().expect("reading never failed")
    });
    println!("    ended with: {}", error.detail);
    assert!(Instant::now() < deadline + Duration::from_millis(500), "it ended after its deadline");
    assert!(["disconnected", "unreachable", "timed_out"].contains(&error.code) && error.temporary);
}

pub fn a_lender_is_stopped(world: &World) {
    let lending = Lending::start();
    let mut borrower = borrower(world, &lending, writing());
    lending.stop();
    // Its device still answers, because reads are one-sided. A request over TCP is not answered, and can be stopped.
    assert_eq!(borrower.read(0, 8).unwrap().len(), 8);
    let started = Instant::now();
    let is_late = move || started.elapsed() > Duration::from_millis(700);
    assert!(matches!(stopping(is_late, || borrower.array.read(EXTENT_BYTES, 8)), Err(ArrayError::Stopped)));
    assert!(started.elapsed() < Duration::from_secs(2));
    lending.signal(libc::SIGCONT);
}
