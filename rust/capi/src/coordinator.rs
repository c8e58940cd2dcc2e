//! Asks the coordinator which cluster it has and where its nodes listen, registers this one, and reports its faults.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use ureq::http::{Method, StatusCode};
use weft_verbs::{EndpointRecord, gid_text, parse_gid};

use crate::coordinator_http::{Answered, CoordinatorHttp};
use crate::variables;

/// How long a request may take, if it waits for a failover.
const REQUEST: Duration = Duration::from_secs(15);

/// The same for a heartbeat. The last one is sent when the pager stops, which the program waits for.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// A coordinator, with the token that its requests need.
pub struct Coordinator(CoordinatorHttp);

#[derive(Deserialize)]
struct Cluster {
    cluster_id: String,
}

#[derive(Deserialize)]
struct Endpoints {
    endpoints: HashMap<String, Endpoint>,
}

#[derive(Default, Deserialize, Serialize)]
struct Endpoint {
    transport_type: String,
    tcp_addr: Option<String>,
    tcp_port: Option<u16>,
    rdma_qpn: Option<u32>,
    rdma_lid: Option<u16>,
    rdma_gid: Option<String>,
    rdma_psn: Option<u32>,
}

impl Endpoint {
    fn rdma(&self) -> Option<EndpointRecord> {
        let gid = parse_gid(self.rdma_gid.as_deref().filter(|_| self.transport_type == "rdma")?)?;
        Some(EndpointRecord { qpn: self.rdma_qpn?, lid: self.rdma_lid?, gid, psn: self.rdma_psn? })
    }
}

/// How a pager is reached: its address, and its RDMA device if it prefers that.
pub type Route = (SocketAddr, Option<EndpointRecord>);

#[derive(Serialize)]
struct Heartbeat {
    incarnation: String,
    generation: u64,
    observations: Observations,
}

#[derive(Serialize)]
struct Observations {
    counters: Faults,
    /// A coordinator without ranges refuses the field.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    hot_pages: Vec<HotPage>,
}

/// One of the pages of a shared range with the most remote faults.
#[derive(Serialize)]
pub struct HotPage {
    pub range_id: String,
    pub page: u64,
    pub remote_faults: u32,
    pub owner_changes: u32,
    pub owner: Option<u32>,
}

/// The faults of a pager since it was started, as a heartbeat reports them.
#[derive(Serialize)]
pub struct Faults {
    pub local_faults: u64,
    pub remote_faults: u64,
    pub remote_fault_us_sum: u64,
}

#[derive(Deserialize)]
struct Refusal {
    #[serde(alias = "detail", alias = "message")]
    error: String,
}

impl Coordinator {
    /// The coordinators at a comma-separated list of URLs, or those of `WEFT_COORDINATOR` or `weft up`.
    pub fn at(url: Option<&str>, secret: &[u8]) -> Result<Self, String> {
        let url = match url {
            Some(url) => url.to_owned(),
            None => variables::coordinator_url()?,
        };
        CoordinatorHttp::new(&url, secret).map(Self)
    }

    /// The id of its cluster, in hexadecimal.
    pub fn cluster_id(&self) -> Result<String, String> {
        let cluster: Cluster = self.get("/cluster?members=0")?;
        Ok(cluster.cluster_id)
    }

    /// The address from which this machine reaches it.
    pub fn own_address(&self) -> Option<IpAddr> {
        self.0.own_address()
    }

    /// Registers how peers reach a node of the cluster.
    pub fn register(&self, node: u32, (address, rdma): Route) -> Result<(), String> {
        let tcp = Endpoint {
            transport_type: "tcp".to_owned(),
            tcp_addr: Some(address.ip().to_string()),
            tcp_port: Some(address.port()),
            ..Endpoint::default()
        };
        let rdma = rdma.map(|record| Endpoint {
            transport_type: "rdma".to_owned(),
            rdma_qpn: Some(record.qpn),
            rdma_lid: Some(record.lid),
            rdma_gid: Some(gid_text(&record.gid)),
            rdma_psn: Some(record.psn),
            ..Endpoint::default()
        });
        // The half that is registered last is the preferred one.
        for half in std::iter::once(tcp).chain(rdma) {
            accepted(self.post(&format!("/nodes/{node}/endpoint"), &half, REQUEST)?)?;
        }
        Ok(())
    }

    /// Sends a heartbeat of a node, with the faults of its pager. Returns false if another process runs as this node.
    pub fn beat(&self, node: u32, incarnation: u64, faults: Faults, hot_pages: Vec<HotPage>) -> bool {
        let incarnation = format!("{incarnation:016x}");
        let body = Heartbeat { incarnation, generation: 0, observations: Observations { counters: faults, hot_pages } };
        let answer = self.post(&format!("/nodes/{node}/beat"), &body, HEARTBEAT);
        answer.map_or(true, |(_, answer)| answer.status() != StatusCode::CONFLICT)
    }

    /// The routes to the nodes that have a number. Those with a name lend memory, and have no pager.
    pub fn pagers(&self) -> Result<Vec<(u32, Route)>, String> {
        let listed: Endpoints = self.get("/endpoints")?;
        let numbered = listed.endpoints.into_iter().filter_map(|(node, endpoint)| {
            let address = (endpoint.tcp_addr.as_deref()?, endpoint.tcp_port?).to_socket_addrs().ok()?.next()?;
            Some((node.parse().ok()?, (address, endpoint.rdma())))
        });
        Ok(numbered.collect())
    }

    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, String> {
        read(self.0.send(&Method::GET, path, &[], REQUEST)?, path)
    }

    pub fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, String> {
        read(self.0.send(&Method::DELETE, path, &[], REQUEST)?, path)
    }

    /// The same for a program that is stopping, and does not wait for a failover.
    pub fn try_delete(&self, path: &str) {
        let _ = self.0.send(&Method::DELETE, path, &[], HEARTBEAT);
    }

    pub fn create<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, String> {
        read(self.post(path, body, REQUEST)?, path)
    }

    fn post(&self, path: &str, body: &impl Serialize, timeout: Duration) -> Result<Answered, String> {
        self.0.send(&Method::POST, path, &serde_json::to_vec(body).expect("it has no map"), timeout)
    }
}

fn read<T: DeserializeOwned>(answered: Answered, path: &str) -> Result<T, String> {
    let (url, mut answer) = accepted(answered)?;
    answer
        .body_mut()
        .read_json()
        .map_err(|error| format!("{url}{path} did not respond like a Weft coordinator: {error}"))
}

/// The answer, if it is a success; otherwise what the coordinator said.
fn accepted((url, mut answer): Answered) -> Result<Answered, String> {
    if answer.status().is_success() {
        return Ok((url, answer));
    }
    match answer.body_mut().read_json::<Refusal>() {
        Ok(refusal) => Err(refusal.error),
        Err(_) => Err(format!("{url} returned status {}; is that a Weft coordinator?", answer.status())),
    }
}
