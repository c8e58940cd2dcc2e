//! From a member's fault to its request, and from the answer to a running thread.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::{Access, Ask, Habit, Member, Phase, Purpose};
use crate::sharing::frames::{Answer, Content, Want};
use crate::sharing::{Fetched, Host, Loss, Mode, Reply, Resolution};

/// A coherent page is kept for a part of the time that its fault took, within these limits, so that the thread gets to use it.
/// It must be a time: one instruction can need two pages, so keeping one until that has completed could deadlock.
const RESERVED_PART: u32 = 4;
const RESERVED_MIN: Duration = Duration::from_micros(200);
const RESERVED_MAX: Duration = Duration::from_millis(2);
/// How many pages one fault requests ahead, and how often a page is requested ahead before a fault has to confirm its habit.
const AHEAD_PAGES_MAX: u64 = 32;
const HABIT_CREDIT: u8 = 15;

impl Member {
    /// A thread has waited for `page` since that time.
    pub fn fault(&mut self, page: u64, is_write: bool, since: Instant, host: &mut impl Host) {
        if !matches!(self.phase, Phase::Joining | Phase::Joined) {
            return self.fault_outside(page, is_write, host);
        }
        if self.allows(page, is_write) && self.pages.get(page).is_mapped && !host.is_present(page) {
            let state = self.pages.entry(page);
            state.is_mapped = false;
            state.is_discarded =
                self.terms.mode == Mode::Coherent && state.access == Access::Shared && state.is_written;
        }
        if self.allows(page, is_write) {
            let waited = host.now().saturating_duration_since(since);
            host.count_fault(waited, Resolution::Local);
            self.pages.entry(page).is_written |= is_write;
            self.map(page, host);
        } else if self.faulting.insert(page) {
            let want = if is_write || self.pages.get(page).is_discarded { Want::Write } else { Want::Read };
            self.request(want, page..self.run_end(page), Purpose::Fault(Some(since)));
            self.request_ahead(page, is_write);
        } else if let Some(ask) =
            self.asks.values_mut().find(|ask| ask.pages.start == page && ask.purpose == Purpose::Fault(None))
        {
            // The page was requested ahead, or has timed out and lost its mark.
            ask.purpose = Purpose::Fault(Some(since));
        }
    }

    /// The program has discarded these pages, which is a write of zeros.
    pub fn discarded(&mut self, pages: Range<u64>) {
        if self.terms.mode == Mode::FirstTouch || self.phase != Phase::Joined {
            return;
        }
        for (page, state) in self.pages.within(pages) {
            if state.access == Access::Exclusive {
                self.stored.remove(&page);
            } else if (state.access == Access::None || state.is_written)
                && !std::mem::replace(&mut state.is_discarded, true)
            {
                match self.backlog.back_mut() {
                    Some((Purpose::Zero, pages)) if pages.end == page => pages.end += 1,
                    _ => self.backlog.push_back((Purpose::Zero, page..page + 1)),
                }
            }
        }
    }

    pub(super) fn answered(&mut self, id: u64, answer: Answer, host: &mut impl Host) {
        let Some(ask) = self.asks.remove(&id) else { return };
        let page = ask.pages.start;
        self.progress += 1;
        if let Purpose::Fault(_) = ask.purpose {
            self.faulting.remove(&page);
        }
        match (answer, ask.purpose) {
            (Answer::Granted { is_exclusive, end, content, owner }, _) => {
                self.count(&ask, owner, is_exclusive, content.is_some(), host);
                self.granted(&ask, page..end, is_exclusive, content, host);
            }
            // It has inherited the page meanwhile, and its first touch is over.
            (Answer::Copied { .. }, _) if self.pages.get(page).is_mapped => host.wake(page),
            (Answer::Copied { bytes, owner }, _) => {
                self.count(&ask, Some(owner), false, true, host);
                let is_mapped = host.install(page, Some(&bytes), ask.want == Want::Write);
                self.pages.entry(page).is_mapped |= is_mapped;
            }
            (Answer::Owner { owner }, Purpose::Fault(_)) => self.give_up(page, Loss::NoHolder(owner), host),
            (Answer::Owner { owner }, Purpose::Call(call)) => host.reply(call, page, Reply::Owner(owner)),
            (Answer::Owner { .. }, Purpose::Adopt) => {
                self.conflicts += 1;
                self.postpone(Purpose::Adopt, page + 1..ask.pages.end);
            }
            (Answer::Owner { .. }, Purpose::Zero | Purpose::HandOver) => {}
            (Answer::NoHeir, _) => self.backlog.clear(),
        }
    }

    /// Gives up the faults that are overdue, and returns when the next one is.
    pub(super) fn expire_faults(&mut self, now: Instant, host: &mut impl Host) -> Option<Instant> {
        let (mut overdue, mut next) = (Vec::new(), None::<Instant>);
        for ask in self.asks.values_mut() {
            let Purpose::Fault(Some(since)) = ask.purpose else { continue };
            let due = since + self.deadline;
            if due <= now {
                ask.purpose = Purpose::Fault(None);
                overdue.push(ask.pages.start);
            } else {
                next = Some(next.map_or(due, |next| next.min(due)));
            }
        }
        overdue.into_iter().for_each(|page| self.give_up(page, Loss::TimedOut, host));
        next
    }

    /// Makes a page raise SIGBUS. Only a missing page can, so a read-only copy is stored meanwhile.
    pub(super) fn give_up(&mut self, page: u64, loss: Loss, host: &mut impl Host) {
        let state = self.pages.get(page);
        if state.is_mapped && self.phase != Phase::Joined {
            return host.unprotect(page);
        }
        if state.is_mapped && (self.terms.mode == Mode::FirstTouch || state.access == Access::Exclusive) {
            return self.map(page, host);
        }
        if state.is_mapped {
            let fetched = host.copy(page);
            let is_discarded = host.discard(page);
            self.pages.entry(page).is_mapped = !is_discarded;
            if let (Fetched::Bytes(bytes), true) = (fetched, is_discarded && state.is_written) {
                self.stored.insert(page, bytes);
            }
        }
        host.give_up(page, loss);
    }

    /// Lets the program access a page as far as this member may.
    pub(super) fn map(&mut self, page: u64, host: &mut impl Host) {
        let state = self.pages.entry(page);
        let for_writing = state.access == Access::Exclusive && state.is_written;
        if !state.is_mapped {
            state.is_mapped = host.install(page, self.stored.get(&page), for_writing);
            if state.is_mapped {
                self.stored.remove(&page);
            }
        } else if for_writing && self.terms.mode == Mode::Coherent {
            host.unprotect(page);
        } else {
            host.wake(page);
        }
    }

    /// Whether a fault needs no request.
    fn allows(&self, page: u64, is_write: bool) -> bool {
        let state = self.pages.get(page);
        match (self.terms.mode, state.access) {
            _ if self.phase == Phase::Joining => false,
            (_, Access::Exclusive) => true,
            (Mode::Coherent, Access::Untouched | Access::Shared) => !is_write && !state.is_discarded,
            (Mode::Coherent, Access::None) => false,
            (Mode::FirstTouch, _) => state.is_mapped,
        }
    }

    /// Requests the pages after a fault that faulted in the same way before, such as the rest of a row that two nodes exchange.
    fn request_ahead(&mut self, faulted: u64, is_write: bool) {
        for page in faulted + 1..(faulted + 1 + AHEAD_PAGES_MAX).min(self.terms.pages) {
            let habit = self.pages.get(page).habit;
            if habit.credit == 0
                || habit.is_write != is_write
                || self.allows(page, is_write)
                || !self.faulting.insert(page)
            {
                return;
            }
            self.pages.entry(page).habit.credit -= 1;
            self.request(if is_write { Want::Write } else { Want::Read }, page..page + 1, Purpose::Fault(None));
        }
    }

    /// The end of the pages that a fault claims. It takes as many as this member has used just before it, so a sequential scan
    /// doubles its runs.
    fn run_end(&self, page: u64) -> u64 {
        if self.pages.get(page).access != Access::Untouched {
            return page + 1;
        }
        let is_used = |before: &u64| matches!(self.pages.get(*before), state if state.access == Access::Exclusive && state.is_mapped);
        let used = (page.saturating_sub(self.run_max())..page).rev().take_while(is_used).count();
        (page + used.max(1) as u64).min(self.terms.pages)
    }

    /// A fault of a member that is leaving, or has left. It keeps what it has as ordinary memory, and gets nothing more.
    fn fault_outside(&mut self, page: u64, is_write: bool, host: &mut impl Host) {
        let state = self.pages.entry(page);
        let is_untouched = state.access == Access::Untouched && self.phase != Phase::Removed;
        if state.is_mapped && host.is_present(page) {
            host.unprotect(page);
        } else if state.is_mapped || state.access == Access::Exclusive || is_untouched {
            state.is_mapped = false;
            state.is_written |= is_write && state.access == Access::Exclusive;
            self.map(page, host);
        } else {
            host.give_up(page, Loss::NotMember);
        }
    }

    fn granted(
        &mut self,
        ask: &Ask,
        pages: Range<u64>,
        is_exclusive: bool,
        content: Option<Content>,
        host: &mut impl Host,
    ) {
        let page = pages.start;
        self.acquire(pages.clone(), if is_exclusive { Access::Exclusive } else { Access::Shared }, content);
        let state = self.pages.entry(page);
        state.is_written |= ask.want != Want::Read;
        if is_exclusive && std::mem::take(&mut state.is_discarded) {
            self.stored.remove(&page);
        }
        match ask.purpose {
            Purpose::Fault(_) if state.is_discarded => host.wake(page),
            Purpose::Fault(since) => {
                self.map(page, host);
                if let (Some(since), Mode::Coherent) = (since, self.terms.mode) {
                    let now = host.now();
                    let time = (now.saturating_duration_since(since) / RESERVED_PART).clamp(RESERVED_MIN, RESERVED_MAX);
                    self.reserved.push((page, now + time));
                }
            }
            Purpose::Adopt => {
                self.pages
                    .within(pages.clone())
                    .for_each(|(_, state)| (state.is_written, state.is_mapped) = (true, true));
                self.postpone(Purpose::Adopt, pages.end..ask.pages.end);
            }
            Purpose::Call(_) | Purpose::Zero | Purpose::HandOver => {
                if state.is_mapped {
                    self.map(page, host);
                }
                if let Purpose::Call(call) = ask.purpose {
                    host.reply(call, page, Reply::Claimed);
                }
            }
        }
    }

    /// Counts a fault whose page had this `owner`, if another member's copy was recalled for it.
    fn count(&mut self, ask: &Ask, owner: Option<u32>, is_taken: bool, is_fetched: bool, host: &mut impl Host) {
        let Purpose::Fault(Some(since)) = ask.purpose else { return };
        if let Some(owner) = owner {
            if self.terms.mode == Mode::Coherent {
                self.pages.entry(ask.pages.start).habit =
                    Habit { is_write: ask.want == Want::Write, credit: HABIT_CREDIT };
            }
            self.heat.count(ask.pages.start, if is_taken { self.node } else { owner }, is_taken && owner != self.node);
        }
        let waited = host.now().saturating_duration_since(since);
        let remote = |owner| if is_fetched { Resolution::Fetched(owner) } else { Resolution::Invalidated };
        let is_refilled = owner.is_none()
            && !is_fetched
            && self.terms.mode == Mode::FirstTouch
            && !self.pages.get(ask.pages.start).is_held();
        host.count_fault(
            waited,
            if is_refilled { Resolution::Refilled } else { owner.map_or(Resolution::Local, remote) },
        );
    }
}
