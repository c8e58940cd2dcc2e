//! Upgrades a region's connections to RDMA. If that fails, the reason is logged, and they stay on TCP for a while.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weft_transport::{Driven, Lane, Staging, TcpDriven, TcpLane, TransportError, Upgrade};

use crate::borrower_session::{Connector, Keys, PathError, Pinning};
use crate::device_in_use::Rail;
use crate::driven::drive;
use crate::endpoint_record::EndpointRecord;
use crate::staging::RdmaStaging;

/// Upgrades TCP lanes to RDMA lanes.
pub struct RdmaUpgrade(Arc<Connector>, Pinning);

impl RdmaUpgrade {
    /// For peers whose endpoint record includes RDMA. With `expected`, only the device in that record is accepted.
    pub fn new(rail: &Arc<Rail>, expected: Option<EndpointRecord>, spin: Duration) -> Self {
        Self(Arc::new(Connector::new(rail, expected, spin)), Pinning::Whole)
    }

    /// The same for a peer that serves the memory of its own pager, which it pins in parts.
    pub fn to_pager(rail: &Arc<Rail>, expected: EndpointRecord, spin: Duration) -> Self {
        Self(Arc::new(Connector::new(rail, Some(expected), spin)), Pinning::InParts)
    }
}

impl Upgrade for RdmaUpgrade {
    fn drive(&self, mut lane: TcpLane, deadline: Instant) -> Result<Box<dyn Driven>, TransportError> {
        match self.0.is_ready().then(|| self.0.connect(&mut lane, deadline)) {
            Some(Ok(session)) => {
                let keys = Keys::new(&self.0.rail, &lane.peer().name, self.1, 1);
                drive(lane, session, keys, &self.0, true)
            }
            Some(Err(PathError::Lane(error))) => Err(error),
            Some(Err(PathError::Path(_))) | None => Ok(Box::new(TcpDriven::over(lane))),
        }
    }

    fn is_due(&self) -> bool {
        self.0.is_ready()
    }

    fn note_stall(&self, error: &TransportError) {
        self.0.rail.counters.fallbacks.fetch_add(1, Ordering::Relaxed);
        self.0.failed(error.peer(), error);
    }

    fn staging(&self, peer: &str) -> Option<Box<dyn Staging>> {
        let made = self.0.is_ready().then(|| RdmaStaging::new(&self.0, peer))?;
        Some(Box::new(made.inspect_err(|error| self.0.failed(peer, error)).ok()?))
    }
}
