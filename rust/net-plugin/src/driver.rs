//! The threads that make an endpoint's calls to its plugin, and the handles by which other threads direct them.
//!
//! Each channel has its own thread. aws-ofi-nccl gives the connections of a thread one libfabric endpoint, and destroys
//! it when any of them is closed with pending requests.
//!
//! A plugin has no descriptor to wait on, and makes progress only while it is polled. So a thread polls while requests
//! are pending, and blocks soon after. No other thread waits for it without a deadline, because a call may hang.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::{self, MutexExt};

use crate::abi::Handle;
use crate::channel::{Event, Nonce, State};
use crate::transfer::{Direction, Memory};
use crate::{Plugin, PluginError};

/// Most channels of one endpoint, with those that are closing. Each has a thread, and two rings of 4 MiB.
const CHANNELS_MAX: usize = 256;
/// How long to poll without a pause after the last progress: a piece's time on a link of 2 Gbit/s.
const SPIN: Duration = Duration::from_millis(2);
/// How long to stay awake after the last request. The next often follows at once, and a wake-up takes as long as a piece.
const LINGER: Duration = Duration::from_micros(300);
/// The pause between polls of pending requests after [`SPIN`].
const PAUSE: Duration = Duration::from_micros(500);
/// How long stopping waits for the threads, so that none is inside the plugin when the process exits.
const STOP_MAX: Duration = Duration::from_secs(1);
/// The part of [`STOP_MAX`] in which they may finish connecting.
const STOP_CONNECTING: Duration = Duration::from_millis(750);

/// The users of channels bound how many transfers they have outstanding, and so the queue of commands.
enum Command {
    Connect(Box<Handle>),
    Move(Direction, Arc<dyn Memory>, usize),
    Close,
}

/// An endpoint's threads for its plugin.
pub struct Driver {
    plugin: Arc<Plugin>,
    channel_next: AtomicU64,
    threads: Arc<Threads>,
}

#[derive(Default)]
struct Threads {
    /// By the number of the channel.
    running: Mutex<HashMap<u64, Sender<Command>>>,
    ended: Condvar,
    /// Set when the driver stops.
    stop_by: OnceLock<Instant>,
}

/// A thread's place among the running ones, until it is dropped.
struct Place {
    number: u64,
    threads: Arc<Threads>,
}

/// A pair of connections to one peer. Dropping it closes them.
pub struct Channel {
    commands: Sender<Command>,
}

impl Driver {
    /// A driver without channels.
    pub fn new(plugin: Plugin) -> Self {
        Self { plugin: Arc::new(plugin), channel_next: AtomicU64::new(0), threads: Arc::default() }
    }

    /// Its plugin.
    pub fn plugin(&self) -> &Plugin {
        &self.plugin
    }

    /// Opens a channel that listens. `report` runs on the channel's thread, and must not block.
    ///
    /// # Errors
    /// The driver has stopped, or there are too many channels or threads.
    pub fn listen(
        &self,
        gpu: Option<u16>,
        nonce: Nonce,
        report: impl Fn(Event) + Send + 'static,
    ) -> Result<Channel, PluginError> {
        let (plugin, (commands, received)) = (Arc::clone(&self.plugin), mpsc::channel());
        let place = self.reserve(commands.clone())?;
        let started = std::thread::Builder::new().name("weft-plugin".to_owned()).spawn(move || {
            let (mut state, handle) = match State::listen(plugin, gpu, nonce, clock::now()) {
                Ok(listening) => listening,
                Err(error) => return report(Event::Failed(error)),
            };
            report(Event::Listening(Box::new(handle)));
            if let Err(error) = run(&mut state, &received, &report) {
                report(Event::Failed(error));
            }
            // Closing can take seconds, and these hold the user's transfers and descriptors.
            drop((received, report));
            state.close(&place.threads.stop_by);
            drop(place);
        });
        match started {
            Ok(_) => Ok(Channel { commands }),
            Err(error) => {
                Err(PluginError(format!("the network plugin's thread cannot start: {error}; close some peers")))
            }
        }
    }

    fn reserve(&self, commands: Sender<Command>) -> Result<Place, PluginError> {
        let mut running = self.threads.running.lock_unpoisoned();
        if self.threads.stop_by.get().is_some() {
            return Err(PluginError("the endpoint is closed; open a new one".to_owned()));
        }
        if running.len() == CHANNELS_MAX {
            return Err(PluginError(format!("{CHANNELS_MAX} lanes use the network plugin already; close some peers")));
        }
        let number = self.channel_next.fetch_add(1, Ordering::Relaxed);
        running.insert(number, commands);
        Ok(Place { number, threads: Arc::clone(&self.threads) })
    }

    /// Closes all channels, and ends their threads.
    pub fn stop(&self) {
        let (now, running) = (clock::now(), self.threads.running.lock_unpoisoned());
        let _ = self.threads.stop_by.set(now + STOP_CONNECTING);
        for commands in running.values() {
            let _ = commands.send(Command::Close);
        }
        drop(lock::wait_until(&self.threads.ended, running, now + STOP_MAX, HashMap::is_empty));
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.threads.running.lock_unpoisoned().remove(&self.number);
        self.threads.ended.notify_all();
    }
}

impl Channel {
    /// Connects to the peer's listener, and accepts the peer's connection. Call it once.
    pub fn connect(&self, handle: Handle) {
        self.send(Command::Connect(Box::new(handle)));
    }

    /// Queues a transfer of `length` bytes. The peer queues its counterpart, in the same order.
    pub fn transfer(&self, direction: Direction, memory: Arc<dyn Memory>, length: usize) {
        self.send(Command::Move(direction, memory, length));
    }

    fn send(&self, command: Command) {
        // Without a receiver, the channel has reported its failure, or the endpoint is closed.
        let _ = self.commands.send(command);
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.send(Command::Close);
    }
}

/// Obeys the commands and advances the channel, until it is closed or fails.
fn run(state: &mut State, commands: &Receiver<Command>, report: &dyn Fn(Event)) -> Result<(), PluginError> {
    let mut moved_at = clock::now();
    loop {
        let still_for = clock::since(moved_at);
        let next = if still_for > LINGER && !state.is_busy() {
            commands.recv().map_err(RecvTimeoutError::from)
        } else if still_for > SPIN {
            commands.recv_timeout(PAUSE)
        } else {
            commands.try_recv().map_err(|_| RecvTimeoutError::Timeout)
        };
        let now = clock::now();
        match next {
            Ok(Command::Close) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
            Ok(Command::Connect(handle)) => state.connect(*handle, now),
            Ok(Command::Move(direction, memory, length)) => state.push(direction, memory, length, now),
            Err(RecvTimeoutError::Timeout) if state.is_busy() && state.advance(now, report)? => {}
            Err(RecvTimeoutError::Timeout) => {
                std::thread::yield_now();
                continue;
            }
        }
        moved_at = now;
    }
}
