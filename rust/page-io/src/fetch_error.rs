//! The error of every read and write of remote pages.

use std::fmt;
use std::io;

/// Why a home node did not return or accept bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchError {
    /// The node that was asked.
    pub node: String,
    /// A stable code for programs, from the list that all native errors share ("timed_out", "extent_lost", …).
    pub code: &'static str,
    /// The cause, as the last part of an error message.
    pub detail: String,
    /// Whether a later retry may succeed.
    pub temporary: bool,
}

impl fmt::Display for FetchError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "node {}: {} ({})", self.node, self.detail, self.code)
    }
}

impl std::error::Error for FetchError {}

impl FetchError {
    /// A read has not ended by its deadline, although its channel should have ended it.
    pub fn overdue(node: &str) -> Self {
        Self { node: node.to_owned(), code: "timed_out", detail: "the request timed out".to_owned(), temporary: true }
    }

    /// The kernel did not take a page that has arrived.
    pub fn not_installed(error: &io::Error) -> Self {
        Self {
            node: "here".to_owned(),
            code: if error.raw_os_error() == Some(rustix::io::Errno::NOMEM.raw_os_error()) {
                "no_memory"
            } else {
                "internal"
            },
            detail: format!("the page could not be installed ({error})"),
            temporary: true,
        }
    }
}
