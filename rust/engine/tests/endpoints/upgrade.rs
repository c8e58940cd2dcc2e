//! Switches a link from TCP to RDMA and back during transfers: each of them arrives complete, and none fails.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::load::{BYTES, CALLERS, carries_more, moved, round, under_load};
use crate::world::fake::Fake;
use crate::world::*;
use weft_engine::{Endpoint, Link};
use weft_verbs::Rail;

fn plug_in(endpoint: &Endpoint) -> (Arc<Rail>, Fake) {
    let device = Fake::plug_in();
    let rail = Rail::over(&Fake::library(), Some(&device.name)).unwrap();
    endpoint.use_rdma(&rail).unwrap();
    (rail, device)
}

/// Two endpoints that connected over TCP and know of no device.
fn met() -> (Endpoint, Endpoint, Arc<Link>) {
    let (owner, other) = (endpoint("owner"), endpoint("other"));
    let link = other.connect_tcp(owner.address(), soon()).unwrap();
    assert_eq!((link.transport(), link.wanted()), ("tcp", "tcp"));
    (owner, other, link)
}

#[test]
fn transfers_survive_transport_changes() {
    let (owner, other, link) = met();
    let mut memory = vec![vec![0u8; BYTES]; CALLERS];
    let adverts: Vec<_> = memory.iter_mut().map(|memory| advertise(&owner, memory, true).1).collect();
    let rounds = under_load(&other, &link, &adverts, |rounds| {
        carries_more(&link, "tcp");
        let (_, far) = plug_in(&owner);
        let (rail, _near) = plug_in(&other);
        other.use_transport(&link, "rdma", None, soon()).unwrap();
        carries_more(&link, "rdma");
        until(|| rail.counters.read_bytes.load(Ordering::Relaxed) > 1 << 20);

        // The owner returns to TCP: its queue pairs end, and its peer learns of it only later.
        assert!(owner.drop_rdma());
        carries_more(&link, "tcp");
        until(|| (link.wanted(), link.transport()) == ("rdma", "tcp"));
        assert!(link.status().last_error.is_some(), "why it is not RDMA is known");
        other.use_transport(&link, "tcp", None, soon()).unwrap();
        assert_eq!((link.wanted(), link.status().last_error), ("tcp", None));
        carries_more(&link, "tcp");
        // The owner keeps nothing of it: no queue pair, no registered memory, not even the device.
        until(|| far.alive().is_empty());

        // RDMA once more, with a device that is then removed.
        let (_, again) = plug_in(&owner);
        other.use_transport(&link, "rdma", None, soon()).unwrap();
        carries_more(&link, "rdma");
        again.remove();
        carries_more(&link, "tcp");
        assert!(owner.rdma_trouble().is_some(), "the owner knows that its device is gone");
        let seen = rounds();
        until(|| rounds() > seen + 8);
        assert_eq!(far.violations(), [""; 0]);
        assert_eq!(again.violations(), [""; 0]);
    });
    assert!(rounds > 8);
}

#[test]
fn later_transfers_use_the_new_transport() {
    let (owner, other, link) = met();
    let mut memory = vec![0u8; BYTES];
    let (_, advert) = advertise(&owner, &mut memory, true);
    round(&other, &link, &advert, 1, false);
    let devices = (plug_in(&owner), plug_in(&other));
    other.use_transport(&link, "rdma", None, soon()).unwrap();
    // A new lane has no key for its first requests. Once it has, nothing uses the earlier connections.
    let mut seed = 2;
    until(|| {
        let (tcp, rdma) = (moved(&link, "tcp"), moved(&link, "rdma"));
        round(&other, &link, &advert, seed, seed % 2 == 0);
        seed += 1;
        moved(&link, "tcp") == tcp && moved(&link, "rdma") == rdma + 2 * BYTES as u64
    });

    // RDMA is dropped while nothing is in flight: its queue pairs end at once, not with the next transfer.
    let pairs = |device: &Fake| device.alive().iter().find(|(kind, _)| *kind == "queue pair").map_or(0, |(_, n)| *n);
    let near = &devices.1.1;
    assert!(pairs(near) > 1);
    other.use_transport(&link, "tcp", None, soon()).unwrap();
    until(|| pairs(near) == 1);
}

#[test]
fn unavailable_transport_leaves_link_unchanged() {
    let (owner, other, link) = met();
    let refused = other.use_transport(&link, "rdma", None, soon()).unwrap_err();
    assert_eq!(refused.code, "not_supported");
    let _near = plug_in(&other);
    // The owner has no device, so it refuses the connection with an explanation.
    other.use_transport(&link, "rdma", None, soon()).unwrap_err();
    assert_eq!((link.wanted(), link.transport()), ("tcp", "tcp"));
    assert!(link.status().last_error.unwrap().contains("RDMA"), "it names what could not be had");
    assert!(other.use_transport(&link, "ipc", None, soon()).is_err(), "the owner does not accept same-host IPC");
    assert_eq!(other.use_transport(&link, "pigeon", None, soon()).unwrap_err().code, "bad_argument");
    let mut memory = vec![0u8; BYTES];
    let (_, advert) = advertise(&owner, &mut memory, true);
    round(&other, &link, &advert, 1, true);
}

#[test]
fn refused_key_ends_rdma_at_once() {
    let (owner, other, link) = met();
    let _devices = (plug_in(&owner), plug_in(&other));
    other.use_transport(&link, "rdma", None, soon()).unwrap();
    let mut memory = vec![0u8; BYTES];
    let (_, advert) = advertise(&owner, &mut memory, true);
    // No key was given out yet, so no request notices that the queue pair has ended. The session would be renewed in
    // ten seconds.
    assert!(owner.drop_rdma());
    let (started, mut seed) = (Instant::now(), 0);
    until(|| {
        round(&other, &link, &advert, seed, false);
        seed += 1;
        link.transport() == "tcp"
    });
    assert!(started.elapsed() < Duration::from_secs(5));
}

#[test]
fn mismatched_rdma_record_is_rejected() {
    let (owner, other, link) = met();
    let devices = (plug_in(&owner), plug_in(&other));
    let mut expected = other.use_rdma(&devices.1.0).unwrap();
    expected.gid[15] ^= 0x55;
    let refused = other.use_transport(&link, "rdma", Some(expected), soon()).unwrap_err();
    assert!(refused.detail.contains("endpoint record"), "{}", refused.detail);
    let published = owner.use_rdma(&devices.0.0).unwrap();
    other.use_transport(&link, "rdma", Some(published), soon()).unwrap();
    assert_eq!(link.transport(), "rdma");
}

#[test]
fn switching_to_tcp_detects_restarted_peer() {
    let (owner, other, link) = met();
    let port = owner.address().port();
    drop(owner);
    let _second = endpoint_at("owner", port);
    assert_eq!(other.use_transport(&link, "tcp", None, soon()).unwrap_err().code, "extent_lost");
}
