//! Messages from peers, kept until the application takes them.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use weft_sys::clock;
use weft_sys::lock::{MutexExt, wait_until};
use weft_wire::{Code, Refusal};

use super::admitted::Admit;

/// Most messages kept; beyond that, senders are told to retry later.
const MESSAGES_MAX: usize = 1024;
/// Most bytes kept over all messages: a full inbox of the largest messages would need 8 GiB.
const BYTES_MAX: usize = 64 << 20;

/// Where an answer goes: a connection of one of the server's loops, and the request that waits on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The loop that drives the connection.
    pub event_loop: usize,
    /// The connection's token in that loop.
    pub connection: u64,
    /// The sender's number for the request.
    pub request: u64,
}

/// One message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The sender's name, as proved in the handshake.
    pub sender: String,
    /// The sender's incarnation, as stated in the handshake.
    pub incarnation: u64,
    /// The topic.
    pub topic: u64,
    /// Its content.
    pub payload: Vec<u8>,
    /// Where to send the answer; `None` if the sender expects none.
    pub ticket: Option<Ticket>,
}

/// Takes messages directly where they arrive, bypassing the inbox. It runs on the thread that serves the sender, so it
/// must never block.
pub trait MessageSink: Send + Sync {
    /// Whether it takes messages of this topic; all others are handled as if there were no sink.
    fn takes(&self, topic: u64) -> bool;

    /// Takes a message, and returns the answer for a sender that waits for one.
    ///
    /// # Errors
    /// The refusal to send; nothing of the message is kept.
    fn take(&self, message: Message) -> Result<Vec<u8>, Refusal>;

    /// A side channel for a connection that asks for one; `None` if it offers none.
    fn side_channel(&self) -> Option<Box<dyn SideChannel>> {
        None
    }
}

/// Handles one connection's messages of [`weft_wire::PLUGIN_TOPIC`], on the thread that serves it. It must never block.
///
/// It uses the handles that the connection has opened, and is dropped with it. So it needs no sessions or leases of its
/// own, and a dead peer is detected where it always is.
pub trait SideChannel: Send {
    /// Returns the answer, or `None` if it will pass one to [`super::Server::answer`] later.
    ///
    /// # Errors
    /// The refusal to send.
    fn take(&mut self, message: &[u8], ticket: Ticket, admit: Admit<'_>) -> Result<Option<Vec<u8>>, Refusal>;

    /// Whether another thread is moving payload for it.
    fn is_busy(&self) -> bool;
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<Message>,
    bytes: usize,
}

/// A bounded queue of messages, in order of arrival.
#[derive(Default)]
pub struct Inbox {
    queue: Mutex<Queue>,
    arrived: Condvar,
}

impl Inbox {
    /// Adds a message.
    ///
    /// # Errors
    /// `Busy` if the inbox is full, so that no message is dropped silently.
    pub fn put(&self, message: Message) -> Result<(), Refusal> {
        let mut queue = self.queue.lock_unpoisoned();
        if queue.messages.len() == MESSAGES_MAX || queue.bytes + message.payload.len() > BYTES_MAX {
            return Err(Refusal::new(Code::Busy, "the inbox is full; send again later"));
        }
        queue.bytes += message.payload.len();
        queue.messages.push_back(message);
        drop(queue);
        self.arrived.notify_one();
        Ok(())
    }

    /// Takes the oldest message, waiting for at most `timeout`.
    pub fn take(&self, timeout: Duration) -> Option<Message> {
        let deadline = clock::now() + timeout;
        let mut queue =
            wait_until(&self.arrived, self.queue.lock_unpoisoned(), deadline, |queue| !queue.messages.is_empty());
        let message = queue.messages.pop_front()?;
        queue.bytes -= message.payload.len();
        Some(message)
    }
}
