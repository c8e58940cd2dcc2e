//! RDMA transport: queue pairs over libibverbs, which is loaded on first use.
//!
//! Reading order: [`Rail`] is a process's RDMA device. [`Lender`] lends over RDMA what a server lends over TCP, from a
//! table of sessions and keys. `driven` is the other end, a lane that never blocks. [`RdmaUpgrade`] turns a region's
//! TCP lane into one, and [`RdmaDialer`] connects them for endpoints. They use `borrower_session`, the borrower's side of a
//! session. `connection_messages` has the messages
//! between the two ends, `registered_ring` a connected queue pair with its buffer, `staging` the queue pair of a
//! shared range, and `ffi` all unsafe code.

#![deny(unsafe_code)]

mod borrower_session;
mod connection_messages;
mod device_in_use;
mod driven;
mod endpoint_record;
#[expect(unsafe_code, reason = "the library is C; every block says what it rests on")]
pub mod ffi;
mod gid;
mod lender;
mod lender_sessions;
mod rdma_errors;
mod rdma_retry;
mod registered_ring;
mod request_progress;
mod staging;
mod upgrade;

pub use device_in_use::{Rail, RailCounters, RailOptions};
pub use driven::RdmaDialer;
pub use endpoint_record::EndpointRecord;
pub use gid::{gid_text, parse_gid};
pub use lender::Lender;
pub use rdma_errors::{Status, VerbsError};
pub use upgrade::RdmaUpgrade;
