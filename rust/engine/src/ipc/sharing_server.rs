//! Serves local peers (processes on this host): one thread answers their requests for memory, and gates control the
//! memory they were given.
//!
//! An [`AccessPolicy`] decides what a local peer may access; this file hands the memory over and takes it back. What if
//! a local peer dies while inside a buffer? The end of its connection removes it from the count. What if it sends
//! requests and does not read the answers? It is disconnected.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use weft_cuda::SharedMemory;
use weft_sys::clock;
use weft_sys::local_peer::{Connection, CounterPage, Credentials, RECORD_BYTES_MAX, SLOTS};
use weft_sys::lock::MutexExt;
use weft_sys::readiness::{Interest, Poller, Ready, Waker};
use weft_transport::{Bypass, Server};
use weft_wire::{Code, Reader, Refusal};

use crate::ipc::listeners::Listeners;
use crate::ipc::{GRANTED, GRANTED_BYTES, GRANTED_SMALL, HELLO_BYTES, MAGIC, REFUSED};
use crate::registered_buffers::Withdraw;

/// Most local peers at once; each has a counter page of 64 KiB.
const LOCAL_PEERS_MAX: usize = 256;
const TOKEN_WAKER: u64 = 0;
const TOKEN_LISTENER: u64 = 1;
const TOKEN_FIRST: u64 = 2;
/// How often a withdrawal checks whether local peers have left; copying a large piece takes a millisecond.
const LOOK_EVERY: Duration = Duration::from_micros(50);
/// How long closing waits for local peers that are still inside.
const CLOSE_MAX: Duration = Duration::from_secs(2);

/// A request to attach a buffer or an extent, with the same contents as an `open` over TCP.
pub struct AttachRequest<'a> {
    /// The index of the extent; for a buffer always the same.
    pub index: u32,
    /// The owner's incarnation.
    pub life: u64,
    /// The body of the `open`, with its grant.
    pub opening: &'a [u8],
}

impl<'a> AttachRequest<'a> {
    /// Encodes it as a record.
    pub fn encode(&self) -> Vec<u8> {
        let mut record = Vec::with_capacity(12 + self.opening.len());
        record.extend_from_slice(&self.index.to_le_bytes());
        record.extend_from_slice(&self.life.to_le_bytes());
        record.extend_from_slice(self.opening);
        record
    }

    /// Decodes a record.
    ///
    /// # Errors
    /// The record is too short.
    pub fn decode(record: &'a [u8]) -> Result<Self, Refusal> {
        let mut reader = Reader::new(record, "an attach request must start with an index and an incarnation");
        Ok(Self { index: reader.u32()?, life: reader.u64()?, opening: reader.rest })
    }
}

/// What a local peer has a right to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Right {
    /// An advertised buffer.
    Buffer(u64),
    /// An extent under one generation: region, index, generation.
    Extent(Arc<str>, u32, u64),
}

/// Decides who may access what.
pub trait AccessPolicy: Send + Sync + 'static {
    /// Whether a process that connected may send requests at all.
    fn accepts_client(&self, who: &Credentials) -> bool;

    /// Checks a local peer's request.
    ///
    /// # Errors
    /// The refusal to send.
    fn examine(&self, record: &[u8], who: &Credentials) -> Result<GrantedMemory, Refusal>;

    /// Whether the memory just granted is still available. Called after the gate exists, so that a concurrent
    /// revocation either closes the gate or is noticed here.
    fn holds(&self, right: &Right) -> bool;
}

/// Memory granted to a local peer.
pub struct GrantedMemory {
    /// The right, which can be revoked.
    pub right: Right,
    /// Its address in this process.
    pub base: u64,
    /// Its size.
    pub size: u64,
    /// Whether it may be written.
    pub writable: bool,
    /// When the right expires, in milliseconds of the Unix clock.
    pub expires_at_ms: u64,
    /// A descriptor to map it, and its offset in that.
    pub lent: Option<(OwnedFd, u64)>,
    /// Whether it is the start of a small extent.
    pub is_small: bool,
    /// How another process opens it, if it is a GPU's.
    pub gpu: Option<SharedMemory>,
}

struct Client {
    connection: Connection,
    who: Credentials,
    counter_page: Arc<CounterPage>,
    gone: Arc<AtomicBool>,
    /// The counter page's slots in use, by right, and the free ones.
    slots: HashMap<Right, Vec<u32>>,
    slot_next: u32,
    free: Vec<u32>,
    gate_next: u32,
}

struct Shared {
    incarnation: u64,
    policy: Box<dyn AccessPolicy>,
    local_peers: Mutex<HashMap<u64, Client>>,
    waker: Waker,
    closing: AtomicBool,
    /// Whether a local peer was still inside when it closed.
    occupied: AtomicBool,
}

/// Serves local peers until it is closed. The store of `server` tells it which rights to extents end.
pub struct IpcServer {
    name: String,
    shared: Arc<Shared>,
    server: Arc<Server>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl IpcServer {
    /// Listens under `names`, for this incarnation of the process. They are requested again when the secret is rotated.
    ///
    /// # Errors
    /// No UNIX sockets, the name is taken, or out of descriptors or threads.
    pub fn start(
        names: impl Fn() -> Vec<String> + Send + 'static,
        incarnation: u64,
        policy: impl AccessPolicy,
        server: &Arc<Server>,
    ) -> io::Result<Self> {
        let (name, mut listeners) = (names().swap_remove(0), Listeners::new(names, TOKEN_LISTENER));
        let shared = Arc::new(Shared {
            incarnation,
            policy: Box::new(policy),
            local_peers: Mutex::new(HashMap::new()),
            waker: Waker::new()?,
            closing: AtomicBool::new(false),
            occupied: AtomicBool::new(false),
        });
        let poller = Poller::new()?;
        poller.add(shared.waker.as_fd(), TOKEN_WAKER, Interest::READ)?;
        listeners.bind(&poller)?;
        let thread = {
            let shared = Arc::clone(&shared);
            std::thread::Builder::new().name("weft-ipc".to_owned()).spawn(move || shared.run(&poller, listeners))?
        };
        server.store().register_bypass(Arc::clone(&shared) as _);
        Ok(Self { name, shared, server: Arc::clone(server), thread: Mutex::new(Some(thread)) })
    }

    /// The name of its first socket.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Withdraws buffers from local peers. Call it before their memory is freed.
    pub fn withdrawing(&self) -> Arc<dyn Withdraw> {
        Arc::clone(&self.shared) as _
    }

    /// After closing: whether a local peer that was stopped in the middle of a copy may still write to its buffer.
    pub fn is_occupied(&self) -> bool {
        self.shared.occupied.load(Ordering::SeqCst)
    }

    /// Ends every connection, so that attached memory can no longer be reached. Closing twice does nothing more.
    pub fn close(&self) {
        self.shared.closing.store(true, Ordering::SeqCst);
        self.shared.waker.wake();
        if let Some(thread) = self.thread.lock_unpoisoned().take() {
            let _ = thread.join();
        }
        self.server.store().unregister_bypass(&(Arc::clone(&self.shared) as _));
    }
}

impl Drop for IpcServer {
    fn drop(&mut self) {
        self.close();
    }
}

/// Ends rights to extents only. Rights to buffers end through [`Withdraw`], which waits for local peers.
impl Bypass for Shared {
    fn raise(&self, region_id: &str, lowest: u64) -> bool {
        self.close_gates(|region, _, generation| region == region_id && generation < lowest);
        true
    }

    fn release(&self, region_id: &str, index: u32) {
        self.close_gates(|region, number, _| region == region_id && number == index);
    }

    fn fence(&self, _writer: u64, _epoch: u64) -> bool {
        // Extents are not written by this transport.
        true
    }

    fn rekey(&self, has_retired: bool) {
        self.close_gates(|_, _, _| has_retired);
        self.waker.wake();
    }
}

impl Withdraw for Shared {
    /// Closes the buffer's gates, and waits for local peers that are inside.
    fn withdraw(&self, buffer: u64, timeout: Duration) -> bool {
        let (right, until) = (Right::Buffer(buffer), clock::now() + timeout);
        let mut close_gates: Vec<Shut> = Vec::new();
        for (token, client) in self.lock().iter_mut() {
            if let Some(slots) = client.slots.get(&right) {
                for slot in slots {
                    client.counter_page.slot(*slot as usize).0.store(0, Ordering::SeqCst);
                }
                close_gates.push((Arc::clone(&client.counter_page), Arc::clone(&client.gone), slots.clone(), *token));
            }
        }
        for (counter_page, gone, slots, token) in close_gates {
            // A local peer that entered before the gate was closed stays counted until its copy is done or its process
            // ends.
            while slots.iter().any(|slot| counter_page.slot(*slot as usize).1.load(Ordering::SeqCst) > 0) {
                if gone.load(Ordering::SeqCst) {
                    break;
                }
                if clock::now() >= until {
                    return false;
                }
                std::thread::sleep(LOOK_EVERY);
            }
            if let Some(client) = self.lock().get_mut(&token)
                && let Some(slots) = client.slots.remove(&right)
            {
                client.free.extend(slots);
            }
        }
        true
    }
}

/// Slots whose gates were closed: the counter page, whether that local peer is gone, the slots, and its token.
type Shut = (Arc<CounterPage>, Arc<AtomicBool>, Vec<u32>, u64);

impl Shared {
    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<u64, Client>> {
        self.local_peers.lock_unpoisoned()
    }

    /// Closes the gates of the extents for which `ends` is true, by region, index and generation. Does not wait: a
    /// reader checks the gate after reading, and discards what it read.
    fn close_gates(&self, ends: impl Fn(&str, u32, u64) -> bool) {
        let ends = |right: &Right| matches!(right, Right::Extent(region, index, generation) if ends(region, *index, *generation));
        for client in self.lock().values_mut() {
            for (_, slots) in client.slots.extract_if(|right, _| ends(right)) {
                for slot in &slots {
                    client.counter_page.slot(*slot as usize).0.store(0, Ordering::SeqCst);
                }
                client.free.extend(slots);
            }
        }
    }

    fn run(&self, poller: &Poller, mut listeners: Listeners) {
        let mut ready = Ready::with_capacity(64);
        let mut token_next = TOKEN_FIRST;
        while !self.closing.load(Ordering::SeqCst) {
            if poller.wait(&mut ready, None).is_err() {
                break;
            }
            for (token, ended) in ready.endings().collect::<Vec<_>>() {
                match token {
                    TOKEN_WAKER => {
                        self.waker.clear();
                        // Without the new socket, local peers use TCP.
                        let _ = listeners.bind(poller);
                    }
                    TOKEN_LISTENER => self.accept(poller, &listeners, &mut token_next),
                    _ => self.answer(poller, token, ended),
                }
            }
        }
        let mut local_peers = self.lock();
        for client in local_peers.values() {
            client.shut_all();
        }
        let local_peers: Vec<Client> = local_peers.drain().map(|(_, client)| client).collect();
        // The memory may be freed when this returns, so wait a moment for local peers that are inside.
        let until = clock::now() + CLOSE_MAX;
        let left = local_peers.iter().filter(|client| client.wait_out(until)).count();
        self.occupied.store(left < local_peers.len(), Ordering::SeqCst);
    }

    fn accept(&self, poller: &Poller, listeners: &Listeners, token_next: &mut u64) {
        while let Some(connection) = listeners.accept() {
            let Some(who) = connection.credentials().ok().filter(|who| self.policy.accepts_client(who)) else {
                continue;
            };
            let mut local_peers = self.lock();
            if local_peers.len() == LOCAL_PEERS_MAX {
                // Any process on this host may connect without being granted anything. When the table is full, such a
                // connection makes room for the next.
                let idle = local_peers.iter().find(|(_, client)| client.slots.is_empty()).map(|(token, _)| *token);
                let Some(idle) = idle.and_then(|token| local_peers.remove(&token)) else { continue };
                let _ = poller.remove(&idle.connection);
            }
            let Ok(counter_page) = CounterPage::make() else { continue };
            let Ok(word) = weft_sys::random::number() else { continue };
            counter_page.word().store(word, Ordering::SeqCst);
            let mut hello = Vec::with_capacity(HELLO_BYTES);
            hello.extend_from_slice(&MAGIC);
            for number in [self.incarnation, word, counter_page.address()] {
                hello.extend_from_slice(&number.to_le_bytes());
            }
            if connection.send(&hello, Some(counter_page.descriptor())).is_err()
                || poller.add(&connection, *token_next, Interest::READ).is_err()
            {
                continue;
            }
            let client = Client {
                connection,
                who,
                counter_page: Arc::new(counter_page),
                gone: Arc::new(AtomicBool::new(false)),
                slots: HashMap::new(),
                slot_next: 0,
                free: Vec::new(),
                gate_next: 0,
            };
            local_peers.insert(*token_next, client);
            *token_next += 1;
        }
    }

    /// Answers one record of a local peer; the end of its connection releases what it attached.
    fn answer(&self, poller: &Poller, token: u64, ended: bool) {
        let mut record = [0u8; RECORD_BYTES_MAX];
        let (received, who) = match self.lock().get(&token) {
            Some(client) => (client.connection.receive(&mut record), client.who),
            None => return,
        };
        let over = match received {
            Ok((0, _)) => true,
            // Check the request without holding the lock: a newer right may revoke older ones, which takes the lock
            // too.
            Ok((length, _)) => !self.answer_with(token, self.policy.examine(&record[..length], &who)),
            Err(error) => error.kind() != io::ErrorKind::WouldBlock || ended,
        };
        if over && let Some(client) = self.lock().remove(&token) {
            client.gone.store(true, Ordering::SeqCst);
            let _ = poller.remove(&client.connection);
        }
    }

    /// Sends the answer to a request. Returns whether the local peer took it.
    fn answer_with(&self, token: u64, judged: Result<GrantedMemory, Refusal>) -> bool {
        let mut local_peers = self.lock();
        let Some(client) = local_peers.get_mut(&token) else { return false };
        let (answer, lent) = match judged.and_then(|given| self.attach(client, given)) {
            Ok(granted) => granted,
            Err(refusal) => {
                let mut answer = vec![REFUSED];
                answer.extend_from_slice(&(refusal.code as u16).to_le_bytes());
                answer.extend_from_slice(refusal.detail.as_bytes());
                (answer, None)
            }
        };
        // A descriptor may fail to go because too many are in flight. That is harmless, since all memory can also be
        // reached another way. But a local peer that does not read its answers is disconnected.
        let handed = lent.is_some_and(|lent| client.connection.send(&answer, Some(lent.as_fd())).is_ok());
        handed || client.connection.send(&answer, None).is_ok()
    }

    /// Assigns a slot on the counter page. Returns the answer, and the descriptor to send with it.
    fn attach(&self, client: &mut Client, given: GrantedMemory) -> Result<(Vec<u8>, Option<OwnedFd>), Refusal> {
        let slot = client.take_slot()?;
        let (gate, _) = client.counter_page.slot(slot as usize);
        // Slots are reused but gate numbers are not, so an old handle never fits a new buffer.
        client.gate_next = client.gate_next.wrapping_add(1).max(1);
        let number = client.gate_next;
        gate.store(number, Ordering::SeqCst);
        client.slots.entry(given.right.clone()).or_default().push(slot);
        // The right may have been revoked since the check. The revocation either finds this slot or is noticed here.
        if !self.policy.holds(&given.right) {
            gate.store(0, Ordering::SeqCst);
            return Err(lost());
        }
        let mut answer = Vec::with_capacity(GRANTED_BYTES);
        answer.push(if given.is_small { GRANTED_SMALL } else { GRANTED });
        answer.extend_from_slice(&slot.to_le_bytes());
        answer.extend_from_slice(&number.to_le_bytes());
        answer.extend_from_slice(&given.base.to_le_bytes());
        answer.extend_from_slice(&given.size.to_le_bytes());
        answer.push(u8::from(given.writable));
        answer.extend_from_slice(&given.expires_at_ms.to_le_bytes());
        let (lent, offset) = given.lent.map_or((None, 0), |(lent, offset)| (Some(lent), offset));
        answer.extend_from_slice(&offset.to_le_bytes());
        answer.extend(given.gpu.iter().flat_map(SharedMemory::encode));
        Ok((answer, lent))
    }
}

/// The refusal for a buffer that does not exist, or no longer does.
pub fn lost() -> Refusal {
    Refusal::new(Code::ExtentLost, "this buffer is not lent here, or was released")
}

impl Client {
    fn take_slot(&mut self) -> Result<u32, Refusal> {
        if let Some(slot) = self.free.pop() {
            return Ok(slot);
        }
        if self.slot_next as usize == SLOTS {
            return Err(Refusal::new(Code::TooLarge, format!("{SLOTS} buffers are attached on this connection")));
        }
        self.slot_next += 1;
        Ok(self.slot_next - 1)
    }

    fn shut_all(&self) {
        for slot in self.slots.values().flatten() {
            self.counter_page.slot(*slot as usize).0.store(0, Ordering::SeqCst);
        }
    }

    /// Waits until no local peer is inside any slot. Returns whether all have left.
    fn wait_out(&self, until: Instant) -> bool {
        let inside = || {
            self.slots
                .values()
                .flatten()
                .any(|slot| self.counter_page.slot(*slot as usize).1.load(Ordering::SeqCst) > 0)
        };
        while inside() && !self.connection.is_over() {
            if clock::now() >= until {
                return false;
            }
            std::thread::sleep(LOOK_EVERY);
        }
        true
    }
}
