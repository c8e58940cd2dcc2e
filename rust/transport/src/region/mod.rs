//! The borrower's side of a region: where its pages are, and how they are read and written.
//!
//! `attached_region` and `flush_writes` implement the pager's traits. They find a page's lenders with `replicas`.
//! `keep_old_content` tells lenders which writes may still have to be undone.
//!
//! ```text
//! page faults ──────────────────────────► page_channel ──┐
//!                                                        ├──► lender_link ──► TCP, RDMA or shared memory
//! flushes, arrays ──► requests ──► client ──► exchange ──┘
//! ```

pub(crate) mod attached_region;
pub(crate) mod batch;
pub(crate) mod client;
pub(crate) mod exchange;
mod first_connections;
pub(crate) mod flush_writes;
pub(crate) mod heat;
pub(crate) mod homes;
pub(crate) mod keep_old_content;
pub(crate) mod layout_records;
mod lender_connection;
pub(crate) mod lender_error;
mod lender_link;
pub(crate) mod own_pages_for_others;
mod pacing;
mod page_channel;
mod page_requests;
pub(crate) mod pages_of_other_programs;
pub(crate) mod pinned_parts;
pub(crate) mod range_network;
pub(crate) mod replicas;
pub(crate) mod requests;
mod router;
mod routes;
