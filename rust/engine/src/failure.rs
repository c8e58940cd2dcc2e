//! Why a transfer failed, as plain data that can be stored, copied and turned into an exception.

use std::fmt;

use weft_transport::TransportError;
use weft_wire::{Advert, Code, Refusal};

/// The reason for a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The stable code, the same as the `code` of the Python class.
    pub code: &'static str,
    /// The peer's name; empty if there is none.
    pub peer: String,
    /// The range's region, as its owner names it; empty if there is none.
    pub region: String,
    /// The offset in bytes at which the failed part begins.
    pub offset: u64,
    /// One sentence of explanation.
    pub detail: String,
    /// Whether a later retry may succeed.
    pub temporary: bool,
}

impl Failure {
    /// A failure that concerns no range.
    pub fn new(code: &'static str, peer: &str, detail: impl Into<String>) -> Self {
        let (peer, detail) = (peer.to_owned(), detail.into());
        Self { code, peer, region: String::new(), offset: 0, detail, temporary: false }
    }

    /// The argument is invalid for any peer.
    pub fn argument(detail: impl Into<String>) -> Self {
        Self::new("bad_argument", "", detail)
    }

    /// The deadline passed.
    pub fn timed_out(peer: &str, doing: &str) -> Self {
        let detail = format!("{peer} timed out while {doing}; is the process stopped or the network down?");
        Self { temporary: true, ..Self::new("timed_out", peer, detail) }
    }

    /// The peer kept refusing it temporarily until the deadline passed.
    pub fn not_taken(peer: &str, refusal: &Refusal) -> Self {
        let detail = format!("{peer} did not accept it in time: {}", refusal.detail);
        Self { temporary: true, ..Self::new("timed_out", peer, detail) }
    }

    /// This side closed the link to the peer.
    pub fn closed(peer: &str) -> Self {
        Self::new("closed", peer, format!("the link to {peer} was closed locally"))
    }

    /// This endpoint itself is closed.
    pub fn endpoint_closed(name: &str) -> Self {
        Self::new("closed", name, "the endpoint was closed locally")
    }

    /// Converts a connection's error.
    pub fn of(error: &TransportError) -> Self {
        Self { temporary: error.temporary(), ..Self::new(error.code(), error.peer(), error.to_string()) }
    }

    /// Converts a peer's refusal.
    pub fn refused(peer: &str, refusal: &Refusal) -> Self {
        let detail = format!("{peer} refused ({}): {}", refusal.code.name(), refusal.detail);
        Self { temporary: refusal.code.temporary(), ..Self::new(refusal.code.name(), peer, detail) }
    }

    /// Adds the range that it concerns.
    #[must_use]
    pub fn at(mut self, region: &str, offset: u64) -> Self {
        region.clone_into(&mut self.region);
        self.offset = offset;
        self
    }

    /// Adds the range at which the transfer begins, unless the failure already names one.
    #[must_use]
    pub fn within(self, advert: &Advert, offset: u64) -> Self {
        if self.region.is_empty() { self.at(&advert.region(), offset) } else { self }
    }

    /// Whether it is the peer's refusal with this code.
    pub fn is(&self, code: Code) -> bool {
        self.code == code.name()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl std::error::Error for Failure {}
