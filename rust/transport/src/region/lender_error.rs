//! The error of a request to a lender, with its cause as fields.

use std::io;

use weft_page_io::FetchError;
use weft_wire::Refusal;

use crate::TransportError;
use crate::transport_error::{GRANT_EXPIRED, UNREACHABLE};

/// Why a lender did not carry out a request. Several requests may end with the same one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LenderError {
    /// The lender's name.
    pub node: String,
    /// As [`TransportError::code`].
    pub code: &'static str,
    /// What happened, for people.
    pub detail: String,
    /// Whether the same request may succeed later.
    pub temporary: bool,
    /// Whether it may succeed at once over a new connection, which presents the newest grant and avoids a failed RDMA path.
    pub needs_new_connection: bool,
    /// Whether the network or the lender's machine does not respond, so that nothing is known of its memory.
    pub is_outage: bool,
    /// The number of the system error behind it.
    pub errno: Option<i32>,
}

impl LenderError {
    pub(crate) fn new(error: &TransportError, node: &str) -> Self {
        let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<io::Error>());
        Self {
            node: node.to_owned(),
            code: error.code(),
            detail: error.to_string(),
            temporary: error.temporary(),
            needs_new_connection: error.code() == GRANT_EXPIRED || matches!(error, TransportError::Disconnected { .. }),
            is_outage: matches!(error, TransportError::TimedOut { .. }) || cause.is_some_and(has_no_path),
            errno: cause.and_then(io::Error::raw_os_error),
        }
    }

    pub(crate) fn refused(node: &str, refusal: Refusal) -> Self {
        Self::new(&TransportError::refused(node, refusal), node)
    }

    /// What the first replica of an extent has reported of another.
    pub(crate) fn of_follower(node: &str, is_timeout: bool, detail: String) -> Self {
        let timed_out = Self { detail, ..Self::timed_out(node) };
        if is_timeout { timed_out } else { Self { code: UNREACHABLE, is_outage: false, ..timed_out } }
    }

    pub(crate) fn timed_out(node: &str) -> Self {
        Self::new(&TransportError::TimedOut { peer: node.to_owned(), doing: "waiting for a response" }, node)
    }

    /// One side has missed a rotation of the secret. As in an outage, the memory is intact, and replicas take over.
    pub(crate) fn locked_out(node: &str) -> Self {
        let detail = "it has a different secret; run `weft secret set` on the machine that missed the rotation";
        let cause = io::Error::new(io::ErrorKind::HostUnreachable, detail);
        Self::new(&TransportError::Unreachable { peer: node.to_owned(), cause }, node)
    }

    /// Whether the lender is known not to run: its machine refuses the connection, or it has no address.
    pub(crate) fn is_gone(&self) -> bool {
        self.code == UNREACHABLE && !self.is_outage
    }

    /// This process cannot wait for the lender's reply.
    pub(crate) fn cannot_wait(node: &str, cause: io::Error) -> Self {
        let (peer, cause) = (node.to_owned(), Some(cause));
        Self::new(&TransportError::Disconnected { peer, doing: "waiting for a response", cause }, node)
    }
}

fn has_no_path(cause: &io::Error) -> bool {
    use io::ErrorKind::{AddrNotAvailable, HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut};
    matches!(cause.kind(), AddrNotAvailable | HostUnreachable | NetworkDown | NetworkUnreachable | TimedOut)
}

impl From<LenderError> for FetchError {
    fn from(LenderError { node, code, detail, temporary, .. }: LenderError) -> Self {
        Self { node, code, detail, temporary }
    }
}
