//! Keeps the userfaultfds of processes without an eviction thread open if the pager dies, until the watchdog has killed them.
//!
//! The watchdog (`supervision/watchdog.py`) shares a socket that is connected to itself. A descriptor in its queue stays open.

use std::collections::VecDeque;
use std::os::fd::{BorrowedFd, OwnedFd};

use weft_run_policy::SpaceId;
use weft_sys::local_peer::Connection;

pub struct Watchdog {
    socket: Connection,
    queued: VecDeque<SpaceId>,
}

impl Watchdog {
    pub fn new(socket: OwnedFd) -> Self {
        Self { socket: socket.into(), queued: VecDeque::new() }
    }

    /// Replaces what the queue holds. It has capacity for a few hundred.
    pub fn hold<'a>(&mut self, wanted: impl Iterator<Item = (SpaceId, BorrowedFd<'a>)> + Clone) {
        if !wanted.clone().map(|(id, _)| id).eq(self.queued.iter().copied()) {
            let old_count = self.queued.len();
            self.queued
                .extend(wanted.filter(|(_, uffd)| self.socket.send(&[0], Some(*uffd)).is_ok()).map(|(id, _)| id));
            self.queued.drain(..old_count).for_each(|_| drop(self.socket.receive(&mut [0])));
        }
    }
}
