//! The threads of a server that drive its connections. Connections are independent, so the loops share nothing.

use std::io;
use std::num::NonZeroUsize;
use std::sync::{Arc, RwLock};
use std::thread::{self, JoinHandle};

use weft_sys::lock::RwLockExt;

use super::event_loop::{EventLoop, Mailbox};
use super::server_config::ServerConfig;
use super::server_state::Shared;
use crate::identity::THREADS_DEFAULT_MAX;

/// The loops that have been started, by index.
#[derive(Default)]
pub(super) struct Loops(RwLock<Vec<Loop>>);

/// The thread is gone once it was joined. The loop keeps its index, so that a late answer reaches no other connection.
type Loop = (Arc<Mailbox>, Option<JoinHandle<()>>);

impl Loops {
    /// How many a server may start. By default it leaves one CPU to the machine's own programs, which may be its clients.
    pub fn limit(shared: &Shared) -> usize {
        let cpus = || thread::available_parallelism().map_or(1, NonZeroUsize::get);
        shared.identity.threads_max.map_or_else(|| (cpus() - 1).clamp(1, THREADS_DEFAULT_MAX), NonZeroUsize::get)
    }

    /// Starts another one.
    pub fn start(&self, shared: &Arc<Shared>, config: &ServerConfig) -> io::Result<Arc<Mailbox>> {
        let (mut loops, mailbox) = (self.0.write_unpoisoned(), Arc::new(Mailbox::new()?));
        let event_loop =
            EventLoop::new(loops.len(), Arc::clone(shared), Arc::clone(&mailbox), config, Self::limit(shared))?;
        let thread =
            thread::Builder::new().name(format!("weft-serve-{}", loops.len())).spawn(move || event_loop.run())?;
        loops.push((Arc::clone(&mailbox), Some(thread)));
        Ok(mailbox)
    }

    /// The loop for a new connection: an idle one, a new one below the `limit`, or the one with the fewest connections.
    pub fn choose(&self, shared: &Arc<Shared>, config: &ServerConfig, limit: usize) -> Arc<Mailbox> {
        let loops = self.0.read_unpoisoned();
        let least = running(&loops).min_by_key(|mailbox| mailbox.connections());
        let (least, count) = (Arc::clone(least.expect("a server starts with one loop")), running(&loops).count());
        drop(loops);
        if least.connections() == 0 || count >= limit { least } else { self.start(shared, config).unwrap_or(least) }
    }

    /// The connections of all of them.
    pub fn connections(&self) -> usize {
        running(&self.0.read_unpoisoned()).map(|mailbox| mailbox.connections()).sum()
    }

    pub fn mailbox(&self, index: usize) -> Option<Arc<Mailbox>> {
        self.0.read_unpoisoned().get(index).map(|(mailbox, _)| Arc::clone(mailbox))
    }

    /// Has them close the connections whose secret has been retired.
    pub fn revoke(&self) {
        running(&self.0.read_unpoisoned()).for_each(|mailbox| mailbox.revoke());
    }

    /// Has them finish the answers in progress, and waits until they have ended. None may be started meanwhile.
    pub fn close(&self) {
        self.0.read_unpoisoned().iter().for_each(|(mailbox, _)| mailbox.close());
        let threads: Vec<_> = self.0.write_unpoisoned().iter_mut().filter_map(|(_, thread)| thread.take()).collect();
        for thread in threads {
            let _ = thread.join();
        }
    }
}

fn running(loops: &[Loop]) -> impl Iterator<Item = &Arc<Mailbox>> {
    loops.iter().filter(|(_, thread)| thread.is_some()).map(|(mailbox, _)| mailbox)
}
