//! Peers that have connected to an endpoint and were not accepted yet.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex};
use std::time::Instant;

use weft_sys::lock::{MutexExt, wait_until};
use weft_wire::Greeting;

use crate::progress::posted_receives::PeerKey;

/// Most peers that wait to be accepted; beyond that the oldest is dropped, as in a listener's backlog.
const INCOMING_MAX: usize = 1024;

/// A peer that connected here and was not accepted yet.
#[derive(Clone, Debug)]
pub struct Incoming {
    /// The peer.
    pub peer: PeerKey,
    /// How to reach it.
    pub greeting: Greeting,
}

/// The peers that wait, in the order in which they came.
#[derive(Default)]
pub struct AcceptQueue {
    incoming: Mutex<VecDeque<Incoming>>,
    arrived: Condvar,
}

impl AcceptQueue {
    /// Adds a peer.
    pub fn add(&self, peer: Incoming) {
        let mut incoming = self.incoming.lock_unpoisoned();
        if incoming.len() == INCOMING_MAX {
            incoming.pop_front();
        }
        incoming.push_back(peer);
        drop(incoming);
        self.arrived.notify_all();
    }

    /// The first peer that connected and was not accepted yet; waits for one until `until`.
    pub fn next(&self, until: Instant) -> Option<Incoming> {
        wait_until(&self.arrived, self.incoming.lock_unpoisoned(), until, |incoming| !incoming.is_empty()).pop_front()
    }
}
