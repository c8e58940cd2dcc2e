//! The life of a pair of connections to one peer: listening, connecting, then moving transfers.
//!
//! A plugin authenticates nothing, and anyone may connect to its listener. So the first payload in each direction is a
//! nonce that the two ends have exchanged over TCP.

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use weft_cuda::Gpu;
use weft_sys::memory::Span;

use crate::abi::Handle;
use crate::connection::Connection;
use crate::handshake::{CONNECT_MAX, Handshake};
use crate::pipes::{Backlog, Receiver, Sender, Step};
use crate::ring::Ring;
use crate::transfer::{Direction, Memory};
use crate::unpacking::Unpacker;
use crate::{Plugin, PluginError};

/// How long requests may be pending without any completing. aws-ofi-nccl never reports a dead peer.
const STALL_MAX: Duration = Duration::from_secs(5);
/// How often a shorter stall is reported.
const STALL_REPORTED: Duration = Duration::from_millis(50);
/// How long a finished receive may wait to be reported with later ones. Each report wakes several threads, which
/// costs as much CPU time as moving 200 KiB.
const COALESCING_MAX: Duration = Duration::from_micros(600);

/// A random number that identifies a channel to its peer.
pub type Nonce = [u8; 16];

/// What happened to a channel.
#[derive(Debug)]
pub enum Event {
    /// It listens; the peer needs this handle.
    Listening(Box<Handle>),
    /// The peer has proved the nonce.
    Connected {
        /// Whether the channel moves GPU memory without a copy to the host.
        is_on_gpu: bool,
    },
    /// So many of the oldest receives are complete.
    Received(usize),
    /// Requests are pending, and none has completed for a while. Only the peer can tell whether its end has failed.
    Stalled,
    /// It has ended, and accesses no memory any more.
    Failed(PluginError),
}

/// Sends the nonce, or receives and compares it.
struct Proof(Nonce, Direction);

impl Memory for Proof {
    fn lend(
        &self,
        _: Range<usize>,
        copy: &mut dyn FnMut(&[Span]) -> Result<(), PluginError>,
    ) -> Result<(), PluginError> {
        let mut bytes = if self.1 == Direction::Send { self.0 } else { Nonce::default() };
        copy(&[Span::of(&mut bytes)])?;
        let stranger = || PluginError("another process than the peer connected to the network plugin".to_owned());
        if bytes == self.0 { Ok(()) } else { Err(stranger()) }
    }
}

/// The state of a channel, on its thread.
pub(crate) struct State {
    plugin: Arc<Plugin>,
    gpu: Option<Gpu>,
    unpacks: bool,
    sender: Option<Sender>,
    receiver: Option<Receiver>,
    handshake: Handshake,
    sends: Backlog,
    receives: Backlog,
    /// Whether the nonce was received.
    is_trusted: bool,
    /// Receives that are not complete, besides that of the nonce.
    incomplete: usize,
    /// Complete receives that were not reported, and since when.
    unreported: Option<(usize, Instant)>,
    /// When it last began to wait for the plugin, and when that is next reported as a stall.
    waits_since: Instant,
    stalls_at: Instant,
}

impl State {
    /// Listens. The rings are on `gpu` if the plugin can use that; a plugin that unpacks takes GPU 0 by default.
    pub fn listen(
        plugin: Arc<Plugin>,
        gpu: Option<u16>,
        nonce: Nonce,
        now: Instant,
    ) -> Result<(Self, Handle), PluginError> {
        let gpu = match plugin.needs_and_takes_gpu() {
            (true, _) => Some(Gpu::open(gpu.unwrap_or(0).into())?),
            (false, true) => gpu.and_then(|number| Gpu::open(number.into()).ok()),
            (false, false) => None,
        };
        let _context = gpu.map(Gpu::enter);
        let device = plugin.nearest_device(gpu);
        let (handshake, handle) = Handshake::listen(&plugin, device.number)?;
        let (mut sends, mut receives) = (Backlog::default(), Backlog::default());
        sends.push(Arc::new(Proof(nonce, Direction::Send)), nonce.len());
        receives.push(Arc::new(Proof(nonce, Direction::Receive)), nonce.len());
        let state = Self {
            gpu: gpu.filter(|_| device.takes_gpu_memory || device.unpacks),
            unpacks: device.unpacks,
            plugin,
            sender: None,
            receiver: None,
            handshake,
            sends,
            receives,
            is_trusted: false,
            incomplete: 0,
            unreported: None,
            waits_since: now,
            stalls_at: now,
        };
        Ok((state, handle))
    }

    pub fn connect(&mut self, handle: Handle, now: Instant) {
        self.handshake.dial(handle);
        self.begin_wait(now);
    }

    fn begin_wait(&mut self, now: Instant) {
        (self.waits_since, self.stalls_at) = (now, now + STALL_REPORTED);
    }

    pub fn push(&mut self, direction: Direction, memory: Arc<dyn Memory>, length: usize, now: Instant) {
        if !self.is_busy() {
            self.begin_wait(now);
        }
        self.incomplete += usize::from(direction == Direction::Receive);
        (if direction == Direction::Send { &mut self.sends } else { &mut self.receives }).push(memory, length);
    }

    /// Whether it must be advanced.
    pub fn is_busy(&self) -> bool {
        let is_connected = self.sender.is_some() && self.receiver.is_some();
        if is_connected { !(self.sends.is_idle() && self.receives.is_idle()) } else { self.handshake.is_pending() }
    }

    /// Takes one step in each direction. Returns whether anything moved.
    pub fn advance(&mut self, now: Instant, report: &dyn Fn(Event)) -> Result<bool, PluginError> {
        let _context = self.gpu.map(Gpu::enter);
        let has_moved =
            if self.handshake.is_pending() { self.advance_connecting()? } else { self.advance_pipes(now, report)? };
        if has_moved {
            self.begin_wait(now);
        } else if self.is_trusted && now >= self.stalls_at {
            self.stalls_at = now + STALL_REPORTED;
            report(Event::Stalled);
        }
        let (limit, doing) =
            if self.is_trusted { (STALL_MAX, "moved nothing") } else { (CONNECT_MAX, "did not connect") };
        if now.duration_since(self.waits_since) > limit {
            return Err(PluginError(format!("the network plugin {doing} within {} s", limit.as_secs())));
        }
        Ok(has_moved)
    }

    fn advance_connecting(&mut self) -> Result<bool, PluginError> {
        if let Some(connection) = self.handshake.connect(&self.plugin)? {
            self.sender = Some(Sender::new(self.with_ring(connection)?));
        }
        if let Some(connection) = self.handshake.accept()? {
            let connection = self.with_ring(connection)?;
            let gpu = self.gpu.filter(|_| self.unpacks);
            let unpacker = gpu.map(|gpu| Unpacker::new(gpu, connection.unpack_address())).transpose()?;
            self.receiver = Some(Receiver::new(connection, unpacker));
        }
        Ok(!self.handshake.is_pending())
    }

    fn with_ring(&self, mut connection: Connection) -> Result<Connection, PluginError> {
        connection.register(self.plugin.version, Ring::new(self.gpu)?)?;
        Ok(connection)
    }

    fn advance_pipes(&mut self, now: Instant, report: &dyn Fn(Event)) -> Result<bool, PluginError> {
        let (Some(sender), Some(receiver)) = (&mut self.sender, &mut self.receiver) else { return Ok(false) };
        let (has_sent, received) = (sender.step(&mut self.sends)?, receiver.step(&mut self.receives)?);
        if received == Step::Transfer && !std::mem::replace(&mut self.is_trusted, true) {
            report(Event::Connected { is_on_gpu: self.gpu.is_some() });
        } else if received == Step::Transfer {
            self.incomplete -= 1;
            self.unreported.get_or_insert((0, now)).0 += 1;
        }
        // At least half of the user's transfers stay in flight, so the link is busy while it replaces the others.
        let is_due = |&mut (count, since): &mut _| count >= self.incomplete || now >= since + COALESCING_MAX;
        if let Some((count, _)) = self.unreported.take_if(is_due) {
            report(Event::Received(count));
        }
        Ok(has_sent || received != Step::Nothing)
    }

    /// Lets go of the transfers, closes the connections, and finishes those that are being made.
    pub fn close(self, stop_by: &OnceLock<Instant>) {
        let _context = self.gpu.map(Gpu::enter);
        drop((self.sends, self.receives, self.sender, self.receiver));
        self.handshake.finish(&self.plugin, stop_by);
    }
}
