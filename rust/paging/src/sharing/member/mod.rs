//! A member of a range. This file keeps its requests; [`faults`] resolves faults, and [`recalls`] gives copies up.

mod faults;
mod recalls;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use super::frames::{Content, Report, ToManager, ToMember, Want};
use super::heat::Heat;
use super::page_table::PageTable;
use super::{Bytes, Host, Loss, Mode, Question, Reply, Roster, Terms};
use recalls::Deferred;

/// The most that one request claims, and that the requests without a waiting thread have in flight.
const RUN_BYTES_MAX: u64 = 256 << 10;
const BACKGROUND_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Access {
    /// The implicit copy of a page that no member has claimed.
    #[default]
    Untouched,
    /// This member is not a holder.
    None,
    /// It is one, and there may be others.
    Shared,
    Exclusive,
}

/// What a member knows of a page.
#[derive(Clone, Copy, Debug, Default)]
struct Page {
    access: Access,
    /// Whether the copy is known to be written. A coherent page is writable only if it is written and exclusive.
    is_written: bool,
    /// Whether it was installed. The program may have discarded it since.
    is_mapped: bool,
    /// Whether a member has died that may have written its own blank copy.
    is_doubtful: bool,
    /// Whether the program has discarded a coherent page, which becomes zero once this member may write it.
    is_discarded: bool,
    habit: Habit,
}

/// The last remote fault on a coherent page, which is likely to recur together with those of its neighbours.
#[derive(Clone, Copy, Debug, Default)]
struct Habit {
    is_write: bool,
    /// How often the page may still be requested ahead. No fault shows whether that was useful, so the count only falls.
    credit: u8,
}

impl Page {
    fn is_held(self) -> bool {
        matches!(self.access, Access::Shared | Access::Exclusive)
    }
}

/// Why a member asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// A thread waits since this time, unless the fault has timed out, or is only expected.
    Fault(Option<Instant>),
    Call(u64),
    /// The pages had content before the pager started.
    Adopt,
    /// The program has discarded the page.
    Zero,
    HandOver,
}

struct Ask {
    want: Want,
    pages: Range<u64>,
    purpose: Purpose,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Joining,
    Joined,
    /// It has told the manager that it leaves.
    Leaving,
    HandingOver,
    /// It has told the manager that it has finished.
    Left,
    /// It is not a member any more.
    Ended,
    /// The same, although its program still counts on the range.
    Removed,
}

pub struct Member {
    terms: Terms,
    node: u32,
    deadline: Duration,
    phase: Phase,
    pages: PageTable<Page>,
    /// The content of held pages that are not mapped: inherited ones, and those between two mappings.
    stored: BTreeMap<u64, Bytes>,
    /// Pages that were unmapped only to write-protect them.
    displaced: Vec<u64>,
    /// Bounded by the program's threads, the pages that have timed out, and [`BACKGROUND_BYTES_MAX`].
    asks: BTreeMap<u64, Ask>,
    next_id: u64,
    /// The pages of the asks for faults.
    faulting: BTreeSet<u64>,
    backlog: VecDeque<(Purpose, Range<u64>)>,
    /// Pages that were just granted, and until when they are kept.
    reserved: Vec<(u64, Instant)>,
    deferred: Vec<Deferred>,
    /// How many adopted pages another member had written.
    pub conflicts: u64,
    /// Grows with every answer.
    pub progress: u64,
    pub heat: Heat,
    /// The frames to send.
    pub outbox: VecDeque<ToManager>,
}

impl Member {
    /// A member whose `resident` pages have content. A fault times out after `deadline`.
    pub fn new(terms: Terms, node: u32, deadline: Duration, resident: Vec<Range<u64>>) -> Self {
        Self {
            terms,
            node,
            deadline,
            phase: Phase::Joining,
            pages: PageTable::new(),
            stored: BTreeMap::new(),
            displaced: Vec::new(),
            asks: BTreeMap::new(),
            next_id: 0,
            faulting: BTreeSet::new(),
            backlog: resident.into_iter().map(|pages| (Purpose::Adopt, pages)).collect(),
            reserved: Vec::new(),
            deferred: Vec::new(),
            conflicts: 0,
            progress: 0,
            heat: Heat::new(),
            outbox: VecDeque::new(),
        }
    }

    pub fn phase(&self) -> Phase {
        self.phase
    }

    pub fn is_adopting(&self) -> bool {
        let purposes = self.backlog.front().map(|(purpose, _)| purpose).into_iter();
        purposes.chain(self.asks.values().map(|ask| &ask.purpose)).any(|purpose| *purpose == Purpose::Adopt)
    }

    /// How many pages have a waiting thread.
    pub fn waiting(&self) -> usize {
        self.asks.values().filter(|ask| matches!(ask.purpose, Purpose::Fault(Some(_)))).count()
    }

    pub fn waiting_since(&self) -> Option<Instant> {
        self.asks.values().filter_map(|ask| if let Purpose::Fault(since) = ask.purpose { since } else { None }).min()
    }

    /// The pages that the program does not have, and that may not be zero.
    pub fn absent(&self) -> Vec<Range<u64>> {
        self.pages
            .runs(|page, state| !state.is_mapped && (state.access == Access::None || self.stored.contains_key(&page)))
    }

    /// Forgets the frames of the previous manager, and tells the next one everything.
    pub fn greet(&mut self, roster: &Roster) {
        self.deferred.clear();
        self.outbox.clear();
        let report = (self.phase != Phase::Joining).then(|| Report {
            held: self.pages.runs(|_, state| state.is_held()),
            missing: self.pages.runs(|_, state| state.access == Access::None),
        });
        self.outbox.push_back(ToManager::Hello { roster: roster.clone(), report });
        self.repeat_asks();
        if matches!(self.phase, Phase::HandingOver | Phase::Left) {
            self.phase = Phase::Leaving;
        }
    }

    /// Handles a frame of the manager, except for what it says about the roster.
    pub fn receive(&mut self, frame: ToMember, host: &mut impl Host) {
        match frame {
            ToMember::Welcome { touched, .. } => {
                touched.into_iter().flatten().for_each(|page| self.pages.entry(page).access = Access::None);
                self.phase = Phase::Joined;
                self.repeat_asks();
            }
            ToMember::Joining { serial, .. } => self.outbox.push_back(ToManager::Seen { serial }),
            // A new manager begins with this frame, and has ignored a member that left before.
            ToMember::Members { .. } if self.phase == Phase::Leaving => self.outbox.push_back(ToManager::Leaving),
            ToMember::Proceed if self.phase == Phase::Leaving => {
                self.phase = Phase::HandingOver;
                let held = self.pages.runs(|_, state| state.is_held());
                self.backlog.extend(held.into_iter().map(|pages| (Purpose::HandOver, pages)));
            }
            ToMember::Recall { recall } => self.recalled(recall, host),
            ToMember::Answer { id, answer } => self.answered(id, answer, host),
            ToMember::Inherit { pages, content: Content::Written { .. } } if !host.inherit(pages.start) => {
                self.pages.within(pages).for_each(|(_, state)| state.access = Access::None);
            }
            ToMember::Inherit { pages, content } => self.acquire(pages, Access::Exclusive, Some(content)),
            ToMember::Members { .. } | ToMember::Proceed | ToMember::Departed { .. } | ToMember::Retiring => {}
        }
    }

    pub fn ask(&mut self, call: u64, page: u64, question: Question, host: &mut impl Host) {
        let want = if question == Question::Claim { Want::Claim } else { Want::Owner };
        let state = self.pages.get(page);
        match self.phase {
            Phase::Joined if state.access == Access::Exclusive && state.is_written => {
                host.reply(call, page, Reply::Owner(Some(self.node)));
            }
            Phase::Joining | Phase::Joined => self.request(want, page..page + 1, Purpose::Call(call)),
            _ => host.reply(call, page, Reply::NotMember),
        }
    }

    /// A member has died. If it shared a blank page, it may have written it.
    pub fn doubt(&mut self) {
        if self.terms.mode == Mode::FirstTouch {
            self.pages
                .within(0..self.terms.pages)
                .for_each(|(_, state)| state.is_doubtful |= state.access == Access::Shared);
        }
    }

    /// Begins to hand its pages over.
    pub fn leave(&mut self) {
        if self.phase == Phase::Joined {
            self.phase = Phase::Leaving;
            self.backlog.retain(|(purpose, _)| *purpose != Purpose::Adopt);
            self.outbox.push_back(ToManager::Leaving);
        }
    }

    /// Ends the membership, and everything that waits for the manager.
    pub fn end(&mut self, host: &mut impl Host) {
        self.phase = if self.phase == Phase::Joined { Phase::Removed } else { Phase::Ended };
        if self.phase == Phase::Removed && self.terms.mode == Mode::Coherent {
            self.drop_shared_copies(host);
        }
        for ask in std::mem::take(&mut self.asks).into_values() {
            match ask.purpose {
                Purpose::Fault(Some(_)) => self.give_up(ask.pages.start, Loss::NotMember, host),
                Purpose::Call(call) => host.reply(call, ask.pages.start, Reply::NotMember),
                _ => {}
            }
        }
        self.backlog.clear();
        self.deferred.clear();
        self.outbox.clear();
    }

    /// Does what is due, and returns when the next thing is.
    pub fn advance(&mut self, host: &mut impl Host) -> Option<Instant> {
        let now = host.now();
        self.reserved.retain(|(_, until)| *until > now);
        self.retry_recalls(now, host);
        self.request_backlog();
        if self.phase == Phase::HandingOver && self.backlog.is_empty() && self.asks.is_empty() {
            self.phase = Phase::Left;
            self.outbox.push_back(ToManager::Left);
        }
        self.expire_faults(now, host).into_iter().chain(self.deferred.iter().map(|deferred| deferred.due)).min()
    }

    fn run_max(&self) -> u64 {
        RUN_BYTES_MAX.div_ceil(self.terms.page_bytes)
    }

    fn request_backlog(&mut self) {
        // Asks of faults that have timed out do not end while a member is unresponsive, so they do not count.
        let window = BACKGROUND_BYTES_MAX.div_ceil(self.terms.page_bytes).max(2) as usize + self.faulting.len();
        while self.phase != Phase::Joining
            && self.asks.len() < window
            && let Some((purpose, pages)) = self.backlog.pop_front()
        {
            let (want, count) = match purpose {
                Purpose::Adopt => (Want::Claim, self.run_max()),
                Purpose::Zero => (Want::Write, 1),
                _ => (Want::HandOver, 1),
            };
            let end = pages.end.min(pages.start + count);
            self.postpone(purpose, end..pages.end);
            self.request(want, pages.start..end, purpose);
        }
    }

    fn postpone(&mut self, purpose: Purpose, pages: Range<u64>) {
        if !pages.is_empty() {
            self.backlog.push_front((purpose, pages));
        }
    }

    fn request(&mut self, want: Want, pages: Range<u64>, purpose: Purpose) {
        self.next_id += 1;
        if self.phase != Phase::Joining {
            self.outbox.push_back(ToManager::Ask { id: self.next_id, want, pages: pages.clone() });
        }
        self.asks.insert(self.next_id, Ask { want, pages, purpose });
    }

    fn repeat_asks(&mut self) {
        let asks = self.asks.iter().filter(|_| self.phase != Phase::Joining);
        self.outbox.extend(asks.map(|(&id, ask)| ToManager::Ask { id, want: ask.want, pages: ask.pages.clone() }));
    }

    /// Becomes a holder of pages. Without `content`, it has a copy already.
    fn acquire(&mut self, pages: Range<u64>, access: Access, content: Option<Content>) {
        for page in pages.clone() {
            let state = self.pages.entry(page);
            state.access = if state.access == Access::Exclusive { state.access } else { access };
            if let Some(Content::Written { bytes }) = &content {
                state.is_written = true;
                self.stored.insert(page, Bytes::clone(bytes));
            }
        }
        if self.phase == Phase::HandingOver {
            self.backlog.push_back((Purpose::HandOver, pages));
        }
    }
}
