//! A connection to a lender on this host for a driver that never blocks: reads are copies out of mapped extents.

use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;

use weft_sys::clock;
use weft_sys::readiness::Interest;
use weft_transport::{
    Driven, Finished, Forgotten, Outcome, Payload, PeerIdentity, Submission, TcpDriven, TransportError,
};
use weft_wire::{Header, Kind};

use crate::ipc::mapped_extents::{ANSWER_MAX, MappedExtents};

/// Mapped extents, beside the TCP connection that carries everything else. The `advance` that completes an open waits for
/// the lender to hand over the extent.
pub(super) struct MappedLane {
    tcp: TcpDriven,
    extents: MappedExtents,
    /// Unanswered opens, by id.
    opening: BTreeMap<u64, (Header, Vec<u8>)>,
    /// Reads that were copied when they were submitted.
    copied: Vec<Finished>,
}

impl MappedLane {
    pub fn new(tcp: TcpDriven, extents: MappedExtents) -> Self {
        Self { tcp, extents, opening: BTreeMap::new(), copied: Vec::new() }
    }
}

impl Driven for MappedLane {
    fn submit(&mut self, submission: Submission) {
        let Submission { id, header, ranges, payload, into } = &submission;
        if let Some(reply) = self.extents.read_now(*header, ranges, into) {
            return self.copied.push(Finished { id: *id, outcome: Outcome::Done(reply, Vec::new()) });
        }
        if let (Kind::Open, Payload::Owned(opening)) = (header.kind, payload) {
            self.opening.insert(*id, (*header, opening.clone()));
        }
        self.tcp.submit(submission);
    }

    fn advance(&mut self, finished: &mut Vec<Finished>) -> Result<bool, TransportError> {
        let has_copied = !self.copied.is_empty();
        finished.append(&mut self.copied);
        if has_copied && self.tcp.outstanding() == 0 {
            return Ok(true);
        }
        let before = finished.len();
        let moved = self.tcp.advance(finished)?;
        for Finished { id, outcome } in &finished[before..] {
            if let (Some((header, opening)), Outcome::Done(reply, _)) = (self.opening.remove(id), outcome) {
                self.extents.map(reply.handle, &header, &opening, clock::now() + ANSWER_MAX);
            }
        }
        Ok(moved || has_copied)
    }

    fn forget(&mut self, id: u64) -> Forgotten {
        self.copied.retain(|finished| finished.id != id);
        self.opening.remove(&id);
        self.tcp.forget(id)
    }

    fn outstanding(&self) -> usize {
        self.copied.len() + self.tcp.outstanding()
    }

    fn readiness(&self) -> Option<(BorrowedFd<'_>, Interest)> {
        self.tcp.readiness()
    }

    fn is_drained(&self) -> bool {
        self.copied.is_empty() && self.tcp.is_drained()
    }

    fn transport(&self) -> &'static str {
        "ipc"
    }

    fn peer(&self) -> &PeerIdentity {
        self.tcp.peer()
    }

    fn close(&mut self) {
        self.tcp.close();
    }
}
