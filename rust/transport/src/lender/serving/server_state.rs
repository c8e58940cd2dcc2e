//! The state that all connections of a server share.

use std::ops::RangeInclusive;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, RwLock};

use weft_sys::lock::RwLockExt;
use weft_wire::Refusal;

use super::Counters;
use super::buffer_budget::BufferBudget;
use super::inbox::{Inbox, Message, MessageSink};
use super::without_rdma::{RESERVED_TOPICS, no_rdma};
use crate::connections::duplex::DuplexQueue;
use crate::{Identity, Store};

/// State that all connections of a server share.
pub struct Shared {
    /// The server's identity.
    pub identity: Identity,
    /// The extents it serves.
    pub store: Store,
    /// Its counters.
    pub counters: Counters,
    /// The messages that are being received, and the answers that are being sent.
    pub buffers: Arc<BufferBudget>,
    /// How many connections were refused because the table was full.
    pub turned_away: AtomicU64,
    /// Messages from peers.
    pub inbox: Inbox,
    /// Dedicated queues, by the topics they receive instead of the inbox.
    pub topic_queues: RwLock<Vec<(RangeInclusive<u64>, Arc<Inbox>)>>,
    /// Takes messages of its own topics directly, bypassing the inbox.
    pub sink: Option<Arc<dyn MessageSink>>,
    /// Connections that the pager of a shared range takes over.
    pub duplexes: Arc<DuplexQueue>,
    /// Milliseconds of the Unix clock, to check when grants expire.
    pub now_ms: fn() -> u64,
}

impl Shared {
    /// Starts with nothing served or counted.
    pub fn new(identity: Identity, sink: Option<Arc<dyn MessageSink>>, now_ms: fn() -> u64) -> Self {
        Self {
            identity,
            store: Store::default(),
            counters: Counters::default(),
            buffers: Arc::default(),
            turned_away: AtomicU64::new(0),
            inbox: Inbox::default(),
            topic_queues: RwLock::default(),
            sink,
            duplexes: Arc::default(),
            now_ms,
        }
    }

    /// Puts a message into the dedicated queue of its topic, or into the inbox.
    pub fn put(&self, message: Message) -> Result<(), Refusal> {
        let topic_queues = self.topic_queues.read_unpoisoned();
        match topic_queues.iter().find(|(topics, _)| topics.contains(&message.topic)) {
            Some((_, queue)) => queue.put(message),
            None if RESERVED_TOPICS.contains(&message.topic) => Err(no_rdma(&self.identity.name)),
            None => self.inbox.put(message),
        }
    }
}
