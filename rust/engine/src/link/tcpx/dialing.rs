//! Connects lanes, and offers the plugin on each.

use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use weft_net_plugin::{Event, Handle, Nonce, PIECE_BYTES};
use weft_sys::clock;
use weft_sys::memory::Span;
use weft_sys::readiness::Waker;
use weft_transport::{ConnectOptions, Driven, Identity, PeerIdentity, TcpDriven, TcpLane, TransportError};
use weft_wire::{PLUGIN_TOPIC, PluginRequest};

use super::health::Health;
use super::lane::{Offered, PluginLane};
use crate::link::{Link, of_incarnation};
use crate::{Endpoint, FastTransport};

/// How long a new lane waits for the plugin. EFA connects in 0.1 s; Google's plugin takes 5 s, and TCP is used meanwhile.
const CONNECT_WAIT: Duration = Duration::from_millis(250);

/// Connects lanes to one peer.
pub struct PluginTransport {
    address: SocketAddr,
    peer: PeerIdentity,
    identity: Arc<Identity>,
    connect: ConnectOptions,
    gpu: Option<u16>,
    health: Arc<Health>,
}

impl PluginTransport {
    pub fn new(endpoint: &Endpoint, link: &Link) -> Self {
        Self {
            address: link.address,
            peer: link.peer.clone(),
            identity: Arc::clone(&endpoint.identity),
            connect: endpoint.connect.clone(),
            gpu: endpoint.router.gpu(),
            health: Arc::new(Health::new(endpoint.router.tcpx.get().cloned())),
        }
    }

    fn connect_tcp(&self, deadline: Instant) -> Result<TcpLane, TransportError> {
        let name = &self.peer.name;
        TcpLane::connect(self.address, name, &self.identity, &self.connect.until(deadline, name)?)
    }

    /// Listens, exchanges handles with the peer, and starts to connect.
    fn offer(&self, tcp: &mut TcpLane, waker: &Arc<Waker>, until: Instant) -> Result<Offered, String> {
        let driver = self.health.driver()?;
        let mut nonce = Nonce::default();
        weft_sys::random::fill(&mut nonce).map_err(|error| format!("cannot get random bytes: {error}"))?;
        let ((reporter, events), waker) = (mpsc::channel(), Arc::clone(waker));
        let channel = driver.listen(self.gpu, nonce, move |event| {
            // Without a receiver, the lane is closed.
            let _ = reporter.send(event);
            waker.wake();
        });
        let channel = channel.map_err(|error| error.0)?;
        let handle = match events.recv_timeout(until.saturating_duration_since(clock::now())) {
            Ok(Event::Listening(handle)) => handle,
            Ok(Event::Failed(error)) => return Err(error.0),
            _ => return Err("the network plugin did not listen in time".to_owned()),
        };
        let name = driver.plugin().name().to_owned();
        let offer = PluginRequest::Offer { nonce, handle, piece_bytes: PIECE_BYTES as u32, name }.encode();
        let answer = weft_transport::ask(tcp, PLUGIN_TOPIC, Span::of_const(&offer), size_of::<Handle>(), until);
        let answer = answer.map_err(|error| format!("the peer did not accept the network plugin: {error}"))?;
        channel.connect(answer.try_into().map_err(|_| "the peer answered without a handle of the network plugin")?);
        Ok(Offered { channel, events })
    }
}

impl FastTransport for PluginTransport {
    fn dial(&self, deadline: Instant) -> Result<Box<dyn Driven>, TransportError> {
        let no_descriptor = |cause| TransportError::Unreachable { peer: self.peer.name.clone(), cause };
        let (mut tcp, waker) = (self.connect_tcp(deadline)?, Arc::new(Waker::new().map_err(no_descriptor)?));
        // The other half of the time is for TCP, if the plugin fails.
        let until = deadline - deadline.saturating_duration_since(clock::now()) / 2;
        let offered = match self.health.is_due().then(|| self.offer(&mut tcp, &waker, until)).transpose() {
            Ok(offered) => offered,
            Err(reason) => {
                self.health.fail(reason);
                // An answer that is late has broken the connection.
                tcp = self.connect_tcp(deadline)?;
                None
            }
        };
        let lane = PluginLane::new(TcpDriven::over(tcp), offered, waker, Arc::clone(&self.health));
        let mut lane = lane.map_err(no_descriptor)?;
        lane.await_plugin(until.saturating_duration_since(clock::now()).min(CONNECT_WAIT));
        of_incarnation(&self.peer, lane)
    }

    fn transport(&self) -> &'static str {
        "tcpx"
    }

    fn trouble(&self) -> Option<String> {
        self.health.trouble()
    }
}
