//! The connections between simulated processes, and the bugs that can be planted in them.

use std::collections::VecDeque;

use weft_paging::sharing::{Body, Found, Link, Packet, Serial, ToManager, ToMember};

use crate::cluster::Cluster;

/// A mistake that the simulation must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The manager grants a page before a reader has discarded its copy.
    EarlyGrant,
    /// A member that does not respond is taken for dead.
    DeathByTimeout,
    /// A late member is not told which pages are touched.
    EmptyWelcome,
    /// A member does not tell the next manager which pages it lacks.
    ShortReport,
    /// A blank page is trusted although a member that could write it has died.
    NoDoubt,
}

/// Each end closes by itself, and the other finds out after it has received everything.
pub struct Connection {
    /// The member, and the manager.
    pub ends: [End; 2],
    pub is_accepted: bool,
}

pub struct End {
    pub serial: Serial,
    pub is_open: bool,
    /// The bytes of each packet on its way to this end.
    pub arriving: VecDeque<Vec<u8>>,
}

impl Connection {
    /// The link at one end.
    pub fn link(&self, side: usize) -> Link {
        [Link::Manager(self.ends[1].serial), Link::Member(self.ends[0].serial)][side]
    }
}

impl Cluster {
    /// A process dials its manager, or probes a member.
    pub fn dial(&mut self, from: Serial) {
        let node = &self.processes[&from].node;
        let (manager, probed) = (node.manager_to_dial().copied(), node.members_to_probe().copied().collect::<Vec<_>>());
        for peer in probed.iter().chain(&manager) {
            let is_responding = self.processes.get(&peer.serial).map(|process| !process.is_suspended);
            if is_responding.is_none_or(|is_responding| !is_responding && self.bug == Some(Bug::DeathByTimeout)) {
                self.act(from, |node, memory| node.died(peer.serial, memory));
            } else if is_responding == Some(true) && manager == Some(*peer) {
                let ends = [from, peer.serial].map(|serial| End { serial, is_open: true, arriving: VecDeque::new() });
                self.connections.push(Connection { ends, is_accepted: false });
                self.act(from, |node, _| node.connected(Link::Manager(peer.serial)));
            }
        }
    }

    /// Delivers one packet, or the end of the connection. Returns whether there was either.
    pub fn deliver(&mut self, index: usize, side: usize) -> bool {
        let connection = &mut self.connections[index];
        let (link, serial) = (connection.link(side), connection.ends[side].serial);
        if !connection.ends[side].is_open || self.processes[&serial].is_suspended {
            return false;
        }
        let Some(bytes) = connection.ends[side].arriving.pop_front() else {
            let has_ended = !connection.ends[1 - side].is_open;
            if has_ended {
                self.close(index, side);
            }
            return has_ended;
        };
        let packet = Packet::decode(&mut &bytes[..]).expect("it was encoded").expect("all of it");
        let is_new = side == 1 && !connection.is_accepted;
        if is_new {
            let is_earlier =
                |other: &Connection| other.is_accepted && other.ends[1].serial == serial && other.link(1) == link;
            self.connections
                .iter_mut()
                .filter(|other| is_earlier(other))
                .for_each(|other| other.ends[1].is_open = false);
            self.connections[index].is_accepted = true;
        }
        let packet = self.spoil(packet, serial);
        let mut result = Ok(());
        self.act(serial, |node, memory| {
            is_new.then(|| node.connected(link));
            result = node.receive(link, packet, memory);
        });
        // Only the greeting of a connection that was overtaken by a later one can be out of date.
        if result.is_err() {
            assert!(is_new, "a packet was refused");
            self.close(index, side);
        }
        true
    }

    /// One end finds that its connection is broken.
    pub fn close(&mut self, index: usize, side: usize) {
        let connection = &mut self.connections[index];
        let (link, serial, is_known) =
            (connection.link(side), connection.ends[side].serial, side == 0 || connection.is_accepted);
        if std::mem::take(&mut connection.ends[side].is_open) && is_known {
            self.act(serial, |node, _| node.disconnected(link));
        }
    }

    /// Sends what a process has to send, and closes the connections that it does not need.
    pub fn send(&mut self, serial: Serial) {
        let node = &mut self.processes.get_mut(&serial).expect("it has just acted").node;
        for connection in &mut self.connections {
            for side in (0..2).take(1 + usize::from(connection.is_accepted)) {
                let link = connection.link(side);
                if connection.ends[side].serial == serial && connection.ends[side].is_open {
                    while let Some(packet) = node.next_packet(link) {
                        let mut bytes = Vec::new();
                        packet.encode(&mut bytes);
                        connection.ends[1 - side].arriving.push_back(bytes);
                    }
                    connection.ends[side].is_open = node.is_connected(link);
                }
            }
        }
    }

    fn spoil(&mut self, mut packet: Packet, to: Serial) -> Packet {
        match (self.bug, &mut packet.body) {
            (Some(Bug::EmptyWelcome), Body::Down { frame: ToMember::Welcome { touched, .. } }) => touched.clear(),
            (Some(Bug::ShortReport), Body::Up { frame: ToManager::Hello { report: Some(report), .. } }) => {
                report.missing.clear()
            }
            (Some(Bug::NoDoubt), Body::Up { frame: ToManager::Released { found: found @ Found::Doubtful, .. } }) => {
                *found = Found::Blank;
            }
            (Some(Bug::EarlyGrant), Body::Down { frame: ToMember::Recall { recall } }) => {
                let (page, pages) = (recall.pages.start, &self.processes[&to].memory.pages);
                self.late_copy =
                    pages.get(&page).filter(|mapped| !mapped.is_writable).map(|mapped| (to, page, *mapped));
            }
            _ => {}
        }
        packet
    }
}
