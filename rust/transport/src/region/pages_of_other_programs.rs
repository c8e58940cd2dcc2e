//! Windows over a process's own memory: where the pages come from that other programs own. Their own pages are served
//! by `own_pages_for_others`.
//!
//! Every node of the cluster may have one such window, all of the same size; page `n` is the same page in each. A
//! process that holds the cluster's secret signs its own grants for its peers' windows: knowing the secret is the right
//! to access them.

use std::net::SocketAddr;
use std::sync::Arc;

use weft_page_io::FetchError;
use weft_page_io::page_source::{PageChannel, PageSource, RUN_PAGES_MAX};
use weft_paging::directory::{Owner, PageDirectory};
use weft_wire::{Grant, Mode, PAGE_BYTES, Rights};

use crate::connections::tcp_connect::ConnectOptions;
use crate::region::homes::{ExtentHome, Homes};
use crate::region::page_channel::Channel;
use crate::region::pinned_parts::PinnedParts;
use crate::region::router::{Location, Router};
use crate::{Identity, Upgrade};

/// Most nodes a directory can name. Clusters of the uccl API have sixteen; a lender costs only a name and an empty
/// slot.
pub const NODES_MAX: u32 = 1024;

/// The region name under which a node's window is served.
pub(crate) fn region_id(node: u32) -> String {
    format!("window-{node}")
}

/// Where a claimed window's remote pages come from.
pub struct ClaimedSource {
    pub(super) homes: Arc<Homes>,
    router: Arc<DirectoryRouter>,
    pub(crate) parts: Arc<PinnedParts>,
}

struct DirectoryRouter {
    directory: Arc<PageDirectory>,
}

/// Finds every page at the same node.
struct OneNode(u32);

impl Router for OneNode {
    fn locate(&self, page: u64) -> Result<Location, FetchError> {
        Ok(Location { extent: self.0 as usize, offset: page * PAGE_BYTES, pages: RUN_PAGES_MAX.into() })
    }
}

impl Router for DirectoryRouter {
    fn locate(&self, page: u64) -> Result<Location, FetchError> {
        match self.directory.entry(page) {
            Owner::Remote(node) => OneNode(node).locate(page),
            Owner::Local | Owner::Unknown => Err(FetchError {
                node: String::new(),
                code: "extent_lost",
                detail: format!("page {page} is no longer held by another node"),
                temporary: false,
            }),
        }
    }
}

impl ClaimedSource {
    /// Creates a source for the pages that `directory` lists as remote. Peers are added one by one, as their addresses
    /// become known.
    pub fn new(directory: Arc<PageDirectory>, identity: Arc<Identity>, options: ConnectOptions) -> Self {
        let lenders = (0..NODES_MAX).map(|node| node.to_string().into()).collect();
        let extents =
            (0..NODES_MAX as usize).map(|lender| ExtentHome { lender, index: 0, incarnation: None }).collect();
        let grants = (0..NODES_MAX).map(|node| grant(&identity, node)).collect();
        let addresses = vec![None; NODES_MAX as usize];
        let homes = Arc::new(Homes::new(identity, options, extents, lenders, addresses, grants));
        let parts = Arc::new(PinnedParts::new(Arc::clone(&directory)));
        Self { homes, router: Arc::new(DirectoryRouter { directory }), parts }
    }

    /// Sets the address of a node, and the upgrade from TCP to a faster transport for connections to it.
    pub fn set_peer(&self, node: u32, address: SocketAddr, upgrade: Option<Arc<dyn Upgrade>>) {
        self.homes.set_address(&node.to_string(), address);
        self.homes.set_upgrade(&node.to_string(), upgrade);
    }

    /// Opens a channel that reads the pages of a node below [`NODES_MAX`], whatever the directory says.
    pub fn channel_to(&self, node: u32) -> Box<dyn PageChannel> {
        self.channel_by(Arc::new(OneNode(node)))
    }

    fn channel_by(&self, router: Arc<dyn Router>) -> Box<dyn PageChannel> {
        Box::new(Channel::new(Box::new((Arc::clone(&self.homes), router)), Vec::new()))
    }
}

impl PageSource for ClaimedSource {
    fn channel(&self) -> Box<dyn PageChannel> {
        self.channel_by(Arc::clone(&self.router) as _)
    }

    fn home(&self, page: u64) -> Arc<str> {
        match self.router.directory.entry(page) {
            Owner::Remote(node) => Arc::clone(&self.homes.lenders[node as usize]),
            Owner::Local | Owner::Unknown => self.homes.identity.name.as_str().into(),
        }
    }

    fn dropped(&self, first: u64, end: u64) {
        self.parts.discard(first, end);
    }

    fn run_at(&self, _page: u64) -> u32 {
        1
    }
}

/// This process's right to read a peer's window. It does not expire, because a process that can sign it could sign
/// another.
fn grant(identity: &Identity, node: u32) -> Arc<[u8]> {
    let grant = Grant {
        cluster_id: identity.cluster_id,
        region_id: region_id(node),
        generation: 1,
        mode: Mode::Read,
        rights: Rights::READ,
        holder: identity.name.clone(),
        expires_at_ms: u64::MAX,
    };
    identity.keyring.mint(&grant).into()
}
