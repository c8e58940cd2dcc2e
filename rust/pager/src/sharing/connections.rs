//! A member's connections: it dials its manager, and as a manager it accepts the others and probes those that are missing.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_page_io::duplex::{DialError, Duplex, Network};
use weft_page_io::{Reactor, Watch};
use weft_paging::sharing::{Body, Host, Link, Node, Packet, Peer, Serial};
use weft_sys::lock::MutexExt;
use weft_sys::readiness::Interest;

/// The pause between two dials of one member. It doubles up to the second value, while the member stays unconnected.
const PAUSE_FIRST: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// The least capacity for one receive, and the most bytes that are encoded before they are sent.
const BUFFER_BYTES: usize = 64 << 10;
/// Most receives on one connection before faults get their turn.
const RECEIVES_MAX: usize = 8;

struct Connection {
    /// `None` until an accepted one has sent its greeting.
    link: Option<Link>,
    stream: Box<dyn Duplex>,
    watch: Watch,
    device_watch: Option<Watch>,
    /// The first `received` bytes begin a packet.
    input: Vec<u8>,
    received: usize,
    /// The first `sent` bytes are gone.
    output: Vec<u8>,
    sent: usize,
    /// Whether it may have bytes that its socket does not announce.
    has_more: bool,
}

/// The attempts to reach one member.
struct Dial {
    /// `None` while one is in progress.
    due: Option<Instant>,
    pause: Duration,
}

type Dialed = (Serial, Result<Box<dyn Duplex>, DialError>);

pub(super) struct Connections {
    network: Arc<dyn Network>,
    open: Vec<Connection>,
    dials: BTreeMap<Serial, Dial>,
    dialed: Arc<Mutex<Vec<Dialed>>>,
    /// Why the last dial has failed.
    pub trouble: Option<String>,
}

impl Connections {
    pub fn new(network: Arc<dyn Network>) -> Self {
        Self { network, open: Vec::new(), dials: BTreeMap::new(), dialed: Arc::default(), trouble: None }
    }

    pub fn network(&self) -> &dyn Network {
        &*self.network
    }

    pub fn shares_cpu(&self) -> bool {
        self.open.iter().any(|connection| weft_sys::socket::shares_cpu(connection.stream.as_fd()))
    }

    /// Passes the packets that have arrived to `node`. Returns whether there were any.
    pub fn receive(&mut self, reactor: &mut Reactor, node: &mut Node, host: &mut impl Host) -> bool {
        let (mut index, mut has_received) = (0, false);
        // Polling several sockets would take longer than asking epoll.
        let polls = reactor.is_polling() && self.open.len() == 1;
        while let Some(connection) = self.open.get_mut(index) {
            if !(polls || connection.is_due(reactor)) {
                index += 1;
                continue;
            }
            let (mut packets, mut link) = (Vec::new(), connection.link);
            let mut is_sound = connection.receive(&mut packets).is_ok();
            if connection.has_more {
                reactor.wake_at(reactor.now());
            }
            if let (None, Some(Packet { body: Body::Greeting { serial, .. }, .. })) = (link, packets.first()) {
                link = Some(Link::Member(*serial));
                if let Some(earlier) = self.open.iter().position(|other| other.link == link) {
                    self.close(earlier, node);
                    index -= usize::from(earlier < index);
                }
                self.open[index].link = link;
                node.connected(Link::Member(*serial));
            }
            has_received |= !packets.is_empty();
            is_sound &=
                packets.into_iter().all(|packet| link.is_some_and(|link| node.receive(link, packet, host).is_ok()));
            if is_sound { index += 1 } else { self.close(index, node) }
        }
        has_received
    }

    /// Sends what `node` has to send, and closes the connections that it does not need.
    pub fn send(&mut self, reactor: &mut Reactor, node: &mut Node) {
        for index in (0..self.open.len()).rev() {
            let connection = &mut self.open[index];
            let Some(link) = connection.link else { continue };
            if !node.is_connected(link)
                || connection.review(reactor).and_then(|()| connection.send(link, node)).is_err()
            {
                self.close(index, node);
            }
        }
    }

    /// Takes new connections, and the results of dials.
    pub fn accept(&mut self, reactor: &mut Reactor, node: &mut Node, host: &mut impl Host) {
        self.network.accepted().into_iter().for_each(|stream| self.add(None, stream, reactor, node));
        let dialed = std::mem::take(&mut *self.dialed.lock_unpoisoned());
        for (serial, result) in dialed {
            if let Some(dial) = self.dials.get_mut(&serial) {
                (dial.due, dial.pause) = (Some(reactor.now() + dial.pause), (2 * dial.pause).min(PAUSE_MAX));
            }
            match result {
                Ok(stream) if node.manager_to_dial().is_some_and(|manager| manager.serial == serial) => {
                    self.add(Some(Link::Manager(serial)), stream, reactor, node);
                    self.trouble = None;
                }
                Ok(_) => self.trouble = None,
                Err(DialError::Dead) => node.died(serial, host),
                Err(DialError::Unreachable(cause)) => self.trouble = Some(cause),
            }
        }
    }

    /// Dials the members that `node` needs.
    pub fn dial(&mut self, reactor: &mut Reactor, node: &Node, own: Peer) {
        let now = reactor.now();
        self.dials.retain(|_, dial| dial.due.is_none_or(|due| now < due + PAUSE_MAX));
        for &peer in node.manager_to_dial().into_iter().chain(node.members_to_probe()) {
            let dial = self.dials.entry(peer.serial).or_insert(Dial { due: Some(now), pause: PAUSE_FIRST });
            if dial.due.take_if(|due| *due <= now).is_some() {
                let (network, dialed) = (Arc::clone(&self.network), Arc::clone(&self.dialed));
                reactor.dial(move || {
                    let result = network.dial(&own, &peer);
                    dialed.lock_unpoisoned().push((peer.serial, result));
                });
            }
            dial.due.into_iter().for_each(|due| reactor.wake_at(due));
        }
    }

    fn add(&mut self, link: Option<Link>, stream: Box<dyn Duplex>, reactor: &mut Reactor, node: &mut Node) {
        // Without a watch it is closed, and the member dials again.
        if let Ok(watch) = reactor.watch(stream.as_fd(), Interest::READ) {
            let (input, output) = Default::default();
            self.open.push(Connection {
                link,
                stream,
                watch,
                device_watch: None,
                input,
                received: 0,
                output,
                sent: 0,
                has_more: true,
            });
            link.into_iter().for_each(|link| node.connected(link));
        }
    }

    fn close(&mut self, index: usize, node: &mut Node) {
        let connection = self.open.remove(index);
        connection.watch.end(connection.stream.as_fd());
        connection
            .device_watch
            .zip(connection.stream.device())
            .into_iter()
            .for_each(|(watch, device)| watch.end(device));
        connection.link.into_iter().for_each(|link| node.disconnected(link));
    }
}

impl Connection {
    fn is_due(&self, reactor: &Reactor) -> bool {
        self.has_more
            || self.device_watch.iter().chain([&self.watch]).any(|watch| reactor.is_ready(watch))
            || self.stream.deadline().is_some_and(|deadline| deadline <= reactor.now())
    }

    /// Makes the reactor wait for the stream's RDMA device too.
    fn review(&mut self, reactor: &mut Reactor) -> io::Result<()> {
        self.stream.review()?;
        if let (None, Some(device)) = (&self.device_watch, self.stream.device()) {
            self.device_watch = Some(reactor.watch(device, Interest::READ)?);
        }
        self.stream.deadline().into_iter().for_each(|deadline| reactor.wake_at(deadline));
        Ok(())
    }

    /// Appends the whole packets that have arrived, also those before an error.
    fn receive(&mut self, packets: &mut Vec<Packet>) -> io::Result<()> {
        for _ in 0..RECEIVES_MAX {
            // The buffer grows only as bytes arrive, whatever length a packet announces.
            self.input.resize(self.input.len().max(self.received + BUFFER_BYTES), 0);
            let count = unless_blocked(self.stream.receive(&mut self.input[self.received..]))?;
            self.has_more =
                count.is_some_and(|count| self.received + count == self.input.len() || !self.stream.is_drained());
            let end = self.received + count.unwrap_or(0);
            let mut rest = &self.input[..end];
            while let Some(packet) = Packet::decode(&mut rest).map_err(|_| ErrorKind::InvalidData)? {
                packets.push(packet);
            }
            self.received = rest.len();
            if self.received < end {
                self.input.copy_within(end - self.received..end, 0);
            }
            if !self.has_more {
                break;
            }
        }
        Ok(())
    }

    fn send(&mut self, link: Link, node: &mut Node) -> io::Result<()> {
        loop {
            if self.sent == self.output.len() {
                self.output.clear();
                self.sent = 0;
                while self.output.len() < BUFFER_BYTES
                    && let Some(packet) = node.next_packet(link)
                {
                    packet.encode(&mut self.output);
                }
            }
            let is_waiting = self.sent < self.output.len() || self.stream.is_unflushed();
            match if is_waiting { unless_blocked(self.stream.send(&self.output[self.sent..]))? } else { None } {
                Some(count) => self.sent += count,
                None => return self.watch.set(self.stream.as_fd(), Interest { readable: true, writable: is_waiting }),
            }
        }
    }
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(None),
        other => other.map(Some),
    }
}
