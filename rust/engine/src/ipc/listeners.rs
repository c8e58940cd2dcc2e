//! The UNIX sockets of a server. A lender's are named after the secrets that it accepts, so they change in a rotation.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;

use weft_sys::local_peer::{Connection, Listener};
use weft_sys::readiness::{Interest, Poller};

/// The listening sockets, which share one token of a poller.
pub struct Listeners {
    names: Box<dyn Fn() -> Vec<String> + Send>,
    token: u64,
    bound: HashMap<String, Listener>,
}

impl Listeners {
    pub fn new(names: impl Fn() -> Vec<String> + Send + 'static, token: u64) -> Self {
        Self { names: Box::new(names), token, bound: HashMap::new() }
    }

    /// Listens under the current names, and under no others.
    pub fn bind(&mut self, poller: &Poller) -> io::Result<()> {
        let names = (self.names)();
        for (_, listener) in self.bound.extract_if(|name, _| !names.contains(name)) {
            let _ = poller.remove(&listener);
        }
        for name in names {
            if let Entry::Vacant(entry) = self.bound.entry(name) {
                let listener = Listener::bind(entry.key())?;
                poller.add(&listener, self.token, Interest::READ)?;
                entry.insert(listener);
            }
        }
        Ok(())
    }

    /// A waiting connection, if there is one.
    pub fn accept(&self) -> Option<Connection> {
        self.bound.values().find_map(|listener| listener.accept().ok())
    }
}
