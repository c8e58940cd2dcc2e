//! The connected peers of earlier versions, which cannot encrypt. Turning encryption on would lock them out.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};

use weft_sys::lock::MutexExt;

/// Most names in an answer; they are for a message to an operator.
const NAMES_MAX: usize = 16;

/// Their names, for as long as their sessions hold them.
#[derive(Default)]
pub struct UnencryptedPeers(Mutex<Vec<Weak<str>>>);

impl UnencryptedPeers {
    /// Lists a peer until the result is dropped.
    pub fn add(&self, name: &str) -> Arc<str> {
        let (name, mut names) = (Arc::from(name), self.0.lock_unpoisoned());
        if names.len() == names.capacity() {
            names.retain(|name| name.strong_count() > 0);
        }
        names.push(Arc::downgrade(&name));
        name
    }

    /// The answer to [`weft_wire::UNENCRYPTED_PEERS_TOPIC`].
    pub fn answer(&self) -> Vec<u8> {
        let names: BTreeSet<_> = self.0.lock_unpoisoned().iter().filter_map(Weak::upgrade).collect();
        names.iter().take(NAMES_MAX).flat_map(|name| name.bytes().chain(*b"\n")).collect()
    }
}
