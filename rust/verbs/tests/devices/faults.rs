//! Faults of RDMA, on devices that fail on request: the bytes are correct whichever transport carried them, the change
//! is logged, and everything created is destroyed in order.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::asking::{Borrower, header, reading, reading_ranges, region_lane, writing};
use crate::fake::{Fake, Fault};
use crate::world::*;
use proptest::prelude::*;
use weft_sys::memory::{Mapping, Span};
use weft_transport::{
    ArrayError, Axis, Driven, Finished, Forgotten, Outcome, PageState, Pages, Payload, PeerIdentity, Selection, Server,
    Submission,
};
use weft_verbs::ffi::c_structures::*;
use weft_verbs::ffi::{Access, Bounds, CompletionQueue, MemoryRegion, QueuePair, Verb, Work};
use weft_verbs::{EndpointRecord, Lender, Rail, RdmaDialer, VerbsError};
use weft_wire::{Flags, Grant, Header, Kind, Mode, Range, Rights};

/// A lender and a borrower, each with a device of its own.
struct Pair {
    client: Borrower,
    rail: Arc<Rail>,
    lender: Lender,
    server: Arc<Server>,
    near: Fake,
    far: Fake,
}

fn rail(fake: &Fake) -> Arc<Rail> {
    Rail::over(&Fake::library(), Some(&fake.name)).unwrap()
}

fn pair() -> Pair {
    pair_with(Duration::from_secs(30))
}

fn pair_with(lease: Duration) -> Pair {
    pair_of(Fake::plug_in(), Fake::plug_in(), lease)
}

fn pair_of(near: Fake, far: Fake, lease: Duration) -> Pair {
    let server = Arc::new(lender());
    let lender = Lender::start_with(&rail(&far), &server, now_ms, lease).unwrap();
    let rail = rail(&near);
    let client = Borrower::new(&rail, server.address(), Some(lender.record()), grant());
    Pair { client, rail, lender, server, near, far }
}

impl Pair {
    /// Uses `grant`, and waits until the extent has a key.
    fn open(&mut self, grant: Arc<[u8]>) {
        self.client.present(grant);
        self.client.warm();
    }

    fn why(&mut self) -> String {
        self.client.why_tcp().expect("it is still on RDMA")
    }

    /// Closes both ends, and checks how they used their devices.
    fn end(self) {
        let (near, far) = (self.near, self.far);
        drop(self.client);
        drop(self.lender);
        drop((self.rail, self.server));
        for device in [near, far] {
            assert_eq!(device.violations(), Vec::<String>::new());
            assert_eq!(device.alive(), vec![], "something was not destroyed");
        }
    }
}

#[test]
fn rdma_carries_every_size() {
    let mut pair = pair();
    pair.open(grant());
    let before = pair.rail.counters.read_bytes.load(Ordering::Relaxed);
    let mut moved = 0;
    for (seed, length) in [(1, 1), (2, 8), (3, 4095), (4, 4096), (5, 65_536), (6, 262_145), (7, 3 << 20)] {
        let bytes = pattern(length, seed);
        pair.client.write(4096 - seed, &bytes).unwrap();
        assert_eq!(pair.client.read(4096 - seed, length).unwrap(), bytes, "{length} bytes");
        moved += length as u64;
    }
    assert_eq!(pair.rail.counters.read_bytes.load(Ordering::Relaxed) - before, moved);
    assert_eq!(pair.server.counters().list().iter().find(|(name, _)| name == "writes").unwrap().1, 0, "none over TCP");
    pair.end();
}

#[test]
fn infiniband_port_that_requires_a_global_address_gets_one() {
    let (near, far) = (Fake::plug_in_virtual_infiniband(), Fake::plug_in_virtual_infiniband());
    let mut pair = pair_of(near, far, Duration::from_secs(30));
    pair.open(grant());
    assert_eq!(pair.client.why_tcp(), None);
    pair.end();
}

#[test]
fn mixed_requests_get_their_own_replies() {
    let pair = pair();
    let (mut lane, handle) = region_lane(&pair.rail, pair.server.address(), &grant());
    let (pages, new) = (pattern(64 * 4096, 8), pattern(4096, 9));
    call(lane.as_mut(), writing(0, handle, 0, &pages)).unwrap();
    // Reads with a write between them, several ranges, a message that goes over TCP, and a read that TCP refuses.
    let ([mut before, mut after, mut last], mut parts, mut outside) = ([[0; 4096]; 3], [0; 6300], [0; 8]);
    let ranges: Vec<Range> = (1..64).rev().map(|page| Range { offset: page * 4096 + 7, length: 100 }).collect();
    lane.submit(reading(0, handle, 0, &mut before));
    lane.submit(writing(1, handle, 0, &new));
    lane.submit(reading(2, handle, 0, &mut after));
    lane.submit(reading_ranges(3, handle, &ranges, &mut parts));
    lane.submit(Submission::owning(4, Header::new(Kind::Message, 0), Vec::new()));
    lane.submit(reading(5, handle, EXTENT_BYTES, &mut outside));
    lane.submit(reading(6, handle, 4096, &mut last));
    let refusal = |finished: Finished| match finished.outcome {
        Outcome::Done(..) => None,
        Outcome::Refused(refusal) => Some(refusal.code.name()),
    };
    let refusals: Vec<_> = finish_all(lane.as_mut()).unwrap().into_iter().map(refusal).collect();
    assert_eq!(refusals, [None, None, None, None, None, Some("out_of_range"), None]);
    assert!(before == pages[..4096] && after == new[..] && last == pages[4096..8192]);
    for (part, page) in parts.chunks(100).zip((1..64usize).rev()) {
        assert_eq!(part, &pages[page * 4096 + 7..][..100]);
    }
    assert_eq!(pair.rail.counters.fallbacks.load(Ordering::Relaxed), 0);
    drop(lane);
    pair.end();
}

#[test]
fn overlapping_writes_keep_their_order_while_the_key_arrives() {
    const RUN: usize = 700_001;
    let mut pair = pair();
    let (content, axes) = (pattern(48 * RUN, 4), [Axis::Strided { count: 48, stride: 1000 }]);
    let mut model = vec![0; 47 * 1000 + RUN];
    content.chunks(RUN).enumerate().for_each(|(index, run)| model[index * 1000..][..RUN].copy_from_slice(run));
    until(|| {
        let (Array { access, channel }, selection) =
            (&mut pair.client.array, Selection { base: 0, axes: &axes, run_bytes: RUN as u64 });
        channel.write(access, selection, 0, Span::of_const(&content)).unwrap();
        assert!(pair.client.read(0, model.len()).unwrap() == model);
        pair.rail.counters.written_bytes.load(Ordering::Relaxed) > 0
    });
    assert!(pair.server.counters().writes.load(Ordering::Relaxed) > 0, "the first writes had no key");
    pair.end();
}

#[test]
fn writes_over_tcp_and_rdma_do_not_overtake_each_other() {
    let pair = pair();
    let valve = Valve::before(pair.server.address());
    let (mut lane, handle) = region_lane(&pair.rail, valve.address, &grant());
    // A fill always uses TCP.
    let fill = |id| {
        let header = Header { flags: Flags::FILL, tag: u64::MAX, ..header(Kind::Write, handle, 0, 8) };
        Submission::owning(id, header, Vec::new())
    };
    let content = |lane: &mut dyn Driven| {
        let mut back = [0; 8];
        finish_all(lane).unwrap();
        call(lane, reading(0, handle, 0, &mut back)).unwrap();
        back
    };
    valve.hold();
    lane.submit(fill(1));
    lane.submit(writing(2, handle, 0, b"the last"));
    lane.advance(&mut Vec::new()).unwrap();
    valve.release();
    assert_eq!(&content(lane.as_mut()), b"the last");

    // This write never completes, so the fill is never sent.
    pair.near.inject(0, Fault::Silent);
    lane.submit(writing(3, handle, 0, b"not done"));
    lane.submit(fill(4));
    lane.advance(&mut Vec::new()).unwrap();
    assert_eq!(lane.forget(4), Forgotten::Unsent);
    drop(lane);
    pair.end();
}

#[test]
fn failed_request_falls_back_to_tcp() {
    let ends = [
        (IBV_WC_RNR_RETRY_EXC_ERR, "no receive posted"),
        (IBV_WC_RETRY_EXC_ERR, "sent no acknowledgement"),
        (IBV_WC_REM_ACCESS_ERR, "rejected the key"),
        (IBV_WC_WR_FLUSH_ERR, "failed before this request"),
        (IBV_WC_FATAL_ERR, "the device failed"),
        (23, "status 23"),
    ];
    for (status, sentence) in ends {
        for at in [0, 3, 7] {
            for fault in [Fault::Ends(status), Fault::EndsAfter(status)] {
                let mut pair = pair();
                pair.open(grant());
                let old = pattern(2 << 20, 1);
                pair.client.write(0, &old).unwrap();
                pair.near.inject(at, fault);
                assert_eq!(pair.client.read(0, 2 << 20).unwrap(), old, "{fault:?} at {at}");
                assert!(pair.why().contains(sentence), "{}", pair.why());
                assert_eq!(pair.rail.counters.fallbacks.load(Ordering::Relaxed), 1);
                assert_eq!(pair.lender.counts().0, 0, "the session was cut");
                let new = pattern(2 << 20, 2);
                pair.client.write(0, &new).unwrap();
                assert_eq!(pair.client.read(0, 2 << 20).unwrap(), new);
                pair.end();
            }
        }
    }
}

#[test]
fn half_failed_write_is_repeated_over_tcp() {
    for at in [0, 1, 6] {
        let mut pair = pair();
        pair.open(grant());
        pair.near.inject(at, Fault::Ends(IBV_WC_RETRY_EXC_ERR));
        let bytes = pattern(2 << 20, 3);
        pair.client.write(100, &bytes).unwrap();
        assert!(pair.why().contains("sent no acknowledgement"));
        assert_eq!(pair.client.read(100, 2 << 20).unwrap(), bytes);
        pair.end();
    }
}

#[test]
fn refused_work_request_uses_tcp() {
    let mut pair = pair();
    pair.open(grant());
    pair.near.inject(0, Fault::Refused(libc::ENOMEM));
    let bytes = pattern(4096, 3);
    pair.client.write(0, &bytes).unwrap();
    assert!(pair.why().contains("posting work"), "{}", pair.why());
    assert_eq!(pair.client.read(0, 4096).unwrap(), bytes);
    pair.end();
}

#[test]
fn missing_completion_falls_back_to_tcp_in_time() {
    let mut pair = pair();
    pair.open(grant());
    pair.client.write(0, b"in time").unwrap();
    pair.near.inject(0, Fault::Silent);
    let started = Instant::now();
    assert_eq!(pair.client.read(0, 7).unwrap(), b"in time");
    assert!(started.elapsed() < Duration::from_secs(4));
    assert!(pair.why().contains("timed out"));
    pair.end();
}

#[test]
fn lender_whose_rdma_thread_hangs_is_reached_over_tcp() {
    let near = Fake::plug_in();
    let (server, rail) = (lender(), rail(&near));
    let _never_answered = server.open_topic_queue(0x5752_4401..=0x5752_4405);
    let mut client = Borrower::new(&rail, server.address(), None, grant());
    until(|| client.read(0, 8).is_ok());
}

#[test]
fn removed_device_falls_back_to_tcp() {
    for near in [true, false] {
        let mut pair = pair();
        pair.open(grant());
        let bytes = pattern(1 << 20, 5);
        pair.client.write(0, &bytes).unwrap();
        if near {
            pair.near.inject(1, Fault::Removed)
        } else {
            pair.far.remove()
        }
        assert_eq!(pair.client.read(0, 1 << 20).unwrap(), bytes, "near: {near}");
        pair.why();
        if !near {
            // Its keys and sessions are gone, and new connections are told why.
            until(|| pair.lender.counts() == (0, 0));
            let mut other = Borrower::new(&pair.rail, pair.server.address(), None, grant());
            other.read(0, 8).unwrap();
            assert!(other.why_tcp().is_some_and(|why| why.contains("was lost")));
        }
        pair.end();
    }
}

#[test]
fn raised_generation_revokes_keys() {
    let mut pair = pair();
    pair.open(grant());
    pair.client.write(0, b"original").unwrap();
    assert_eq!(pair.lender.counts(), (1, 1));
    assert!(pair.server.store().raise_generation("r1", 2, Duration::from_secs(1)));
    assert_eq!(pair.lender.counts(), (1, 0));
    assert_eq!(pair.client.write(0, b"replaced").unwrap_err().code, "stale_generation");
    let newer = mint(&Grant { generation: 2, ..plain_grant() });
    pair.client.present(newer);
    assert_eq!(pair.client.read(0, 8).unwrap(), b"original");
    pair.end();
}

#[test]
fn released_extent_is_deregistered() {
    let mut pair = pair();
    pair.open(grant());
    pair.server.store().release("r1", 0);
    assert_eq!(pair.lender.counts(), (1, 0));
    assert_eq!(pair.client.read(0, 8).unwrap_err().code, "extent_lost");
    pair.end();
}

#[test]
fn keys_need_valid_grants() {
    let mut pair = pair();
    let short = mint(&Grant { expires_at_ms: now_ms() + 600, ..plain_grant() });
    let (mut lane, handle) = region_lane(&pair.rail, pair.server.address(), &short);
    assert_eq!(pair.lender.counts(), (1, 1));
    let mut read = || call(lane.as_mut(), reading(0, handle, 0, &mut [0; 8]));
    until(|| read().is_err());
    assert_eq!(code(read()), "grant_expired");
    until(|| pair.lender.counts() == (1, 0));
    assert_eq!(code(read()), "grant_expired", "the lane must still be usable");
    drop(lane);
    let reading = mint(&Grant { mode: Mode::Read, rights: Rights::READ, ..plain_grant() });
    pair.open(reading);
    assert_eq!(pair.client.write(0, b"no").unwrap_err().code, "read_only");
    pair.end();
}

#[test]
fn newer_connection_ends_older_session() {
    let mut pair = pair();
    pair.open(grant());
    // Its device goes silent, and nobody confirms the cut. What it sent must not land after writes of the next connection.
    pair.near.inject(0, Fault::Silent);
    let cuts = pair.server.open_topic_queue(0x5752_4404..=0x5752_4404);
    assert!(matches!(stopping(|| true, || pair.client.array.write(0, &[2; 4096])), Err(ArrayError::Stopped)));
    assert!(cuts.take(Duration::from_secs(5)).is_some());
    assert_eq!(pair.lender.counts().0, 1);
    pair.client.write(0, &[3; 4096]).unwrap();
    assert_eq!(pair.client.read(0, 4096).unwrap(), [3; 4096]);
    assert_eq!((pair.rail.counters.upgrades.load(Ordering::Relaxed), pair.lender.counts().0), (2, 1));
    pair.end();
}

#[test]
fn pageable_memory_is_never_pinned() {
    struct Window(Mapping);
    impl Pages for Window {
        fn state(&self, _: u64) -> PageState {
            PageState::Present
        }
        fn span(&self) -> Span {
            self.0.span()
        }
    }
    let mut pair = pair();
    pair.server.store().serve("window", 0, Arc::new(Window(Mapping::anonymous(8192, true).unwrap()))).unwrap();
    let reading =
        mint(&Grant { region_id: "window".to_owned(), mode: Mode::Read, rights: Rights::READ, ..plain_grant() });
    pair.client.present(reading);
    assert_eq!(pair.client.read(0, 8).unwrap(), [0; 8]);
    assert_eq!(pair.lender.counts(), (1, 0));
    assert!(pair.rail.take_log().iter().any(|said| said.contains("stays on TCP")));
    pair.open(grant());
    assert_eq!(pair.client.read(0, 8).unwrap(), [0; 8]);
    pair.end();
}

#[test]
fn server_without_rdma_is_reached_over_tcp() {
    let near = Fake::plug_in();
    let (server, rail) = (lender(), rail(&near));
    let mut client = Borrower::new(&rail, server.address(), None, grant());
    client.write(0, b"by tcp").unwrap();
    assert_eq!(client.read(0, 6).unwrap(), b"by tcp");
    assert!(client.why_tcp().is_some_and(|why| why.contains("has no RDMA")));
    drop((client, rail));
    assert_eq!((near.violations(), near.alive()), (vec![], vec![]));
}

#[test]
fn mismatched_record_uses_tcp() {
    let pair = pair();
    let wrong = EndpointRecord { gid: [3; 16], ..pair.lender.record() };
    let mut client = Borrower::new(&pair.rail, pair.server.address(), Some(wrong), grant());
    client.read(0, 8).unwrap();
    assert!(client.why_tcp().is_some_and(|why| why.contains("endpoint record")));
    drop(client);
    pair.end();
}

#[test]
fn closed_rdma_lender_refuses_messages() {
    let mut pair = pair();
    pair.open(grant());
    let bytes = pattern(1 << 20, 6);
    pair.client.write(0, &bytes).unwrap();
    pair.lender.close();
    assert_eq!(pair.client.read(0, 1 << 20).unwrap(), bytes);
    pair.why();
    pair.end();
}

#[test]
fn idle_lane_reopens_expired_session() {
    let mut pair = pair_with(Duration::from_millis(400));
    pair.open(grant());
    pair.client.write(0, b"before").unwrap();
    until(|| pair.lender.counts().0 == 0);
    assert_eq!(pair.client.read(0, 6).unwrap(), b"before");
    assert_eq!(pair.client.why_tcp(), None);
    assert_eq!(pair.rail.counters.fallbacks.load(Ordering::Relaxed), 0);
    // A lane in use is renewed as it goes.
    let until_then = Instant::now() + Duration::from_millis(900);
    while Instant::now() < until_then {
        pair.client.read(0, 6).unwrap();
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!((pair.lender.counts().0, pair.client.why_tcp()), (1, None));
    assert_eq!(pair.rail.counters.upgrades.load(Ordering::Relaxed), 2);
    pair.end();
}

/// Submits a request, and drives the lane until it has finished.
fn drive(lane: &mut dyn Driven, submission: Submission) -> Result<Outcome, &'static str> {
    let (id, deadline) = (submission.id, soon());
    let mut finished: Vec<Finished> = Vec::new();
    lane.submit(submission);
    loop {
        let moved = lane.advance(&mut finished).map_err(|error| error.code())?;
        if let Some(found) = finished.iter().position(|finished| finished.id == id) {
            return Ok(finished.swap_remove(found).outcome);
        }
        assert!(Instant::now() < deadline, "nothing finished");
        if !moved && let Some((descriptor, interest)) = lane.readiness() {
            weft_sys::readiness::wait_for(descriptor, interest, Duration::from_millis(20)).unwrap();
        }
    }
}

fn submission(id: u64, kind: Kind, handle: u64, offset: u64, payload: Payload, into: Vec<Span>) -> Submission {
    let length = if kind == Kind::Read { into.iter().map(|span| span.len()).sum() } else { payload.len() };
    Submission { id, header: header(kind, handle, offset, length), ranges: Arc::new([]), payload, into: into.into() }
}

/// A non-blocking lane, with the extent opened and a key for it.
fn driven(pair: &Pair, dialer: &RdmaDialer) -> (Box<dyn Driven>, u64) {
    let mut lane = dialer.dial(soon()).unwrap();
    assert_eq!(lane.transport(), "rdma");
    let opening = [&weft_wire::encode_opening(5, 1)[..], &grant()].concat();
    let mut open = submission(1, Kind::Open, 0, 0, Payload::Owned(opening), Vec::new());
    open.header.tag = LENDER_LIFE;
    let Ok(Outcome::Done(answer, _)) = drive(lane.as_mut(), open) else { panic!("it was not opened") };
    let before = pair.near.posted();
    until(|| {
        let mut back = [0; 8];
        let read = submission(2, Kind::Read, answer.handle, 0, Payload::Empty, vec![Span::of(&mut back)]);
        assert!(matches!(drive(lane.as_mut(), read), Ok(Outcome::Done(..))));
        pair.near.posted() > before
    });
    (lane, answer.handle)
}

fn dialer(pair: &Pair) -> RdmaDialer {
    let peer = PeerIdentity { name: "lender".to_owned(), incarnation: LENDER_LIFE };
    let record = Some(pair.lender.record());
    RdmaDialer::new(&pair.rail, pair.server.address(), peer, Arc::new(borrower()), options(), record)
}

#[test]
fn driven_lane_carries_every_size() {
    let pair = pair();
    let dialer = dialer(&pair);
    let (mut lane, handle) = driven(&pair, &dialer);
    for (seed, length) in [(1, 1), (2, 4096), (3, 262_145), (4, 3 << 20)] {
        let bytes = pattern(length, seed);
        let write =
            submission(10, Kind::Write, handle, 77, Payload::Spans(vec![Span::of_const(&bytes)].into()), Vec::new());
        assert!(matches!(drive(lane.as_mut(), write), Ok(Outcome::Done(..))));
        let mut back = vec![0; length];
        let (head, tail) = back.split_at_mut(length / 2);
        let into = vec![Span::of(head), Span::of(tail)];
        let read = submission(11, Kind::Read, handle, 77, Payload::Empty, into);
        assert!(matches!(drive(lane.as_mut(), read), Ok(Outcome::Done(..))));
        assert_eq!(back, bytes, "{length} bytes");
    }
    let mut back = [0; 8];
    let outside = submission(12, Kind::Read, handle, EXTENT_BYTES, Payload::Empty, vec![Span::of(&mut back)]);
    assert!(
        matches!(drive(lane.as_mut(), outside), Ok(Outcome::Refused(refusal)) if refusal.code.name() == "out_of_range")
    );
    assert_eq!(lane.outstanding(), 0);
    drop((lane, dialer));
    until(|| pair.lender.counts().0 == 0);
    pair.end();
}

#[test]
fn session_renewal_keeps_keys() {
    let pair = pair_with(Duration::from_millis(300));
    let dialer = dialer(&pair);
    let (mut lane, handle) = driven(&pair, &dialer);
    let renewed_twice = Instant::now() + Duration::from_millis(700);
    let mut id = 100;
    while Instant::now() < renewed_twice {
        let mut back = [0; 8];
        let read = submission(id, Kind::Read, handle, 0, Payload::Empty, vec![Span::of(&mut back)]);
        assert!(matches!(drive(lane.as_mut(), read), Ok(Outcome::Done(..))));
        assert!(!lane.used_tcp(id), "its key was given and not taken back");
        id += 1;
        std::thread::sleep(Duration::from_millis(5));
    }
    drop((lane, dialer));
    pair.end();
}

#[test]
fn cancelled_rdma_request_leaves_memory_alone() {
    let pair = pair();
    let dialer = dialer(&pair);
    let (mut lane, handle) = driven(&pair, &dialer);
    let mut untouched = vec![7; 3 << 20];
    let into = vec![Span::of(&mut untouched)];
    lane.submit(submission(20, Kind::Read, handle, 0, Payload::Empty, into.clone()));
    assert_eq!(lane.forget(20), Forgotten::Unsent);
    lane.submit(submission(21, Kind::Read, handle, 0, Payload::Empty, into));
    let mut finished = Vec::new();
    lane.advance(&mut finished).unwrap();
    if finished.is_empty() {
        untouched.fill(7);
        assert_eq!(lane.forget(21), Forgotten::Sent);
    }
    assert_eq!(lane.forget(99), Forgotten::Unknown);
    let mut back = [1; 8];
    let read = submission(22, Kind::Read, handle, 0, Payload::Empty, vec![Span::of(&mut back)]);
    assert!(matches!(drive(lane.as_mut(), read), Ok(Outcome::Done(..))));
    assert_eq!(back, [0; 8]);
    if finished.is_empty() {
        assert!(untouched.iter().all(|byte| *byte == 7), "a request that was given up came through");
    }
    drop((lane, dialer));
    pair.end();
}

#[test]
fn driven_lane_breaks_with_its_queue_pair() {
    for fault in [Fault::Ends(IBV_WC_RETRY_EXC_ERR), Fault::Removed, Fault::Refused(libc::ENOMEM)] {
        let pair = pair();
        let dialer = dialer(&pair);
        let (mut lane, handle) = driven(&pair, &dialer);
        pair.near.inject(0, fault);
        let mut back = [0; 4096];
        let read = submission(30, Kind::Read, handle, 0, Payload::Empty, vec![Span::of(&mut back)]);
        assert_eq!(drive(lane.as_mut(), read), Err("disconnected"), "{fault:?}");
        assert_eq!(lane.advance(&mut Vec::new()).unwrap_err().code(), "closed");
        assert_eq!(dialer.dial(soon()).err().unwrap().code(), "unreachable", "not again at once");
        assert!(pair.rail.take_log().iter().any(|said| said.contains("is reached over TCP")));
        until(|| pair.lender.counts().0 == 0);
        drop((lane, dialer));
        pair.end();
    }
}

#[test]
fn only_events_of_the_port_in_use_count() {
    let near = Fake::plug_in();
    let rail = rail(&near);
    let works_after = |kind: u32, port: u8| {
        near.report_port_event(kind, port);
        rail.check().is_ok()
    };
    assert!(works_after(IBV_EVENT_PORT_ERR, 1));
    assert!(!works_after(IBV_EVENT_PORT_ERR, 2));
    assert!(!works_after(IBV_EVENT_PORT_ACTIVE, 1));
    assert!(works_after(IBV_EVENT_PORT_ACTIVE, 2));
}

#[test]
fn queue_pair_states_are_enforced() {
    let near = Fake::plug_in();
    let rail = rail(&near);
    let page = Mapping::anonymous(4096, true).unwrap();
    let span = page.span();
    let memory = MemoryRegion::register(rail.domain(), span, Access::Local, Arc::new(page)).unwrap();
    let completions = CompletionQueue::new(rail.device(), 4).unwrap();
    let bounds = Bounds { work: 4, inline_bytes: 0, answers: true };
    let mut queue_pair = QueuePair::new(rail.domain(), &completions, bounds, 0xab_cdef).unwrap();
    let work = Work { id: 1, verb: Verb::Read { address: 0, key: 0 }, memory: &memory, offset: 0, length: 8 };
    assert!(matches!(queue_pair.post(&work), Err(VerbsError::State(_))), "work before it is connected");
    let side = rail.side(queue_pair.number(), queue_pair.sequence());
    let nowhere = weft_verbs::ffi::Remote { gid: [9; 16], ..side };
    let mut lost = QueuePair::new(rail.domain(), &completions, bounds, 1).unwrap();
    assert!(matches!(lost.connect(&nowhere), Err(VerbsError::Call { .. })), "an address without a device");
    queue_pair.connect(&side).unwrap();
    assert!(matches!(queue_pair.connect(&side), Err(VerbsError::State(_))), "it connects once");
    let outside = Work { offset: 4090, ..work };
    assert!(matches!(queue_pair.post(&outside), Err(VerbsError::Memory(_))), "memory that is not registered");
    queue_pair.fail();
    queue_pair.fail();
    assert!(matches!(queue_pair.post(&work), Err(VerbsError::State(_))), "work after it ended");
    assert_eq!(near.violations(), Vec::<String>::new(), "none of that reached the device");
    drop((queue_pair, lost, memory, completions, rail));
    assert_eq!((near.violations(), near.alive()), (vec![], vec![]));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn random_faults_never_corrupt_memory(
        steps in prop::collection::vec((any::<bool>(), 0u64..3_000_000, 1usize..700_000, any::<u8>()), 1..12),
        faults in prop::collection::vec((0u32..30, 0usize..5), 0..3),
    ) {
        let mut pair = pair();
        pair.open(grant());
        for (at, kind) in faults {
            let all = [
                Fault::Ends(IBV_WC_RETRY_EXC_ERR),
                Fault::EndsAfter(IBV_WC_RNR_RETRY_EXC_ERR),
                Fault::Ends(IBV_WC_REM_ACCESS_ERR),
                Fault::Refused(libc::EIO),
                Fault::Removed,
            ];
            pair.near.inject(at, all[kind]);
        }
        let mut model = vec![0u8; usize::try_from(EXTENT_BYTES).unwrap()];
        for (is_write, offset, length, seed) in steps {
            let at = usize::try_from(offset).unwrap();
            if is_write {
                let bytes = pattern(length, seed.into());
                pair.client.write(offset, &bytes).unwrap();
                model[at..at + length].copy_from_slice(&bytes);
            } else {
                let back = pair.client.read(offset, length).unwrap();
                prop_assert!(back == model[at..at + length]);
            }
        }
        prop_assert!(pair.client.read(0, model.len()).unwrap() == model);
        pair.end();
    }
}
