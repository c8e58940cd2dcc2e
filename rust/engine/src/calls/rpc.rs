//! Remote procedure calls: one request message, one answer, sent by a thread that waits.
//!
//! The engine does not interpret requests. It carries them and their answers, and names the sender to the receiver.
//! Requests always use TCP, because faster lanes move only bytes. Each has a lane to itself while it waits, because its
//! answer may take as long as a disk access. What if the connection ends? The sender cannot know whether the request
//! arrived, so the request fails and is never repeated.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_wire::{Header, Kind, MESSAGE_BYTES_MAX};

use crate::Failure;
use crate::calls::caller_lane::{CallerLane, OpenLane, answer_of};
use crate::incoming_messages::TOPIC_GPU;
use crate::link::Link;

/// Pings whose fastest answer gives the round-trip time.
const PINGS: usize = 5;
/// The topic of a message that needs only an answer.
const TOPIC_PING: u64 = 0;
/// More than a jumbo frame, so that TCP sends at least one segment of the largest size.
const PROBE_BYTES: usize = 10_000;

impl Link {
    /// Sends a request to the peer and returns its answer. Sent only once: after an error other than a refusal, the
    /// caller cannot know whether it was handled.
    ///
    /// # Errors
    /// `too_large`, the peer's refusal, or the connection's error.
    pub fn request(self: &Arc<Self>, topic: u64, question: &[u8], deadline: Instant) -> Result<Vec<u8>, Failure> {
        if question.len() as u64 > MESSAGE_BYTES_MAX {
            let detail =
                format!("the message size limit is {MESSAGE_BYTES_MAX} bytes, and this one has {}", question.len());
            return Err(Failure::new("too_large", &self.peer.name, detail));
        }
        let header = weft_transport::question(topic, question.len());
        let (mut caller_lane, borrowed) = self.lane_to_ask(deadline)?;
        let outcome = caller_lane.send_message(header, question.to_vec(), deadline)?;
        self.asked(caller_lane, borrowed);
        answer_of(outcome, &self.peer.name)
    }

    /// The GPU that the peer names; `None` if it names none, or does not tell.
    pub fn peer_gpu(self: &Arc<Self>) -> Option<u16> {
        String::from_utf8(self.request(TOPIC_GPU, &[], self.connect_deadline()).ok()?).ok()?.parse().ok()
    }

    /// Measures a few round trips and returns the fastest.
    ///
    /// # Errors
    /// The connection's error.
    pub fn ping(self: &Arc<Self>, deadline: Instant) -> Result<Duration, Failure> {
        let (mut caller_lane, borrowed) = self.lane_to_ask(deadline)?;
        let header = Header { tag: TOPIC_PING, ..Header::new(Kind::Message, 0) };
        let mut best = Duration::MAX;
        for _ in 0..PINGS {
            let started = clock::now();
            caller_lane.send_message(header, Vec::new(), deadline)?;
            best = best.min(clock::since(started));
        }
        self.asked(caller_lane, borrowed);
        Ok(best)
    }

    /// Checks that full-sized packets arrive. A path with a wrong MTU passes handshakes and pings, and no page.
    ///
    /// # Errors
    /// `timed_out` if they do not, or the connection's error.
    pub fn probe_path(self: &Arc<Self>, deadline: Instant) -> Result<(), Failure> {
        match self.request(TOPIC_PING, &[0; PROBE_BYTES], deadline) {
            Err(failure) if clock::now() >= deadline => {
                Err(Failure { detail: "small packets arrive, but large packets do not".to_owned(), ..failure })
            }
            outcome => outcome.map(drop),
        }
    }

    /// A lane for a request: a kept one, an idle data lane if that is TCP, or a new one. Also returns whether it was
    /// borrowed from the data lanes.
    fn lane_to_ask(self: &Arc<Self>, deadline: Instant) -> Result<(Box<CallerLane>, bool), Failure> {
        if self.is_closed() {
            return Err(Failure::closed(&self.peer.name));
        }
        if let Some(caller_lane) = self.rpc_lanes.take() {
            return Ok((caller_lane, false));
        }
        if let Some(caller_lane) = self.borrow_tcp() {
            return Ok((caller_lane, true));
        }
        let lane = self.await_lane(Self::dial_tcp, deadline).map_err(|error| Failure::of(&error))?;
        Ok((self.caller_lane(Some(OpenLane::new(lane)), self.transport_number()), false))
    }

    fn asked(&self, caller_lane: Box<CallerLane>, borrowed: bool) {
        if self.is_closed() {
            return;
        }
        if borrowed { self.give_back(caller_lane) } else { self.rpc_lanes.keep(caller_lane) }
    }
}
