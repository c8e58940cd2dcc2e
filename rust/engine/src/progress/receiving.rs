//! Posts receives, and ends them safely, although a peer may be writing to the buffer at any moment.
//!
//! The buffer is withdrawn before the transfer ends, so that only the caller uses it afterwards. But a local peer copies
//! into the buffer directly, and a local peer that is stopped in the middle of a copy cannot be made to leave. It has
//! [`LEAVE_MAX`] to finish. Then the transfer ends with an error that says so, and the memory stays mapped until the
//! local peer continues or ends.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_sys::memory::Span;
use weft_wire::ControlMessage;

use crate::link::Link;
use crate::progress::posted_receives::POSTED_MAX;
use crate::progress::tag_matching::{Receive, peer_key};
use crate::progress::{Command, Core, Leaving, Occupied};
use crate::transfer_handle::{Status, Transfer};
use crate::{Endpoint, Failure};
use weft_sys::clock;

/// How much longer than its deadline a receive's grant lasts, so that a small difference between clocks does not end a
/// transfer.
const GRANT_SPARE_MS: u64 = 60_000;
/// How long an ended transfer waits for a peer inside its buffer. Copying a large piece takes milliseconds.
const LEAVE_MAX: Duration = Duration::from_millis(100);
/// How long closing the endpoint waits for all such peers.
const CLOSE_MAX: Duration = Duration::from_secs(2);
/// How often to check whether peers have left.
const CHECK_EVERY: Duration = Duration::from_millis(1);
/// How often to check once no caller waits for it.
const CHECK_LATER_EVERY: Duration = Duration::from_millis(250);

impl Endpoint {
    /// Receives the peer's next send with `tag` into `span`. The final status says how many bytes came.
    ///
    /// # Errors
    /// As [`Endpoint::post`].
    pub fn receive(&self, link: &Arc<Link>, tag: u64, span: Span, deadline: Instant) -> Result<Arc<Transfer>, Failure> {
        if span.is_empty() {
            return Err(Failure::argument("a receive buffer needs at least one byte"));
        }
        self.check_reached()?;
        if !self.matching.has_space(&peer_key(link)) {
            let detail = format!("{POSTED_MAX} receives are already posted to it; wait for some before posting more");
            return Err(Failure { temporary: true, ..Failure::new("busy", &link.peer.name, detail) });
        }
        let lasts = deadline.saturating_duration_since(clock::now());
        let expires_at_ms = (self.now_ms)()
            .saturating_add(u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX))
            .saturating_add(GRANT_SPARE_MS);
        let advert = self.memory.serve(self.server.store(), span, true, expires_at_ms)?;
        let transfer = match self.transfer(link, deadline) {
            Ok(transfer) => transfer,
            Err(failure) => {
                self.withdraw(advert.buffer)?;
                return Err(failure);
            }
        };
        self.matching.receive(Receive {
            transfer: Arc::clone(&transfer),
            link: Arc::clone(link),
            tag,
            buffer: advert.buffer,
            length: span.len() as u64,
        });
        let message = ControlMessage::Posted { receive: transfer.id(), tag, advert: advert.encode() };
        self.mailbox.put(Command::Receive(Arc::clone(&transfer), message));
        Ok(transfer)
    }
}

impl Core {
    /// The bytes of a receive have landed: withdraws its buffer, so that no other peer can write to it.
    pub fn landed(&mut self, receive: Receive, length: u64) {
        let status = if length > receive.length {
            let peer = &receive.link.peer.name;
            Status::Failed(Failure::new(
                "bad_frame",
                peer,
                format!("{peer} reports that it sent more than the buffer holds"),
            ))
        } else {
            Status::Done(length)
        };
        self.end_receive(receive, status);
    }

    /// Withdraws a receive's buffer from its peer and ends the receive.
    pub fn end_receive(&mut self, receive: Receive, status: Status) {
        let occupied = Occupied { receive, status: Some(status), until: clock::now() + LEAVE_MAX };
        self.leaving.ending.extend(self.try_end(occupied));
    }

    /// Ends a receive if no peer is inside its buffer, or the peer has used up its time. Returns what must be checked
    /// again.
    fn try_end(&self, mut occupied: Occupied) -> Option<Occupied> {
        let transfer = &occupied.receive.transfer;
        if self.memory.withdraw_within(self.server.store(), occupied.receive.buffer, Duration::ZERO).is_ok() {
            transfer.vacate();
            if let Some(status) = occupied.status {
                transfer.end(status);
            }
            return None;
        }
        if clock::now() >= occupied.until && occupied.status.take().is_some() {
            let peer = &occupied.receive.link.peer.name;
            let detail = format!(
                "{peer} stalled during a copy into this buffer; do not use the buffer until the peer resumes or exits"
            );
            transfer.occupy();
            transfer.end(Status::Failed(Failure { temporary: true, ..Failure::new("busy", peer, detail) }));
        }
        Some(occupied)
    }

    /// Checks again whether peers have left the buffers.
    pub fn check_occupied_buffers(&mut self) {
        for occupied in std::mem::take(&mut self.leaving.ending) {
            let left = self.try_end(occupied);
            self.leaving.ending.extend(left);
        }
        for receive in std::mem::take(&mut self.leaving.spoiled) {
            self.renew(receive);
        }
    }

    /// Repeats [`Core::check_occupied_buffers`] until all peers have left, for at most [`CLOSE_MAX`].
    pub fn wait_for_leaving(&mut self) {
        let until = clock::now() + CLOSE_MAX;
        while !self.leaving.ending.is_empty() && clock::now() < until {
            std::thread::sleep(CHECK_EVERY);
            self.check_occupied_buffers();
        }
    }

    /// Posts a receive again under a new advert, because bytes of another send may still arrive at the old one. The old
    /// one refuses them from now on.
    pub fn renew(&mut self, number: u64) {
        let Some(receive) = self.matching.find_receive(number) else { return };
        let Some(reachable) = self.memory.reachable(receive.buffer) else { return };
        let store = self.server.store();
        if self.memory.withdraw_within(store, receive.buffer, Duration::ZERO).is_err() {
            self.leaving.spoiled.push(number);
            return;
        }
        match self.memory.serve(store, reachable.span, true, reachable.expires_at_ms) {
            Ok(advert) if self.matching.move_receive(number, advert.buffer) => {
                let message = ControlMessage::Posted { receive: number, tag: receive.tag, advert: advert.encode() };
                let deadline = receive.transfer.deadline();
                self.send_messages(&receive.link, vec![message], Some(Arc::clone(&receive.transfer)), None, deadline);
            }
            // The bytes landed meanwhile. The peer does not know of the new advert, so drop it.
            Ok(advert) => drop(self.memory.withdraw_within(store, advert.buffer, Duration::ZERO)),
            Err(failure) => {
                if let Some(receive) = self.matching.take_receive(number, None) {
                    self.end_receive(receive, Status::Failed(failure));
                }
            }
        }
    }
}

impl Leaving {
    /// When to check again; `None` while there is nothing to wait for.
    pub fn next_check(&self) -> Option<Duration> {
        let soon = !self.spoiled.is_empty() || self.ending.iter().any(|occupied| occupied.status.is_some());
        let any = soon || !self.ending.is_empty();
        any.then_some(if soon { CHECK_EVERY } else { CHECK_LATER_EVERY })
    }
}
