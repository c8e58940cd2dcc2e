//! Looks up the addresses of nodes by their host names.

use std::net::{SocketAddr, ToSocketAddrs};

use pyo3::PyResult;
use weft_transport::TransportError;

use crate::errors;
use crate::lender_transports::PyPeer;

/// The address of a node.
pub fn resolve(node: &str, host: &str, port: u16) -> PyResult<SocketAddr> {
    (host, port)
        .to_socket_addrs()
        .and_then(|mut found| found.next().ok_or_else(|| std::io::ErrorKind::NotFound.into()))
        .map_err(|cause| {
            errors::transport(TransportError::Unreachable { peer: format!("{node} at {host}:{port}"), cause })
        })
}

/// The addresses of the nodes whose names resolve.
pub fn addresses_of(peers: &[PyPeer]) -> Vec<(String, SocketAddr)> {
    let address = |(node, host, port, _): &PyPeer| Some((node.clone(), resolve(node, host, *port).ok()?));
    peers.iter().filter_map(address).collect()
}
