//! The thread that makes an endpoint's calls to its plugin, and the handles by which other threads direct it.
//!
//! A plugin has no descriptor to wait on, and makes progress only while it is polled. So the thread polls while requests
//! are pending, and blocks soon after. No other thread waits for it without a deadline, because a call may hang.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::MutexExt;

use crate::abi::Handle;
use crate::channel::{Event, Nonce, State};
use crate::transfer::{Direction, Memory};
use crate::{Plugin, PluginError};

/// Most channels of one endpoint. Each has two rings of 4 MiB.
const CHANNELS_MAX: usize = 256;
/// How long to poll without a pause after the last progress: a piece's time on a link of 2 Gbit/s.
const SPIN: Duration = Duration::from_millis(2);
/// How long to stay awake after the last request. The next often follows at once, and a wake-up takes as long as a piece.
const LINGER: Duration = Duration::from_micros(300);
/// The pause between polls of pending requests after [`SPIN`].
const PAUSE: Duration = Duration::from_micros(500);
/// How long stopping waits for the thread, so that it is not inside the plugin when the process exits.
const STOP_MAX: Duration = Duration::from_secs(1);

type Report = Box<dyn Fn(Event) + Send>;

/// The users of channels bound how many transfers they have outstanding, and so the queue of commands.
enum Command {
    Listen { gpu: Option<u16>, nonce: Nonce, report: Report },
    Connect(Box<Handle>),
    Move(Direction, Arc<dyn Memory>, usize),
    Close,
    Stop,
}

/// An endpoint's thread for its plugin.
pub struct Driver {
    plugin: Arc<Plugin>,
    commands: Sender<(u64, Command)>,
    channel_next: AtomicU64,
    /// Disconnects when the thread ends.
    running: Mutex<Receiver<()>>,
}

/// A pair of connections to one peer. Dropping it closes them.
pub struct Channel {
    number: u64,
    commands: Sender<(u64, Command)>,
}

impl Driver {
    /// Starts the thread.
    ///
    /// # Errors
    /// Out of threads.
    pub fn start(plugin: Plugin) -> Result<Self, PluginError> {
        let (plugin, (commands, received), (alive, running)) = (Arc::new(plugin), mpsc::channel(), mpsc::channel());
        let its_plugin = Arc::clone(&plugin);
        let started = std::thread::Builder::new().name("weft-plugin".to_owned()).spawn(move || {
            Channels { plugin: its_plugin, open: HashMap::new() }.run(&received);
            drop(alive);
        });
        started.map_err(|error| PluginError(format!("the network plugin's thread cannot start: {error}")))?;
        Ok(Self { plugin, commands, channel_next: AtomicU64::new(1), running: Mutex::new(running) })
    }

    /// Its plugin.
    pub fn plugin(&self) -> &Plugin {
        &self.plugin
    }

    /// Opens a channel that listens. `report` runs on the driver's thread, and must not block.
    pub fn listen(&self, gpu: Option<u16>, nonce: Nonce, report: impl Fn(Event) + Send + 'static) -> Channel {
        let channel =
            Channel { number: self.channel_next.fetch_add(1, Ordering::Relaxed), commands: self.commands.clone() };
        channel.send(Command::Listen { gpu, nonce, report: Box::new(report) });
        channel
    }

    /// Closes all channels, and ends the thread.
    pub fn stop(&self) {
        let _ = self.commands.send((0, Command::Stop));
        let _ = self.running.lock_unpoisoned().recv_timeout(STOP_MAX);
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
        // The thread ends only when the endpoint is closed.
        let _ = self.commands.send((self.number, command));
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.send(Command::Close);
    }
}

struct Entry {
    state: State,
    /// `None` once the channel's handle was dropped.
    report: Option<Report>,
}

struct Channels {
    plugin: Arc<Plugin>,
    open: HashMap<u64, Entry>,
}

impl Channels {
    fn run(mut self, commands: &Receiver<(u64, Command)>) {
        let mut moved_at = clock::now();
        loop {
            let still_for = clock::since(moved_at);
            let next = if still_for > LINGER && !self.open.values().any(|entry| entry.state.is_busy()) {
                commands.recv().map_err(RecvTimeoutError::from)
            } else if still_for > SPIN {
                commands.recv_timeout(PAUSE)
            } else {
                commands.try_recv().map_err(|_| RecvTimeoutError::Timeout)
            };
            let now = clock::now();
            match next {
                Ok((_, Command::Stop)) | Err(RecvTimeoutError::Disconnected) => return,
                Ok((number, command)) => {
                    self.obey(number, command, now);
                    moved_at = now;
                }
                Err(RecvTimeoutError::Timeout) if self.advance(now) => moved_at = now,
                Err(RecvTimeoutError::Timeout) => std::thread::yield_now(),
            }
        }
    }

    fn obey(&mut self, number: u64, command: Command, now: Instant) {
        match (command, self.open.get_mut(&number)) {
            (Command::Listen { gpu, nonce, report }, _) => match self.listen(gpu, nonce, now) {
                Ok((state, handle)) => {
                    report(Event::Listening(Box::new(handle)));
                    self.open.insert(number, Entry { state, report: Some(report) });
                }
                Err(error) => report(Event::Failed(error)),
            },
            (Command::Connect(handle), Some(entry)) => entry.state.connect(*handle, now),
            (Command::Move(direction, memory, length), Some(entry)) => entry.state.push(direction, memory, length, now),
            // Only a finished connection can be closed, so abandoning one would leak it.
            (Command::Close, Some(entry)) if entry.state.is_dialing() => entry.report = None,
            (Command::Close, Some(_)) => drop(self.open.remove(&number)),
            // The channel has failed, and reported that.
            (_, None) | (Command::Stop, _) => {}
        }
    }

    fn listen(&self, gpu: Option<u16>, nonce: Nonce, now: Instant) -> Result<(State, Handle), PluginError> {
        if self.open.len() == CHANNELS_MAX {
            return Err(PluginError(format!("{CHANNELS_MAX} lanes use the network plugin already; close some peers")));
        }
        State::listen(Arc::clone(&self.plugin), gpu, nonce, now)
    }

    /// Advances every busy channel, and removes those that have ended. Returns whether anything moved.
    fn advance(&mut self, now: Instant) -> bool {
        let mut has_moved = false;
        self.open.retain(|_, Entry { state, report }| {
            let tell = |event| report.as_ref().map_or((), |report| report(event));
            match state.is_busy().then(|| state.advance(now, &tell)) {
                Some(Err(error)) => {
                    tell(Event::Failed(error));
                    return false;
                }
                Some(Ok(moved)) => has_moved |= moved,
                None => {}
            }
            report.is_some() || state.is_dialing()
        });
        has_moved
    }
}
