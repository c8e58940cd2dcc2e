//! The manager's transactions. Each is some rounds of recalls, and then an answer.
//!
//! The next step is planned from the page's current holders whenever no reply is outstanding. So a death needs no case of its
//! own: the dead member is no holder any more, and is not waited for.

use std::ops::Range;

use super::{Entry, Manager, MemberSet, Phase};
use crate::page_bits::bits_of;
use crate::sharing::frames::{Action, Answer, Content, Found, Recall, ToMember, Want};
use crate::sharing::{Bytes, Mode};

pub(super) struct Request {
    /// `None` once the member is gone.
    pub index: Option<u32>,
    pub id: u64,
    pub want: Want,
    pub pages: Range<u64>,
}

pub(super) struct Transaction {
    request: Request,
    /// Whether its pages were untouched.
    is_first: bool,
    has_recalled: bool,
    has_bequeathed: bool,
    /// The members whose replies are outstanding.
    pub awaited: MemberSet,
    /// The first holder that has replied with a written page.
    writer: Option<Writer>,
    /// Whether one has replied with a blank page, and whether a dead member may have written it all the same.
    is_blank: bool,
    is_doubtful: bool,
}

struct Writer {
    members: MemberSet,
    /// The page's owner at that time.
    owner: u32,
    bytes: Option<Bytes>,
}

enum Step {
    Recall { from: MemberSet, action: Action, wants_bytes: bool },
    Grant { is_exclusive: bool },
    Answer(Answer),
}

impl Transaction {
    fn own(&self) -> MemberSet {
        self.request.index.map_or(0, |index| 1 << index)
    }

    /// The page's content, as far as the replies tell it.
    fn content(&self) -> Option<Content> {
        match &self.writer {
            Some(writer) => writer.bytes.clone().map(|bytes| Content::Written { bytes }),
            None => (self.is_blank && !self.is_doubtful).then_some(Content::Blank),
        }
    }

    /// The answer that only names the owner. A lost page still has its last one.
    fn owner(&self, entry: Entry) -> Step {
        Step::Answer(Answer::Owner {
            owner: entry.owner.map(u32::from).filter(|_| self.content() != Some(Content::Blank)),
        })
    }
}

impl Manager {
    pub(super) fn enqueue(&mut self, request: Request) {
        let page = request.pages.start;
        self.waiting.entry(page).or_default().push_back(request);
        self.start_waiting(page..page + 1);
    }

    pub(super) fn released(&mut self, index: u32, page: u64, found: Found, keeps: bool) {
        let node = self.peer(index).node;
        let has_owner = self.owner_index(self.pages.get(page)).is_some();
        let Some(transaction) = self.running.get_mut(&page).filter(|running| running.awaited >> index & 1 == 1) else {
            return;
        };
        transaction.awaited &= !(1 << index);
        let entry = self.pages.entry(page);
        entry.holders &= !(u64::from(!keeps) << index);
        match (found, &mut transaction.writer) {
            (Found::Nothing, _) => {}
            (Found::Blank, _) => transaction.is_blank = true,
            (Found::Doubtful, _) => transaction.is_doubtful = true,
            (Found::Written { .. }, Some(_)) => {}
            (Found::Written { bytes }, writer) => {
                // A coherent page has readers besides its owner.
                let owner =
                    entry.owner.filter(|_| self.terms.mode == Mode::Coherent && has_owner).map_or(node, u32::from);
                entry.owner = Some(owner as u16);
                *writer = Some(Writer { members: 1 << index, owner, bytes });
            }
        }
        self.resume(page);
    }

    /// Takes members that are gone out of all pages and transactions.
    pub(super) fn withdraw(&mut self, members: MemberSet) {
        if members == 0 {
            return;
        }
        let is_gone = |index: &mut u32| members >> *index & 1 == 1;
        self.waiting.retain(|_, requests| {
            requests.retain_mut(|request| request.index.take_if(is_gone).is_none());
            !requests.is_empty()
        });
        let may_write_unseen = self.terms.mode == Mode::FirstTouch;
        for (page, transaction) in &mut self.running {
            transaction.request.index.take_if(is_gone);
            transaction.is_doubtful |= may_write_unseen && self.pages.get(*page).holders & members != 0;
            transaction.awaited &= !members;
        }
        self.pages.within(0..self.terms.pages).for_each(|(_, entry)| entry.holders &= !members);
        self.running.keys().copied().collect::<Vec<_>>().into_iter().for_each(|page| self.resume(page));
    }

    /// Starts the requests for these pages, as far as the pages are free.
    pub(super) fn start_waiting(&mut self, mut pages: Range<u64>) {
        while let (Phase::Serving, Some((&page, _))) = (self.phase, self.waiting.range(pages.clone()).next()) {
            if self.running.range(..=page).next_back().is_some_and(|(_, other)| other.request.pages.contains(&page)) {
                pages.start = page + 1;
                continue;
            }
            let mut requests = self.waiting.remove(&page).expect("it was found above");
            let request = requests.pop_front().expect("an empty queue is removed");
            if !requests.is_empty() {
                self.waiting.insert(page, requests);
            }
            let transaction = self.begin(request);
            self.run(transaction);
        }
    }

    fn begin(&mut self, mut request: Request) -> Transaction {
        let Range { start, end } = request.pages;
        let is_first = !self.pages.get(start).is_touched && !matches!(request.want, Want::Owner | Want::HandOver);
        let is_taken = |page: &u64| !is_first || self.pages.get(*page).is_touched;
        request.pages.end = (start + 1..end).find(is_taken).unwrap_or(end);
        // From now on, a member that joins gets no implicit copy.
        request.pages.clone().filter(|_| is_first).for_each(|page| self.pages.entry(page).is_touched = true);
        Transaction {
            request,
            is_first,
            has_recalled: false,
            has_bequeathed: false,
            awaited: 0,
            writer: None,
            is_blank: is_first,
            is_doubtful: false,
        }
    }

    fn resume(&mut self, page: u64) {
        if self.running.get(&page).is_some_and(|transaction| transaction.awaited == 0) {
            let transaction = self.running.remove(&page).expect("it was found above");
            let pages = transaction.request.pages.clone();
            self.run(transaction);
            self.start_waiting(pages);
        }
    }

    /// Continues until the transaction ends or needs a reply.
    fn run(&mut self, mut transaction: Transaction) {
        let pages = transaction.request.pages.clone();
        let answer = loop {
            match self.plan(&transaction, self.pages.get(pages.start)) {
                Step::Recall { from: 0, .. } => transaction.has_recalled = true,
                Step::Recall { from, action, wants_bytes } => {
                    let recall = Recall { pages: pages.clone(), action, wants_bytes };
                    bits_of(from).for_each(|index| self.send(index, ToMember::Recall { recall: recall.clone() }));
                    (transaction.awaited, transaction.has_recalled) = (from, true);
                    self.running.insert(pages.start, transaction);
                    return;
                }
                Step::Grant { is_exclusive } => break self.grant(&transaction, is_exclusive),
                Step::Answer(answer) => break answer,
            }
        };
        if let Some(content) = self.orphaned(&transaction) {
            self.bequeath(pages, content);
            if transaction.request.want == Want::HandOver {
                (transaction.has_bequeathed, transaction.has_recalled) = (true, false);
                return self.run(transaction);
            }
        }
        if let Some(index) = transaction.request.index {
            self.send(index, ToMember::Answer { id: transaction.request.id, answer });
        }
    }

    /// The content that would end with a transaction, because the page has no holder.
    fn orphaned(&self, transaction: &Transaction) -> Option<Content> {
        let Request { want, pages, .. } = &transaction.request;
        // A first-touch owner may have written more before it died.
        let is_snapshot =
            self.terms.mode == Mode::FirstTouch && transaction.writer.is_some() && *want != Want::HandOver;
        transaction
            .content()
            .filter(|_| self.pages.get(pages.start).holders == 0 && !is_snapshot && !transaction.has_bequeathed)
    }

    fn plan(&self, transaction: &Transaction, entry: Entry) -> Step {
        let recall = |from, action, wants_bytes| Step::Recall { from, action, wants_bytes };
        let (own, want, mode) = (transaction.own(), transaction.request.want, self.terms.mode);
        match (transaction.has_recalled, want) {
            // The heir's reply bounds how much a stopping member has in transit.
            (false, _) if transaction.has_bequeathed => recall(entry.holders, Action::Inspect, false),
            (true, _) if transaction.has_bequeathed => transaction.owner(entry),
            (false, _) if transaction.is_first => recall(self.joined & !own, Action::Discard, false),
            (true, _) if transaction.is_first => Step::Grant { is_exclusive: true },
            (_, Want::Read | Want::Write) if mode == Mode::Coherent => self.plan_coherent(transaction, entry),
            (false, Want::HandOver) if self.staying() == 0 => Step::Answer(Answer::NoHeir),
            (false, Want::HandOver) => {
                recall(entry.holders & own, Action::Discard, mode == Mode::FirstTouch || entry.holders == own)
            }
            (false, Want::Read) => recall(entry.holders, Action::Share, true),
            (false, Want::Write | Want::Claim) => recall(entry.holders, Action::DiscardBlank, want == Want::Write),
            (false, Want::Owner) => recall(entry.holders, Action::Inspect, false),
            (true, _) => self.plan_after_poll(transaction, entry),
        }
    }

    fn plan_coherent(&self, transaction: &Transaction, entry: Entry) -> Step {
        let (own, writes) = (transaction.own(), transaction.request.want == Want::Write);
        let others = entry.holders & !own;
        if own == 0 || entry.holders == 0 && transaction.content().is_none() {
            return transaction.owner(entry);
        }
        if entry.holders & own == 0 && transaction.content().is_none() {
            // No copy is discarded before the content is safe: its source may die.
            let action = if writes && others.is_power_of_two() { Action::Discard } else { Action::Share };
            let source = self.owner_index(entry).unwrap_or(others.trailing_zeros());
            return Step::Recall { from: 1 << source, action, wants_bytes: true };
        }
        if writes && others != 0 {
            return Step::Recall { from: others, action: Action::Discard, wants_bytes: false };
        }
        Step::Grant { is_exclusive: writes }
    }

    /// The step after all holders have said whether they have written the page.
    fn plan_after_poll(&self, transaction: &Transaction, entry: Entry) -> Step {
        let (own, want) = (transaction.own(), transaction.request.want);
        let Some(writer) = &transaction.writer else {
            let is_blank = transaction.content().is_some();
            return match want {
                Want::Read if is_blank => Step::Grant { is_exclusive: entry.holders & !own == 0 },
                Want::Write | Want::Claim if is_blank || self.may_refill(transaction, entry) => {
                    Step::Grant { is_exclusive: true }
                }
                _ => transaction.owner(entry),
            };
        };
        let rivals = entry.holders & !writer.members;
        match (want, &writer.bytes) {
            _ if self.terms.mode == Mode::FirstTouch && rivals != 0 => {
                Step::Recall { from: rivals, action: Action::Discard, wants_bytes: false }
            }
            (Want::Read | Want::Write, _) if writer.members == own => Step::Grant { is_exclusive: true },
            (Want::Read | Want::Write, Some(bytes)) => {
                Step::Answer(Answer::Copied { bytes: Bytes::clone(bytes), owner: writer.owner })
            }
            _ => transaction.owner(entry),
        }
    }

    /// Whether the requester is a restarted node that writes to a page of its previous process. Without that, it could never
    /// fill its pages again.
    fn may_refill(&self, transaction: &Transaction, entry: Entry) -> bool {
        let is_successor =
            |node: u32| self.vacated.contains(&node) && entry.owner.is_none_or(|owner| node == owner.into());
        self.terms.mode == Mode::FirstTouch
            && transaction.request.index.is_some_and(|index| is_successor(self.peer(index).node))
    }

    fn grant(&mut self, transaction: &Transaction, is_exclusive: bool) -> Answer {
        let (own, pages) = (transaction.own(), transaction.request.pages.clone());
        let has_copy = self.pages.get(pages.start).holders & own != 0;
        let owner = transaction.writer.as_ref().filter(|writer| writer.members != own).map(|writer| writer.owner);
        if let Some(index) = transaction.request.index {
            self.add_holder(pages.clone(), index, is_exclusive);
        }
        Answer::Granted { is_exclusive, end: pages.end, content: transaction.content().filter(|_| !has_copy), owner }
    }

    fn bequeath(&mut self, pages: Range<u64>, content: Content) {
        if let Some(heir) = bits_of(self.staying()).chain(bits_of(self.joined)).next() {
            self.add_holder(pages.clone(), heir, true);
            self.send(heir, ToMember::Inherit { pages, content });
        }
    }

    fn add_holder(&mut self, pages: Range<u64>, index: u32, is_owner: bool) {
        let node = self.peer(index).node as u16;
        for page in pages {
            let entry = self.pages.entry(page);
            entry.holders |= 1 << index;
            entry.owner = if is_owner { Some(node) } else { entry.owner };
        }
    }

    /// The page's owner, if that is a holder.
    fn owner_index(&self, entry: Entry) -> Option<u32> {
        bits_of(entry.holders).find(|index| entry.owner == Some(self.peer(*index).node as u16))
    }
}
