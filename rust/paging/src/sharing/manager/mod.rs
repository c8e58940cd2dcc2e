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

/// A set of members, with one bit for each seat.
type Seats = u64;

/// What the manager knows of a page.
#[derive(Clone, Copy, Default)]
struct Entry {
    /// Without any, a touched page is lost.
    holders: Seats,
    /// The node that wrote or claimed it last. A new manager does not know that.
    owner: Option<u16>,
    /// Whether some member has no implicit copy of it.
    is_touched: bool,
}

/// A member that has sent its hello.
struct Seat {
    peer: Peer,
    stage: Stage,
}

enum Stage {
    /// It joined under an earlier manager.
    Reported(Report),
    Applying,
    /// These members have not seen its application yet.
    Announced(Seats),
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
    Retiring(Seats),
    Retired,
}

pub struct Manager {
    terms: Terms,
    own: Serial,
    phase: Phase,
    seats: [Option<Seat>; MEMBERS_MAX],
    /// Those that take part in transactions.
    joined: Seats,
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
            seats: [const { None }; MEMBERS_MAX],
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
        self.seat_of(serial).is_some()
    }

    /// The nodes whose replies are outstanding.
    pub fn awaited(&self) -> impl Iterator<Item = u32> {
        let seats = self.running.values().fold(0, |seats, transaction| seats | transaction.awaited);
        let unseen = |seat: &Seat| if let Stage::Announced(unseen) = seat.stage { unseen } else { 0 };
        let seats = self.seats.iter().flatten().fold(seats, |seats, seat| seats | unseen(seat));
        bits_of(seats).map(|seat| self.peer(seat).node)
    }

    /// Handles a frame of a live member. The `roster` includes that of a hello.
    pub fn receive(&mut self, from: &Peer, frame: ToManager, roster: &Roster) {
        let Some(seat) = self.seat_of(from.serial) else {
            if let (ToManager::Hello { report, .. }, Some(free)) =
                (frame, self.seats.iter_mut().find(|seat| seat.is_none()))
            {
                *free = Some(Seat { peer: *from, stage: report.map_or(Stage::Applying, Stage::Reported) });
                self.advance_members(roster);
            }
            return;
        };
        match frame {
            ToManager::Hello { .. } | ToManager::Left => {}
            ToManager::Ask { id, want, pages } => self.enqueue(Request { seat: Some(seat), id, want, pages }),
            ToManager::Released { page, found, keeps } => self.released(seat, page, found, keeps),
            ToManager::Seen { serial } => self.seen(seat, serial),
            ToManager::Leaving => self.begin_leaving(seat),
        }
        self.advance_members(roster);
    }

    /// Begins to serve, if every member has sent its hello. A member without a report for a page has its implicit copy.
    pub fn take_over(&mut self, roster: &Roster) {
        if !self.is_waiting() || !roster.members.iter().all(|peer| self.knows(peer.serial)) {
            return;
        }
        self.joined = self.seats_where(|stage| matches!(stage, Stage::Reported(_)));
        for seat in bits_of(self.joined) {
            let Stage::Reported(report) = std::mem::replace(self.stage(seat), Stage::Joined) else { continue };
            let held = report.held.into_iter().flatten().map(|page| (page, true));
            for (page, is_held) in held.chain(report.missing.into_iter().flatten().map(|page| (page, false))) {
                let entry = self.pages.entry(page);
                if !std::mem::replace(&mut entry.is_touched, true) {
                    entry.holders = self.joined;
                }
                entry.holders &= !(u64::from(!is_held) << seat);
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
        let seats = gone.iter().filter_map(|peer| self.seat_of(peer.serial)).fold(0, |seats, seat| seats | 1 << seat);
        // Members must learn of a death before the next recall, because it makes blank pages doubtful.
        let could_write = have_died && seats & self.joined != 0;
        self.vacate(seats);
        if could_write {
            self.broadcast(&ToMember::Members { roster: roster.clone() });
        } else {
            gone.iter().for_each(|peer| self.broadcast(&ToMember::Departed { serial: peer.serial }));
        }
        self.withdraw(seats);
        self.advance_members(roster);
    }

    /// Removes this manager's own member, which has handed its pages over, and then passes the range on.
    pub fn retire(&mut self, roster: &Roster) {
        let seats = self.seat_of(self.own).map_or(0, |seat| 1 << seat);
        self.phase = Phase::Draining;
        self.vacate(seats);
        self.withdraw(seats);
        self.advance_members(roster);
    }

    fn vacate(&mut self, seats: Seats) {
        bits_of(seats).for_each(|seat| self.seats[seat as usize] = None);
        self.joined &= !seats;
        for seat in self.seats.iter_mut().flatten() {
            if let Stage::Announced(unseen) = &mut seat.stage {
                *unseen &= !seats;
            }
        }
        if let Phase::Retiring(unseen) = &mut self.phase {
            *unseen &= !seats;
        }
    }

    /// A member leaves only once the manager serves, and repeats the frame when it is told of the members.
    fn begin_leaving(&mut self, seat: u32) {
        if self.joined >> seat & 1 == 1 {
            *self.stage(seat) = Stage::Leaving;
            self.send(seat, ToMember::Proceed);
        }
    }

    fn seen(&mut self, by: u32, serial: Serial) {
        if let (Phase::Retiring(unseen), true) = (&mut self.phase, serial == self.own) {
            *unseen &= !(1 << by);
        } else if let Some(Stage::Announced(unseen)) = self.seat_of(serial).map(|seat| self.stage(seat)) {
            *unseen &= !(1 << by);
        }
    }

    /// Takes the next steps of joins and of retirement.
    fn advance_members(&mut self, roster: &Roster) {
        if self.phase == Phase::Serving {
            bits_of(!self.joined & self.seats_where(|_| true)).for_each(|seat| self.admit(seat, roster));
        }
        if self.phase == Phase::Draining && self.running.is_empty() {
            bits_of(self.joined).for_each(|seat| self.send(seat, ToMember::Retiring));
            self.phase = Phase::Retiring(self.joined);
        }
        if self.phase == Phase::Retiring(0) {
            self.broadcast(&ToMember::Departed { serial: self.own });
            self.phase = Phase::Retired;
        }
    }

    fn admit(&mut self, seat: u32, roster: &Roster) {
        // If all are leaving, their pages have no heir. The applicant waits, and then starts an empty range.
        if self.joined != 0 && self.staying() == 0 {
            return;
        }
        if let Stage::Applying = self.stage(seat) {
            let serial = self.peer(seat).serial;
            bits_of(self.joined)
                .for_each(|other| self.send(other, ToMember::Joining { roster: roster.clone(), serial }));
            *self.stage(seat) = Stage::Announced(self.joined);
        }
        if let Stage::Announced(0) = self.stage(seat) {
            *self.stage(seat) = Stage::Joined;
            self.joined |= 1 << seat;
            let touched = self.pages.runs(|_, entry| entry.is_touched);
            self.send(seat, ToMember::Welcome { roster: roster.clone(), touched });
        }
    }

    /// The members that can inherit pages.
    fn staying(&self) -> Seats {
        self.seats_where(|stage| matches!(stage, Stage::Joined))
    }

    fn seats_where(&self, matches: impl Fn(&Stage) -> bool) -> Seats {
        let bit = |seat: &Option<Seat>| u64::from(seat.as_ref().is_some_and(|seat| matches(&seat.stage)));
        self.seats.iter().rev().fold(0, |seats, seat| seats << 1 | bit(seat))
    }

    fn seat_of(&self, serial: Serial) -> Option<u32> {
        (0..)
            .zip(&self.seats)
            .find(|(_, seat)| seat.as_ref().is_some_and(|seat| seat.peer.serial == serial))
            .map(|(seat, _)| seat)
    }

    fn peer(&self, seat: u32) -> &Peer {
        &self.seats[seat as usize].as_ref().expect("only taken seats are in sets").peer
    }

    fn stage(&mut self, seat: u32) -> &mut Stage {
        &mut self.seats[seat as usize].as_mut().expect("only taken seats are in sets").stage
    }

    fn send(&mut self, seat: u32, frame: ToMember) {
        self.outbox.push_back((self.peer(seat).serial, frame));
    }

    fn broadcast(&mut self, frame: &ToMember) {
        if !self.is_waiting() {
            self.outbox.extend(self.seats.iter().flatten().map(|seat| (seat.peer.serial, frame.clone())));
        }
    }
}
