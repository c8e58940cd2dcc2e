//! Connects the pagers of a shared range, and tells a dead one from one that only does not respond.

use std::io::ErrorKind;
use std::sync::Arc;

use weft_page_io::duplex::{DialError, Duplex, Network};
use weft_paging::sharing::Peer;
use weft_sys::readiness::Waker;
use weft_wire::{Code, FEATURE_DUPLEX, FEATURE_POSTCARD, range_version_mismatch};

use crate::connections::duplex::{DuplexQueue, DuplexStream};
use crate::connections::staged_duplex::{Pause, StagedDuplex};
use crate::region::homes::Homes;
use crate::{ClaimedSource, Server, TcpLane, TransportError};

/// The network of the pager whose pages `server` serves.
pub struct RangeNetwork {
    homes: Arc<Homes>,
    accepted: Arc<DuplexQueue>,
    pause: Arc<Pause>,
}

impl RangeNetwork {
    /// It connects with the identity of `source`.
    pub fn new(server: &Server, source: &ClaimedSource) -> Self {
        Self { homes: Arc::clone(&source.homes), accepted: server.duplexes(), pause: Arc::default() }
    }

    /// Gives a connection the upgrade that the pages of `set_owner` use. A pager's name is its node's number.
    fn with_upgrade(&self, stream: DuplexStream) -> Box<dyn Duplex> {
        let homes = Arc::clone(&self.homes);
        let node = stream.peer().parse().ok().filter(|node| *node < homes.lenders.len());
        Box::new(StagedDuplex::new(stream, Box::new(move || homes.upgrade(node?)), Arc::clone(&self.pause)))
    }
}

impl Network for RangeNetwork {
    fn dial(&self, own: &Peer, peer: &Peer) -> Result<Box<dyn Duplex>, DialError> {
        let (identity, label) = (&self.homes.identity, format!("node {} at {}", peer.node, peer.address));
        if peer.address.port() == 0 {
            return Err(DialError::Unreachable(format!("the host name of node {} does not resolve", peer.node)));
        }
        // Such an address means the same to two members only if both have one.
        let is_relative = |member: &Peer| member.address.ip().is_loopback() || member.address.ip().is_unspecified();
        let dead = || {
            if is_relative(peer) && !is_relative(own) {
                let remedy = "if it runs on another machine, give it a coordinator URL or a host that is not loopback";
                return DialError::Unreachable(format!("{label} is not on this machine, or has exited; {remedy}"));
            }
            DialError::Dead
        };
        let features = FEATURE_DUPLEX | FEATURE_POSTCARD;
        match TcpLane::connect_with(peer.address, &label, identity, &self.homes.options, features) {
            Ok(lane) if lane.connection.peer.incarnation != peer.incarnation => Err(dead()),
            Ok(lane) if lane.features & FEATURE_POSTCARD == 0 => {
                Err(DialError::Unreachable(range_version_mismatch(&label, "this pager")))
            }
            Ok(lane) if lane.features & FEATURE_DUPLEX == 0 => {
                Err(DialError::Unreachable(format!("{label} is starting")))
            }
            Ok(lane) => {
                let (stream, proved) = lane.connection.into_stream();
                Ok(self.with_upgrade(DuplexStream::new(stream, peer.node.to_string(), identity, proved)))
            }
            Err(TransportError::Unreachable { cause, .. }) if cause.kind() == ErrorKind::ConnectionRefused => {
                Err(dead())
            }
            Err(TransportError::Refused { code: Code::WrongCluster, .. }) => Err(dead()),
            Err(error) => Err(DialError::Unreachable(error.to_string())),
        }
    }

    fn listen(&self, waker: Arc<Waker>) {
        self.accepted.open(waker);
    }

    fn accepted(&self) -> Vec<Box<dyn Duplex>> {
        self.accepted.take().into_iter().map(|stream| self.with_upgrade(stream)).collect()
    }

    fn note_member(&self, peer: &Peer) {
        let node = peer.node as usize;
        if node < self.homes.lenders.len()
            && peer.address.port() != 0
            && self.homes.endpoint(node).ok().is_none_or(|(known, _)| known != peer.address)
        {
            self.homes.set_address(&self.homes.lenders[node], peer.address);
        }
    }
}
