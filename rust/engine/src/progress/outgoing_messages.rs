//! Sends control messages over a link's control lane, one at a time and in their order.

use std::sync::Arc;
use std::time::Instant;

use weft_sys::clock;
use weft_transport::{Outcome, Submission};
use weft_wire::{Code, ControlMessage, Header, Kind};

use crate::Failure;
use crate::link::Link;
use crate::link::work_queue::{CONTROL_LANE, OutgoingMessage, Pending, Slot};
use crate::progress::Core;
use crate::transfer_handle::{Status, Transfer};

impl Core {
    /// Queues control messages.
    pub fn send_messages(
        &mut self,
        link: &Arc<Link>,
        messages: Vec<ControlMessage>,
        transfer: Option<Arc<Transfer>>,
        ends: Option<u64>,
        deadline: Instant,
    ) {
        if let Some(transfer) = &transfer
            && ends.is_some()
        {
            self.watch(transfer);
        }
        let state = self.state_of(link);
        let count = messages.len();
        for (index, message) in messages.into_iter().enumerate() {
            let ends = if index + 1 == count { ends } else { None };
            let unsent = OutgoingMessage::without_transfer(message, deadline);
            state.messages.push_back(OutgoingMessage { transfer: transfer.clone(), ends, ..unsent });
        }
        self.busy.insert(link.number);
    }

    pub fn send_next_message(&mut self, number: u64, now: Instant) {
        let id = self.submission_next;
        let Some(state) = self.links.get_mut(&number) else { return };
        if state.sending.is_some() || (state.messages.is_empty() && !state.probe) {
            return;
        }
        if !matches!(state.slots[CONTROL_LANE], Slot::Connected(_)) {
            self.dial(number, CONTROL_LANE);
            return;
        }
        state.probe = false;
        if !state.choose_message(now) {
            return;
        }
        let writer = state.link.writer;
        let Some(outgoing) = state.messages.front_mut() else { return };
        let sequence = *outgoing.sequence.get_or_insert_with(|| {
            state.sequence_next += 1;
            state.sequence_next - 1
        });
        if let Some(transfer) = &outgoing.transfer {
            transfer.start();
        }
        let payload = outgoing.message.encode(writer, sequence);
        let header =
            Header { tag: outgoing.message.topic(), length: payload.len() as u64, ..Header::new(Kind::Message, 0) };
        state.sending = Some(id);
        let connected = state.connected(CONTROL_LANE).expect("looked at above");
        connected.pending.insert(id, Pending::ControlMessage);
        connected.lane.driven.submit(Submission::owning(id, header, payload));
        self.submission_next += 1;
    }

    pub fn message_answered(&mut self, number: u64, outcome: Outcome) {
        let Some(state) = self.links.get_mut(&number) else { return };
        state.sending = None;
        match outcome {
            Outcome::Done(..) => {
                state.reset_pauses();
                if state.starts_with_notice() {
                    state.resume_notices();
                }
                // Only the last message of a transfer ends it.
                if let Some(OutgoingMessage { transfer: Some(transfer), ends: Some(moved_bytes), line, .. }) =
                    state.messages.pop_front()
                {
                    transfer.end(Status::Done(moved_bytes));
                    if let Some(line_key) = line {
                        self.carry_out(self.matching.heard(&line_key, transfer.id()));
                    }
                }
            }
            // The peer has no space for notifications. It did not take this one, so it may be repeated until its
            // deadline, and later messages can go first.
            Outcome::Refused(refusal) if refusal.code == Code::Busy && state.starts_with_notice() => {
                state.pause_notices(clock::now());
                if let Some(outgoing) = state.messages.front_mut() {
                    outgoing.sequence = None;
                    outgoing.refusal = Some(refusal);
                }
            }
            Outcome::Refused(refusal) if refusal.code.temporary() || refusal.code == Code::BadFrame => {
                state.pause_attempts(clock::now());
            }
            Outcome::Refused(refusal) => {
                let failure = Failure::refused(&state.link.peer.name, &refusal);
                let Some(outgoing) = state.messages.pop_front() else { return };
                let Some(transfer) = outgoing.transfer else { return };
                if let Some(line_key) = outgoing.line {
                    self.send_failed(&line_key, &transfer, failure, number);
                } else {
                    self.fail(transfer.id(), Status::Failed(failure.clone()));
                    transfer.end(Status::Failed(failure));
                }
            }
        }
        self.busy.insert(number);
    }
}
