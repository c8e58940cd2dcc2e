//! The live members of a range, in the order in which they registered with the coordinator.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// A range has at most this many members, because the holders of a page are the bits of one word.
pub const MEMBERS_MAX: usize = u64::BITS as usize;

/// The coordinator's number for a member. Later members have higher ones, and none is used twice.
pub type Serial = u64;

/// One member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Its place in the order.
    pub serial: Serial,
    /// Its node's number.
    pub node: u32,
    /// Distinguishes its process from later ones at the same address.
    pub incarnation: u64,
    /// Where it listens.
    pub address: SocketAddr,
}

/// What is known of the members up to `newest`: those that are not listed are gone for good. So two rosters can be merged in any
/// order, whether they come from the coordinator or from a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// The highest serial number that this covers.
    pub newest: Serial,
    /// Ascending by serial number.
    pub members: Vec<Peer>,
}

impl Roster {
    /// A live member.
    pub fn get(&self, serial: Serial) -> Option<&Peer> {
        self.members.iter().find(|peer| peer.serial == serial)
    }

    /// Whether a member has stopped, died or been removed.
    pub fn is_gone(&self, serial: Serial) -> bool {
        serial <= self.newest && self.get(serial).is_none()
    }

    /// Removes a member, and returns it if it was there.
    pub fn remove(&mut self, serial: Serial) -> Option<Peer> {
        self.members.extract_if(.., |peer| peer.serial == serial).next()
    }

    /// Adds what `other` knows, and returns the members that are gone according to it.
    pub fn merge(&mut self, other: &Self) -> Vec<Peer> {
        let gone = self.members.extract_if(.., |peer| other.is_gone(peer.serial)).collect();
        self.members.extend(other.members.iter().filter(|peer| peer.serial > self.newest));
        self.newest = self.newest.max(other.newest);
        gone
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roster(newest: Serial, serials: &[Serial]) -> Roster {
        let peer = |&serial: &Serial| Peer { serial, node: 0, incarnation: 0, address: ([127, 0, 0, 1], 1).into() };
        Roster { newest, members: serials.iter().map(peer).collect() }
    }

    #[test]
    fn merging_neither_revives_a_member_nor_drops_a_newer_one() {
        let (old, new) = (roster(3, &[1, 3]), roster(5, &[2, 3, 5]));
        for (mut into, from, gone) in [(old.clone(), &new, 1), (new.clone(), &old, 2)] {
            assert_eq!(into.merge(from), roster(0, &[gone]).members);
            assert_eq!(into, roster(5, &[3, 5]));
        }
    }
}
