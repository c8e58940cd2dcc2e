//! Transfers: moves registered memory between processes over the fastest lane available. A caller waits for a transfer
//! or polls it.
//!
//! Reading order: [`Endpoint`] is what a program holds. [`Memory`] is the part of its memory that peers may access.
//! [`Link`] is the connection to one peer; `link` also has its state, and switches it to a faster transport. `calls`
//! are made by threads that wait: `blocking_transfers` moves bytes, `rpc` sends requests. `progress` is the single
//! thread that drives everything else: `lane_assignment`, `outgoing_messages` and `deadlines_and_cancels` are its
//! rules, `tag_matching` pairs sends with receives, `matched_sends` and `receiving` carry them out. `docs/internals/wire.md`
//! describes the protocol, and `docs/reference/transfers.md` what transfers guarantee.

#![forbid(unsafe_code)]

mod accept_queue;
mod byte_counts;
mod calls;
mod endpoint;
mod failure;
mod incoming_messages;
mod incoming_notifications;
mod ipc;
mod link;
mod piece;
mod progress;
mod range_checks;
mod registered_buffers;
mod transfer_handle;

pub use byte_counts::{Moved, TRANSPORTS};
pub use calls::blocking_transfers::StartedCall;
pub use endpoint::{Endpoint, EndpointConfig, EndpointStatus};
pub use failure::Failure;
pub use incoming_notifications::Notice;
pub use ipc::{IpcCounters, IpcServer, IpcUpgrade};
pub use link::status::{Facts, LinkStatus};
pub use link::{FastTransport, Link};
pub use piece::{Direction, Part};
pub use registered_buffers::{ADVERTS_MAX, Memory, MemoryCounts, REGISTRATIONS_MAX, Reachable, Withdraw};
pub use transfer_handle::{Notifier, Status, Transfer, default_deadline};
