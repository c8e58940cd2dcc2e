//! A server's RDMA service: answers the messages of its peers, and manages sessions and keys.
//!
//! It has two threads: one answers messages without delay, the other pins memory, which takes time in proportion to its
//! size. A peer that requests a key before the memory is pinned is told to ask again, and uses TCP meanwhile.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use weft_sys::lock::MutexExt;
use weft_transport::{Bypass, Granted, Inbox, Message, Server};
use weft_wire::{Code, Refusal};

use crate::VerbsError;
use crate::connection_messages::{self, KeyRequest};
use crate::device_in_use::Rail;
use crate::endpoint_record::EndpointRecord;
use crate::ffi::{Bounds, CompletionQueue, QueuePair};
use crate::lender_sessions::{KeyAnswer, LEASE, Table};
use weft_sys::clock;

/// How often leases and grants are checked while there are sessions. No right outlives its expiry by more than this.
const SWEEP_EVERY: Duration = Duration::from_millis(250);
/// How often the threads check whether they should end.
const IDLE_WAIT: Duration = Duration::from_secs(1);
/// Most extents waiting to be pinned; beyond that, peers are told to ask again.
const PINS_WAITING_MAX: usize = 64;

/// Lends over RDMA what a server lends over TCP.
pub struct Lender {
    table: Arc<Table>,
    server: Arc<Server>,
    told: Arc<dyn Bypass>,
    inbox: Arc<Inbox>,
    record: EndpointRecord,
    /// The queue pair in the published record; it stays unconnected.
    _published: Mutex<QueuePair>,
    closing: Arc<AtomicBool>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

struct Responder {
    table: Arc<Table>,
    server: Arc<Server>,
    inbox: Arc<Inbox>,
    now_ms: fn() -> u64,
    closing: Arc<AtomicBool>,
    pins: SyncSender<Granted>,
}

impl Lender {
    /// Lends what `server` serves. `now_ms` is the server's own clock, which tells when grants expire.
    ///
    /// # Errors
    /// The device provides no memory or queue, or threads cannot be started.
    pub fn start(rail: &Arc<Rail>, server: &Arc<Server>, now_ms: fn() -> u64) -> Result<Self, VerbsError> {
        Self::start_with(rail, server, now_ms, LEASE)
    }

    /// As [`Lender::start`], with another lease.
    ///
    /// # Errors
    /// As [`Lender::start`].
    pub fn start_with(
        rail: &Arc<Rail>,
        server: &Arc<Server>,
        now_ms: fn() -> u64,
        lease: Duration,
    ) -> Result<Self, VerbsError> {
        let table = Arc::new(Table::new(rail, lease)?);
        let completions = CompletionQueue::new(rail.device(), 1)?;
        let bounds = Bounds { work: 1, inline_bytes: 0, answers: true };
        let published = QueuePair::new(rail.domain(), &completions, bounds, rail.sequence()?)?;
        let port = rail.device().port();
        let record =
            EndpointRecord { qpn: published.number(), lid: port.lid, gid: port.gid, psn: published.sequence() };
        let told: Arc<dyn Bypass> = Arc::clone(&table) as Arc<dyn Bypass>;
        server.store().register_bypass(Arc::clone(&told));
        let closing = Arc::new(AtomicBool::new(false));
        let (pins, waiting) = sync_channel(PINS_WAITING_MAX);
        let inbox = server.open_topic_queue(connection_messages::TOPICS);
        let responder = Responder {
            table: Arc::clone(&table),
            server: Arc::clone(server),
            inbox: Arc::clone(&inbox),
            now_ms,
            closing: Arc::clone(&closing),
            pins,
        };
        let spawned = |cause| VerbsError::Call { doing: "starting a thread for RDMA", cause };
        let pinned = Arc::clone(&table);
        let pinning = Arc::clone(rail);
        let ended = Arc::clone(&closing);
        let threads = vec![
            // This thread ends first, and with it the queue on which the other waits.
            thread::Builder::new().name("weft-rdma-desk".to_owned()).spawn(move || responder.run()).map_err(spawned)?,
            thread::Builder::new()
                .name("weft-rdma-pin".to_owned())
                .spawn(move || pin(&waiting, &pinned, &pinning, &ended))
                .map_err(spawned)?,
        ];
        Ok(Self {
            table,
            server: Arc::clone(server),
            told,
            inbox,
            record,
            _published: Mutex::new(published),
            closing,
            threads: Mutex::new(threads),
        })
    }

    /// The record that this node publishes.
    pub fn record(&self) -> EndpointRecord {
        self.record
    }

    /// The number of sessions and keys.
    pub fn counts(&self) -> (usize, usize) {
        self.table.counts()
    }

    /// Ends every session and revokes every key. Closing twice does nothing more.
    pub fn close(&self) {
        self.closing.store(true, Ordering::Release);
        let wake = Message { sender: String::new(), incarnation: 0, topic: 0, payload: Vec::new(), ticket: None };
        // If the inbox is full, that wakes the thread as well.
        let _ = self.inbox.put(wake);
        let threads = std::mem::take(&mut *self.threads.lock_unpoisoned());
        for thread in threads {
            let _ = thread.join();
        }
        self.table.close();
        // Do this after closing the table: a peer that is told that there is no RDMA here assumes that its session has
        // ended.
        self.server.close_topic_queue(&self.inbox);
        self.server.store().unregister_bypass(&self.told);
    }
}

impl Drop for Lender {
    fn drop(&mut self) {
        self.close();
    }
}

impl Responder {
    fn run(self) {
        let mut swept = clock::now();
        while !self.closing.load(Ordering::Acquire) {
            let (sessions, keys) = self.table.counts();
            let wait = if sessions + keys > 0 { SWEEP_EVERY } else { IDLE_WAIT };
            if let Some(message) = self.inbox.take(wait) {
                let Some(ticket) = message.ticket else { continue };
                self.server.answer(ticket, self.answer(&message));
            }
            if clock::since(swept) >= SWEEP_EVERY {
                self.table.sweep(clock::now(), (self.now_ms)());
                swept = clock::now();
            }
        }
    }

    fn answer(&self, message: &Message) -> Result<Vec<u8>, Refusal> {
        let (sender, now) = (message.sender.as_str(), clock::now());
        match message.topic {
            connection_messages::TOPIC_CONNECT => {
                let side = connection_messages::decode_connect(&message.payload)?;
                Ok(self.table.connect(sender, &side, now)?.encode())
            }
            connection_messages::TOPIC_KEY | connection_messages::TOPIC_PART_KEY => {
                let request = KeyRequest::decode(message.topic, &message.payload)?;
                self.key(sender, &request)
            }
            connection_messages::TOPIC_RENEW => {
                let session = connection_messages::decode_session(&message.payload)?;
                let (lease_ms, version) = self.table.renew(session, sender, now)?;
                Ok(connection_messages::encode_pair(lease_ms, version))
            }
            connection_messages::TOPIC_CUT => {
                self.table.cut(connection_messages::decode_session(&message.payload)?, sender);
                Ok(Vec::new())
            }
            other => Err(Refusal::new(Code::NotSupported, format!("unknown topic {other:#x}"))),
        }
    }

    fn key(&self, sender: &str, request: &KeyRequest<'_>) -> Result<Vec<u8>, Refusal> {
        // Check it like an `open`: forged, expired, stale and lost grants get no key.
        let granted = self.server.examine(request.index, request.incarnation, request.opening)?;
        if request.part.is_some() {
            // A part is small. A peer that had to ask again would have read most of it over TCP by then.
            self.table.pin(&granted, request.part)?;
        }
        match self.table.give(request.session, sender, &granted, request.part, (self.now_ms)())? {
            KeyAnswer::Key(key) => Ok(key.encode()),
            KeyAnswer::Later => {
                let _ = self.pins.try_send(granted);
                Err(Refusal::new(Code::Busy, "the memory is being pinned; ask for its key again"))
            }
        }
    }
}

fn pin(waiting: &Receiver<Granted>, table: &Table, rail: &Rail, closing: &AtomicBool) {
    while !closing.load(Ordering::Acquire) {
        match waiting.recv_timeout(IDLE_WAIT) {
            Ok(granted) => {
                if let Err(refusal) = table.pin(&granted, None) {
                    rail.log(format!(
                        "extent {} of region {} stays on TCP: {refusal}",
                        granted.extent.index, granted.extent.region_id
                    ));
                }
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}
