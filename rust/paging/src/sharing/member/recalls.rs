//! How a member gives its copies up.

use std::time::{Duration, Instant};

use super::{Access, Member, Page, Phase};
use crate::sharing::frames::{Action, Found, Recall, ToManager};
use crate::sharing::{Bytes, Fetched, Host, Mode};

/// The pause before a pinned page is tried again. It doubles up to the second value.
const PAUSE_FIRST: Duration = Duration::from_micros(100);
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// A recall that has to wait. There is at most one for each transaction of the manager.
pub(super) struct Deferred {
    recall: Recall,
    pub due: Instant,
    pause: Duration,
}

impl Member {
    pub(super) fn recalled(&mut self, recall: Recall, host: &mut impl Host) {
        let until = self.reserved.iter().filter(|(page, _)| recall.pages.contains(page)).map(|(_, until)| *until).max();
        let deferred = Deferred { recall, due: until.unwrap_or_else(|| host.now()), pause: PAUSE_FIRST };
        if until.is_some() { self.deferred.push(deferred) } else { self.obey(deferred, host) }
    }

    pub(super) fn retry_recalls(&mut self, now: Instant, host: &mut impl Host) {
        let due: Vec<_> = self.deferred.extract_if(.., |deferred| deferred.due <= now).collect();
        due.into_iter().for_each(|deferred| self.obey(deferred, host));
    }

    /// Maps the pages again that were unmapped only to write-protect them. It comes after the replies, which another member's
    /// thread waits for.
    pub fn restore_displaced(&mut self, host: &mut impl Host) {
        while let Some(page) = self.displaced.pop() {
            let state = self.pages.get(page);
            if state.is_held() && !state.is_mapped && !state.is_discarded {
                self.map(page, host);
            }
        }
    }

    /// Unmaps the coherent copies that other members could now overwrite unnoticed.
    pub(super) fn drop_shared_copies(&mut self, host: &mut impl Host) {
        for (page, state) in self.pages.within(0..self.terms.pages) {
            if state.access == Access::Shared || state.access == Access::Untouched && state.is_mapped {
                *state =
                    Page { access: Access::None, is_mapped: state.is_mapped && !host.discard(page), ..Page::default() };
            }
        }
    }

    fn obey(&mut self, Deferred { recall, pause, .. }: Deferred, host: &mut impl Host) {
        let mut found = Found::Nothing;
        for page in recall.pages.clone() {
            let Some(released) = self.release(page, &recall, host) else {
                let due = host.now() + pause;
                return self.deferred.push(Deferred { recall, due, pause: (2 * pause).min(PAUSE_MAX) });
            };
            found = released;
        }
        let page = recall.pages.start;
        self.outbox.push_back(ToManager::Released { page, found, keeps: self.pages.get(page).access != Access::None });
    }

    /// Returns `None` if the page has to stay for now.
    fn release(&mut self, page: u64, recall: &Recall, host: &mut impl Host) -> Option<Found> {
        let mut state = self.pages.get(page);
        if state.access == Access::None {
            return Some(Found::Nothing);
        }
        // The program of a member that is leaving does not use the range, and keeps its pages as ordinary memory.
        let is_coherent = self.terms.mode == Mode::Coherent;
        let unmaps = is_coherent && self.phase == Phase::Joined;
        let is_writable = state.is_mapped && state.access == Access::Exclusive && state.is_written;
        // Without write protection, only its content tells whether a page was written.
        let may_be_written = self.terms.mode == Mode::FirstTouch && state.is_mapped && !state.is_written;
        let fetched = match self.stored.get(&page) {
            Some(bytes) => Fetched::Bytes(Bytes::clone(bytes)),
            None if unmaps && is_writable && matches!(recall.action, Action::Share | Action::Discard) => {
                let fetched = host.take(page)?;
                state.is_mapped = false;
                if let (Fetched::Bytes(bytes), Action::Share) = (&fetched, recall.action) {
                    self.stored.insert(page, Bytes::clone(bytes));
                    self.displaced.push(page);
                }
                fetched
            }
            None if may_be_written || state.is_written && recall.wants_bytes => host.copy(page),
            None => Fetched::Zeros,
        };
        state.is_written |=
            may_be_written && matches!(&fetched, Fetched::Bytes(bytes) if bytes.iter().any(|byte| *byte != 0));
        let found = self.describe(state, fetched, recall.wants_bytes);
        let keeps = match recall.action {
            _ if found == Found::Nothing => false,
            Action::Inspect => true,
            // A first touch must not get zeros without asking, once another member can write its own copy.
            Action::Share => is_coherent || state.is_written || state.is_mapped,
            Action::DiscardBlank => state.is_written,
            Action::Discard => false,
        };
        if !keeps {
            if unmaps && state.is_mapped && !host.discard(page) {
                return None;
            }
            let (is_mapped, is_discarded) = (state.is_mapped && !unmaps, state.is_discarded);
            state = Page { access: Access::None, is_mapped, is_discarded, habit: state.habit, ..Page::default() };
            self.stored.remove(&page);
            self.heat.forget_owner(page);
        } else if recall.action == Action::Share
            && state.access == Access::Exclusive
            && (is_coherent || !state.is_written)
        {
            state.access = Access::Shared;
        }
        *self.pages.entry(page) = state;
        Some(found)
    }

    fn describe(&self, state: Page, fetched: Fetched, wants_bytes: bool) -> Found {
        match fetched {
            Fetched::Unmapped => Found::Nothing,
            _ if state.is_doubtful && !state.is_written => Found::Doubtful,
            _ if !state.is_written => Found::Blank,
            _ if !wants_bytes => Found::Written { bytes: None },
            Fetched::Bytes(bytes) => Found::Written { bytes: Some(bytes) },
            Fetched::Zeros => Found::Written { bytes: Some(vec![0; self.terms.page_bytes as usize].into()) },
        }
    }
}
