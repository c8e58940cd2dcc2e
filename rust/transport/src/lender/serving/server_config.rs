//! Where a server listens, and its limits.

use std::net::{IpAddr, TcpListener};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use weft_sys::memory_left_for_others::memory;
use weft_sys::socket::Options;

use crate::ConnectOptions;

/// Each needs a descriptor.
const CONNECTIONS_MAX: usize = 1024;
/// The buffers of a connection that moves bulk data under TLS grow to 0.8 MiB. The rest is for what is lent.
const MEMORY_PER_CONNECTION: u64 = 2 << 20;

/// Configuration of a server.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// Address to listen on.
    pub host: IpAddr,
    /// Ports to try, in order; `0..=0` lets the kernel choose.
    pub ports: RangeInclusive<u16>,
    /// The listening socket of another process, instead of both. The server then starts [paused](crate::Server::pause).
    pub inherited: Option<Arc<TcpListener>>,
    /// Socket options of accepted connections.
    pub socket: Options,
    /// Longest spin between two requests.
    pub spin: Duration,
    /// Most connections served at once.
    pub connections_max: usize,
    /// How long a peer has to prove the secret.
    pub handshake_deadline: Duration,
    /// How long answers in progress have when the server closes.
    pub drain_deadline: Duration,
    /// Milliseconds of the Unix clock, to check when grants expire.
    pub now_ms: fn() -> u64,
}

impl ServerConfig {
    /// The usual limits, for a server that listens at one of these ports and treats connections like those it makes.
    pub fn new(host: IpAddr, ports: RangeInclusive<u16>, connect: &ConnectOptions) -> Self {
        Self {
            host,
            ports,
            inherited: None,
            socket: connect.socket.clone(),
            spin: connect.spin,
            connections_max: connections_max(),
            handshake_deadline: Duration::from_secs(2),
            drain_deadline: Duration::from_secs(2),
            now_ms: weft_sys::clock::now_ms,
        }
    }
}

/// As many as fit into the memory of this machine, or of this process's cgroup.
fn connections_max() -> usize {
    let fitting = memory(Path::new("/")).map_or(u64::MAX, |memory| memory.total / MEMORY_PER_CONNECTION);
    fitting.min(CONNECTIONS_MAX as u64) as usize
}
