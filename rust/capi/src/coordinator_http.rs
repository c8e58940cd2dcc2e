//! Sends requests to a cluster's coordinators: with the token, through TLS if the cluster is encrypted, and to the writer.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ureq::config::Config;
use ureq::http::{self, Method, Request, Response, StatusCode, Uri};
use ureq::tls::{RootCerts, TlsConfig, TlsProvider};
use ureq::{Agent, Body};
use weft_sys::lock::MutexExt;
use weft_transport::{COORDINATOR_NAME, Encryption, Keyring};

use crate::failover::{Failover, host_of, is_loopback};
use crate::{coordinator_tls, variables};

/// How long one attempt may take, connecting included.
const ATTEMPT: Duration = Duration::from_secs(5);
/// How long connecting may take if there are other coordinators to turn to, and the pause before the next attempt.
const CONNECT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);

/// A response, with the URL of its coordinator.
pub type Answered = (String, Response<Body>);

/// The connections to the coordinators of one cluster.
pub struct CoordinatorHttp {
    agent: Agent,
    /// For the http:// coordinator with this URL and these secrets, while the cluster is encrypted. The rules are in
    /// `weft/api/client/encryption.py`.
    encrypted_agent: Mutex<Option<(String, Vec<u64>, Agent)>>,
    keyring: Arc<Keyring>,
    encryption: Arc<Encryption>,
    /// Whether their answers change that setting, and whether one has come yet.
    follows: bool,
    has_answered: AtomicBool,
    failover: Mutex<Failover>,
    /// Without one, it is derived from the current secret.
    token: Option<String>,
    /// Whether a derived token may go to loopback unverified, where any user may listen.
    trusts_loopback: bool,
    /// Whether a coordinator on loopback has asked for that token, so that it must prove that it has the secret.
    verifies_loopback: AtomicBool,
}

impl CoordinatorHttp {
    /// For a comma-separated list of URLs.
    pub fn new(urls: &str, secret: &[u8]) -> Result<Self, String> {
        let tokens = variables::text_of("WEFT_TOKENS")?;
        let token = tokens.split(',').map(str::trim).find(|token| !token.is_empty()).map(str::to_owned);
        let is_on = variables::switch("WEFT_ENCRYPTION")?;
        let is_secret_given =
            !variables::text_of("WEFT_SECRET")?.is_empty() || !variables::text_of("WEFT_SECRET_FILE")?.is_empty();
        Ok(Self {
            failover: Mutex::new(Failover::new(urls)?),
            agent: config_with(RootCerts::PlatformVerifier).into(),
            encrypted_agent: Mutex::default(),
            keyring: Keyring::of_process(secret),
            encryption: variables::encryption(secret)?,
            follows: is_on.is_none(),
            has_answered: AtomicBool::new(false),
            token,
            trusts_loopback: is_on == Some(false) && is_secret_given,
            verifies_loopback: AtomicBool::new(false),
        })
    }

    /// The address from which this machine reaches them. Nothing is sent: connecting a UDP socket only chooses a route.
    pub fn own_address(&self) -> Option<IpAddr> {
        let hosts: Vec<_> = self.failover.lock_unpoisoned().all().filter_map(|url| host_of(url)).collect();
        let theirs =
            hosts.into_iter().find_map(|host| (host, 9).to_socket_addrs().ok()?.min_by_key(SocketAddr::is_ipv6))?;
        let socket = UdpSocket::bind(if theirs.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" }).ok()?;
        socket.connect(theirs).and_then(|()| socket.local_addr()).ok().map(|address| address.ip())
    }

    /// Sends a request that is safe to repeat. Where there are several coordinators, it tries them in turn until the timeout.
    pub fn send(&self, method: &Method, path: &str, body: &[u8], timeout: Duration) -> Result<Answered, String> {
        let deadline = Instant::now() + timeout;
        loop {
            let url = self.failover.lock_unpoisoned().current().to_owned();
            let left = deadline.saturating_duration_since(Instant::now()).clamp(PAUSE, ATTEMPT);
            let answer = self.send_to(&url, method, path, body, left);
            let answer = answer.and_then(|answer| self.check_cluster(&url, answer));
            let has_failed = !answer.as_ref().is_ok_and(|answer| answer.status() != StatusCode::SERVICE_UNAVAILABLE);
            let header = |name| answer.as_ref().ok()?.headers().get(name)?.to_str().ok();
            let (role, named) = (header("weft-role"), header("weft-coordinators").unwrap_or_default());
            let mut failover = self.failover.lock_unpoisoned();
            failover.learn(&url, named.split_whitespace(), role == Some("writer"));
            if role.map_or(has_failed, |role| role != "writer") {
                failover.leave(&url);
            }
            drop(failover);
            if !has_failed || !self.has_several() || Instant::now() + PAUSE >= deadline {
                return answer.map_err(|error| self.explain(&url, &error)).map(|answer| (url, answer));
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn check_cluster(&self, url: &str, answer: Response<Body>) -> Result<Response<Body>, ureq::Error> {
        let cluster = answer.headers().get("weft-cluster").and_then(|id| id.to_str().ok());
        let is_member = self.failover.lock_unpoisoned().is_member(url, cluster);
        is_member.then_some(answer).ok_or_else(|| std::io::Error::other("it no longer serves this cluster").into())
    }

    fn has_several(&self) -> bool {
        self.failover.lock_unpoisoned().all().count() > 1
    }

    /// Sends a request with the token. First it learns, without the token, whether the cluster is encrypted.
    fn send_to(
        &self,
        url: &str,
        method: &Method,
        path: &str,
        body: &[u8],
        timeout: Duration,
    ) -> Result<Response<Body>, ureq::Error> {
        self.keyring.reload();
        let token = self.token.clone().unwrap_or_else(|| weft_wire::http_token(&self.keyring.current().secret));
        let is_known = self.has_answered.load(Ordering::Relaxed) || self.encryption.is_required() || !self.follows;
        if !is_known && url.starts_with("http://") && !is_loopback(url) {
            self.exchange(url, Request::get(format!("{url}/health")).body(&[][..])?, false, timeout)?;
        }
        let request = || {
            let request = Request::builder().method(method).uri(format!("{url}{path}"));
            if body.is_empty() { request } else { request.header("content-type", "application/json") }
        };
        let (is_required, is_guarded) = (self.encryption.is_required(), self.is_guarded(url));
        if is_guarded && !is_required && !self.verifies_loopback.load(Ordering::Relaxed) {
            // A coordinator on loopback serves its own user without a token.
            let answer = self.exchange(url, request().body(body)?, false, timeout)?;
            if answer.status() != StatusCode::UNAUTHORIZED {
                return Ok(answer);
            }
            self.verifies_loopback.store(true, Ordering::Relaxed);
        }
        let authorized = request().header("authorization", format!("Bearer {token}")).body(body)?;
        self.exchange(url, authorized, is_guarded || is_required, timeout)
    }

    /// Whether the secret's token would go to a port that another local user may hold.
    fn is_guarded(&self, url: &str) -> bool {
        url.starts_with("http://") && is_loopback(url) && self.token.is_none() && !self.trusts_loopback
    }

    /// With `verifies`, an http:// coordinator is reached through TLS, and must have the secret.
    fn exchange(
        &self,
        url: &str,
        mut request: Request<&[u8]>,
        verifies: bool,
        timeout: Duration,
    ) -> Result<Response<Body>, ureq::Error> {
        let is_wrapped = verifies && url.starts_with("http://");
        let address = request.uri().clone();
        if is_wrapped {
            let target = address.path_and_query().map_or("/", |target| target.as_str());
            *request.uri_mut() = format!("https://{COORDINATOR_NAME}{target}").parse().map_err(http::Error::from)?;
            let host = address.authority().map_or("", |authority| authority.as_str());
            request.headers_mut().insert("host", host.parse().map_err(http::Error::from)?);
        }
        let agent = if is_wrapped { self.encrypted_agent(url, address) } else { self.agent.clone() };
        let request = agent.configure_request(request).timeout_connect(self.has_several().then_some(CONNECT));
        let answer = agent.run(request.timeout_global(Some(timeout)).build())?;
        match answer.headers().get("weft-encryption").filter(|_| self.follows).map(|said| said == "on") {
            Some(true) => self.encryption.set_required(true),
            Some(false) if answer.headers().get("weft-role").is_some_and(|role| role != "writer") => {}
            Some(false) if is_wrapped || url.starts_with("https://") => self.encryption.set_required(false),
            _ => {}
        }
        self.has_answered.store(true, Ordering::Relaxed);
        Ok(answer)
    }

    fn encrypted_agent(&self, url: &str, address: Uri) -> Agent {
        // The new token must not reach a holder of the old secret.
        let (current, mut trusted) = (self.keyring.current().serial, self.keyring.accepted());
        trusted.retain(|keys| keys.serial >= current);
        let serials: Vec<_> = trusted.iter().map(|keys| keys.serial).collect();
        let mut known = self.encrypted_agent.lock_unpoisoned();
        known.take_if(|known| known.0 != url || known.1 != serials);
        let agent = || coordinator_tls::agent(address, &trusted, config_with);
        known.get_or_insert_with(|| (url.to_owned(), serials, agent())).2.clone()
    }

    fn explain(&self, url: &str, error: &ureq::Error) -> String {
        if error.to_string().contains("invalid peer certificate") && url.starts_with("http://") {
            return format!(
                "the coordinator at {url} has a different secret; `weft join` there prints the correct one"
            );
        }
        if self.is_guarded(url) && self.verifies_loopback.load(Ordering::Relaxed) && !self.encryption.is_required() {
            return format!(
                "the token was not sent to {url}, which did not prove through TLS that it has the secret: {error}. Stop \
                 that program, or set WEFT_COORDINATOR; if you trust it, set WEFT_SECRET and WEFT_ENCRYPTION=off"
            );
        }
        format!("cannot reach the coordinator at {url}: {error}")
    }
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds with a C compiler alone")]
fn config_with(roots: RootCerts) -> Config {
    let tls = TlsConfig::builder()
        .provider(TlsProvider::Rustls)
        .root_certs(roots)
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .build();
    // A web proxy must not come between machines of a cluster, and a refusal says why in its body.
    Agent::config_builder().proxy(None).http_status_as_error(false).tls_config(tls).build()
}
