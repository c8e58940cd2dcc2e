//! Connects to peers by RDMA queue pairs, if both ends have RDMA.

use std::sync::Arc;
use std::time::Instant;

use weft_transport::{Driven, TransportError};
use weft_verbs::{Lender, Rail, RdmaDialer};

use crate::link::FastTransport;

/// The RDMA device of an endpoint, and the service that gives peers keys to its registered memory.
pub struct Rdma {
    /// The device.
    pub rail: Arc<Rail>,
    /// Gives keys to peers that present an advert; `None` for a client-only endpoint.
    pub lender: Option<Lender>,
}

impl FastTransport for RdmaDialer {
    fn dial(&self, deadline: Instant) -> Result<Box<dyn Driven>, TransportError> {
        RdmaDialer::dial(self, deadline)
    }

    fn transport(&self) -> &'static str {
        "rdma"
    }
}
