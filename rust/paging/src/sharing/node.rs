//! One pager's part of the protocol: its member, its manager, and the sessions between them and other pagers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use super::frames::{Answer, Body, Content, Found, Packet, ToManager, ToMember};
use super::manager::Manager;
use super::member::{Member, Phase};
use super::session::Session;
use super::{Host, HotPage, Malformed, Peer, Question, Roster, Serial, Terms};

/// How often a member and its own manager may answer each other before the other members get their turn.
const ROUNDS_MAX: usize = 8;

/// A connection of a node. The member dials, and the manager accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Link {
    /// To this node's manager.
    Manager(Serial),
    /// From a member that takes this node for its manager.
    Member(Serial),
}

/// Where a pager stands in its range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It waits for the manager, or claims the pages that had content.
    Joining,
    /// It shares its pages.
    Joined,
    /// It is handing its pages over.
    Leaving,
    /// It has done that.
    Left,
    /// The others take it for dead.
    Removed,
    /// The others have these terms.
    Mismatched(Terms),
}

/// The state machine of one pager.
pub struct Node {
    own: Serial,
    terms: Terms,
    roster: Roster,
    /// Whether the coordinator has listed this member first. Only that list has all members that an older manager has admitted.
    is_listed_first: bool,
    member: Member,
    manager: Manager,
    /// The manager that the member has greeted, and the last one that was about to stop.
    greeted: Option<Serial>,
    retiring: Option<Serial>,
    /// The members that are gone, and of which the manager has not said that they stopped. It says that before it sends a
    /// roster without them.
    unexplained: BTreeSet<Serial>,
    sessions: BTreeMap<Link, Session>,
    /// How the membership has ended.
    end: Option<Status>,
}

impl Node {
    /// The pager of `node`, which has registered as `own`, and learns of the others by [`listed`](Self::listed). Its `resident` pages have content,
    /// and its faults time out after `deadline`.
    pub fn new(own: Serial, node: u32, terms: Terms, deadline: Duration, resident: Vec<Range<u64>>) -> Self {
        Self {
            own,
            terms,
            roster: Roster::default(),
            is_listed_first: false,
            member: Member::new(terms, node, deadline, resident),
            manager: Manager::new(terms, own),
            greeted: None,
            retiring: None,
            unexplained: BTreeSet::new(),
            sessions: BTreeMap::new(),
            end: None,
        }
    }

    /// Where it stands.
    pub fn status(&self) -> Status {
        self.end.unwrap_or_else(|| match self.member.phase() {
            Phase::Joined if !self.member.is_adopting() => Status::Joined,
            Phase::Joining | Phase::Joined => Status::Joining,
            _ => Status::Leaving,
        })
    }

    /// The members that it takes for alive.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// How many requests have ended. While this grows, joining or leaving is worth waiting for.
    pub fn progress(&self) -> u64 {
        self.member.progress
    }

    /// How many of the resident pages another member had written.
    pub fn conflicts(&self) -> u64 {
        self.member.conflicts
    }

    /// How many pages have a waiting thread.
    pub fn waiting(&self) -> usize {
        self.member.waiting()
    }

    /// Since when the first of those threads has waited.
    pub fn waiting_since(&self) -> Option<Instant> {
        self.member.waiting_since()
    }

    /// The pages with the most remote faults, descending.
    pub fn hottest(&self) -> &[HotPage] {
        self.member.heat.hottest()
    }

    /// The pages that the program does not have, and that may not be zero.
    pub fn absent(&self) -> Vec<Range<u64>> {
        self.member.absent()
    }

    /// The nodes that a request may be waiting for, as far as this one can tell.
    pub fn awaited(&self) -> Vec<u32> {
        match self.roster.members.first() {
            Some(first) if first.serial != self.own => vec![first.node],
            _ if self.manager.is_waiting() => self.unheard().map(|peer| peer.node).collect(),
            _ => self.manager.awaited().collect(),
        }
    }

    /// Accepts the coordinator's list of members.
    pub fn listed(&mut self, roster: &Roster, host: &mut impl Host) {
        self.is_listed_first |= roster.members.first().is_some_and(|first| first.serial == self.own);
        self.merge(roster, host);
    }

    /// A member has died: its port refuses connections, or belongs to another process. A timeout is no such proof.
    pub fn died(&mut self, serial: Serial, host: &mut impl Host) {
        let gone = self.roster.remove(serial);
        self.part(gone.as_slice(), true, host);
    }

    /// A thread has waited for `page` since that time.
    pub fn fault(&mut self, page: u64, is_write: bool, since: Instant, host: &mut impl Host) {
        self.member.fault(page, is_write, since, host);
    }

    /// The program has discarded these pages.
    pub fn discarded(&mut self, pages: Range<u64>) {
        self.member.discarded(pages);
    }

    /// Asks the manager about a page. [`Host::reply`] gets the number of the `call`.
    pub fn ask(&mut self, call: u64, page: u64, question: Question, host: &mut impl Host) {
        self.member.ask(call, page, question, host);
    }

    /// Begins to hand its pages over, and to leave the range.
    pub fn leave(&mut self, host: &mut impl Host) {
        if self.member.phase() == Phase::Joining { self.finish(Status::Left, host) } else { self.member.leave() }
    }

    /// Ends the membership at once. To the others, that is a death.
    pub fn abandon(&mut self, host: &mut impl Host) {
        self.finish(Status::Removed, host);
    }

    /// The manager, if that is another node and this one is not connected to it.
    pub fn manager_to_dial(&self) -> Option<&Peer> {
        let serial = self.greeted.filter(|serial| *serial != self.own && self.end.is_none())?;
        self.roster.get(serial).filter(|_| !self.is_connected(Link::Manager(serial)))
    }

    /// The members that this manager needs and has no connection from. A dial tells whether they have died.
    pub fn members_to_probe(&self) -> impl Iterator<Item = &Peer> {
        let others = self.roster.members.iter().skip(1).filter(|_| self.may_manage() && self.end.is_none());
        others.filter(|peer| {
            (self.manager.is_waiting() || self.manager.knows(peer.serial))
                && !self.is_connected(Link::Member(peer.serial))
        })
    }

    /// Whether a connection still has a purpose.
    pub fn is_connected(&self, link: Link) -> bool {
        self.sessions.get(&link).is_some_and(Session::is_connected)
    }

    /// A new connection begins, and no packet of an earlier one may follow. An accepted one is known by its greeting.
    pub fn connected(&mut self, link: Link) {
        let has_joined = self.member.phase() != Phase::Joining;
        let greeting = Body::Greeting { serial: self.own, terms: self.terms, has_joined };
        match link {
            Link::Member(serial) if self.roster.is_gone(serial) => self.refuse(serial),
            Link::Manager(serial) if self.greeted != Some(serial) => {}
            _ => self.sessions.entry(link).or_default().connect(greeting),
        }
    }

    /// A connection has ended.
    pub fn disconnected(&mut self, link: Link) {
        match link {
            Link::Member(serial) if self.roster.is_gone(serial) => drop(self.sessions.remove(&link)),
            _ => self.sessions.get_mut(&link).into_iter().for_each(Session::disconnect),
        }
    }

    /// The next packet to send on a connection.
    pub fn next_packet(&mut self, link: Link) -> Option<Packet> {
        self.sessions.get_mut(&link)?.next_packet()
    }

    /// Handles a packet.
    ///
    /// # Errors
    /// It has no place in the protocol, and its connection must be closed.
    pub fn receive(&mut self, link: Link, packet: Packet, host: &mut impl Host) -> Result<(), Malformed> {
        let (Link::Manager(serial) | Link::Member(serial)) = link;
        let Some(session) = self.sessions.get_mut(&link).filter(|_| self.end.is_none() && !self.roster.is_gone(serial))
        else {
            return Ok(());
        };
        if !matches!(packet.body, Body::Refusal { .. }) {
            fits(&packet.body, self.terms).then_some(()).ok_or(Malformed)?;
            session.receive(&packet)?;
        }
        match (link, packet.body) {
            (Link::Member(_), Body::Greeting { terms, has_joined: true, .. }) if terms != self.terms => {
                self.finish(Status::Mismatched(terms), host);
            }
            (Link::Member(_), Body::Greeting { terms, .. }) if terms != self.terms => self.refuse(serial),
            (Link::Manager(_), Body::Refusal { terms }) if terms != self.terms => {
                self.finish(Status::Mismatched(terms), host)
            }
            (Link::Manager(_), Body::Refusal { .. }) => self.died(self.own, host),
            (Link::Member(_), Body::Up { frame }) => self.manage(serial, frame, host),
            (Link::Manager(_), Body::Down { frame }) => self.obey(frame, host),
            (_, Body::Greeting { .. } | Body::Acknowledgement) => {}
            _ => return Err(Malformed),
        }
        Ok(())
    }

    /// Does all that needs no packet, and returns when it must be called again. Afterwards, send each link's
    /// [packets](Self::next_packet), and then call [`settle`](Self::settle).
    pub fn advance(&mut self, host: &mut impl Host) -> Option<Instant> {
        for _ in 0..ROUNDS_MAX {
            if self.end.is_some() {
                return None;
            }
            if self.may_manage() {
                self.manager.take_over(&self.roster);
            }
            let due = self.member.advance(host);
            if !self.deliver(host) {
                return due;
            }
        }
        Some(host.now())
    }

    /// Does what no other member waits for.
    pub fn settle(&mut self, host: &mut impl Host) {
        self.member.restore_displaced(host);
    }

    /// Passes on the frames of the member and of the manager. Returns whether this node received any of them itself.
    fn deliver(&mut self, host: &mut impl Host) -> bool {
        let (own, mut has_received) = (self.own, false);
        while let Some((manager, frame)) =
            self.greeted.and_then(|manager| Some((manager, self.member.outbox.pop_front()?)))
        {
            if manager == own {
                has_received = true;
                self.manage(own, frame, host);
            } else {
                self.sessions.entry(Link::Manager(manager)).or_default().send(Body::Up { frame });
            }
        }
        while let Some((member, frame)) = self.manager.outbox.pop_front() {
            if member == own {
                has_received = true;
                self.obey(frame, host);
            } else if !self.roster.is_gone(member) {
                self.sessions.entry(Link::Member(member)).or_default().send(Body::Down { frame });
            }
        }
        if self.manager.has_retired() {
            self.finish(Status::Left, host);
        }
        has_received
    }

    fn manage(&mut self, from: Serial, frame: ToManager, host: &mut impl Host) {
        match &frame {
            ToManager::Hello { roster, .. } => self.merge(roster, host),
            ToManager::Left if from == self.own => return self.manager.retire(&self.roster),
            // It repeats this to the next manager.
            ToManager::Left if !self.manager.is_serving() => return,
            ToManager::Left => return self.departed(from, host),
            _ => {}
        }
        if let Some(peer) = self.roster.get(from) {
            self.manager.receive(peer, frame, &self.roster);
        }
    }

    fn obey(&mut self, frame: ToMember, host: &mut impl Host) {
        let roster = match &frame {
            ToMember::Welcome { roster, .. } | ToMember::Joining { roster, .. } | ToMember::Members { roster } => {
                Some(roster)
            }
            _ => None,
        };
        roster.into_iter().for_each(|roster| self.merge(roster, host));
        match frame {
            _ if self.end.is_some() => return,
            ToMember::Departed { serial } => self.departed(serial, host),
            ToMember::Retiring => {
                self.retiring = self.greeted;
                self.member.outbox.extend(self.greeted.map(|serial| ToManager::Seen { serial }));
            }
            ToMember::Welcome { ref roster, .. } | ToMember::Members { ref roster } => {
                if self.unexplained.iter().any(|serial| roster.is_gone(*serial)) {
                    self.member.doubt();
                }
                self.unexplained.retain(|serial| !roster.is_gone(*serial));
            }
            _ => {}
        }
        self.member.receive(frame, host);
    }

    fn merge(&mut self, roster: &Roster, host: &mut impl Host) {
        let gone = self.roster.merge(roster);
        self.part(&gone, true, host);
    }

    fn departed(&mut self, serial: Serial, host: &mut impl Host) {
        let gone = self.roster.remove(serial);
        self.part(gone.as_slice(), false, host);
        self.unexplained.remove(&serial);
    }

    /// Draws the consequences of a change of the roster.
    fn part(&mut self, gone: &[Peer], have_died: bool, host: &mut impl Host) {
        if self.roster.is_gone(self.own) {
            // A member that has left begins again if the manager stops before it hears of that.
            let has_left = matches!(self.member.phase(), Phase::Left | Phase::Leaving);
            return self.finish(if has_left { Status::Left } else { Status::Removed }, host);
        }
        if !gone.is_empty() {
            self.unexplained
                .extend(gone.iter().map(|peer| peer.serial).filter(|serial| Some(*serial) != self.retiring));
            self.manager.remove(gone, have_died, &self.roster);
        }
        for peer in gone {
            self.sessions.remove(&Link::Manager(peer.serial));
            if self.sessions.remove(&Link::Member(peer.serial)).is_some_and(|session| session.is_connected()) {
                self.refuse(peer.serial);
            }
        }
        let first = self.roster.members.first().map(|first| first.serial);
        if std::mem::replace(&mut self.greeted, first) != first {
            self.member.greet(&self.roster);
        }
    }

    fn refuse(&mut self, serial: Serial) {
        let mut session = Session::default();
        session.connect(Body::Refusal { terms: self.terms });
        self.sessions.insert(Link::Member(serial), session);
    }

    fn finish(&mut self, status: Status, host: &mut impl Host) {
        if self.end.is_none() {
            self.end = Some(status);
            self.member.end(host);
        }
    }

    fn may_manage(&self) -> bool {
        self.greeted == Some(self.own) && (self.is_listed_first || self.member.phase() != Phase::Joining)
    }

    fn unheard(&self) -> impl Iterator<Item = &Peer> {
        self.roster.members.iter().filter(|peer| !self.manager.knows(peer.serial))
    }
}

/// Whether all pages of a packet are in the range, and all contents have the size of a page.
fn fits(body: &Body, terms: Terms) -> bool {
    let is_run = |pages: &Range<u64>| pages.start < pages.end && pages.end <= terms.pages;
    let is_page = |bytes: &[u8]| bytes.len() as u64 == terms.page_bytes;
    let is_content = |content: &Content| !matches!(content, Content::Written { bytes } if !is_page(bytes));
    match body {
        Body::Up { frame } => match frame {
            ToManager::Hello { report: Some(report), .. } => report.held.iter().chain(&report.missing).all(is_run),
            ToManager::Ask { pages, .. } => is_run(pages),
            ToManager::Released { found: Found::Written { bytes: Some(bytes) }, .. } => is_page(bytes),
            _ => true,
        },
        Body::Down { frame } => match frame {
            ToMember::Welcome { touched, .. } => touched.iter().all(is_run),
            ToMember::Recall { recall } => is_run(&recall.pages),
            ToMember::Inherit { pages, content } => is_run(pages) && is_content(content),
            ToMember::Answer { answer: Answer::Granted { end, content, .. }, .. } => {
                *end <= terms.pages && content.iter().all(is_content)
            }
            ToMember::Answer { answer: Answer::Copied { bytes, .. }, .. } => is_page(bytes),
            _ => true,
        },
        _ => true,
    }
}
