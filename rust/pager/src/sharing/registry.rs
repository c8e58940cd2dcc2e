//! The coordinator's record of a range, which Python and the C library each reach with their own client.

use std::net::ToSocketAddrs;

use weft_paging::sharing::{Peer, Roster, Serial};

use crate::error_messages::PagerError;

/// The coordinator's list of the members of a range.
#[derive(Clone, Debug)]
pub struct Listing {
    pub(super) roster: Roster,
    /// Those whose nodes send no heartbeats.
    pub(super) offline: Vec<Serial>,
}

impl Listing {
    /// An empty list that covers the serial numbers up to `newest`.
    pub fn up_to(newest: Serial) -> Self {
        Self { roster: Roster { newest, members: Vec::new() }, offline: Vec::new() }
    }

    /// Appends a member. One whose host name does not resolve gets port 0, and counts as unreachable.
    pub fn add(&mut self, serial: Serial, node: u32, incarnation: u64, address: (&str, u16), is_offline: bool) {
        let address = address.to_socket_addrs().ok().and_then(|mut found| found.next());
        self.roster.members.push(Peer { serial, node, incarnation, address: address.unwrap_or(([0; 4], 0).into()) });
        self.offline.extend(is_offline.then_some(serial));
    }
}

/// The calls to the coordinator about one range. No fault waits for them.
pub trait Registry {
    /// Why a call has failed.
    type Error;

    /// The current list.
    ///
    /// # Errors
    /// The coordinator cannot be reached.
    fn list(&self) -> Result<Listing, Self::Error>;

    /// Removes a member, and returns the list without it.
    ///
    /// # Errors
    /// The same.
    fn remove(&self, serial: Serial) -> Result<Listing, Self::Error>;

    /// Converts an error of the pager.
    fn convert(error: PagerError) -> Self::Error;
}
