//! Errors of operations between two machines, as the requesting side sees them.

use std::fmt;
use std::io;

use weft_wire::{Code, Refusal, WireError};

use crate::TlsFault;
use crate::connections::damage::{ChecksumMismatch, is_damage};

/// The code of [`TransportError::Unreachable`]. The errors of the pager and of the transfer engine keep only such
/// codes.
pub(crate) const UNREACHABLE: &str = "unreachable";
/// The code of corrupted bytes, among others.
pub(crate) const BAD_FRAME: &str = Code::BadFrame.name();
/// The code of a refusal that a renewal of the grant ends.
pub(crate) const GRANT_EXPIRED: &str = Code::GrantExpired.name();

/// Why an operation failed. `code()` is the stable code, the display text explains it.
#[derive(Debug)]
pub enum TransportError {
    /// The peer refused the request and said why.
    Refused {
        /// The peer that refused.
        peer: String,
        /// The reason's code.
        code: Code,
        /// The peer's explanation.
        detail: String,
    },
    /// The deadline passed first.
    TimedOut {
        /// The peer that did not answer.
        peer: String,
        /// What was attempted.
        doing: &'static str,
    },
    /// The connection ended while a request was outstanding.
    Disconnected {
        /// The peer that disconnected.
        peer: String,
        /// What was attempted.
        doing: &'static str,
        /// The kernel's error; `None` if the peer closed the connection in order.
        cause: Option<io::Error>,
    },
    /// No connection could be made.
    Unreachable {
        /// The peer to connect to.
        peer: String,
        /// The kernel's error.
        cause: io::Error,
    },
    /// The peer sent bytes that are not a valid answer.
    Garbage {
        /// The peer that sent them.
        peer: String,
        /// What is wrong with them.
        cause: WireError,
    },
    /// A checksum shows that bytes were corrupted in transit.
    Corrupted {
        /// The peer that sent them.
        peer: String,
    },
    /// The peer does not know the cluster's secret.
    WrongSecret {
        /// The peer that answered.
        peer: String,
    },
    /// TLS failed: the peer does not speak it, its certificate was not accepted, or data was altered on the way.
    Tls {
        /// The peer's name or address.
        peer: String,
        /// What failed.
        fault: TlsFault,
    },
    /// This side closed the connection.
    Closed {
        /// The peer it was connected to.
        peer: String,
    },
    /// The argument is invalid for any peer.
    BadArgument(String),
}

impl TransportError {
    /// The error for a connection that ended while `doing` something.
    pub(crate) fn broken_by(peer: String, doing: &'static str, cause: Option<io::Error>) -> Self {
        match cause.as_ref().and_then(TlsFault::of_io) {
            Some(fault) => Self::Tls { peer, fault: fault.clone() },
            None if cause.as_ref().is_some_and(is_damage) => Self::Corrupted { peer },
            None => Self::Disconnected { peer, doing, cause },
        }
    }

    /// The error for a refusal by `peer`.
    pub(crate) fn refused(peer: &str, refusal: Refusal) -> Self {
        Self::Refused { peer: peer.to_owned(), code: refusal.code, detail: refusal.detail }
    }

    /// The error for an answer with fewer bytes than a read asked for.
    pub(crate) fn too_short(peer: String) -> Self {
        Self::Garbage { peer, cause: WireError::Payload("the response is shorter than requested") }
    }

    /// The stable code, the same as the `code` of the Python class.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Refused { code, .. } => code.name(),
            Self::TimedOut { .. } => "timed_out",
            Self::Disconnected { .. } => "disconnected",
            Self::Unreachable { .. } => UNREACHABLE,
            Self::Garbage { cause: WireError::Version(_), .. } => "unsupported_version",
            Self::Garbage { .. } | Self::Corrupted { .. } => BAD_FRAME,
            Self::WrongSecret { .. } => "wrong_secret",
            Self::Tls { fault, .. } => fault.code(),
            Self::Closed { .. } => "closed",
            Self::BadArgument(_) => "bad_argument",
        }
    }

    /// Whether the same operation may succeed later, unchanged.
    pub const fn temporary(&self) -> bool {
        match self {
            Self::Refused { code, .. } => code.temporary(),
            Self::TimedOut { .. } | Self::Disconnected { .. } | Self::Unreachable { .. } | Self::Corrupted { .. } => {
                true
            }
            Self::Tls { fault, .. } => fault.temporary(),
            _ => false,
        }
    }

    /// Whether the lane can no longer be used, because later answers cannot be told apart from abandoned ones.
    pub const fn breaks_lane(&self) -> bool {
        !matches!(self, Self::Refused { .. } | Self::BadArgument(_))
    }

    /// The peer's name; empty if there is none.
    pub fn peer(&self) -> &str {
        match self {
            Self::Refused { peer, .. }
            | Self::TimedOut { peer, .. }
            | Self::Disconnected { peer, .. }
            | Self::Unreachable { peer, .. }
            | Self::Garbage { peer, .. }
            | Self::Corrupted { peer }
            | Self::WrongSecret { peer }
            | Self::Tls { peer, .. }
            | Self::Closed { peer } => peer,
            Self::BadArgument(_) => "",
        }
    }
}

impl fmt::Display for TransportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused { peer, code, detail } => write!(f, "{peer} refused ({}): {detail}", code.name()),
            Self::TimedOut { peer, doing } => {
                write!(f, "{peer} timed out while {doing}; is the machine stopped or the network down?")
            }
            Self::Disconnected { peer, doing, cause: Some(cause) } => {
                write!(f, "the connection to {peer} broke while {doing}: {cause}")
            }
            Self::Disconnected { peer, doing, cause: None } => {
                write!(f, "{peer} closed the connection while {doing}; is the node still running?")
            }
            Self::Unreachable { peer, cause } => {
                write!(f, "{peer} cannot be reached: {cause}; is the node running and its port open?")
            }
            Self::Garbage { peer, cause } => write!(f, "{peer} does not speak Weft's wire protocol: {cause}"),
            Self::Corrupted { peer } => write!(f, "a reply from {peer} was rejected: {ChecksumMismatch}"),
            Self::WrongSecret { peer } => write!(
                f,
                "{peer} did not prove the cluster's secret; give both machines the same WEFT_SECRET (see `weft join`)"
            ),
            Self::Tls { peer, fault } => write!(f, "{peer} {fault}"),
            Self::Closed { peer } => write!(f, "the connection to {peer} was closed locally"),
            Self::BadArgument(what) => f.write_str(what),
        }
    }
}

impl std::error::Error for TransportError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Disconnected { cause: Some(cause), .. } | Self::Unreachable { cause, .. } => Some(cause),
            Self::Garbage { cause, .. } => Some(cause),
            Self::Tls { fault, .. } => Some(fault),
            _ => None,
        }
    }
}
