//! The pager API's `TransportManager`: reads pages from the pagers of other nodes. This crate only converts to Weft's calls.
//!
//! It reads `WEFT_SECRET`, and `WEFT_COORDINATOR` for the cluster that those pagers have joined. On a machine that
//! `weft up` has set up it needs neither. `examples/fetch_page.rs` is a whole program.

#![forbid(unsafe_code)]

use std::fmt;
use std::net::ToSocketAddrs;

use weft::PageReader;

/// The size of a page in bytes.
pub const PAGE_SIZE: usize = 4096;

/// What failed, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(String);

impl Error {
    /// An error that says what failed, and then the reason.
    pub fn new(what: impl fmt::Display, reason: impl fmt::Display) -> Self {
        Self(format!("{what}: {reason}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

/// The result of this crate's calls.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// How a node is reached: one half of its record at the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransportEndpoint {
    /// By TCP.
    Tcp {
        /// An IP address or a host's name.
        addr: String,
        /// The port.
        port: u16,
    },
    /// By RDMA.
    #[cfg(feature = "rdma-transport")]
    Rdma {
        /// The number of a queue pair.
        qpn: u32,
        /// The address in an InfiniBand subnet; zero on Ethernet.
        lid: u16,
        /// The global address.
        gid: [u8; 16],
        /// The first sequence number.
        psn: u32,
    },
}

/// A node's connections to its peers. Threads may share it.
pub struct TransportManager(PageReader);

impl TransportManager {
    /// Starts listening as this node.
    ///
    /// # Errors
    /// There is no secret, or the coordinator that is named does not answer.
    pub fn new(node_id: u32) -> Result<Self> {
        PageReader::new(node_id).map(Self).map_err(|reason| Error::new("Failed to create transport", reason))
    }

    /// The endpoint to register. It is always TCP, because every connection begins there, and this node has no pages
    /// that a device could read.
    pub fn local_endpoint(&self) -> TransportEndpoint {
        let address = self.0.address();
        TransportEndpoint::Tcp { addr: address.ip().to_string(), port: address.port() }
    }

    /// Connects to a peer. For an RDMA endpoint it asks the coordinator for the peer's TCP address, and stays on TCP
    /// if this machine has no device.
    ///
    /// # Errors
    /// The peer does not answer, or belongs to another cluster.
    pub fn connect_peer(&mut self, node_id: u32, endpoint: TransportEndpoint) -> Result<()> {
        let connected = match endpoint {
            TransportEndpoint::Tcp { addr, port } => match (&*addr, port).to_socket_addrs().map(|mut all| all.next()) {
                Ok(Some(address)) => self.0.connect(node_id, address),
                _ => Err(format!("{addr:?} is neither an IP address nor a hostname")),
            },
            #[cfg(feature = "rdma-transport")]
            TransportEndpoint::Rdma { .. } => self.0.connect_as_registered(node_id),
        };
        connected.map_err(|reason| Error::new(format_args!("Failed to connect to node {node_id}"), reason))
    }

    /// Reads the page of a peer that has the byte at offset `gpa` of its memory. A page without an owner is zeros.
    ///
    /// # Errors
    /// The peer has no pager, another node owns the page, or no answer comes within five seconds.
    pub fn fetch_page(&self, gpa: u64, remote_node_id: u32) -> Result<Vec<u8>> {
        let failed =
            |reason| Error::new(format_args!("Failed to fetch page {gpa:#x} of node {remote_node_id}"), reason);
        self.0.read(remote_node_id, gpa / PAGE_SIZE as u64).map_err(failed)
    }

    /// The bytes that it has read by RDMA.
    pub fn rdma_read_bytes(&self) -> u64 {
        self.0.rdma_read_bytes()
    }
}

impl fmt::Debug for TransportManager {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("TransportManager").field(&self.local_endpoint()).finish()
    }
}
