//! Receives the answers of a TCP connection into their memory.
//!
//! A large answer is received directly into its memory, which saves a copy. Small answers pass through a buffer, so
//! that one receive can bring several.

use weft_sys::memory::Span;
use weft_sys::socket::{self, Wait};
use weft_wire::{Flags, HEADER_BYTES, WireError};

use crate::TransportError;
use crate::connections::input_buffer::INPUT_BYTES;
use crate::connections::nonblocking_lane::Finished;
use crate::connections::nonblocking_tcp::TcpDriven;
use crate::connections::pending_requests::{Body, PendingRequests, Sink};
use crate::connections::spans::{gather, parts, scatter};

/// From this size on an answer is received in place: copying it would cost more than the saved system call.
const DIRECT_BYTES_MIN: usize = 8 << 10;

impl TcpDriven {
    /// One step of receiving. Returns whether anything moved.
    pub(crate) fn receive_answers(
        &mut self,
        finished: &mut Vec<Finished>,
        budget: &mut usize,
        wait: Wait,
    ) -> Result<bool, TransportError> {
        let mut moved = false;
        if self.body.is_none() {
            moved = self.receive_head(finished, budget, wait)?;
        }
        if self.body.as_ref().is_some_and(|body| !body.is_complete()) {
            moved |= self.receive_body(budget, if moved { Wait::No } else { wait })?;
        }
        self.finish(finished);
        Ok(moved)
    }

    /// Receives until a head is complete, and prepares for its body. Returns whether anything moved.
    fn receive_head(
        &mut self,
        finished: &mut Vec<Finished>,
        budget: &mut usize,
        wait: Wait,
    ) -> Result<bool, TransportError> {
        if self.receiver.end - self.receiver.start < HEADER_BYTES {
            if self.receiver.start > 0 {
                self.receiver.input.copy_within(self.receiver.start..self.receiver.end, 0);
                (self.receiver.start, self.receiver.end) = (0, self.receiver.end - self.receiver.start);
            }
            let front = self.requests.oldest();
            let large = front.is_some_and(|front| front.expected >= DIRECT_BYTES_MIN && !front.orphan);
            if self.receiver.end == 0
                && self.requests.outstanding() == 1
                && front
                    .is_some_and(|front| front.expected > 0 && !front.orphan && front.into.len() < socket::SPANS_MAX)
            {
                return self.receive_whole(finished, budget, wait);
            }
            let limit = if large { HEADER_BYTES } else { INPUT_BYTES };
            let space = Span::of(&mut self.receiver.input[self.receiver.end..limit]);
            let Some(got) = self.receive_some(&[space], wait)? else { return Ok(false) };
            *budget = budget.saturating_sub(got);
            self.receiver.end += got;
            if self.receiver.end < HEADER_BYTES {
                return Ok(true);
            }
        }
        let head: [u8; HEADER_BYTES] = self.receiver.input[self.receiver.start..self.receiver.start + HEADER_BYTES]
            .try_into()
            .expect("a head's worth");
        self.receiver.start += HEADER_BYTES;
        self.expect_body(&head)?;
        if self.begins_records() {
            let arrived = self.receiver.input[self.receiver.start..self.receiver.end].to_vec();
            (self.receiver.start, self.receiver.end) = (0, 0);
            self.receive_records(&arrived)?;
        }
        Ok(true)
    }

    /// Whether the peer compresses everything after the head that came last.
    fn begins_records(&mut self) -> bool {
        let body = self.body.as_mut().expect("expected just now");
        let begins = body.header.flags.has(Flags::COMPRESSED);
        body.header.flags = body.header.flags.without(Flags::COMPRESSED);
        begins
    }

    /// With one request outstanding nothing can follow its answer, so one receive takes the head and puts the body in
    /// place.
    fn receive_whole(
        &mut self,
        finished: &mut Vec<Finished>,
        budget: &mut usize,
        wait: Wait,
    ) -> Result<bool, TransportError> {
        let mut head = [0u8; HEADER_BYTES];
        let front = self.requests.oldest().expect("the caller looked");
        let whole = HEADER_BYTES + front.expected;
        let first = Span::of(&mut head);
        let got = match front.into.as_slice() {
            [only] => {
                let spans = [first, *only];
                self.receive_some(&spans, wait)?
            }
            many => {
                let mut spans = Vec::with_capacity(many.len() + 1);
                spans.push(first);
                spans.extend_from_slice(many);
                self.receive_some(&spans, wait)?
            }
        };
        let Some(got) = got else { return Ok(false) };
        *budget = budget.saturating_sub(got);
        if got == whole && self.requests.is_predicted(&head) {
            finished.push(self.requests.end_predicted());
            return Ok(true);
        }
        if got < HEADER_BYTES {
            self.receiver.input[..got].copy_from_slice(&head[..got]);
            (self.receiver.start, self.receiver.end) = (0, got);
            return Ok(true);
        }
        let filled = got - HEADER_BYTES;
        self.expect_body(&head)?;
        if self.begins_records() {
            // The first records landed in the caller's memory, where their content is to go.
            let mut arrived = vec![0; filled];
            copy_landed(&self.requests, &mut arrived);
            self.receive_records(&arrived)?;
            return Ok(true);
        }
        let body = self.body.as_mut().expect("expected just now");
        if filled > body.total {
            return Err(self.garbage(WireError::Payload("more data arrived than the response announced")));
        }
        match &mut body.sink {
            Sink::Spans => body.done = filled,
            Sink::Collect(bytes) => {
                // The explanation of a refusal landed in the caller's memory: copy it to where it belongs.
                copy_landed(&self.requests, &mut bytes[..filled]);
                body.done = filled;
            }
            Sink::Drop => unreachable!("an orphan is not received in place"),
        }
        Ok(true)
    }

    /// Parses a head, which begins an answer.
    fn expect_body(&mut self, head: &[u8; HEADER_BYTES]) -> Result<(), TransportError> {
        self.body = Some(self.requests.answer(head).map_err(|cause| self.garbage(cause))?);
        Ok(())
    }

    /// Receives what it can of the current body. Returns whether anything moved.
    fn receive_body(&mut self, budget: &mut usize, wait: Wait) -> Result<bool, TransportError> {
        let taken = self.take_input();
        let body = self.body.as_ref().expect("a body is under way");
        let rest = body.total - body.done;
        if rest == 0 || *budget == 0 {
            return Ok(taken);
        }
        // The rest of the body has not arrived yet, so the input buffer is empty.
        (self.receiver.start, self.receiver.end) = (0, 0);
        let others = self.requests.outstanding() > 1;
        let got = match &body.sink {
            Sink::Spans => {
                let front = self.requests.oldest().expect("a body belongs to the oldest");
                let mut spans: Vec<Span> = parts(&front.into, body.done, body.total).collect();
                if others && spans.len() < socket::SPANS_MAX {
                    // Receive what follows the answer together with its last bytes. For a waiting thread this is only
                    // the next head, because it has not yet said where the next body goes.
                    let after = if front.is_waited_on() { HEADER_BYTES } else { INPUT_BYTES };
                    spans.push(Span::of(&mut self.receiver.input[..after]));
                }
                self.receive_some(&spans, wait)?
            }
            Sink::Collect(_) => {
                let Some(Body { sink: Sink::Collect(bytes), done, .. }) = &mut self.body else { unreachable!() };
                let span = Span::of(&mut bytes[*done..]);
                self.receive_some(&[span], wait)?
            }
            Sink::Drop => {
                let length = rest.min(INPUT_BYTES);
                let span = Span::of(&mut self.receiver.input[..length]);
                self.receive_some(&[span], wait)?
            }
        };
        let Some(got) = got else { return Ok(taken) };
        *budget = budget.saturating_sub(got);
        let body = self.body.as_mut().expect("a body is under way");
        body.done += got.min(rest);
        self.receiver.end = got.saturating_sub(rest);
        Ok(true)
    }

    /// Uses bytes received earlier for the current body. Returns whether there were any.
    fn take_input(&mut self) -> bool {
        let body = self.body.as_mut().expect("a body is under way");
        let part = (self.receiver.end - self.receiver.start).min(body.total - body.done);
        if part == 0 {
            return false;
        }
        let bytes = &self.receiver.input[self.receiver.start..self.receiver.start + part];
        match &mut body.sink {
            Sink::Spans => {
                let front = self.requests.oldest().expect("a body belongs to the oldest");
                scatter(Span::of_const(bytes), &front.into, body.done);
            }
            Sink::Collect(into) => into[body.done..body.done + part].copy_from_slice(bytes),
            Sink::Drop => {}
        }
        body.done += part;
        self.receiver.start += part;
        true
    }

    /// Ends the oldest request if its answer is complete.
    fn finish(&mut self, finished: &mut Vec<Finished>) {
        if let Some(body) = self.body.take_if(|body| body.is_complete()) {
            finished.extend(self.requests.end(body));
        }
    }
}

/// Copies what was received into the memory of the oldest request.
fn copy_landed(requests: &PendingRequests, into: &mut [u8]) {
    gather(&requests.oldest().expect("a body belongs to the oldest").into, 0, Span::of(into));
}
