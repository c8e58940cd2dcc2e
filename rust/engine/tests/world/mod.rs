//! Helpers for tests with two endpoints.
#![allow(dead_code, reason = "each test file uses its own part")]

#[allow(unused_macros, reason = "each test file uses its own part")]
/// Runs each test with two endpoints connected over TCP, over TCP with TLS, as local peers, and with RDMA.
macro_rules! on_every_transport {
    ($($name:ident)*) => {
        mod tcp {
            $(#[test] fn $name() { super::$name($crate::world::pair_with(false)); })*
        }
        mod tls {
            $(#[test] fn $name() { super::$name($crate::world::pair_under_tls()); })*
        }
        mod ipc {
            $(#[test] fn $name() {
                let pair = $crate::world::pair_with(true);
                assert_eq!(pair.to_owner.transport(), "ipc");
                super::$name(pair);
            })*
        }
        mod rdma {
            $(#[test] fn $name() {
                let pair = $crate::world::pair_by_rdma();
                assert_eq!(pair.to_owner.transport(), "rdma");
                super::$name(pair);
            })*
        }
    };
}

#[path = "../../../verbs/tests/fake/mod.rs"]
pub mod fake;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use weft_engine::{Endpoint, EndpointConfig, Link, Part, Status, Transfer};
use weft_sys::memory::Span;
use weft_sys::socket::Options;
use weft_transport::{Authority, Compression, ConnectOptions, Identity, Issued, ServerConfig, Tls};
use weft_wire::Advert;

pub const SECRET: &[u8] = b"a test's secret";

pub fn soon() -> Instant {
    Instant::now() + Duration::from_secs(10)
}

/// The deadline of a transfer that is queued behind many others. On a busy machine, a round trip takes ten milliseconds.
pub fn late() -> Instant {
    Instant::now() + Duration::from_secs(300)
}

pub fn now_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970");
    u64::try_from(since.as_millis()).expect("before the year 500 million")
}

pub fn endpoint(name: &str) -> Endpoint {
    endpoint_at(name, 0)
}

pub fn endpoint_at(name: &str, port: u16) -> Endpoint {
    endpoint_with(name, port, false)
}

pub fn endpoint_with(name: &str, port: u16, ipc: bool) -> Endpoint {
    endpoint_of(name, port, ipc, false, None)
}

/// An endpoint that uses TLS, with a certificate of the tests' shared authority.
pub fn endpoint_under_tls(name: &str, port: u16) -> Endpoint {
    static ROOT: OnceLock<Issued> = OnceLock::new();
    let now_s = i64::try_from(now_ms() / 1000).expect("before the year 500 million");
    let root = ROOT.get_or_init(|| Authority::make(now_s, 86_400).expect("randomness"));
    let issued = Authority::of_key(&root.key).and_then(|authority| authority.issue(&[name.to_owned()], now_s, 86_400));
    let issued = issued.expect("a good name");
    let tls = Tls::from_pem(root.certificate.as_bytes(), issued.certificate.as_bytes(), issued.key.as_bytes());
    endpoint_of(name, port, false, false, Some(Arc::new(tls.expect("they belong together"))))
}

/// An endpoint whose connections carry bare frames.
pub fn endpoint_without_checksums(name: &str) -> Endpoint {
    let config = config_of(name, 0, false, false, None);
    let identity = config.identity.clone().with_checksums(false);
    Endpoint::start(EndpointConfig { identity, ..config }).expect("a port is free")
}

/// An endpoint that keeps other messages for the test.
pub fn endpoint_keeping_messages(name: &str) -> Endpoint {
    endpoint_of(name, 0, true, true, None)
}

/// Two endpoints whose closed links have this long to say what they withdraw.
pub fn patient_pair(timeout: Duration) -> Pair {
    let [owner, other] = ["owner", "other"].map(|name| {
        let config = config_of(name, 0, false, false, None);
        let connect = ConnectOptions { timeout, ..ConnectOptions::default() };
        Endpoint::start(EndpointConfig { connect, ..config }).expect("a port is free")
    });
    pair_of(owner, other)
}

fn endpoint_of(name: &str, port: u16, ipc: bool, inbox: bool, tls: Option<Arc<Tls>>) -> Endpoint {
    Endpoint::start(config_of(name, port, ipc, inbox, tls)).expect("a port is free")
}

fn config_of(name: &str, port: u16, ipc: bool, inbox: bool, tls: Option<Arc<Tls>>) -> EndpointConfig {
    // Tests that damage frames have to recognize them, and those run without TLS.
    let compression = if tls.is_some() { Compression::Always } else { Compression::default() };
    let incarnation = weft_sys::random::number().expect("randomness");
    EndpointConfig {
        identity: Identity::new(*b"a test's cluster", SECRET, name, incarnation)
            .with_tls(tls)
            .with_compression(compression),
        server: Some(ServerConfig {
            host: IpAddr::V4(Ipv4Addr::LOCALHOST),
            ports: port..=port,
            inherited: None,
            socket: Options::default(),
            spin: Duration::from_micros(50),
            connections_max: 4096,
            handshake_deadline: Duration::from_millis(500),
            drain_deadline: Duration::from_millis(200),
            now_ms,
        }),
        inbox,
        connect: ConnectOptions { timeout: Duration::from_secs(1), ..ConnectOptions::default() },
        now_ms,
        ipc,
        interrupted: || false,
    }
}

/// A client-only endpoint.
pub fn caller(ipc: bool) -> Endpoint {
    Endpoint::start(EndpointConfig {
        identity: Identity::new(*b"a test's cluster", SECRET, "caller", 5),
        server: None,
        inbox: false,
        connect: ConnectOptions { timeout: Duration::from_secs(1), ..ConnectOptions::default() },
        now_ms,
        ipc,
        interrupted: || false,
    })
    .expect("it needs no port")
}

/// Two endpoints with a link in each direction.
pub struct Pair {
    pub owner: Endpoint,
    pub other: Endpoint,
    pub to_owner: Arc<Link>,
    pub to_other: Arc<Link>,
    /// Creates another endpoint like the owner, at a port.
    pub again: fn(&str, u16) -> Endpoint,
}

pub fn pair() -> Pair {
    pair_with(false)
}

/// Two endpoints that use TLS.
pub fn pair_under_tls() -> Pair {
    let pair = pair_of(endpoint_under_tls("owner", 0), endpoint_under_tls("other", 0));
    Pair { again: endpoint_under_tls, ..pair }
}

/// Two endpoints with a device each, of the fake verbs library.
pub fn pair_by_rdma() -> Pair {
    let ends = ["owner", "other"].map(|name| {
        let (endpoint, device) = (endpoint_with(name, 0, false), fake::Fake::plug_in());
        let rail = weft_verbs::Rail::over(&fake::Fake::library(), Some(&device.name)).expect("it was just plugged in");
        endpoint.use_rdma(&rail).expect("the device lends");
        endpoint
    });
    let [owner, other] = ends;
    pair_of(owner, other)
}

/// Two endpoints that are local peers if `ipc` is set.
pub fn pair_with(ipc: bool) -> Pair {
    pair_of(endpoint_with("owner", 0, ipc), endpoint_with("other", 0, ipc))
}

fn pair_of(owner: Endpoint, other: Endpoint) -> Pair {
    let to_owner = other.connect(owner.address(), soon()).expect("the owner listens");
    let to_other = owner.accept(soon()).expect("the other can be reached").expect("it connected");
    Pair { owner, other, to_owner, to_other, again: endpoint_at }
}

/// Advertises all of `memory`, which outlives the endpoint's use of it.
pub fn advertise(endpoint: &Endpoint, memory: &mut [u8], writable: bool) -> (u64, Arc<Advert>) {
    advertise_span(endpoint, Span::of(memory), writable)
}

/// Advertises a span.
pub fn advertise_span(endpoint: &Endpoint, memory: Span, writable: bool) -> (u64, Arc<Advert>) {
    let registration = endpoint.memory().register(memory).expect("there is room");
    let advert = endpoint
        .advertise(registration, 0, memory.len() as u64, writable, Duration::from_secs(60))
        .expect("it is registered");
    (registration, Arc::new(advert))
}

pub fn part(advert: &Arc<Advert>, offset: u64, memory: &mut [u8]) -> Part {
    Part { advert: Arc::clone(advert), offset, span: Span::of(memory) }
}

pub fn ended(transfer: &Transfer) -> Status {
    let status = transfer.wait(soon());
    assert!(status.is_terminal(), "the transfer did not end: {status:?}");
    status
}

pub fn failed(transfer: &Transfer) -> &'static str {
    match ended(transfer) {
        Status::Failed(failure) => failure.code,
        other => panic!("it should have failed: {other:?}"),
    }
}

/// Waits for a condition, at most ten seconds.
pub fn until(mut condition: impl FnMut() -> bool) {
    let deadline = soon();
    while !condition() {
        assert!(Instant::now() < deadline, "the condition did not come true in time");
        std::thread::sleep(Duration::from_millis(1));
    }
}

pub fn pattern(length: usize, seed: u64) -> Vec<u8> {
    // Repeated after a prime number of bytes, so that no two pages or pieces are alike. Drawing each byte of 64 MiB
    // takes a debug build more than a second.
    const PERIOD: usize = 65_521;
    let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    let drawn: Vec<u8> = (0..length.min(PERIOD))
        .map(|_| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state.to_le_bytes()[3]
        })
        .collect();
    let mut bytes = drawn.repeat(length.div_ceil(PERIOD));
    bytes.truncate(length);
    bytes
}

/// An address without a listener. It is not the other tests' loopback address, where one of them may get the port.
pub fn nowhere() -> SocketAddr {
    let listener = std::net::TcpListener::bind("127.0.0.2:0").expect("a port");
    listener.local_addr().expect("bound")
}
