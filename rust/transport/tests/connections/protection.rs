//! Checksums, and encryption with the certificates that follow from the secret.

use std::sync::atomic::Ordering;

use crate::reading::Attachment;
use crate::tls::{Harm, proxy, proxy_both};
use crate::world::*;
use weft_sys::memory::Span;
use weft_transport::{Identity, Lane, Request, Server, TcpLane, ask, question};
use weft_wire::{CACHE_GRANT_TOPIC, CACHES_GRANTED, CacheHead, CacheOperation, Grant, hello_key};

fn requiring(identity: Identity, is_required: bool) -> Identity {
    identity.encryption().set_required(is_required);
    identity
}

/// With a name of its own, because this process reports damage to peers by their names.
fn lender_named(name: &str, is_required: bool) -> (Server, Identity) {
    let identity = requiring(Identity::new(CLUSTER, SECRET, name, LENDER_LIFE), is_required);
    let server = Server::start(identity.clone(), config(0)).unwrap();
    server.store().reserve("r1", 0, EXTENT_BYTES, 1).unwrap();
    (server, identity)
}

fn contains(seen: &[u8], wanted: &[u8]) -> bool {
    seen.windows(wanted.len()).any(|window| window == wanted)
}

#[test]
fn corrupted_bytes_are_counted_and_sent_again() {
    let content = pattern(300_000, 1);
    for is_encrypted in [false, true] {
        for harm in [Harm::Flip, Harm::Repeat, Harm::Leave] {
            for (there, back) in [(harm, Harm::None), (Harm::None, harm)] {
                let case = format!("{is_encrypted} {there:?} {back:?}");
                let (server, _) = lender_named(&case, is_encrypted);
                let path = proxy_both(server.address(), there, back, 100_001);
                let mut attachment = Attachment::of(requiring(borrower(), is_encrypted), path.address);
                assert!(attachment.exchange(&content, soon()).unwrap() == content, "{case}");
                assert_eq!(
                    path.connections.load(Ordering::SeqCst),
                    3,
                    "{case}: one for the flush, one for reads, one replacement"
                );
                assert_eq!(server.counters().connections_corrupted.load(Ordering::Relaxed), 1, "{case}");
            }
        }
    }
}

#[test]
fn either_side_can_do_without_checksums() {
    let content = pattern(300_000, 2);
    let server = lender();
    let path = proxy(server.address(), Harm::Flip, 100_001);
    assert!(
        Attachment::of(borrower().with_checksums(false), path.address).exchange(&content, soon()).unwrap() != content
    );
    let plain =
        Server::start(Identity::new(CLUSTER, SECRET, "a", LENDER_LIFE).with_checksums(false), config(0)).unwrap();
    plain.store().reserve("r1", 0, EXTENT_BYTES, 1).unwrap();
    assert!(Attachment::at(plain.address()).exchange(&content, soon()).unwrap() == content);
}

#[test]
fn traffic_is_encrypted_once_either_side_requires_it() {
    for (by_lender, by_borrower) in [(true, false), (false, true), (true, true)] {
        let ((server, lender), borrower) = (lender_named("switched", false), borrower());
        let path = proxy(server.address(), Harm::None, 0);
        let mut attachment = Attachment::of(borrower.clone(), path.address);
        attachment.exchange(b"content of before", soon()).unwrap();
        lender.encryption().set_required(by_lender);
        borrower.encryption().set_required(by_borrower);
        if !by_borrower {
            // It learns of the change from the reply to its next request.
            attachment.exchange(b"in between", soon()).unwrap();
        }
        assert_eq!(attachment.exchange(b"content of later", soon()).unwrap(), b"content of later");
        let seen = path.seen.lock().unwrap();
        assert!(contains(&seen, b"content of before") && !contains(&seen, b"content of later"));
    }
}

#[test]
fn another_secret_is_refused() {
    let (server, _) = lender_named("lender", true);
    for is_required in [false, true] {
        let stranger = requiring(Identity::new(CLUSTER, b"another", "stranger", 1), is_required);
        let error = TcpLane::connect(server.address(), "lender", &stranger, &options()).unwrap_err();
        assert!(error.code() == "wrong_secret" && error.to_string().contains("WEFT_SECRET"), "{error}");
    }
}

#[test]
fn lender_with_certificate_files_accepts_no_derived_ones() {
    let server = lender_under_tls();
    let error = TcpLane::connect(server.address(), "lender", &requiring(borrower(), true), &options()).unwrap_err();
    assert!(error.code() == "tls_mismatch" && error.to_string().contains("WEFT_TLS_CA"), "{error}");
}

#[test]
fn caches_take_a_grant_of_their_own() {
    let (server, _) = lender_named("lender", true);
    let identity = Identity::new(CLUSTER, SECRET, "program", 1);
    let mut lane = TcpLane::connect(server.address(), "lender", &identity, &options()).unwrap();
    let mut send = |topic, payload: &[u8]| ask(&mut lane, topic, Span::of_const(payload), 100, soon());
    let count = CacheHead { cache: 7, ..CacheHead::default() }.encode(std::iter::empty());
    let for_caches = Grant { region_id: CACHES_GRANTED.to_owned(), ..plain_grant() };
    assert_eq!(code(send(CACHE_GRANT_TOPIC, &for_caches.mint(&hello_key(SECRET)))), "grant_forged");
    assert_eq!(code(send(CACHE_GRANT_TOPIC, &grant())), "grant_forged");
    assert_eq!(code(send(CacheOperation::Count.topic(), &count)), "grant_forged");
    send(CACHE_GRANT_TOPIC, &mint(&for_caches)).unwrap();
    send(CacheOperation::Count.topic(), &count).unwrap();
}

#[test]
fn probes_of_0_5_get_the_answers_that_it_expects() {
    let (server, _) = lender_named("lender", false);
    let mut lane = TcpLane::connect(server.address(), "lender", &borrower(), &options()).unwrap();
    let (header, payload) = (question(0x5743_4105, 24), [Span::of_const(&[0; 24])]);
    lane.post(Request { header, ranges: &[], payload: &payload }, soon()).unwrap();
    let reply = lane.begin(&[Span::of(&mut [0; 56])], soon()).unwrap();
    assert_eq!((reply.header.tag, reply.bytes()), (3, 56));
    assert_eq!(ask(&mut lane, 0x5745_4e00, Span::of_const(&[]), 100, soon()).unwrap(), b"");
}
