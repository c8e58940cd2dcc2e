//! Starts transfers: reads, writes, sends and notifications, each of which ends by its deadline. `receiving` has the
//! receives.
//!
//! Calls are checked here and passed on. Only `move_now` and `finish_now`, which do their own work, and `incoming_notifications`
//! block.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use weft_sys::clock;
use weft_sys::memory::Span;
use weft_transport::SLEEP_SLICE;
use weft_wire::{ControlMessage, NOTICE_PART_BYTES_MAX, check_notification};

use crate::calls::blocking_transfers::StartedCall;
use crate::incoming_notifications::Notice;
use crate::link::Link;
use crate::link::work_queue::PIECE_BYTES_MAX;
use crate::piece::{Direction, Part, cut, inquire};
use crate::progress::tag_matching::Send;
use crate::progress::{Command, TRANSFERS_MAX};
use crate::range_checks::check;
use crate::transfer_handle::{Status, Transfer};
use crate::{Endpoint, Failure};

/// Most adverts that a blocking call opens on its lane at once; local peers allow fewer than any other peer.
const ADVERTS_AT_ONCE_MAX: usize = 2048;

impl Endpoint {
    /// Moves bytes on the calling thread, and returns when they have moved.
    ///
    /// # Errors
    /// Invalid parts, the peer's refusal, or the connection's failure.
    pub fn move_now(
        &self,
        link: &Arc<Link>,
        direction: Direction,
        parts: &[Part],
        deadline: Instant,
    ) -> Result<u64, Failure> {
        self.check_here()?;
        let bytes = check(direction, parts)?;
        let has_too_many = parts.len() > ADVERTS_AT_ONCE_MAX && adverts(parts) > ADVERTS_AT_ONCE_MAX;
        if has_too_many || parts.iter().any(|part| weft_cuda::holds(part.span)) {
            // One lane cannot open that many adverts. The engine's thread replaces a lane that is full, and also stages
            // GPU memory.
            return self.move_posted(link, direction, parts, deadline);
        }
        let first = &parts[0];
        link.move_now(direction, parts, deadline).map_err(|failure| failure.within(&first.advert, first.offset))?;
        Ok(bytes)
    }

    /// The part of [`Endpoint::move_now`] that never blocks, for a single part. The caller can then release a lock
    /// before it calls [`Endpoint::finish_now`], which it must always do.
    ///
    /// # Errors
    /// The part is invalid.
    pub fn begin_now(&self, link: &Link, direction: Direction, part: &Part) -> Result<Option<StartedCall>, Failure> {
        self.check_here()?;
        check(direction, std::slice::from_ref(part))?;
        if weft_cuda::holds(part.span) {
            return Ok(None);
        }
        Ok(link.begin(direction, part))
    }

    /// The part of [`Endpoint::move_now`] that blocks.
    ///
    /// # Errors
    /// The peer's refusal, or the connection's failure.
    pub fn finish_now(
        &self,
        link: &Arc<Link>,
        direction: Direction,
        part: &Part,
        begun: Option<StartedCall>,
        deadline: Instant,
    ) -> Result<u64, Failure> {
        if weft_cuda::holds(part.span) {
            return self.move_posted(link, direction, std::slice::from_ref(part), deadline);
        }
        let finished = link.finish(direction, part, begun, deadline);
        finished.map_err(|failure| failure.within(&part.advert, part.offset))?;
        Ok(part.span.len() as u64)
    }

    fn move_posted(
        &self,
        link: &Arc<Link>,
        direction: Direction,
        parts: &[Part],
        deadline: Instant,
    ) -> Result<u64, Failure> {
        let transfer = self.post(link, direction, parts, deadline)?;
        loop {
            match transfer.wait(clock::now() + SLEEP_SLICE) {
                Status::Done(bytes) => return Ok(bytes),
                Status::Failed(failure) => return Err(failure),
                Status::Cancelled => return Err(Failure::closed(&link.peer.name)),
                Status::Queued | Status::InFlight if (self.interrupted)() => self.cancel(&transfer),
                Status::Queued | Status::InFlight => {}
            }
        }
    }

    /// Moves bytes in the background. The memory must stay unchanged and mapped until the transfer has ended.
    ///
    /// # Errors
    /// Invalid parts; `busy` if too many transfers are in progress. Nothing is queued then.
    pub fn post(
        &self,
        link: &Arc<Link>,
        direction: Direction,
        parts: &[Part],
        deadline: Instant,
    ) -> Result<Arc<Transfer>, Failure> {
        check(direction, parts)?;
        let pieces = cut(parts, PIECE_BYTES_MAX);
        let inquiry = inquire(direction, &pieces)?;
        link.reach(parts);
        let transfer = self.transfer(link, deadline)?;
        self.mailbox.put(Command::Move {
            transfer: Arc::clone(&transfer),
            link: Arc::clone(link),
            direction,
            pieces,
            inquiry,
        });
        Ok(transfer)
    }

    /// Sends `span` to the next receive with `tag` that the peer posts.
    ///
    /// # Errors
    /// As [`Endpoint::post`].
    pub fn send(&self, link: &Arc<Link>, tag: u64, span: Span, deadline: Instant) -> Result<Arc<Transfer>, Failure> {
        if span.is_empty() {
            return Err(Failure::argument("a send needs at least one byte; an empty one is a notification"));
        }
        let transfer = self.transfer(link, deadline)?;
        self.mailbox.put(Command::Await(Arc::clone(&transfer), Arc::clone(link)));
        let send = Send { transfer: Arc::clone(&transfer), link: Arc::clone(link), span, tag };
        self.matching.send(send).into_iter().for_each(|action| self.mailbox.put(Command::Act(action)));
        Ok(transfer)
    }

    /// Notifies the peer. The transfer is done once the peer has the notification, which arrives after every write that
    /// was done before this call.
    ///
    /// # Errors
    /// `too_large`, and as [`Endpoint::post`].
    pub fn notify(
        &self,
        link: &Arc<Link>,
        name: &[u8],
        bytes: &[u8],
        deadline: Instant,
    ) -> Result<Arc<Transfer>, Failure> {
        check_notification(name, bytes).map_err(|detail| Failure::new("too_large", &link.peer.name, detail))?;
        let transfer = self.transfer(link, deadline)?;
        let total = bytes.len() as u64;
        let chunks: Vec<&[u8]> =
            if bytes.is_empty() { vec![bytes] } else { bytes.chunks(NOTICE_PART_BYTES_MAX).collect() };
        let parts = u32::try_from(chunks.len()).expect("a handful of parts");
        let messages = (0u32..)
            .zip(chunks)
            .map(|(part, chunk)| ControlMessage::Notice {
                part,
                parts,
                total,
                name: name.to_vec(),
                bytes: chunk.to_vec(),
            })
            .collect();
        self.mailbox.put(Command::SendMessages {
            link: Arc::clone(link),
            messages,
            transfer: Some(Arc::clone(&transfer)),
            ends: Some(total),
            deadline,
        });
        Ok(transfer)
    }

    /// Takes the notifications that have arrived; waits until `until` if there are none.
    pub fn notices(&self, until: Instant) -> Vec<Notice> {
        if !self.process.is_this() {
            return Vec::new();
        }
        self.notices.take(until)
    }

    /// Cancels a transfer: it ends as cancelled once its memory is free, unless it ends otherwise first.
    pub fn cancel(&self, transfer: &Transfer) {
        if !transfer.has_ended() && self.process.is_this() {
            self.mailbox.put(Command::Cancel(transfer.id()));
        }
    }

    pub(crate) fn transfer(&self, link: &Link, deadline: Instant) -> Result<Arc<Transfer>, Failure> {
        self.check_open()?;
        if link.is_closed() {
            return Err(Failure::closed(&link.peer.name));
        }
        if self.under_way.load(Ordering::Relaxed) >= TRANSFERS_MAX {
            let detail = format!("{TRANSFERS_MAX} transfers are in flight; wait for some before posting more");
            return Err(Failure { temporary: true, ..Failure::new("busy", &link.peer.name, detail) });
        }
        Ok(Transfer::new(self.transfer_next.fetch_add(1, Ordering::Relaxed), deadline, &self.under_way))
    }
}

/// How many different adverts the parts use.
fn adverts(parts: &[Part]) -> usize {
    parts.iter().map(|part| part.advert.buffer).collect::<HashSet<_>>().len()
}
