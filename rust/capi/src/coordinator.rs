//! Asks the coordinator which cluster it has and where its nodes listen, registers this one, and reports its faults.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use ureq::http::request::Builder;
use ureq::http::{self, Request, Response, StatusCode, Uri};
use ureq::tls::{RootCerts, TlsConfig, TlsProvider};
use ureq::{Agent, Body};
use weft_transport::{COORDINATOR_NAME, Encryption};
use weft_verbs::{EndpointRecord, gid_text, parse_gid};

use crate::{coordinator_tls, variables};

/// How long one request may take, connecting included.
const REQUEST: Duration = Duration::from_secs(5);

/// The same for a heartbeat. The last one is sent when the pager stops, which the program waits for.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// A coordinator, with the token that its requests need.
pub struct Coordinator {
    agent: Agent,
    /// For an http:// coordinator while the cluster is encrypted. The rules are in `weft/coordinator_client/encryption.py`.
    encrypted_agent: Agent,
    encryption: Arc<Encryption>,
    /// Whether its answers change that setting, and whether one has come yet.
    follows: bool,
    has_answered: AtomicBool,
    url: String,
    address: Uri,
    authorization: String,
}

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
    /// The coordinator at a URL, or that of `WEFT_COORDINATOR` or `weft up`.
    pub fn at(url: Option<&str>, secret: &[u8]) -> Result<Self, String> {
        let url = match url {
            Some(url) => url.to_owned(),
            None => variables::coordinator_url()?,
        };
        if !url.starts_with("http://") && !url.starts_with("https://") {
            return Err(format!("the coordinator URL must start with http:// or https://, not {url:?}"));
        }
        let tokens = variables::text_of("WEFT_TOKENS")?;
        let token = match tokens.split(',').map(str::trim).find(|token| !token.is_empty()) {
            Some(token) => token.to_owned(),
            None => weft_wire::http_token(secret),
        };
        let config_with = |roots| {
            let tls = TlsConfig::builder()
                .provider(TlsProvider::Rustls)
                .root_certs(roots)
                .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
                .build();
            // A web proxy must not come between machines of a cluster, and a refusal says why in its body.
            Agent::config_builder().proxy(None).http_status_as_error(false).tls_config(tls).build()
        };
        let url = url.trim_end_matches('/').to_owned();
        let address: Uri = url.parse().map_err(|error| format!("{url:?} is not a coordinator's URL: {error}"))?;
        Ok(Self {
            agent: config_with(RootCerts::PlatformVerifier).into(),
            encrypted_agent: coordinator_tls::agent(address.clone(), secret, config_with),
            encryption: variables::encryption(secret)?,
            follows: variables::switch("WEFT_ENCRYPTION")?.is_none(),
            has_answered: AtomicBool::new(false),
            url,
            address,
            authorization: format!("Bearer {token}"),
        })
    }

    /// The id of its cluster, in hexadecimal.
    pub fn cluster_id(&self) -> Result<String, String> {
        let cluster: Cluster = self.get("/cluster?members=0")?;
        Ok(cluster.cluster_id)
    }

    /// The address from which this machine reaches it. Nothing is sent: connecting a UDP socket only chooses a route.
    pub fn own_address(&self) -> Option<IpAddr> {
        let theirs = (self.address.host()?.trim_matches(['[', ']']), 9)
            .to_socket_addrs()
            .ok()?
            .min_by_key(SocketAddr::is_ipv6)?;
        let socket = UdpSocket::bind(if theirs.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" }).ok()?;
        socket.connect(theirs).and_then(|()| socket.local_addr()).ok().map(|address| address.ip())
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
            self.accepted(self.post(&format!("/nodes/{node}/endpoint"), &half, REQUEST))?;
        }
        Ok(())
    }

    /// Sends a heartbeat of a node, with the faults of its pager. Returns false if another process runs as this node.
    pub fn beat(&self, node: u32, incarnation: u64, faults: Faults) -> bool {
        let incarnation = format!("{incarnation:016x}");
        let body = Heartbeat { incarnation, generation: 0, observations: Observations { counters: faults } };
        let answer = self.post(&format!("/nodes/{node}/beat"), &body, HEARTBEAT);
        answer.map_or(true, |answer| answer.status() != StatusCode::CONFLICT)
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

    fn get<T: for<'a> Deserialize<'a>>(&self, path: &str) -> Result<T, String> {
        let url = format!("{}{path}", self.url);
        let mut answer = self.accepted(self.send(Request::get(&url), Vec::new(), REQUEST))?;
        answer.body_mut().read_json().map_err(|error| format!("{url} did not respond like a Weft coordinator: {error}"))
    }

    fn post(&self, path: &str, body: &impl Serialize, deadline: Duration) -> Result<Response<Body>, ureq::Error> {
        let request = Request::post(format!("{}{path}", self.url)).header("content-type", "application/json");
        self.send(request, serde_json::to_vec(body)?, deadline)
    }

    /// Sends a request with the token. First it learns, without the token, whether the cluster is encrypted.
    fn send(&self, request: Builder, body: Vec<u8>, deadline: Duration) -> Result<Response<Body>, ureq::Error> {
        let is_local = || self.own_address().is_some_and(|address| address.is_loopback());
        let is_known = self.has_answered.load(Ordering::Relaxed) || self.encryption.is_required() || !self.follows;
        if !is_known && self.url.starts_with("http://") && !is_local() {
            self.exchange(Request::get(format!("{}/health", self.url)).body(Vec::new())?, deadline)?;
        }
        self.exchange(request.header("authorization", &self.authorization).body(body)?, deadline)
    }

    fn exchange(&self, mut request: Request<Vec<u8>>, deadline: Duration) -> Result<Response<Body>, ureq::Error> {
        let is_wrapped = self.encryption.is_required() && self.url.starts_with("http://");
        if is_wrapped {
            let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
            *request.uri_mut() = format!("https://{COORDINATOR_NAME}{target}").parse().map_err(http::Error::from)?;
            let host = self.address.authority().map_or("", |authority| authority.as_str());
            request.headers_mut().insert("host", host.parse().map_err(http::Error::from)?);
        }
        let agent = if is_wrapped { &self.encrypted_agent } else { &self.agent };
        let answer = agent.run(agent.configure_request(request).timeout_global(Some(deadline)).build())?;
        match answer.headers().get("weft-encryption").filter(|_| self.follows).map(|said| said == "on") {
            Some(true) => self.encryption.set_required(true),
            Some(false) if is_wrapped || self.url.starts_with("https://") => self.encryption.set_required(false),
            _ => {}
        }
        self.has_answered.store(true, Ordering::Relaxed);
        Ok(answer)
    }

    /// The answer, if it is a success; otherwise what the coordinator said.
    fn accepted(&self, answer: Result<Response<Body>, ureq::Error>) -> Result<Response<Body>, String> {
        let mut answer = answer.map_err(|error| {
            let is_refused = self.encryption.is_required() && error.to_string().contains("invalid peer certificate");
            if is_refused && self.url.starts_with("http://") {
                return format!(
                    "the coordinator at {} has a different secret; `weft join` there prints the correct one",
                    self.url
                );
            }
            format!("cannot reach the coordinator at {}: {error}", self.url)
        })?;
        if answer.status().is_success() {
            return Ok(answer);
        }
        match answer.body_mut().read_json::<Refusal>() {
            Ok(refusal) => Err(refusal.error),
            Err(_) => Err(format!("{} returned status {}; is that a Weft coordinator?", self.url, answer.status())),
        }
    }
}
