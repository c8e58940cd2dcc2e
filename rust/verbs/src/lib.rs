//! RDMA transport: queue pairs over libibverbs, which is loaded on first use.
//!
//! Reading order: [`Rail`] is a process's RDMA device. [`Lender`] lends over RDMA what a server lends over TCP, from a
//! table of sessions and keys. [`RdmaLane`] is the other end, a lane that falls back to TCP whenever something fails,
//! and [`RdmaUpgrade`] turns a TCP lane into one. [`RdmaDialer`] connects lanes for drivers that never block. Both
//! kinds of lanes use `borrower_session`, the borrower's side of a session. `connection_messages` has the messages
//! between the two ends, `registered_ring` a connected queue pair with its buffer, and `ffi` all unsafe code.

#![deny(unsafe_code)]

mod borrower_session;
mod connection_messages;
mod device_in_use;
mod driven;
mod endpoint_record;
#[expect(unsafe_code, reason = "the library is C; every block says what it rests on")]
pub mod ffi;
mod gid;
mod lane;
mod lender;
mod lender_sessions;
mod rdma_errors;
mod rdma_retry;
mod registered_ring;
mod request_progress;

pub use device_in_use::{Rail, RailCounters, RailOptions};
pub use driven::RdmaDialer;
pub use endpoint_record::EndpointRecord;
pub use gid::{gid_text, parse_gid};
pub use lane::{ActiveTransport, RdmaLane, RdmaUpgrade};
pub use lender::Lender;
pub use rdma_errors::{Status, VerbsError};
