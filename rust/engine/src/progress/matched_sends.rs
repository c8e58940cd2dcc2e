//! The sender's side of sends and receives: moves the bytes of a send once `tag_matching` has found its receive.

use std::sync::Arc;

use weft_sys::clock;
use weft_wire::{Code, ControlMessage};

use crate::Failure;
use crate::link::Link;
use crate::link::work_queue::{CONTROL_LANE, OutgoingMessage, PIECE_BYTES_MAX, Slot};
use crate::piece::{Direction, Inquiry, Part, cut};
use crate::progress::tag_matching::{Action, Credit, Gap, LineKey, Send};
use crate::progress::{After, Command, Core, Job};
use crate::transfer_handle::{Status, Transfer};

impl Core {
    /// Moves the bytes of a send that was matched with a receive.
    pub fn send_matched(&mut self, send: &Send, credit: &Credit) {
        let (line_key, id) = (send.line_key(), send.transfer.id());
        if send.transfer.has_ended() {
            self.carry_out(self.matching.undo_pair(&line_key, id, Gap::Send { touched: None }));
            return;
        }
        let (length, space) = (send.span.len() as u64, credit.advert.size_bytes);
        let job = |after| Job::new(Arc::clone(&send.transfer), &send.link, length, after);
        if length > space {
            let inquiry = Inquiry::of(&credit.advert);
            let (asked, after) = (inquiry.pieces.clone(), After::TooLarge(line_key, space));
            let job = Job { inquiry: Some(inquiry), ..job(after) };
            self.start(job, &send.link, Direction::Read, asked);
            return;
        }
        let parts = [Part { advert: Arc::clone(&credit.advert), offset: 0, span: send.span }];
        self.start(job(After::Landed(line_key)), &send.link, Direction::Write, cut(&parts, PIECE_BYTES_MAX));
    }

    /// Carries out the next steps of matched sends. Steps that move bytes go through the mailbox, so that one step
    /// never recurses into the next.
    pub fn carry_out(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Move(..) => self.mailbox.put(Command::Act(action)),
                Action::Tell(send, receive) => {
                    let length = send.span.len() as u64;
                    let message = ControlMessage::Landed { receive, length };
                    let unsent = OutgoingMessage::without_transfer(message, send.transfer.deadline());
                    let line = Some(send.line_key());
                    let outgoing =
                        OutgoingMessage { transfer: Some(send.transfer), ends: Some(length), line, ..unsent };
                    self.state_of(&send.link).messages.push_back(outgoing);
                    self.busy.insert(send.link.number);
                }
                Action::Renew(send, receive) => {
                    let deadline = send.transfer.deadline();
                    self.send_messages(&send.link, vec![ControlMessage::Spoiled { receive }], None, None, deadline);
                }
            }
        }
    }

    /// Handles a send that was refused, or whose link failed. If its receive was withdrawn, before or after the bytes
    /// arrived, the send takes the next receive, if there is time. Any other error ends the send.
    pub fn send_failed(&mut self, line_key: &LineKey, transfer: &Transfer, failure: Failure, link: u64) {
        let taken_back = failure.is(Code::ExtentLost) || failure.is(Code::GrantExpired);
        let gap = if taken_back && clock::now() < transfer.deadline() {
            Gap::Receive
        } else {
            let gap = if failure.temporary { Gap::Send { touched: Some(link) } } else { Gap::Both };
            transfer.end(Status::Failed(failure));
            gap
        };
        self.carry_out(self.matching.undo_pair(line_key, transfer.id(), gap));
    }

    /// Connects the control lane if there is none. A send waits for the peer's receive, and the end of this lane shows
    /// that the peer is gone.
    pub fn listen(&mut self, link: &Arc<Link>) {
        let state = self.state_of(link);
        if matches!(state.slots[CONTROL_LANE], Slot::Idle) {
            state.probe = true;
            self.busy.insert(link.number);
        }
    }
}
