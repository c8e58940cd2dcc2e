//! The endpoint: a program's memory and its links. `progress/starting_transfers.rs` has the transfers it starts.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use weft_cuda::GpuMemory;
use weft_sys::clock;
use weft_sys::fork::Process;
use weft_sys::local_peer;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Mapping, PAGE_BYTES, Span};
use weft_transport::{ConnectOptions, Identity, Server, ServerConfig};
use weft_wire::{Advert, Greeting};

use crate::Failure;
use crate::incoming_messages::Router;
use crate::incoming_notifications::Notices;
use crate::ipc::{IpcServer, Watch, serve_endpoint};
use crate::link::Link;
use crate::link::rdma::Rdma;
use crate::link::status::{Facts, LinkStatus};
use crate::progress::tag_matching::Matching;
use crate::progress::{Command, Core, Mailbox};
use crate::registered_buffers::{Memory, MemoryCounts};

/// Configuration of an endpoint.
pub struct EndpointConfig {
    /// Who it is to its peers, and whether it uses TLS and compression.
    pub identity: Identity,
    /// How it listens. `None` for a client-only endpoint: no peer can reach it, so it neither advertises nor receives.
    pub server: Option<ServerConfig>,
    /// Whether to keep other messages, which are not for the engine, for [`Server::receive_message`]. They are refused
    /// otherwise.
    pub inbox: bool,
    /// How it connects.
    pub connect: ConnectOptions,
    /// Milliseconds of the Unix clock, to check when grants expire.
    pub now_ms: fn() -> u64,
    /// Whether to reach processes of the same user on this host without the network, where possible.
    pub ipc: bool,
    /// Called now and then by a thread that waits in a call, to ask whether to stop, for example because of a signal.
    /// The call then fails as `closed`.
    pub interrupted: fn() -> bool,
}

/// One process's end of transfers.
pub struct Endpoint {
    pub(crate) identity: Arc<Identity>,
    pub(crate) connect: ConnectOptions,
    pub(crate) now_ms: fn() -> u64,
    pub(crate) interrupted: fn() -> bool,
    pub(crate) server: Arc<Server>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) matching: Arc<Matching>,
    pub(crate) notices: Arc<Notices>,
    pub(crate) router: Arc<Router>,
    /// Serves local peers (processes on this host); `None` if that is not wanted or there are no UNIX sockets.
    pub(crate) owner: Option<IpcServer>,
    /// Releases mappings of local peers' memory when they expire; exists if local peers are used.
    pub(crate) watch: Option<Arc<Watch>>,
    /// Serves extents to processes on this host, if requested.
    ipc_lender: Mutex<Option<IpcServer>>,
    /// Queue pairs; `None` until a device is in use.
    pub(crate) rdma: Mutex<Option<Arc<Rdma>>>,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) links: Mutex<HashMap<u64, Arc<Link>>>,
    link_next: AtomicU64,
    pub(crate) transfer_next: AtomicU64,
    pub(crate) under_way: Arc<AtomicUsize>,
    thread: Mutex<Option<JoinHandle<()>>>,
    closed: AtomicBool,
    /// The process that owns its threads. A child made by `fork` has none of them, and shares the sockets.
    pub(crate) process: Process,
}

/// A snapshot of an endpoint.
#[derive(Clone, Debug)]
pub struct EndpointStatus {
    /// Its links.
    pub links: Vec<LinkStatus>,
    /// Its memory.
    pub memory: MemoryCounts,
    /// Transfers in progress.
    pub transfers: usize,
}

impl Endpoint {
    /// Starts listening and working.
    ///
    /// # Errors
    /// As [`Server::start`]; out of descriptors or threads.
    pub fn start(config: EndpointConfig) -> io::Result<Self> {
        let identity = Arc::new(config.identity);
        let mailbox = Arc::new(Mailbox::new()?);
        let matching = Arc::new(Matching::new(config.now_ms));
        let notices = Arc::new(Notices::default());
        let router =
            Arc::new(Router::new(Arc::clone(&mailbox), Arc::clone(&matching), Arc::clone(&notices), config.inbox));
        let sink: Arc<dyn weft_transport::MessageSink> = Arc::clone(&router) as _;
        let listens = config.server.is_some();
        let server = Arc::new(match config.server {
            Some(server) => Server::start_with((*identity).clone(), server, Some(sink))?,
            None => Server::without_listener((*identity).clone(), config.now_ms)?,
        });
        let memory = Arc::new(Memory::new(Arc::clone(&identity)));
        let core = Core::new(
            Arc::clone(&mailbox),
            Arc::clone(&matching),
            Arc::clone(&memory),
            Arc::clone(&server),
            config.connect.spin,
        )?;
        let address = server.address();
        let mut greeting = Greeting { host: address.ip().to_string(), port: address.port(), ..Greeting::default() };
        // Without it everything still works, over TCP.
        let owner =
            (config.ipc && listens).then(|| serve_endpoint(&identity, Arc::clone(&memory), &server).ok()).flatten();
        let watch = if config.ipc { Watch::new(config.now_ms).ok().map(Arc::new) } else { None };
        if let Some(owner) = &owner {
            memory.add_withdrawer(owner.withdrawing());
            owner.name().clone_into(&mut greeting.socket);
        }
        if config.ipc && (owner.is_some() || !listens) {
            greeting.machine = local_peer::machine();
            greeting.user = local_peer::user();
        }
        router.set_greeting(greeting);
        let thread = std::thread::Builder::new().name("weft-move".to_owned()).spawn(move || core.run())?;
        Ok(Self {
            identity,
            connect: config.connect,
            now_ms: config.now_ms,
            interrupted: config.interrupted,
            server,
            memory,
            matching,
            notices,
            router,
            owner,
            watch,
            ipc_lender: Mutex::default(),
            rdma: Mutex::default(),
            mailbox,
            links: Mutex::default(),
            link_next: AtomicU64::new(1),
            transfer_next: AtomicU64::new(1),
            under_way: Arc::new(AtomicUsize::new(0)),
            thread: Mutex::new(Some(thread)),
            closed: AtomicBool::new(false),
            process: Process::this(),
        })
    }

    /// Answers the messages of one topic on the thread that serves their sender. Only the first call counts.
    pub fn answer_topic(
        &self,
        topic: u64,
        answer: impl Fn(&[u8]) -> Result<Vec<u8>, weft_wire::Refusal> + Send + Sync + 'static,
    ) {
        let _ = self.router.answerer.set((topic, Box::new(answer)));
    }

    /// Names the GPU whose memory this endpoint shares. Peers that expect another one are refused.
    pub fn set_gpu(&self, number: &str) {
        self.router.set_gpu(number, true);
    }

    /// As [`Endpoint::set_gpu`], but accepts peers that expect another one.
    pub fn announce_gpu(&self, number: u16) {
        self.router.set_gpu(&number.to_string(), false);
    }

    /// The address it listens on.
    pub fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// The identity by which peers know it.
    pub fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// The server, for its counters.
    pub fn server(&self) -> &Server {
        &self.server
    }

    /// The memory that peers may access.
    pub fn memory(&self) -> &Memory {
        &self.memory
    }

    /// A snapshot of its links, memory and transfers.
    pub fn status(&self) -> EndpointStatus {
        let links = self.links.lock_unpoisoned();
        let mut links: Vec<_> = links.values().map(|link| link.status()).collect();
        links.sort_by(|one, other| (&one.peer, one.address).cmp(&(&other.peer, other.address)));
        EndpointStatus { links, memory: self.memory.counts(), transfers: self.under_way.load(Ordering::Relaxed) }
    }

    /// Connects to the endpoint at `address`, and selects the fastest transport that works.
    ///
    /// # Errors
    /// As [`Link::connect`].
    pub fn connect(&self, address: SocketAddr, deadline: Instant) -> Result<Arc<Link>, Failure> {
        let link = self.connect_tcp(address, deadline)?;
        self.choose_transport(&link, deadline);
        Ok(link)
    }

    /// Connects to the endpoint at `address` by TCP; [`Endpoint::use_transport`] then selects a transport.
    ///
    /// # Errors
    /// As [`Link::connect`].
    pub fn connect_tcp(&self, address: SocketAddr, deadline: Instant) -> Result<Arc<Link>, Failure> {
        self.check_open()?;
        let mut greeting = self.router.greeting();
        if greeting.host.parse::<IpAddr>().is_ok_and(|host| host.is_unspecified()) {
            // If it listens on all addresses, tell the peer the one that this machine uses to reach it.
            if let Some(host) = source_address(address) {
                greeting.host = host.to_string();
            }
        }
        let number = self.link_next.fetch_add(1, Ordering::Relaxed);
        self.keep(self.link_to(number, address, &greeting, deadline)?)
    }

    /// Measures a few round trips to the endpoint at `address`, over a separate connection. Returns the fastest, and
    /// what the two processes learned about each other in the greeting.
    ///
    /// # Errors
    /// As [`Link::connect`], and if the network drops large packets.
    pub fn measure(&self, address: SocketAddr, deadline: Instant) -> Result<(Duration, Facts), Failure> {
        self.check_open()?;
        let greeting = Greeting { port: 0, ..self.router.greeting() };
        // On a saturated link, the handshake takes longer than the usual limit.
        let options =
            ConnectOptions { timeout: deadline.saturating_duration_since(clock::now()), ..self.connect.clone() };
        let link =
            Link::connect(0, address, Arc::clone(&self.identity), options, &greeting, self.interrupted, deadline);
        let link = Arc::new(link?);
        let round_trip = link.ping(deadline)?;
        link.probe_path(deadline)?;
        Ok((round_trip, self.facts(&link)))
    }

    /// Waits until `until` for the next peer that connected here, and returns a link to the address on which it
    /// listens. `None` if there was none.
    ///
    /// # Errors
    /// As [`Endpoint::connect`]: the peer cannot be reached from here.
    pub fn accept(&self, until: Instant) -> Result<Option<Arc<Link>>, Failure> {
        let link = self.accept_tcp(until)?;
        if let Some(link) = &link {
            self.choose_transport(link, link.connect_deadline());
        }
        Ok(link)
    }

    /// As [`Endpoint::accept`], by TCP; [`Endpoint::use_transport`] then selects a transport.
    ///
    /// # Errors
    /// As [`Endpoint::accept`].
    pub fn accept_tcp(&self, until: Instant) -> Result<Option<Arc<Link>>, Failure> {
        self.check_open()?;
        let Some(incoming) = self.router.incoming.next(until) else { return Ok(None) };
        let name = &incoming.peer.0;
        let host: IpAddr = incoming.greeting.host.parse().map_err(|_| {
            let detail = format!("{name} advertises {:?}, which is not an address", incoming.greeting.host);
            Failure::new("bad_frame", name, detail)
        })?;
        let address = SocketAddr::new(host, incoming.greeting.port);
        let mut greeting = self.router.greeting();
        // Port 0 tells the peer that this answers its connection and must not be accepted in turn.
        greeting.port = 0;
        let number = self.link_next.fetch_add(1, Ordering::Relaxed);
        let link = self.link_to(number, address, &greeting, clock::now() + self.connect.timeout)?;
        if link.peer.incarnation != incoming.peer.1 {
            let detail = format!("{name} is gone; another process is listening at {address}");
            return Err(Failure::new("disconnected", name, detail));
        }
        self.keep(link).map(Some)
    }

    fn link_to(&self, number: u64, address: SocketAddr, own: &Greeting, deadline: Instant) -> Result<Link, Failure> {
        let (identity, options) = (Arc::clone(&self.identity), self.connect.clone());
        Link::connect(number, address, identity, options, own, self.interrupted, deadline)
    }

    fn keep(&self, link: Link) -> Result<Arc<Link>, Failure> {
        let link = Arc::new(link);
        let mut links = self.links.lock_unpoisoned();
        // The endpoint may have been closed while this link connected; closing sets the flag before it takes the links
        // out.
        self.check_open()?;
        links.insert(link.number, Arc::clone(&link));
        Ok(link)
    }

    /// Lets processes on this host map and read the extents that this endpoint's server lends. Calling it twice does
    /// nothing more.
    ///
    /// # Errors
    /// `not_supported` if there are no UNIX sockets, or too few descriptors or threads.
    pub fn lend_by_ipc(&self) -> Result<(), Failure> {
        self.check_reached()?;
        let mut ipc_lender = self.ipc_lender.lock_unpoisoned();
        if ipc_lender.is_none() {
            let started = IpcServer::lend(&self.server, &self.identity).map_err(|error| {
                let detail = format!("no UNIX socket is available for sharing memory: {error}");
                Failure::new("not_supported", &self.identity.name, detail)
            })?;
            *ipc_lender = Some(started);
        }
        Ok(())
    }

    /// Undoes [`lend_by_ipc`](Self::lend_by_ipc). Processes on this host stop reading the extents directly.
    pub fn stop_lending_by_ipc(&self) {
        drop(self.ipc_lender.lock_unpoisoned().take());
    }

    /// Closes a link: its transfers in progress fail as `closed`.
    pub fn disconnect(&self, link: &Arc<Link>) {
        if !self.process.is_this() {
            return;
        }
        link.close();
        self.links.lock_unpoisoned().remove(&link.number);
        // Receives that the peer posted stay: they belong to the process, not to this link, and the next link may send
        // to them.
        self.mailbox.put(Command::CloseLink(Arc::clone(link)));
    }

    /// Allocates whole pages of zeros that local peers can read without a system call, once they have a grant. The
    /// memory is registered and advertised like any other.
    ///
    /// # Errors
    /// `bad_argument` for zero bytes, `no_memory` if the machine has too little.
    pub fn allocate(&self, size_bytes: usize) -> Result<Arc<Mapping>, Failure> {
        self.check_open()?;
        let whole = size_bytes.checked_next_multiple_of(PAGE_BYTES).filter(|whole| *whole > 0);
        let whole = whole.ok_or_else(|| Failure::argument("cannot allocate zero bytes; request at least one"))?;
        let mapping = Mapping::lendable("weft-memory", whole).map_err(|error| {
            Failure::new("no_memory", &self.identity.name, format!("{size_bytes} bytes cannot be allocated: {error}"))
        })?;
        let mapping = Arc::new(mapping);
        self.memory.lend(&mapping);
        Ok(mapping)
    }

    /// Registers `span`, so that parts of it can be advertised; it must stay mapped until [`Endpoint::release`].
    ///
    /// # Errors
    /// As [`Memory::register`].
    pub fn register(&self, span: Span) -> Result<u64, Failure> {
        self.check_open()?;
        self.memory.register(span)
    }

    /// As [`Endpoint::register`], for memory whose address a program gave as a number. It may be a GPU's.
    ///
    /// # Errors
    /// As there.
    pub fn register_address(&self, span: Span) -> Result<u64, Failure> {
        let gpu = GpuMemory::find(span);
        let number = self.register(span)?;
        if let Some(gpu) = gpu {
            self.memory.mark_gpu(number, gpu);
        }
        Ok(number)
    }

    /// Lets peers access part of a registration.
    ///
    /// # Errors
    /// As [`Memory::advertise`].
    pub fn advertise(
        &self,
        registration: u64,
        offset: u64,
        length: u64,
        writable: bool,
        lasts: Duration,
    ) -> Result<Advert, Failure> {
        self.check_reached()?;
        let expires_at_ms = (self.now_ms)().saturating_add(u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX));
        self.memory.advertise(self.server.store(), registration, offset, length, writable, expires_at_ms)
    }

    /// Withdraws an advert.
    ///
    /// # Errors
    /// As [`Memory::withdraw`].
    pub fn withdraw(&self, buffer: u64) -> Result<(), Failure> {
        if !self.process.is_this() {
            // No peer can reach the memory of a forked child.
            return Ok(());
        }
        self.memory.withdraw(self.server.store(), buffer)
    }

    /// Releases a registration.
    ///
    /// # Errors
    /// As [`Memory::release`].
    pub fn release(&self, registration: u64) -> Result<(), Failure> {
        if !self.process.is_this() {
            return Ok(());
        }
        self.memory.release(self.server.store(), registration)
    }

    /// Closes the endpoint: transfers in progress fail as `closed`, and links and the server end. Closing twice does
    /// nothing more. It does nothing in a forked child, because everything belongs to the parent.
    pub fn close(&self) {
        if !self.process.is_this() || self.closed.swap(true, Ordering::AcqRel) {
            return;
        }
        let links: Vec<_> = self.links.lock_unpoisoned().drain().map(|(_, link)| link).collect();
        for link in links {
            link.close();
        }
        self.mailbox.close();
        if let Some(thread) = self.thread.lock_unpoisoned().take() {
            let _ = thread.join();
        }
        if let Some(owner) = &self.owner {
            owner.close();
            self.memory.clear_withdrawers();
        }
        if let Some(watch) = &self.watch {
            watch.close();
        }
        self.stop_lending_by_ipc();
        if let Some(rdma) = self.rdma()
            && let Some(lender) = &rdma.lender
        {
            lender.close();
        }
        self.server.close();
        if let Some(tcpx) = self.router.tcpx.get() {
            tcpx.stop();
        }
    }

    /// After closing: whether a local peer that was stopped in the middle of a copy may still write to registered
    /// memory. That memory must then stay mapped.
    pub fn is_occupied(&self) -> bool {
        self.owner.as_ref().is_some_and(IpcServer::is_occupied)
    }

    pub(crate) fn check_reached(&self) -> Result<(), Failure> {
        self.check_open()?;
        if self.server.address().port() == 0 {
            return Err(Failure::argument(
                "this endpoint only connects to others and cannot be reached; create one that listens",
            ));
        }
        Ok(())
    }

    /// Checks that this process made the endpoint.
    ///
    /// # Errors
    /// `closed` in a child made by `fork`.
    pub fn check_here(&self) -> Result<(), Failure> {
        if self.process.is_this() {
            return Ok(());
        }
        let detail = "this endpoint belongs to the parent of this forked process; create a new one here";
        Err(Failure::new("closed", &self.identity.name, detail))
    }

    /// Checks that the endpoint is open.
    ///
    /// # Errors
    /// `closed` after it was closed, and in a child made by `fork`.
    pub fn check_open(&self) -> Result<(), Failure> {
        self.check_here()?;
        if self.closed.load(Ordering::Acquire) { Err(Failure::endpoint_closed(&self.identity.name)) } else { Ok(()) }
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        if self.process.is_this() {
            self.close();
            return;
        }
        // Dropping these would wait for threads that this child does not have, and shut down the parent's sockets.
        std::mem::forget(std::mem::take(self.links.get_mut().unwrap_or_else(PoisonError::into_inner)));
        std::mem::forget(self.thread.get_mut().unwrap_or_else(PoisonError::into_inner).take());
        std::mem::forget(self.ipc_lender.get_mut().unwrap_or_else(PoisonError::into_inner).take());
        std::mem::forget(self.rdma.get_mut().unwrap_or_else(PoisonError::into_inner).take());
        std::mem::forget(Arc::clone(&self.router));
        std::mem::forget((self.owner.take(), self.watch.take(), Arc::clone(&self.server), Arc::clone(&self.matching)));
    }
}

/// The address from which this machine would reach `peer`. No packet is sent.
fn source_address(peer: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if peer.is_ipv4() { [0, 0, 0, 0].into() } else { [0u16; 8].into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(peer).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}
