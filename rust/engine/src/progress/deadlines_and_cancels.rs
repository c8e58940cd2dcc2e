//! Ends work early: passed deadlines, cancelled transfers, closed links.

use std::collections::VecDeque;
use std::sync::Arc;

use weft_transport::{Forgotten, TransportError};
use weft_wire::{ControlMessage, Refusal};

use crate::Failure;
use crate::link::Link;
use crate::link::work_queue::{CONTROL_LANE, OutgoingMessage, Pending, Slot};
use crate::piece::Direction;
use crate::progress::tag_matching::Gap;
use crate::progress::{After, Core};
use crate::transfer_handle::{Status, Transfer};

/// A transfer whose control messages were removed from the queue.
struct RemovedMessages {
    /// The peer they were for.
    peer: String,
    transfer: Arc<Transfer>,
    /// The peer's last refusal of them, if there was one.
    refusal: Option<Refusal>,
}

impl Core {
    /// Ends a transfer in progress. `doing` says what the transfer was doing when its deadline passed; `None` means
    /// that the caller cancelled it.
    pub fn give_up(&mut self, id: u64, doing: Option<&str>) {
        let status = |peer: &str, doing: Option<&str>| match doing {
            Some(doing) => Status::Failed(Failure::timed_out(peer, doing)),
            None => Status::Cancelled,
        };
        if let Some(job) = self.jobs.get(&id) {
            let peer = self.links.get(&job.link).map_or("", |state| &state.link.peer.name);
            self.fail(id, status(peer, doing));
            return;
        }
        if self.end_kept(id, &status("the GPU", doing)) {
            return;
        }
        if let Some((send, actions)) = self.matching.take_waiting(id) {
            let queued = send.transfer.poll() == Status::Queued;
            let doing = doing.map(|doing| if queued { "waiting for a receive to be posted" } else { doing });
            send.transfer.end(status(&send.link.peer.name, doing));
            self.carry_out(actions);
            return;
        }
        if let Some(receive) = self.matching.take_receive(id, None) {
            let link = Arc::clone(&receive.link);
            self.remove_messages(id, doing.is_some());
            self.end_receive(receive, status(&link.peer.name, doing.and(Some("waiting for something to be sent"))));
            let deadline = link.connect_deadline();
            self.send_messages(&link, vec![ControlMessage::Withdrawn { receive: id }], None, None, deadline);
            return;
        }
        for RemovedMessages { peer, transfer, refusal } in self.remove_messages(id, doing.is_some()) {
            transfer.end(match (doing, refusal) {
                (Some(_), Some(refusal)) => Status::Failed(Failure::not_taken(&peer, &refusal)),
                _ => status(&peer, doing.and(Some("receiving a message"))),
            });
        }
    }

    /// Removes a transfer's control messages from the queue.
    fn remove_messages(&mut self, id: u64, timed_out: bool) -> Vec<RemovedMessages> {
        let mut found = Vec::new();
        let (mut torn, mut gaps) = (Vec::new(), Vec::new());
        for (number, state) in &mut self.links {
            let is_its =
                |outgoing: &OutgoingMessage| outgoing.transfer.as_ref().is_some_and(|transfer| transfer.id() == id);
            if !state.messages.iter().any(is_its) {
                continue;
            }
            if state.messages.front().is_some_and(is_its)
                && let Some(sending) = state.sending.take()
                && let Some(connected) = state.connected(CONTROL_LANE)
            {
                connected.pending.remove(&sending);
                if connected.lane.driven.forget(sending) == Forgotten::Torn || timed_out {
                    torn.push(*number);
                }
            } else if state.sending.is_some() && timed_out {
                // The peer has not answered the previous message all this time, and may be gone without this side
                // noticing.
                torn.push(*number);
            }
            let (its, others): (VecDeque<OutgoingMessage>, VecDeque<OutgoingMessage>) =
                state.messages.drain(..).partition(is_its);
            state.messages = others;
            let peer = state.link.peer.name.clone();
            let mut its = its.into_iter();
            if let Some(first) = its.next() {
                // A receive is ended by the thread that takes it out of the table. If it is no longer there, its bytes
                // have arrived.
                let receives = matches!(first.message, ControlMessage::Posted { .. });
                if let ControlMessage::Notice { part, parts, .. } = first.message
                    && parts > 1
                    && (part > 0 || first.sequence.is_some())
                {
                    // The peer has reserved space for the other parts.
                    let deadline = state.link.connect_deadline();
                    state.messages.push_back(OutgoingMessage::without_transfer(ControlMessage::Unfinished, deadline));
                }
                let refusal = first.refusal;
                found.extend(first.transfer.filter(|_| !receives).map(|transfer| RemovedMessages {
                    peer,
                    transfer,
                    refusal,
                }));
                // If the message was already sent, the peer may or may not have received it.
                let gap = if first.sequence.is_some() { Gap::Both } else { Gap::Send { touched: None } };
                gaps.extend(first.line.map(|line_key| (line_key, gap)));
            }
        }
        for number in torn {
            self.break_lane(number, CONTROL_LANE, "cancelling a control message");
        }
        for (line_key, gap) in gaps {
            self.carry_out(self.matching.undo_pair(&line_key, id, gap));
        }
        found
    }

    /// Ends a job early. The caller may use its memory again once the transfer has ended.
    pub fn fail(&mut self, id: u64, status: Status) {
        let Some(job) = self.jobs.remove(&id) else { return };
        self.forget_copies(id);
        // Their buffers are reused only after torn lanes are closed.
        let mut abandoned = Vec::new();
        let status = match (status, &job.begins) {
            (Status::Failed(failure), Some((advert, offset))) => Status::Failed(failure.within(advert, *offset)),
            (status, _) => status,
        };
        let timed_out = matches!(&status, Status::Failed(failure) if failure.code == "timed_out");
        let mut torn = Vec::new();
        if let Some(state) = self.links.get_mut(&job.link) {
            state.queue.retain(|entry| entry.job != id);
            for (index, slot) in state.slots.iter_mut().enumerate() {
                let Slot::Connected(connected) = slot else { continue };
                let mut waits = false;
                for parked in connected.parked.values_mut() {
                    let before = parked.len();
                    parked.retain(|entry| {
                        if entry.job == id {
                            connected.bytes -= entry.piece.length;
                        }
                        entry.job != id
                    });
                    connected.pieces -= before - parked.len();
                    waits |= before > parked.len();
                }
                let its: Vec<u64> = connected
                    .pending
                    .iter()
                    .filter(|(_, pending)| matches!(pending, Pending::Piece(entry) if entry.job == id))
                    .map(|(submission, _)| *submission)
                    .collect();
                for submission in its {
                    if let Some(Pending::Piece(entry)) = connected.pending.remove(&submission) {
                        connected.pieces -= 1;
                        connected.bytes -= entry.piece.length;
                        let forgotten = connected.lane.driven.forget(submission);
                        if entry.direction == Direction::Write && forgotten != Forgotten::Unsent {
                            // Bytes in flight may still land, but not after newer ones.
                            state.link.fence();
                        }
                        waits |= forgotten == Forgotten::Sent;
                        if forgotten == Forgotten::Torn {
                            torn.push(index);
                        }
                        abandoned.extend(entry.staged);
                    }
                }
                if waits && timed_out {
                    // Its answer is overdue and may never come, and everything behind it waits.
                    torn.push(index);
                }
            }
            self.busy.insert(job.link);
        }
        for slot in torn {
            self.break_lane(job.link, slot, "aborting a transfer");
        }
        drop(abandoned);
        match (job.after, status) {
            (After::Landed(line_key) | After::TooLarge(line_key, _), Status::Failed(failure)) => {
                self.send_failed(&line_key, &job.transfer, failure, job.link);
            }
            (After::Landed(line_key) | After::TooLarge(line_key, _), status) => {
                job.transfer.end(status);
                self.carry_out(self.matching.undo_pair(&line_key, id, Gap::Send { touched: Some(job.link) }));
            }
            (After::End, status) => {
                job.transfer.end(status);
            }
        }
    }

    /// Breaks a lane on which a request cannot be taken back, or an answer is overdue.
    fn break_lane(&mut self, number: u64, slot: usize, doing: &'static str) {
        let peer = self.links.get(&number).map_or_else(String::new, |state| state.link.peer.name.clone());
        self.lane_broke(number, slot, &TransportError::TimedOut { peer, doing });
    }

    /// Ends everything on one link. Returns the receives that the peer may know of.
    pub fn fail_all(&mut self, number: u64, failure: &Failure) -> Vec<u64> {
        self.end_kept_of(number, failure);
        let jobs: Vec<u64> = self.jobs.iter().filter(|(_, job)| job.link == number).map(|(id, _)| *id).collect();
        for id in jobs {
            // Do not match the send again: the peer that could post a receive is gone.
            let after = self.jobs.get_mut(&id).map(|job| std::mem::replace(&mut job.after, After::End));
            self.fail(id, Status::Failed(failure.clone()));
            if let Some(After::Landed(line_key) | After::TooLarge(line_key, _)) = after {
                self.carry_out(self.matching.undo_pair(&line_key, id, Gap::Send { touched: Some(number) }));
            }
        }
        let mut posted = Vec::new();
        for id in self.matching.of_link(number) {
            if let Some((send, actions)) = self.matching.take_waiting(id) {
                send.transfer.end(Status::Failed(failure.clone()));
                self.carry_out(actions);
            } else if let Some(receive) = self.matching.take_receive(id, None) {
                self.end_receive(receive, Status::Failed(failure.clone()));
                posted.push(id);
            }
        }
        if let Some(state) = self.links.get_mut(&number) {
            state.sending = None;
            let messages = std::mem::take(&mut state.messages);
            if let Some(connected) = state.connected(CONTROL_LANE) {
                connected.pending.retain(|_, pending| !matches!(pending, Pending::ControlMessage));
            }
            for outgoing in messages {
                if let Some(said) = outgoing.transfer {
                    said.end(Status::Failed(failure.clone()));
                    if let Some(line_key) = outgoing.line {
                        self.carry_out(self.matching.undo_pair(&line_key, said.id(), Gap::Both));
                    }
                }
            }
        }
        posted
    }

    /// Releases a closed link, after telling the peer which receives are withdrawn. Otherwise the peer would keep them
    /// for sends over other links.
    pub fn close_link(&mut self, link: &Arc<Link>, posted: Vec<u64>) {
        let is_heard = self.links.get_mut(&link.number).is_some_and(|state| state.connected(CONTROL_LANE).is_some());
        if posted.is_empty() || !is_heard {
            self.forget_link(link.number);
            return;
        }
        let deadline = link.connect_deadline();
        let messages = posted.into_iter().map(|receive| ControlMessage::Withdrawn { receive }).collect();
        self.send_messages(link, messages, None, None, deadline);
        if let Some(state) = self.links.get_mut(&link.number) {
            state.ends_at = Some(deadline);
        }
    }

    /// Closes a link's lanes.
    pub fn forget_link(&mut self, number: u64) {
        if let Some(mut state) = self.links.remove(&number) {
            for slot in &mut state.slots {
                if let Slot::Connected(connected) = slot {
                    connected.close(&self.poller);
                }
            }
        }
        self.busy.remove(&number);
    }
}
