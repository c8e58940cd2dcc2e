//! What a link reports about itself.

use std::net::SocketAddr;

/// What two processes learned about each other in their greetings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    /// Both run on one kernel.
    pub same_machine: bool,
    /// Both belong to one user.
    pub same_user: bool,
    /// This end serves local peers, or is client-only and looks for them.
    pub answers_here: bool,
    /// The other end serves local peers.
    pub answers_there: bool,
}

/// The status of a link, for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkStatus {
    /// The peer's name.
    pub peer: String,
    /// The address on which it listens.
    pub address: SocketAddr,
    /// The transport of the newest data lane.
    pub transport: &'static str,
    /// The transport that was selected. Lanes use TCP where it fails.
    pub wanted: &'static str,
    /// Why the last lane of a faster transport did not connect, or broke; `None` while it works.
    pub last_error: Option<String>,
    /// Bytes moved, by transport.
    pub moved: Vec<(&'static str, u64)>,
}
