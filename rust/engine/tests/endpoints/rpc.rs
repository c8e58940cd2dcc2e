//! Requests, extents, and client-only endpoints.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::world::{SECRET, caller, endpoint_keeping_messages, now_ms, part, pattern, soon};
use weft_engine::{Direction, Endpoint, Part};
use weft_sys::memory::Span;
use weft_wire::{Advert, Code, ExtentName, Grant, Mode, Refusal, Rights, grant_key};

const REGION: &str = "r0000000000000001";
const STRIPE: u64 = 2 << 20;

fn extent(node: &Endpoint, index: u32, generation: u64) -> Arc<Advert> {
    let grant = Grant {
        cluster_id: *b"a test's cluster",
        region_id: REGION.to_owned(),
        generation,
        mode: Mode::Exclusive,
        rights: Rights::READ_WRITE,
        holder: "caller".to_owned(),
        expires_at_ms: now_ms() + 60_000,
    };
    let name = ExtentName { region_id: REGION.to_owned(), index };
    let grant = grant.mint(&grant_key(SECRET)).into();
    Arc::new(Advert::of_extent(u64::from(index) + 1, name, node.identity().incarnation, STRIPE, grant))
}

#[test]
fn request_is_answered_by_message_taker() {
    let (node, caller) = (endpoint_keeping_messages("node"), caller(false));
    let link = caller.connect(node.address(), soon()).unwrap();
    std::thread::scope(|threads| {
        threads.spawn(|| {
            for answer in [Ok(b"yes".to_vec()), Err(Refusal::new(Code::Busy, "later"))] {
                let message = node.server().receive_message(Duration::from_secs(5)).expect("a request arrives");
                assert_eq!(
                    (message.sender.as_str(), message.topic, &message.payload[..]),
                    ("caller", 77, &b"well?"[..])
                );
                node.server().answer(message.ticket.expect("an answer is wanted"), answer);
            }
        });
        assert_eq!(link.request(77, b"well?", soon()).unwrap(), b"yes");
        assert_eq!(link.request(77, b"well?", soon()).unwrap_err().code, "busy");
    });
    assert!(link.ping(soon()).unwrap() < Duration::from_secs(1));
}

#[test]
fn endpoint_without_inbox_refuses_requests() {
    let (node, caller) = (crate::world::endpoint("node"), caller(false));
    let link = caller.connect(node.address(), soon()).unwrap();
    assert_eq!(link.request(77, b"well?", soon()).unwrap_err().code, "bad_frame");
}

#[test]
fn unanswered_request_times_out() {
    let (node, caller) = (endpoint_keeping_messages("node"), caller(false));
    let link = caller.connect(node.address(), soon()).unwrap();
    let failure = link.request(77, b"well?", Instant::now() + Duration::from_millis(100)).unwrap_err();
    assert_eq!(failure.code, "timed_out");
    assert!(link.ping(soon()).is_ok());
}

#[test]
fn client_only_endpoint_cannot_advertise() {
    let caller = caller(false);
    let mut memory = vec![0; 4096];
    let registration = caller.memory().register(Span::of(&mut memory)).unwrap();
    let refused = caller.advertise(registration, 0, 4096, true, Duration::from_secs(1)).unwrap_err();
    assert_eq!(refused.code, "bad_argument");
    assert_eq!(caller.address().port(), 0);
}

#[test]
fn client_only_peers_are_not_accepted() {
    let (node, caller) = (endpoint_keeping_messages("node"), caller(false));
    let _link = caller.connect(node.address(), soon()).unwrap();
    assert!(node.accept(Instant::now() + Duration::from_millis(50)).unwrap().is_none());
}

#[test]
fn extents_are_accessible_by_grant() {
    for ipc in [false, true] {
        let (node, caller) = (endpoint_keeping_messages("node"), caller(ipc));
        for index in [0, 3] {
            node.server().store().reserve(REGION, index, STRIPE, 1).unwrap();
        }
        let link = caller.connect(node.address(), soon()).unwrap();
        for index in [0, 3] {
            let right = extent(&node, index, 1);
            let mut sent = pattern(100_000, index.into());
            let mut seen = vec![1; 100_000];
            let (from, into) = (part(&right, 4096, &mut sent), part(&right, 4096, &mut seen));
            caller.move_now(&link, Direction::Write, &[from], soon()).unwrap();
            caller.move_now(&link, Direction::Read, &[into], soon()).unwrap();
            assert!(seen == sent);
        }
    }
}

#[test]
fn stale_extent_grants_are_refused() {
    let (node, caller) = (endpoint_keeping_messages("node"), caller(true));
    node.server().store().reserve(REGION, 0, STRIPE, 7).unwrap();
    let link = caller.connect(node.address(), soon()).unwrap();
    let mut memory = vec![0; 4096];
    let mut read = |right: &Arc<Advert>| -> &'static str {
        let into: Part = part(right, 0, &mut memory);
        caller.move_now(&link, Direction::Read, &[into], soon()).unwrap_err().code
    };
    assert_eq!(read(&extent(&node, 0, 6)), "stale_generation");
    let lost = Advert { incarnation: 1, ..(*extent(&node, 0, 7)).clone() };
    assert_eq!(read(&Arc::new(lost)), "extent_lost");
}
