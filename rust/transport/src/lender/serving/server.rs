//! The server: a listening socket, a thread that accepts connections, and the loops that serve them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use weft_sys::lock::{MutexExt, RwLockExt};
use weft_sys::readiness::{Interest, Poller, Ready, Waker};
use weft_sys::socket::{self, Options};

use super::Counters;
use super::deadlines::FRAME_DEADLINE;
use super::grants::Granted;
use super::inbox::{Inbox, Message, MessageSink, Ticket};
use super::keyring_watch::{KEYRING_CHECK, KeyringWatch};
use super::loops::Loops;
use super::server_config::ServerConfig;
use super::server_state::Shared;
use weft_wire::{Code, Refusal};

use crate::connections::duplex::DuplexQueue;
use crate::{Identity, Store};

/// Serves extents to peers that hold grants.
pub struct Server {
    shared: Arc<Shared>,
    address: SocketAddr,
    loops: Arc<Loops>,
    accepting: Arc<Accepting>,
    /// `None` once it is closed.
    listening: Mutex<Option<Listening>>,
}

struct Listening {
    listener: Arc<TcpListener>,
    config: ServerConfig,
    /// `None` while the server is paused.
    acceptor: Option<JoinHandle<()>>,
}

struct Accepting {
    waker: Waker,
    closing: AtomicBool,
}

impl Server {
    /// Listens on the first free port, and serves from then on.
    ///
    /// # Errors
    /// `AddrInUse` if every port of the range is taken, or any other error of binding or starting threads.
    pub fn start(identity: Identity, config: ServerConfig) -> io::Result<Self> {
        Self::start_with(identity, config, None)
    }

    /// As [`Server::start`], with a `sink` that takes the messages of its own topics.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_with(
        identity: Identity,
        config: ServerConfig,
        sink: Option<Arc<dyn MessageSink>>,
    ) -> io::Result<Self> {
        let is_paused = config.inherited.is_some();
        let listen = || socket::listen(config.host, config.ports.clone()).map(Arc::new);
        let listener = config.inherited.clone().map_or_else(listen, Ok)?;
        let server = Self {
            shared: Arc::new(Shared::new(identity, sink, config.now_ms)),
            address: listener.local_addr()?,
            loops: Arc::default(),
            accepting: Arc::new(Accepting { waker: Waker::new()?, closing: AtomicBool::new(false) }),
            listening: Mutex::new(Some(Listening { listener, config, acceptor: None })),
        };
        if !is_paused {
            server.resume()?;
        }
        Ok(server)
    }

    /// Stops accepting, finishes the answers in progress, and closes all connections. New ones wait in the kernel's backlog.
    /// Returns the listening socket, if it has one.
    pub fn pause(&self) -> Option<Arc<TcpListener>> {
        let mut listening = self.listening.lock_unpoisoned();
        let listening = listening.as_mut()?;
        self.stop_accepting(listening);
        self.loops.close();
        Some(Arc::clone(&listening.listener))
    }

    /// Serves again, if it is paused.
    ///
    /// # Errors
    /// Out of descriptors or threads.
    pub fn resume(&self) -> io::Result<()> {
        let mut listening = self.listening.lock_unpoisoned();
        let Some(Listening { listener, config, acceptor: acceptor @ None }) = &mut *listening else { return Ok(()) };
        self.accepting.waker.clear();
        self.accepting.closing.store(false, Ordering::Release);
        self.loops.start(&self.shared, config)?;
        let (listener, config, accepting) = (Arc::clone(listener), config.clone(), Arc::clone(&self.accepting));
        let (shared, loops) = (Arc::clone(&self.shared), Arc::clone(&self.loops));
        let thread = thread::Builder::new().name("weft-accept".to_owned());
        *acceptor = Some(thread.spawn(move || accept(&listener, &config, &shared, &loops, &accepting))?);
        Ok(())
    }

    /// Returns whether it was accepting.
    fn stop_accepting(&self, listening: &mut Listening) -> bool {
        self.accepting.closing.store(true, Ordering::Release);
        self.accepting.waker.wake();
        listening.acceptor.take().map(JoinHandle::join).is_some()
    }

    /// A server that does not listen and has no threads, for processes that only act as clients.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn without_listener(identity: Identity, now_ms: fn() -> u64) -> io::Result<Self> {
        let accepting = Accepting { waker: Waker::new()?, closing: AtomicBool::new(true) };
        Ok(Self {
            shared: Arc::new(Shared::new(identity, None, now_ms)),
            address: (IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0).into(),
            loops: Arc::default(),
            accepting: Arc::new(accepting),
            listening: Mutex::default(),
        })
    }

    /// The address it listens on, with the actual port. The port is 0 if it does not listen.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The extents it serves.
    pub fn store(&self) -> &Store {
        &self.shared.store
    }

    pub(crate) fn duplexes(&self) -> Arc<DuplexQueue> {
        Arc::clone(&self.shared.duplexes)
    }

    /// Its counters.
    pub fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    /// Takes the oldest message from a peer, waiting for at most `timeout`.
    pub fn receive_message(&self, timeout: Duration) -> Option<Message> {
        self.shared.inbox.take(timeout)
    }

    /// Answers a message whose sender waits. A late or repeated answer is dropped.
    pub fn answer(&self, ticket: Ticket, answer: Result<Vec<u8>, Refusal>) {
        if let Some(mailbox) = self.loops.mailbox(ticket.event_loop) {
            mailbox.answer(ticket.connection, ticket.request, answer);
        }
    }

    /// Opens a dedicated queue for the messages of these topics: only the caller takes and answers them. If a topic has
    /// several queues, the newest gets its messages.
    pub fn open_topic_queue(&self, topics: RangeInclusive<u64>) -> Arc<Inbox> {
        let queue = Arc::new(Inbox::default());
        self.shared.topic_queues.write_unpoisoned().insert(0, (topics, Arc::clone(&queue)));
        queue
    }

    /// Closes a dedicated queue, and refuses the messages left in it and later ones of its topics.
    pub fn close_topic_queue(&self, queue: &Arc<Inbox>) {
        self.shared.topic_queues.write_unpoisoned().retain(|(_, known)| !Arc::ptr_eq(known, queue));
        while let Some(message) = queue.take(Duration::ZERO) {
            if let Some(ticket) = message.ticket {
                self.answer(ticket, Err(Refusal::new(Code::NotSupported, "the receiver of this topic has closed")));
            }
        }
    }

    /// Checks an `open` request that arrived by another transport, by the same rules.
    ///
    /// # Errors
    /// The refusal to send.
    pub fn examine(&self, index: u64, incarnation: u64, opening: &[u8]) -> Result<Granted, Refusal> {
        self.shared.examine(index, incarnation, opening)
    }

    /// Stops accepting, finishes the answers in progress within the drain deadline, and ends. Closing twice does
    /// nothing more.
    pub fn close(&self) {
        // The socket of a paused server may be in use by another process.
        if let Some(mut listening) = self.listening.lock_unpoisoned().take()
            && self.stop_accepting(&mut listening)
        {
            socket::end(&listening.listener);
        }
        self.loops.close();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.close();
    }
}

/// Accepts until told to close.
fn accept(listener: &TcpListener, config: &ServerConfig, shared: &Arc<Shared>, loops: &Loops, accepting: &Accepting) {
    let Ok(poller) = Poller::new() else { return };
    let mut ready = Ready::with_capacity(2);
    if poller.add(listener, 0, Interest::READ).is_err()
        || poller.add(accepting.waker.as_fd(), 1, Interest::READ).is_err()
    {
        return;
    }
    // A reader that is busy for a while does not take its answer, but is still alive.
    let served = Options { unacknowledged_max: Some(FRAME_DEADLINE), ..config.socket.clone() };
    let loops_max = Loops::limit(shared);
    let mut keyring = KeyringWatch::new(shared);
    while !accepting.closing.load(Ordering::Acquire) {
        if poller.wait(&mut ready, Some(KEYRING_CHECK)).is_err() {
            return;
        }
        keyring.check(shared, loops);
        loop {
            let stream = match listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                // Out of descriptors, or the peer disconnected before it was accepted. The pause keeps the loop from
                // using a whole CPU while the cause lasts.
                Err(_) => {
                    thread::sleep(Duration::from_millis(10));
                    break;
                }
            };
            if loops.connections() >= config.connections_max {
                Counters::add(&shared.counters.connections_turned_away, 1);
                Counters::add(&shared.turned_away, 1);
                continue;
            }
            if stream.set_nonblocking(false).is_err() || socket::configure(&stream, &served).is_err() {
                continue;
            }
            Counters::add(&shared.counters.connections_accepted, 1);
            loops.choose(shared, config, loops_max).hand_over(stream);
        }
    }
}
