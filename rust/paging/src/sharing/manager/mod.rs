//! The manager of a range. This file admits and removes members; [`transactions`] moves pages between them.
//!
//! Every member has a manager, which only collects frames until its turn comes.

mod transactions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::frames::{Report, ToManager, ToMember};
use super::page_table::PageTable;
use super::{MEMBERS_MAX, Peer, Roster, Serial, Terms};
use crate::page_bits::bits_of;
use transactions::{Request, Transaction};

/// A set of members, with one bit for each member index.
type MemberSet = u64;

/// What the manager knows of a page.
#[derive(Clone, Copy, Default)]
struct Entry {
    /// Without any, a touched page is lost.
    holders: MemberSet,
    /// The node that wrote or claimed it last. A new manager does not know that.
    owner: Option<u16>,
    /// Whether some member has no implicit copy of it.
    is_touched: bool,
}

/// A member that has sent its hello.
struct Member {
    peer: Peer,
    stage: Stage,
}

enum Stage {
    /// It joined under an earlier manager.
    Reported(Report),
    Applying,
    /// These members have not seen its application yet.
    Announced(MemberSet),
    Joined,
    /// It is handing its pages over.
    Leaving,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// An older member is alive, or a report is missing.
    Waiting,
    Serving,
    /// Its own member has left, and the transactions in progress are ending.
    Draining,
    /// These members may not have received its last page yet.
    Retiring(MemberSet),
    Retired,
}

pub struct Manager {
    terms: Terms,
    own: Serial,
    phase: Phase,
    members: [Option<Member>; MEMBERS_MAX],
    /// Those that take part in transactions.
    joined: MemberSet,
    pages: PageTable<Entry>,
    /// By their first page.
    running: BTreeMap<u64, Transaction>,
    /// By page, in order of arrival. Each member bounds its own.
    waiting: BTreeMap<u64, VecDeque<Request>>,
    /// The nodes of the members that have died.
    vacated: BTreeSet<u32>,
    /// The frames to send.
    pub outbox: VecDeque<(Serial, ToMember)>,
}

impl Manager {
    pub fn new(terms: Terms, own: Serial) -> Self {
        Self {
            terms,
            own,
            phase: Phase::Waiting,
            members: [const { None }; MEMBERS_MAX],
            joined: 0,
            pages: PageTable::new(),
            running: BTreeMap::new(),
            waiting: BTreeMap::new(),
            vacated: BTreeSet::new(),
            outbox: VecDeque::new(),
        }
    }

    pub fn is_waiting(&self) -> bool {
        self.phase == Phase::Waiting
    }

    pub fn is_serving(&self) -> bool {
        self.phase == Phase::Serving
    }

    pub fn has_retired(&self) -> bool {
        self.phase == Phase::Retired
    }

    /// Whether a member has sent its hello.
    pub fn knows(&self, serial: Serial) -> bool {
        self.index_of(serial).is_some()
    }

    /// The nodes whose replies are outstanding.
    pub fn awaited(&self) -> impl Iterator<Item = u32> {
        let members = self.running.values().fold(0, |members, transaction| members | transaction.awaited);
        let unseen = |member: &Member| if let Stage::Announced(unseen) = member.stage { unseen } else { 0 };
        let members = self.members.iter().flatten().fold(members, |members, member| members | unseen(member));
        bits_of(members).map(|index| self.peer(index).node)
    }

    /// Handles a frame of a live member. The `roster` includes that of a hello.
    pub fn receive(&mut self, from: &Peer, frame: ToManager, roster: &Roster) {
        let Some(index) = self.index_of(from.serial) else {
            if let (ToManager::Hello { report, .. }, Some(free)) =
                (frame, self.members.iter_mut().find(|member| member.is_none()))
            {
                *free = Some(Member { peer: *from, stage: report.map_or(Stage::Applying, Stage::Reported) });
                self.advance_members(roster);
            }
            return;
        };
        match frame {
            ToManager::Hello { .. } | ToManager::Left => {}
            ToManager::Ask { id, want, pages } => self.enqueue(Request { index: Some(index), id, want, pages }),
            ToManager::Released { page, found, keeps } => self.released(index, page, found, keeps),
            ToManager::Seen { serial } => self.seen(index, serial),
            ToManager::Leaving => self.begin_leaving(index),
        }
        self.advance_members(roster);
    }

    /// Begins to serve, if every member has sent its hello. A member without a report for a page has its implicit copy.
    pub fn take_over(&mut self, roster: &Roster) {
        if !self.is_waiting() || !roster.members.iter().all(|peer| self.knows(peer.serial)) {
            return;
        }
        self.joined = self.members_where(|stage| matches!(stage, Stage::Reported(_)));
        for index in bits_of(self.joined) {
            let Stage::Reported(report) = std::mem::replace(self.stage(index), Stage::Joined) else { continue };
            let held = report.held.into_iter().flatten().map(|page| (page, true));
            for (page, is_held) in held.chain(report.missing.into_iter().flatten().map(|page| (page, false))) {
                let entry = self.pages.entry(page);
                if !std::mem::replace(&mut entry.is_touched, true) {
                    entry.holders = self.joined;
                }
                entry.holders &= !(u64::from(!is_held) << index);
            }
        }
        self.phase = Phase::Serving;
        self.broadcast(&ToMember::Members { roster: roster.clone() });
        self.start_waiting(0..self.terms.pages);
        self.advance_members(roster);
    }

    /// Removes members that are no longer in the `roster`. Unless they `have_died`, they have handed their pages over.
    pub fn remove(&mut self, gone: &[Peer], have_died: bool, roster: &Roster) {
        self.vacated.extend(gone.iter().filter(|_| have_died).map(|peer| peer.node));
        let members =
            gone.iter().filter_map(|peer| self.index_of(peer.serial)).fold(0, |members, index| members | 1 << index);
        // Members must learn of a death before the next recall, because it makes blank pages doubtful.
        let could_write = have_died && members & self.joined != 0;
        self.vacate(members);
        if could_write {
            self.broadcast(&ToMember::Members { roster: roster.clone() });
        } else {
            gone.iter().for_each(|peer| self.broadcast(&ToMember::Departed { serial: peer.serial }));
        }
        self.withdraw(members);
        self.advance_members(roster);
    }

    /// Removes this manager's own member, which has handed its pages over, and then passes the range on.
    pub fn retire(&mut self, roster: &Roster) {
        let members = self.index_of(self.own).map_or(0, |index| 1 << index);
        self.phase = Phase::Draining;
        self.vacate(members);
        self.withdraw(members);
        self.advance_members(roster);
    }

    fn vacate(&mut self, members: MemberSet) {
        bits_of(members).for_each(|index| self.members[index as usize] = None);
        self.joined &= !members;
        for member in self.members.iter_mut().flatten() {
            if let Stage::Announced(unseen) = &mut member.stage {
                *unseen &= !members;
            }
        }
        if let Phase::Retiring(unseen) = &mut self.phase {
            *unseen &= !members;
        }
    }

    /// A member leaves only once the manager serves, and repeats the frame when it is told of the members.
    fn begin_leaving(&mut self, index: u32) {
        if self.joined >> index & 1 == 1 {
            *self.stage(index) = Stage::Leaving;
            self.send(index, ToMember::Proceed);
        }
    }

    fn seen(&mut self, by: u32, serial: Serial) {
        if let (Phase::Retiring(unseen), true) = (&mut self.phase, serial == self.own) {
            *unseen &= !(1 << by);
        } else if let Some(Stage::Announced(unseen)) = self.index_of(serial).map(|index| self.stage(index)) {
            *unseen &= !(1 << by);
        }
    }

    /// Takes the next steps of joins and of retirement.
    fn advance_members(&mut self, roster: &Roster) {
        if self.phase == Phase::Serving {
            bits_of(!self.joined & self.members_where(|_| true)).for_each(|index| self.admit(index, roster));
        }
        if self.phase == Phase::Draining && self.running.is_empty() {
            bits_of(self.joined).for_each(|index| self.send(index, ToMember::Retiring));
            self.phase = Phase::Retiring(self.joined);
        }
        if self.phase == Phase::Retiring(0) {
            self.broadcast(&ToMember::Departed { serial: self.own });
            self.phase = Phase::Retired;
        }
    }

    fn admit(&mut self, index: u32, roster: &Roster) {
        // If all are leaving, their pages have no heir. The applicant waits, and then starts an empty range.
        if self.joined != 0 && self.staying() == 0 {
            return;
        }
        if let Stage::Applying = self.stage(index) {
            let serial = self.peer(index).serial;
            bits_of(self.joined)
                .for_each(|other| self.send(other, ToMember::Joining { roster: roster.clone(), serial }));
            *self.stage(index) = Stage::Announced(self.joined);
        }
        if let Stage::Announced(0) = self.stage(index) {
            *self.stage(index) = Stage::Joined;
            self.joined |= 1 << index;
            let touched = self.pages.runs(|_, entry| entry.is_touched);
            self.send(index, ToMember::Welcome { roster: roster.clone(), touched });
        }
    }

    /// The members that can inherit pages.
    fn staying(&self) -> MemberSet {
        self.members_where(|stage| matches!(stage, Stage::Joined))
    }

    fn members_where(&self, matches: impl Fn(&Stage) -> bool) -> MemberSet {
        let bit = |member: &Option<Member>| u64::from(member.as_ref().is_some_and(|member| matches(&member.stage)));
        self.members.iter().rev().fold(0, |members, member| members << 1 | bit(member))
    }

    fn index_of(&self, serial: Serial) -> Option<u32> {
        (0..)
            .zip(&self.members)
            .find(|(_, member)| member.as_ref().is_some_and(|member| member.peer.serial == serial))
            .map(|(index, _)| index)
    }

    fn peer(&self, index: u32) -> &Peer {
        &self.members[index as usize].as_ref().expect("only present members are in sets").peer
    }

    fn stage(&mut self, index: u32) -> &mut Stage {
        &mut self.members[index as usize].as_mut().expect("only present members are in sets").stage
    }

    fn send(&mut self, index: u32, frame: ToMember) {
        self.outbox.push_back((self.peer(index).serial, frame));
    }

    fn broadcast(&mut self, frame: &ToMember) {
        if !self.is_waiting() {
            self.outbox.extend(self.members.iter().flatten().map(|member| (member.peer.serial, frame.clone())));
        }
    }
}
