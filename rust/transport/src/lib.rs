//! The transport: one wire protocol for pages, buffers and objects, over TCP and faster lanes.
//!
//! Reading order: [`Driven`] is one connection for a thread that never blocks on it, and [`Lane`] the same for a thread
//! that waits; both record requests in the same table. An [`Upgrade`] puts a faster path beside a lane: a queue pair, or
//! memory that both processes map.
//! [`Server`] is the other end and checks every request against what it serves. [`RegionSource`] connects the pager.
//! Threads are std threads, and each socket is driven by the thread that waits on it. Nothing here knows Python or
//! HTTP, and every wait has a deadline.

#![forbid(unsafe_code)]

mod array;
mod cache;
mod connections;
mod identity;
mod keyring;
mod lender;
mod region;
mod transport_error;

pub use array::channel::{ArrayAccess, ArrayChannel, Unconfirmed};
pub use array::error::ArrayError;
pub use array::selection::{Axis, Ranges, Selection};
pub use cache::client::{CacheClient, CacheLender, KeyedSpan, ListAge};
pub use cache::index::{CacheCounts, Caches};
pub use cache::placement::EarlierWeights;
pub use cache::read_through::Claim;
pub use connections::compression::Compression;
pub use connections::lane::{Lane, Reply, Request, ask, question};
pub use connections::nonblocking_lane::{Driven, Finished, Forgotten, Outcome, Payload, Submission};
pub use connections::nonblocking_tcp::TcpDriven;
pub use connections::retry::Retry;
pub use connections::round_trip_tiers::Tier;
pub use connections::spans::{gather, parts, scatter, zero};
pub use connections::staged_duplex::{STAGED_BYTES_MAX, STAGING_BYTES};
pub use connections::tcp_connect::{ConnectOptions, TcpLane};
pub use connections::tls::{
    Authority, COORDINATOR_NAME, CertificateFault, Derived, Encryption, Issued, Tls, TlsConfigError, TlsFault, TlsPart,
};
pub use connections::upgrade::{Staging, Upgrade};
pub use identity::{Identity, PeerIdentity};
pub use keyring::{Keyring, Keys};
pub use lender::extent::{Extent, PageState, Pages, WriterAnswer, written_bytes};
pub use lender::partial_pages::FILL_BYTES_MAX;
pub use lender::revocation::Bypass;
pub use lender::serving::{
    Admit, Admitted, BUFFERED_BYTES_MAX, Counters, Granted, Inbox, Message, MessageSink, RESERVED_TOPICS, Server,
    ServerConfig, SideChannel, Ticket,
};
pub use lender::spilling::SpillReport;
pub use lender::store::Store;
pub use region::attached_region::{RegionSource, RegionSpec};
pub use region::flush_writes::RegionSink;
pub use region::homes::GREET_DEADLINE;
pub use region::layout_records::{BandRecord, LenderRecord, read_layout};
pub use region::lender_error::LenderError;
pub use region::own_pages_for_others::ClaimedPages;
pub use region::pages_of_other_programs::{ClaimedSource, NODES_MAX};
pub use region::pinned_parts::PART_BYTES;
pub use region::range_network::RangeNetwork;
pub use region::replicas::ExtentLenders;
pub use transport_error::TransportError;
pub use weft_sys::spin::{SLEEP_SLICE, Spin, Step};
