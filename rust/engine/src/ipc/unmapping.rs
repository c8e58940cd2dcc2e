//! Unmaps local peers' memory once the right to it ends, even while the lane that uses it is idle.
//!
//! A lane notices at its next read that a buffer was taken back. But a lane may be idle for ever, and the machine
//! cannot free memory that is mapped here, even after its owner unmaps it. So one thread of the endpoint checks gates
//! and expiry a few times a second, only while anything is mapped, and learns at once when a local peer's connection
//! ends. The thread starts with the first mapping.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use weft_sys::lock::MutexExt;
use weft_sys::readiness::{Interest, Poller, Ready, Waker};
use weft_sys::view::View;

use crate::ipc::asking_for_access::Granted;
use crate::ipc::mapped_buffers::{LocalPeer, MappedBuffer};

/// How often gates and expiry are checked while anything is mapped. No mapping outlives its right by more than this.
const SWEEP_EVERY: Duration = Duration::from_millis(250);
const TOKEN_WAKER: u64 = 0;
const TOKEN_FIRST: u64 = 1;

#[derive(Default)]
struct Watched {
    local_peers: HashMap<u64, Weak<LocalPeer>>,
    token_next: u64,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    poller: Poller,
    waker: Waker,
    closing: AtomicBool,
    now_ms: fn() -> u64,
    state: Mutex<Watched>,
}

/// Watches the mappings of one endpoint.
pub struct Watch(Arc<Shared>);

impl Watch {
    /// A watch without local peers.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn new(now_ms: fn() -> u64) -> io::Result<Self> {
        let (poller, waker) = (Poller::new()?, Waker::new()?);
        poller.add(waker.as_fd(), TOKEN_WAKER, Interest::READ)?;
        let state = Mutex::new(Watched { token_next: TOKEN_FIRST, ..Watched::default() });
        Ok(Self(Arc::new(Shared { poller, waker, closing: AtomicBool::new(false), now_ms, state })))
    }

    /// Maps a granted buffer, with `tail` more bytes behind it, and watches it. Returns `None` if that is
    /// not possible, since all memory can also be reached another way.
    pub fn map(
        &self,
        local_peer: &Arc<LocalPeer>,
        granted: &Granted,
        descriptor: OwnedFd,
        tail: usize,
    ) -> Option<Arc<MappedBuffer>> {
        let length = usize::try_from(granted.length).ok()?.checked_add(tail)?;
        let view = View::take(descriptor, granted.offset, length).ok()?;
        let shown = local_peer.show(view, granted.slot, granted.gate, granted.expires_at_ms);
        self.add(local_peer).is_ok().then_some(shown)
    }

    /// Watches the mappings of a local peer from now on. Call it after every new mapping.
    ///
    /// # Errors
    /// Out of threads or kernel memory, or closed: nothing of the local peer may then be mapped.
    pub fn add(&self, local_peer: &Arc<LocalPeer>) -> io::Result<()> {
        let mut state = self.0.state.lock_unpoisoned();
        if self.0.closing.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::NotConnected.into());
        }
        if local_peer.is_watched.load(Ordering::Relaxed) {
            drop(state);
            // The thread may be asleep without a time-out, because nothing was mapped.
            self.0.waker.wake();
            return Ok(());
        }
        if state.thread.is_none() {
            let shared = Arc::clone(&self.0);
            let thread = std::thread::Builder::new().name("weft-ipc-watch".to_owned());
            state.thread = Some(thread.spawn(move || shared.run())?);
        }
        let token = state.token_next;
        self.0.poller.add(&local_peer.connection, token, Interest::NONE)?;
        state.token_next += 1;
        state.local_peers.insert(token, Arc::downgrade(local_peer));
        local_peer.is_watched.store(true, Ordering::Relaxed);
        drop(state);
        self.0.waker.wake();
        Ok(())
    }

    /// Ends the watch; mappings are released with their lanes. Closing twice does nothing more.
    pub fn close(&self) {
        let mut state = self.0.state.lock_unpoisoned();
        self.0.closing.store(true, Ordering::SeqCst);
        let thread = state.thread.take();
        drop(state);
        self.0.waker.wake();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    fn run(&self) {
        let mut ready = Ready::with_capacity(64);
        let mut timeout = None;
        while !self.closing.load(Ordering::SeqCst) {
            if self.poller.wait(&mut ready, timeout).is_err() {
                break;
            }
            for (token, ended) in ready.endings().collect::<Vec<_>>() {
                if token == TOKEN_WAKER {
                    self.waker.clear();
                } else if ended {
                    self.ended(token);
                }
            }
            timeout = self.sweep().then_some(SWEEP_EVERY);
        }
    }

    /// A local peer is gone: unmaps its memory.
    fn ended(&self, token: u64) {
        let local_peer = self.state.lock_unpoisoned().local_peers.remove(&token);
        if let Some(local_peer) = local_peer.and_then(|local_peer| local_peer.upgrade()) {
            local_peer.leave();
            let _ = self.poller.remove(&local_peer.connection);
            local_peer.sweep((self.now_ms)());
        }
    }

    /// Unmaps what has expired. Returns whether anything is still mapped.
    fn sweep(&self) -> bool {
        let watched: Vec<(u64, Option<Arc<LocalPeer>>)> = {
            let state = self.state.lock_unpoisoned();
            state.local_peers.iter().map(|(token, local_peer)| (*token, local_peer.upgrade())).collect()
        };
        let (mut mapped, now_ms) = (0, (self.now_ms)());
        for (token, local_peer) in watched {
            match local_peer {
                Some(local_peer) => mapped += local_peer.sweep(now_ms),
                None => {
                    self.state.lock_unpoisoned().local_peers.remove(&token);
                }
            }
        }
        mapped > 0
    }
}
