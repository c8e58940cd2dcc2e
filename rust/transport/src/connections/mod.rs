//! The client's side of the wire: connections to one peer, from the socket up.
//!
//! ```text
//! upgrade             a faster transport beside TCP           staged_duplex: a duplex with RDMA beside it
//! lane                requests of a thread that waits          nonblocking_lane: of a thread that never does
//! nonblocking_tcp     frames and replies; pending_requests     tls, checksummed_stream: protect the bytes
//! tcp_connect,                                                 duplex: packets in both directions, for shared ranges
//! tcp_answers         the socket                               compression: fewer bytes on slow links
//! ```

pub(crate) mod aligned_bytes;
pub(crate) mod base_stream;
pub(crate) mod checksummed_stream;
pub(crate) mod compression;
pub(crate) mod damage;
pub(crate) mod duplex;
pub(crate) mod input_buffer;
pub(crate) mod lane;
pub(crate) mod nonblocking_lane;
pub(crate) mod nonblocking_tcp;
pub(crate) mod pending_requests;
pub(crate) mod record_buffers;
pub(crate) mod retry;
pub(crate) mod round_trip_tiers;
pub(crate) mod spans;
pub(crate) mod staged_duplex;
pub(crate) mod stream;
pub(crate) mod tcp_answers;
pub(crate) mod tcp_connect;
pub(crate) mod tls;
pub(crate) mod upgrade;
pub(crate) mod waiting_for_answers;
