//! Lanes that receive into a bounce buffer, for endpoints that ask for them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use weft_transport::{ConnectOptions, Driven, Identity, PeerIdentity, TcpxDriven, TcpxOptions, TransportError};

use crate::FastTransport;
use crate::link::of_incarnation;

/// Connects to one peer through bounce buffers.
pub struct BounceTransport {
    /// The peer's address.
    pub address: SocketAddr,
    /// The peer; another incarnation of it is refused.
    pub peer: PeerIdentity,
    /// This process's identity.
    pub identity: Arc<Identity>,
    /// Connection options.
    pub connect: ConnectOptions,
    /// Options of the lanes' bounce buffers.
    pub tcpx: TcpxOptions,
}

impl FastTransport for BounceTransport {
    fn dial(&self, deadline: Instant) -> Result<Box<dyn Driven>, TransportError> {
        let name = &self.peer.name;
        let options = self.connect.until(deadline, name)?;
        of_incarnation(&self.peer, TcpxDriven::connect(self.address, name, &self.identity, &options, self.tcpx)?)
    }

    fn transport(&self) -> &'static str {
        "tcpx"
    }
}
