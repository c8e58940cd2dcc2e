//! Reads single pages of other nodes' pagers, for a program that has no pager itself.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_page_io::BlockingReader;
use weft_paging::directory::PageDirectory;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{PAGE_BYTES, Span};
use weft_transport::NODES_MAX;

use crate::coordinator::{Coordinator, Route};
use crate::peers::Peers;
use crate::variables;

/// How long reading a page may take, connecting included: as long as a page fault.
const DEADLINE: Duration = Duration::from_secs(5);

/// A node that reads pages of its peers, and has none. Threads may share it.
pub struct PageReader {
    peers: Peers,
    coordinator: Option<Coordinator>,
    /// For each peer, the channels that no thread uses now.
    idle: Mutex<HashMap<u32, Vec<BlockingReader>>>,
}

impl PageReader {
    /// Starts as a node in the cluster of `WEFT_COORDINATOR` or `weft up`; without both, among all who have the secret.
    pub fn new(node_id: u32) -> Result<Self, String> {
        let url = variables::coordinator_url()?;
        let coordinator = (!url.is_empty()).then(|| Coordinator::at(Some(&url), &variables::secret()?)).transpose()?;
        let cluster_id = coordinator.as_ref().map(Coordinator::cluster_id).transpose()?;
        let host = coordinator.as_ref().and_then(Coordinator::own_address);
        let peers = Peers::listen(node_id, cluster_id.as_deref(), host, Arc::new(PageDirectory::new(0)))?;
        peers.use_rdma()?;
        Ok(Self { peers, coordinator, idle: Mutex::default() })
    }

    /// The address at which it listens.
    pub fn address(&self) -> SocketAddr {
        self.peers.endpoint.address()
    }

    /// Connects to a peer over TCP.
    pub fn connect(&self, node_id: u32, address: SocketAddr) -> Result<(), String> {
        self.add(node_id, (address, None))
    }

    /// Connects to a peer as its record at the coordinator says: by RDMA, if both have it.
    pub fn connect_as_registered(&self, node_id: u32) -> Result<(), String> {
        let coordinator =
            self.coordinator.as_ref().ok_or("RDMA setup uses TCP; set WEFT_COORDINATOR, which knows the address")?;
        let found = coordinator.pagers()?.into_iter().find(|(peer, _)| *peer == node_id);
        self.add(node_id, found.ok_or("RDMA setup uses TCP; register an endpoint of type tcp for it too")?.1)
    }

    fn add(&self, node_id: u32, route: Route) -> Result<(), String> {
        if node_id >= NODES_MAX {
            return Err(format!("node_id must be below {NODES_MAX}, not {node_id}"));
        }
        self.peers.endpoint.measure(route.0, Instant::now() + DEADLINE).map_err(|failure| failure.to_string())?;
        self.peers.set_route(node_id, route);
        // A channel stays with the process that it met first, and the peer may have restarted.
        self.idle.lock_unpoisoned().insert(node_id, Vec::new());
        Ok(())
    }

    /// The content of a page, by its number in the peer's memory.
    pub fn read(&self, node_id: u32, page: u64) -> Result<Vec<u8>, String> {
        let idle =
            self.idle.lock_unpoisoned().get_mut(&node_id).ok_or("it is not a peer yet; connect to it first")?.pop();
        let opened = idle.map_or_else(|| BlockingReader::new(self.peers.source.channel_to(node_id)), Ok);
        let mut channel = opened.map_err(|error| error.to_string())?;
        let mut content = vec![0; PAGE_BYTES];
        let (into, deadline) = (Span::of(&mut content), Instant::now() + DEADLINE);
        channel.read(page, into, deadline).map_err(|error| error.detail)?;
        self.idle.lock_unpoisoned().entry(node_id).or_default().push(channel);
        Ok(content)
    }

    /// The bytes that it has read by RDMA.
    pub fn rdma_read_bytes(&self) -> u64 {
        self.peers.rdma_read_bytes()
    }
}

impl Drop for PageReader {
    fn drop(&mut self) {
        self.peers.endpoint.close();
    }
}
