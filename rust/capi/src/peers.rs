//! One node among the pagers of a cluster: where it listens, its RDMA device, and the routes to the others.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_engine::Endpoint;
use weft_paging::directory::PageDirectory;
use weft_sys::lock::MutexExt;
use weft_transport::{ClaimedSource, ConnectOptions, NODES_MAX, Upgrade};
use weft_verbs::{EndpointRecord, Rail, RailOptions, RdmaUpgrade};

use crate::coordinator::{Coordinator, Route};
use crate::handles::{self, SPIN};
use crate::variables::{RdmaChoice, Settings};

/// How often a process without an RDMA device looks for one.
const RDMA_SEARCH: Duration = Duration::from_secs(30);
/// The least time between two lookups of a peer that stays unknown.
const EXPECTED_PAUSE: Duration = Duration::from_millis(100);

/// A node and its peers.
pub struct Peers {
    pub node: u32,
    pub endpoint: Endpoint,
    pub source: Arc<ClaimedSource>,
    choice: RdmaChoice,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    device: Option<(Arc<Rail>, EndpointRecord)>,
    searched_at: Option<Instant>,
    /// The routes in use. They are forgotten when the device changes, so that each is set again.
    routes: HashMap<u32, Route>,
    /// The peers that the program has named, and when the coordinator was last asked.
    expected: HashSet<u32>,
    asked_at: Option<Instant>,
    /// The bytes that were read by devices that have failed since.
    earlier_read_bytes: u64,
}

impl Peers {
    /// Listens at `WEFT_HOST`, or else at `host`.
    pub fn listen(
        node: u32,
        cluster_id: Option<&str>,
        host: Option<IpAddr>,
        directory: Arc<PageDirectory>,
    ) -> Result<Self, String> {
        if node >= NODES_MAX {
            return Err(format!("node_id must be below {NODES_MAX}, not {node}"));
        }
        let settings = Settings::read(cluster_id.map(parse_cluster_id).transpose()?, host)?;
        let endpoint = settings.listen(node.to_string(), handles::random()?)?;
        let options = ConnectOptions { spin: SPIN, ..ConnectOptions::default() };
        let source = Arc::new(ClaimedSource::new(directory, Arc::clone(endpoint.identity()), options));
        Ok(Self { node, endpoint, source, choice: settings.rdma, state: Mutex::default() })
    }

    /// Starts using an RDMA device, if there is one. Only a missing device that `WEFT_RDMA` names is an error.
    pub fn use_rdma(&self) -> Result<(), String> {
        let device = match &self.choice {
            RdmaChoice::Off => return Ok(()),
            RdmaChoice::Any => None,
            RdmaChoice::Named(name) => Some(name.clone()),
        };
        let opened =
            Rail::open(&RailOptions { library: None, device }).map_err(|error| error.to_string()).and_then(|rail| {
                let record = self.endpoint.use_rdma(&rail).map_err(|failure| failure.to_string())?;
                Ok((rail, record))
            });
        let mut state = self.state.lock_unpoisoned();
        state.searched_at = Some(Instant::now());
        match opened {
            Ok(device) => (state.device, state.routes) = (Some(device), HashMap::new()),
            Err(reason) if self.choice != RdmaChoice::Any => return Err(format!("WEFT_RDMA: {reason}")),
            Err(_) => {}
        }
        Ok(())
    }

    /// The route to this node now. It stops using a device that has failed, and now and then looks for a new one.
    pub fn own_route(&self) -> Route {
        let mut state = self.state.lock_unpoisoned();
        if let Some((rail, _)) = state.device.take_if(|(rail, _)| rail.check().is_err()) {
            eprintln!("weft: RDMA device {} has failed; node {} falls back to TCP", rail.device().name(), self.node);
            self.endpoint.drop_rdma();
            state.earlier_read_bytes += rail.counters.read_bytes.load(Ordering::Relaxed);
            state.routes.clear();
        }
        let is_due = state.device.is_none() && state.searched_at.is_some_and(|at| at.elapsed() >= RDMA_SEARCH);
        drop(state);
        if is_due {
            // A named device that is still missing is looked for again.
            let _ = self.use_rdma();
        }
        (self.endpoint.address(), self.state.lock_unpoisoned().device.as_ref().map(|(_, record)| *record))
    }

    /// Sets the routes to the peers that the coordinator knows, and returns how many there are.
    pub fn learn(&self, coordinator: &Coordinator) -> Result<u32, String> {
        self.state.lock_unpoisoned().asked_at = Some(Instant::now());
        let others = coordinator.pagers()?.into_iter().filter(|(peer, _)| *peer != self.node && *peer < NODES_MAX);
        Ok(others.map(|(peer, route)| self.set_route(peer, route)).count() as u32)
    }

    /// The program is about to use a peer, which may just have started.
    pub fn expect(&self, peer: u32, coordinator: &Coordinator) {
        let mut state = self.state.lock_unpoisoned();
        let is_new = !state.routes.contains_key(&peer) && state.expected.insert(peer);
        if is_new || !state.routes.contains_key(&peer) && state.asked_at.is_none_or(|at| at.elapsed() > EXPECTED_PAUSE)
        {
            drop(state);
            // The fault reports a peer that stays unknown.
            let _ = self.learn(coordinator);
        }
    }

    /// Sets the route to a peer. RDMA is used if both have a device for the same kind of network.
    pub fn set_route(&self, peer: u32, route: Route) {
        let mut state = self.state.lock_unpoisoned();
        if state.routes.insert(peer, route) == Some(route) {
            return;
        }
        // A LID is an address in an InfiniBand subnet; Ethernet has none.
        let both =
            state.device.as_ref().zip(route.1).filter(|((_, ours), theirs)| (ours.lid == 0) == (theirs.lid == 0));
        let upgrade =
            both.map(|((rail, _), theirs)| Arc::new(RdmaUpgrade::to_pager(rail, theirs, SPIN)) as Arc<dyn Upgrade>);
        self.source.set_peer(peer, route.0, upgrade);
    }

    /// The bytes that were read from peers by RDMA.
    pub fn rdma_read_bytes(&self) -> u64 {
        let state = self.state.lock_unpoisoned();
        state.earlier_read_bytes
            + state.device.as_ref().map_or(0, |(rail, _)| rail.counters.read_bytes.load(Ordering::Relaxed))
    }
}

/// Reads the 32 hex digits of `cluster_id` in the coordinator's GET /cluster.
fn parse_cluster_id(text: &str) -> Result<[u8; 16], String> {
    let wrong = || format!("a cluster id must have 32 hex digits, not {text:?}");
    let number = u128::from_str_radix(text, 16).map_err(|_| wrong())?;
    if text.len() == 32 { Ok(number.to_be_bytes()) } else { Err(wrong()) }
}
