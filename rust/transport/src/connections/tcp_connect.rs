//! Opens a TCP connection: the socket, TLS if configured, and the handshake in which both sides prove that they know
//! the secret.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::socket::{self, Options};
use weft_wire::{
    ClientHello, ClientProof, Code, ENCRYPTION_REQUIRED, FEATURE_CHECKSUMS, FEATURE_COMPRESSION, FEATURE_LENGTHS,
    FEATURE_STRIDES, FEATURES_ALWAYS, Header, Hello, Kind, ServerHello, WireError,
};

use crate::connections::base_stream::BaseStream;
use crate::connections::compression::LinkWatch;
use crate::connections::damage;
use crate::connections::stream::Stream;
use crate::connections::waiting_for_answers::BlockingLane;
use crate::{Identity, Keys, Lane, PeerIdentity, Spin, TcpDriven, TransportError};
use weft_sys::spin::SLEEP_SLICE;

/// How a lane connects.
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// Socket options.
    pub socket: Options,
    /// Longest spin in one wait.
    pub spin: Duration,
    /// Time limit for the connection and the handshake together.
    pub timeout: Duration,
}

impl Default for ConnectOptions {
    fn default() -> Self {
        Self { socket: Options::default(), spin: Duration::from_micros(50), timeout: Duration::from_secs(2) }
    }
}

impl ConnectOptions {
    /// The same options, for a connection to `peer` that must be up by `deadline`.
    ///
    /// # Errors
    /// `TimedOut` if no time is left.
    pub fn until(&self, deadline: Instant, peer: &str) -> Result<Self, TransportError> {
        let timeout = self.timeout.min(deadline.saturating_duration_since(clock::now()));
        if timeout.is_zero() {
            return Err(TransportError::TimedOut { peer: peer.to_owned(), doing: "connecting" });
        }
        Ok(Self { timeout, ..self.clone() })
    }
}

/// A connected, authenticated TCP connection for a thread that waits, with TLS if this process uses it.
pub type TcpLane = BlockingLane;

impl TcpLane {
    /// Connects to `address` and proves both sides' knowledge of the secret. Errors name the peer `label` until it has
    /// named itself.
    ///
    /// # Errors
    /// `Unreachable`, `TimedOut`, `WrongSecret`, `Refused` (cluster, version, secret), `Garbage`, `Tls`.
    pub fn connect(
        address: SocketAddr,
        label: &str,
        identity: &Identity,
        options: &ConnectOptions,
    ) -> Result<Self, TransportError> {
        Self::connect_with(address, label, identity, options, 0)
    }

    /// As [`connect`](Self::connect), and also asks for these `features`.
    pub(crate) fn connect_with(
        address: SocketAddr,
        label: &str,
        identity: &Identity,
        options: &ConnectOptions,
        features: u64,
    ) -> Result<Self, TransportError> {
        let deadline = clock::now() + options.timeout;
        let (mut keys, mut encrypts) = (identity.keyring.current(), identity.encryption.is_required());
        let mut options = options.clone();
        loop {
            match Self::connect_once(address, label, identity, &keys, &options, encrypts, features) {
                Err(TransportError::Refused { code: Code::TlsMismatch, detail, .. })
                    if !encrypts && detail.starts_with(ENCRYPTION_REQUIRED) =>
                {
                    encrypts = true;
                }
                Err(error @ TransportError::WrongSecret { .. }) => {
                    // The secret may have been rotated. Only now is the file read, so no fault waits for a slow disk.
                    identity.keyring.reload();
                    if identity.keyring.current().serial == keys.serial {
                        return Err(error);
                    }
                    keys = identity.keyring.current();
                }
                connected => return connected,
            }
            options = options.until(deadline, label)?;
        }
    }

    fn connect_once(
        address: SocketAddr,
        label: &str,
        identity: &Identity,
        keys: &Keys,
        options: &ConnectOptions,
        encrypts: bool,
        features: u64,
    ) -> Result<Self, TransportError> {
        let deadline = clock::now() + options.timeout;
        let unreachable = |cause| TransportError::Unreachable { peer: label.to_owned(), cause };
        let stream = socket::connect(address, &options.socket, options.timeout).map_err(unreachable)?;
        socket::set_waits(&stream, SLEEP_SLICE).map_err(unreachable)?;
        let stream = Stream::new(BaseStream::connect(stream, identity, keys, encrypts, label, deadline)?);
        let mut lane =
            Self::over(TcpDriven::before_handshake(stream, label), Spin::new(options.spin).that_takes_turns());
        lane.shake_hands(identity, keys, features, deadline)?;
        Ok(lane)
    }

    fn shake_hands(
        &mut self,
        identity: &Identity,
        keys: &Keys,
        extra: u64,
        deadline: Instant,
    ) -> Result<(), TransportError> {
        let mut nonce = [0u8; 32];
        weft_sys::random::fill(&mut nonce)
            .map_err(|cause| TransportError::Unreachable { peer: self.peer().name.clone(), cause })?;
        let hello = ClientHello {
            cluster_id: identity.cluster_id,
            nonce,
            incarnation: identity.incarnation,
            name: identity.name.clone(),
        };
        let first = Header { offset: keys.serial, ..hello_header(Hello::Client) };
        let (head, payload) = self.call(first, &hello.encode(), deadline)?;
        if head.kind != Kind::Hello || head.tag != Hello::Server as u64 {
            return Err(self.garbage(WireError::Payload("the response to a hello is not a hello")));
        }
        let server = ServerHello::decode(&payload).map_err(|cause| self.garbage(cause))?;
        if !server.verifies(&keys.hello_key, &hello) {
            // The server counts a wrong proof as a refused peer; an empty one tells it why this side disconnects.
            let _ = self.call(hello_header(Hello::Proof), &[0; 32], deadline);
            self.close();
            return Err(TransportError::WrongSecret { peer: server.name });
        }
        if let Err(fault) = self.connection.stream.base.check_name(&server.name) {
            return Err(self.broken(|_| TransportError::Tls { peer: server.name, fault }));
        }
        let proof = ClientProof::prove(&keys.hello_key, &hello, &server);
        let watch = LinkWatch::new(&self.connection.stream.base, identity.compression);
        let is_unencrypted = !self.connection.stream.base.is_encrypted();
        let features = FEATURES_ALWAYS
            | FEATURE_STRIDES
            | FEATURE_LENGTHS
            | extra
            | if watch.is_some() { FEATURE_COMPRESSION } else { 0 }
            | if is_unencrypted && identity.has_checksums { FEATURE_CHECKSUMS } else { 0 };
        let last =
            Header { offset: features, handle: damage::take_unreported(&server.name), ..hello_header(Hello::Proof) };
        let (head, _) = self.call(last, &proof.proof, deadline)?;
        if head.kind != Kind::Reply {
            return Err(self.garbage(WireError::Payload("the response to a proof is not a reply")));
        }
        self.connection.peer = PeerIdentity { name: server.name, incarnation: server.incarnation };
        let agreed = head.offset & features;
        self.features = agreed;
        if agreed & FEATURE_CHECKSUMS != 0 {
            self.connection.stream.base.add_checksums();
        }
        if agreed & FEATURE_COMPRESSION != 0 {
            self.connection.agree_on_compression(watch);
        }
        self.connection.proved = Some((Arc::clone(&identity.keyring), keys.serial));
        if is_unencrypted {
            self.connection.unless_encrypted = Some(Arc::clone(&identity.encryption));
        }
        Ok(())
    }
}

fn hello_header(hello: Hello) -> Header {
    Header { tag: hello as u64, ..Header::new(Kind::Hello, 0) }
}

impl TcpDriven {
    /// Connects and performs the handshake; this blocks.
    ///
    /// # Errors
    /// As [`TcpLane::connect`].
    pub fn connect(
        address: SocketAddr,
        label: &str,
        identity: &Identity,
        options: &ConnectOptions,
    ) -> Result<Self, TransportError> {
        TcpLane::connect(address, label, identity, options).map(Self::over)
    }

    /// Converts a lane on which nothing is outstanding.
    pub fn over(lane: TcpLane) -> Self {
        lane.connection
    }
}
