//! Extents of a lender on the same host: an endpoint reads them out of a mapping and writes them over TCP. Also what
//! happens when the right to them ends.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::world::{SECRET, advertise, caller, ended, endpoint_keeping_messages, now_ms, part, pattern, soon, until};
use weft_engine::{Direction, Endpoint, Link, Part, Status};
use weft_sys::memory::Span;
use weft_wire::{Advert, ExtentName, Grant, Mode, Rights, grant_key};

const REGION: &str = "r0000000000000001";
const STRIPE: u64 = 2 << 20;
const BYTES: usize = 100_000;

/// A node that lends extents, a client-only endpoint, and the link from the client to the node.
struct World {
    node: Endpoint,
    caller: Endpoint,
    link: Arc<Link>,
}

impl World {
    fn new() -> Self {
        let node = endpoint_keeping_messages("node");
        for index in [0, 1] {
            node.server().store().reserve(REGION, index, STRIPE, 1).unwrap();
        }
        let caller = caller(true);
        let link = caller.connect(node.address(), soon()).unwrap();
        assert_eq!(link.transport(), "ipc");
        Self { node, caller, link }
    }

    fn right(&self, index: u32, generation: u64, mode: Mode, lasts_ms: u64) -> Arc<Advert> {
        let rights = if mode == Mode::Exclusive { Rights::READ_WRITE } else { Rights::READ };
        let grant = Grant {
            cluster_id: *b"a test's cluster",
            region_id: REGION.to_owned(),
            generation,
            mode,
            rights,
            holder: "caller".to_owned(),
            expires_at_ms: now_ms() + lasts_ms,
        };
        let name = ExtentName { region_id: REGION.to_owned(), index };
        let (number, grant) = (u64::from(index) + 10 * generation, grant.mint(&grant_key(SECRET)).into());
        Arc::new(Advert::of_extent(number, name, self.node.identity().incarnation, STRIPE, grant))
    }

    fn extent(&self, index: u32) -> Arc<Advert> {
        self.right(index, 1, Mode::Exclusive, 60_000)
    }

    fn now(&self, direction: Direction, parts: &[Part]) -> Result<u64, &'static str> {
        self.caller.move_now(&self.link, direction, parts, soon()).map_err(|failure| failure.code)
    }

    /// Bytes moved by `ipc` and by `tcp`.
    fn moved(&self) -> (u64, u64) {
        let moved = self.link.moved.list();
        let by = |way: &str| moved.iter().find(|(name, _)| *name == way).map_or(0, |(_, bytes)| *bytes);
        (by("ipc"), by("tcp"))
    }
}

#[test]
fn local_peer_extent_reads_from_memory_and_writes_over_tcp() {
    let world = World::new();
    let right = world.extent(0);
    let mut sent = pattern(BYTES, 7);
    for round in 1..=3 {
        let mut seen = vec![1; BYTES];
        sent.rotate_left(round);
        assert_eq!(world.now(Direction::Write, &[part(&right, 4096, &mut sent)]), Ok(BYTES as u64));
        assert_eq!(world.now(Direction::Read, &[part(&right, 4096, &mut seen)]), Ok(BYTES as u64));
        assert!(seen == sent, "what was acknowledged is what is read");
        assert_eq!(world.moved(), ((BYTES * round) as u64, (BYTES * round) as u64));
    }
    assert_eq!(world.link.transport(), "ipc");
}

#[test]
fn posted_transfers_reach_local_peer_extents() {
    let world = World::new();
    let (one, other) = (world.extent(0), world.extent(1));
    let mut sent = pattern(BYTES, 7);
    let parts = [part(&one, 8192, &mut sent), part(&other, 0, &mut sent)];
    let written = world.caller.post(&world.link, Direction::Write, &parts, soon()).unwrap();
    assert_eq!(ended(&written), Status::Done(2 * BYTES as u64));
    let mut seen = vec![1; 2 * BYTES];
    let (first, second) = seen.split_at_mut(BYTES);
    let parts = [part(&one, 8192, first), part(&other, 0, second)];
    let read = world.caller.post(&world.link, Direction::Read, &parts, soon()).unwrap();
    assert_eq!(ended(&read), Status::Done(2 * BYTES as u64));
    assert!(seen[..BYTES] == sent[..] && seen[BYTES..] == sent[..]);
    // The first and the last byte of both were read before any of them was written.
    assert_eq!(world.moved(), (2 * BYTES as u64 + 4, 2 * BYTES as u64));
}

#[test]
fn local_peer_buffers_and_extents_work_together() {
    let world = World::new();
    let mut memory = pattern(BYTES, 3);
    let (registration, buffer) = advertise(&world.node, &mut memory, true);
    let extent = world.extent(0);
    let mut sent = pattern(BYTES, 9);
    // A lane that could only access buffers is replaced by one that reaches both.
    let mut seen = vec![0; BYTES];
    world.now(Direction::Read, &[part(&buffer, 0, &mut seen)]).unwrap();
    assert!(seen == pattern(BYTES, 3));
    world.now(Direction::Write, &[part(&extent, 0, &mut sent)]).unwrap();
    world.now(Direction::Write, &[part(&buffer, 0, &mut sent)]).unwrap();
    let mut both = vec![0; 2 * BYTES];
    let (first, second) = both.split_at_mut(BYTES);
    world.now(Direction::Read, &[part(&extent, 0, first), part(&buffer, 0, second)]).unwrap();
    assert!(both[..BYTES] == sent[..] && both[BYTES..] == sent[..]);
    assert_eq!(world.moved(), (4 * BYTES as u64, BYTES as u64), "only the extent's write went over TCP");
    world.node.release(registration).unwrap();
}

#[test]
fn unwritten_extent_reads_zeros() {
    let world = World::new();
    let right = world.extent(0);
    let mut seen = vec![1; BYTES];
    world.now(Direction::Read, &[part(&right, STRIPE - BYTES as u64, &mut seen)]).unwrap();
    assert!(seen.iter().all(|byte| *byte == 0));
    assert_eq!(world.now(Direction::Read, &[part(&right, STRIPE - 1, &mut seen[..2])]), Err("out_of_range"));
}

#[test]
fn read_grant_does_not_permit_writing() {
    let world = World::new();
    let right = world.right(0, 1, Mode::Read, 60_000);
    let mut bytes = vec![1; 4096];
    world.now(Direction::Read, &[part(&right, 0, &mut bytes)]).unwrap();
    assert_eq!(world.now(Direction::Write, &[part(&right, 0, &mut bytes)]), Err("read_only"));
    world.now(Direction::Read, &[part(&right, 0, &mut bytes)]).unwrap();
    assert_eq!(bytes, vec![0; 4096], "nothing of it landed");
}

#[test]
fn newer_generation_revokes_mapping() {
    let world = World::new();
    let older = world.extent(0);
    let mut bytes = vec![0; 4096];
    world.now(Direction::Read, &[part(&older, 0, &mut bytes)]).unwrap();
    assert!(world.node.server().store().raise_generation(REGION, 2, Duration::from_secs(1)));
    assert_eq!(world.now(Direction::Read, &[part(&older, 0, &mut bytes)]), Err("stale_generation"));
    let newer = world.right(0, 2, Mode::Exclusive, 60_000);
    world.now(Direction::Read, &[part(&newer, 0, &mut bytes)]).unwrap();
}

#[test]
fn released_extent_is_unmapped() {
    let world = World::new();
    let (gone, kept) = (world.extent(0), world.extent(1));
    let mut bytes = vec![7; 4096];
    for right in [&gone, &kept] {
        world.now(Direction::Write, &[part(right, 0, &mut bytes)]).unwrap();
        world.now(Direction::Read, &[part(right, 0, &mut bytes)]).unwrap();
    }
    world.node.server().store().release(REGION, 0);
    assert_eq!(world.now(Direction::Read, &[part(&gone, 0, &mut bytes)]), Err("extent_lost"));
    world.now(Direction::Read, &[part(&kept, 0, &mut bytes)]).unwrap();
    assert_eq!(bytes, vec![7; 4096]);
    // A new extent with the same name and index is a different one: the old mapping does not return.
    world.node.server().store().reserve(REGION, 0, STRIPE, 1).unwrap();
    let again = world.extent(0);
    world.now(Direction::Read, &[part(&again, 0, &mut bytes)]).unwrap();
    assert_eq!(bytes, vec![0; 4096], "never what the last one held");
}

#[test]
fn expired_grant_revokes_mapping() {
    let world = World::new();
    let right = world.right(0, 1, Mode::Exclusive, 300);
    let mut bytes = vec![0; 4096];
    world.now(Direction::Read, &[part(&right, 0, &mut bytes)]).unwrap();
    until(|| world.now(Direction::Read, &[part(&right, 0, &mut bytes)]).is_err());
    assert_eq!(world.now(Direction::Read, &[part(&right, 0, &mut bytes)]), Err("grant_expired"));
}

#[test]
fn reads_fail_when_local_peer_ends() {
    let world = World::new();
    let right = world.extent(0);
    let mut bytes = vec![0; 4096];
    world.now(Direction::Read, &[part(&right, 0, &mut bytes)]).unwrap();
    world.node.close();
    let until = Instant::now() + Duration::from_secs(5);
    let parts = [Part { advert: Arc::clone(&right), offset: 0, span: Span::of(&mut bytes) }];
    let read = world.caller.move_now(&world.link, Direction::Read, &parts, until);
    assert!(read.is_err() && Instant::now() < until + Duration::from_secs(1));
}
