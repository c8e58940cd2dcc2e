//! Caches: blocks under keys, in memory of lenders that may vanish.
//!
//! The `client` chooses a block's lender from its key, and asks nobody else. There, `serving` answers a connection's
//! requests from the `index`, whose blocks lie in `pages`.
//!
//! A block owns its pages until its last user lets go of it: the index, an answer that is being sent, or the connection
//! that is writing it. So no reader sees pages that another block took over, and a writer that was stopped and goes on
//! can only write to its own. Nothing of this depends on time.

mod admission;
mod call;
mod claims;
pub(crate) mod client;
pub(crate) mod index;
pub(crate) mod pages;
pub(crate) mod placement;
pub(crate) mod read_through;
pub(crate) mod serving;

/// How long a client trusts its list of lenders for values that can change, if the coordinator does not confirm it.
///
/// The keys of a lender that has left cannot be written for as long, so it is short: five of a client's refreshes.
const LEASE: std::time::Duration = std::time::Duration::from_secs(10);
