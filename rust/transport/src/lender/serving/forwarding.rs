//! Sends an extent's [backlog](crate::lender::backlog) to its other replicas, and answers the writers that wait for it.
//!
//! The caller knows the layout, and decides which thread forwards what, and when it is tried again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_wire::{Forwarding, Range, Refusal, STRIPE_BYTES};

use super::Server;
use crate::{ArrayAccess, ArrayChannel, ArrayError, Extent, LenderError};

/// The bytes that are sent at once. They are copied first, because a writer may change them under a frame's checksum.
const STAGED_BYTES_MAX: u64 = 2 * STRIPE_BYTES;

impl Server {
    /// The next extent that has a backlog. It is not returned again before [`forward`](Self::forward) has succeeded.
    ///
    /// This also keeps waiting writers from timing out, so call it continually.
    pub fn next_backlog(&self, timeout: Duration) -> Option<Arc<Extent>> {
        let backlogs = &self.store().backlogs;
        for waiter in backlogs.take_overdue() {
            self.answer(waiter.ticket, Ok(Forwarding::Pending(waiter.mark).encode()));
        }
        backlogs.next_due(timeout)
    }

    /// Adds a stripe to an extent's backlog, because another replica differs there.
    pub fn forward_again(&self, extent: &Arc<Extent>, stripe: u64) {
        self.store().backlogs.add(extent, Range { offset: stripe * STRIPE_BYTES, length: STRIPE_BYTES }, 0);
    }

    /// Sends the backlog to the `followers` in the layout of `generation`, if it has any. Their access is one
    /// [of this extent](ArrayAccess::of_extent). Returns `false` if a writer had a newer layout.
    ///
    /// # Errors
    /// See [`ArrayError`]. The backlog is kept.
    pub fn forward(
        &self,
        extent: &Arc<Extent>,
        generation: u64,
        followers: Option<(&mut ArrayChannel, &ArrayAccess)>,
    ) -> Result<bool, ArrayError> {
        extent.has_followers.fetch_or(followers.is_some(), Ordering::SeqCst);
        let Some(round) = extent.backlog.lock_unpoisoned().begin(generation) else { return Ok(false) };
        if let Some((channel, access)) = followers
            && let Err(error) = send(extent, &round.ranges, channel, access)
        {
            extent.backlog.lock_unpoisoned().put_back(round);
            return Err(error);
        }
        for waiter in self.store().backlogs.finish(extent, &round) {
            self.answer(waiter.ticket, Ok(Forwarding::Done.encode()));
        }
        Ok(true)
    }

    /// Tells the writers that wait for an extent why its backlog is not forwarded.
    pub fn answer_writers(&self, extent: &Arc<Extent>, answer: &Result<Forwarding, Refusal>) {
        for waiter in self.store().backlogs.take_waiters_of(extent) {
            self.answer(waiter.ticket, answer.as_ref().map(Forwarding::encode).map_err(Refusal::clone));
        }
    }
}

fn send(extent: &Extent, ranges: &[Range], channel: &mut ArrayChannel, access: &ArrayAccess) -> Result<(), ArrayError> {
    let (mut staged, mut staged_ranges) = (Vec::new(), Vec::new());
    let mut parts = ranges.iter().flat_map(|range| parts_of(*range)).peekable();
    while let Some(part) = parts.next() {
        let content = extent.verify(part).and_then(|()| extent.part(part)).map_err(|refusal| ArrayError::Lender {
            extent: extent.index,
            cause: LenderError::refused(access.lender_name(0), refusal),
        })?;
        let start = staged.len();
        staged.resize(start + content.len(), 0);
        content.copy_to(&mut staged[start..]);
        staged_ranges.push(part);
        if parts.peek().is_none_or(|next| staged.len() as u64 + next.length > STAGED_BYTES_MAX) {
            channel.write_to_followers(access, &staged_ranges, Span::of_const(&staged))?;
            staged.clear();
            staged_ranges.clear();
        }
    }
    Ok(())
}

fn parts_of(range: Range) -> impl Iterator<Item = Range> {
    let end = range.offset + range.length;
    let starts = (range.offset..end).step_by(STAGED_BYTES_MAX as usize);
    starts.map(move |offset| Range { offset, length: STAGED_BYTES_MAX.min(end - offset) })
}
