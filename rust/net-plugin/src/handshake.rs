//! Makes the two connections of a channel, and finishes that work if the channel ends first.
//!
//! The ABI can cancel neither `connect` nor `accept`, and only a finished connection can be closed. Google's plugin
//! runs each on a detached thread, and that of `accept` uses the listener until it is done.

use std::ffi::c_int;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use weft_sys::clock;

use crate::abi::Handle;
use crate::connection::{Connection, Dialer, Listener};
use crate::{Plugin, PluginError};

/// How long connecting may take: three times what Google's plugin needs.
pub const CONNECT_MAX: Duration = Duration::from_secs(15);
/// How long an unwanted `accept` waits for the peer. EFA connects in 0.1 s.
const PEER_WAIT: Duration = Duration::from_millis(250);
/// The pause between polls of unwanted calls.
const PAUSE: Duration = Duration::from_millis(2);

/// The calls that have no result yet.
pub struct Handshake {
    device: c_int,
    /// The listener's.
    handle: Handle,
    listener: Option<Listener>,
    dialer: Option<Dialer>,
}

impl Handshake {
    /// Listens, and returns the handle for the peer.
    pub fn listen(plugin: &Plugin, device: c_int) -> Result<(Self, Handle), PluginError> {
        let (listener, handle) = Listener::new(plugin, device)?;
        Ok((Self { device, handle, listener: Some(listener), dialer: None }, handle))
    }

    pub fn dial(&mut self, handle: Handle) {
        self.dialer = Some(Dialer::new(self.device, handle));
    }

    /// Whether a call has begun, and has no result yet.
    pub fn is_pending(&self) -> bool {
        self.dialer.is_some() || self.is_accepting()
    }

    fn is_accepting(&self) -> bool {
        self.listener.as_ref().is_some_and(Listener::is_accepting)
    }

    /// The connection to the peer, once.
    pub fn connect(&mut self, plugin: &Plugin) -> Result<Option<Connection>, PluginError> {
        poll(&mut self.dialer, |dialer| dialer.connect(plugin))
    }

    /// The connection from the peer, once.
    pub fn accept(&mut self) -> Result<Option<Connection>, PluginError> {
        poll(&mut self.listener, Listener::accept)
    }

    /// Waits for the results of the pending calls, and closes them. It gives up after [`CONNECT_MAX`], or at
    /// `stop_by`, which another thread may set meanwhile. The plugin then keeps what those calls use.
    pub fn finish(mut self, plugin: &Plugin, stop_by: &OnceLock<Instant>) {
        self.listener.take_if(|listener| !listener.is_accepting());
        let began = clock::now();
        let (mut own_dialer, mut dials_at) = (None, Some(began + PEER_WAIT));
        while self.is_pending() || own_dialer.is_some() {
            // Errors are ignored: they end a call too.
            let _ = (self.connect(plugin), self.accept());
            let (now, stop_by) = (clock::now(), stop_by.get().copied());
            if now > stop_by.unwrap_or(began + CONNECT_MAX) {
                return;
            }
            // The peer may never connect, and only a connection ends an `accept`.
            if self.is_accepting() && dials_at.take_if(|at| now > *at || stop_by.is_some()).is_some() {
                own_dialer = Some(Dialer::new(self.device, self.handle));
            }
            if poll(&mut own_dialer, |dialer| dialer.connect(plugin)).is_err() {
                dials_at = Some(now + PEER_WAIT);
            }
            std::thread::sleep(PAUSE);
        }
    }
}

/// Repeats a call, and forgets it at its result. Google's plugin frees a call's state after an error too.
fn poll<T>(
    pending: &mut Option<T>,
    call: impl FnOnce(&mut T) -> Result<Option<Connection>, PluginError>,
) -> Result<Option<Connection>, PluginError> {
    let result = pending.as_mut().map_or(Ok(None), call);
    if !matches!(result, Ok(None)) {
        *pending = None;
    }
    result
}
