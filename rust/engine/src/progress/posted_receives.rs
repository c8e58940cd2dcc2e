//! How many receives this side has posted to each peer. Their number is limited, because each keeps a buffer open.

use std::collections::HashMap;

/// Most receives posted to one peer at a time.
pub const POSTED_MAX: usize = 1024;

/// One incarnation of one peer.
pub type PeerKey = (String, u64);

/// The receives that have not ended, by peer.
#[derive(Default)]
pub struct PostedReceives(HashMap<PeerKey, usize>);

impl PostedReceives {
    /// Whether one more may be posted to a peer.
    pub fn has_space(&self, peer: &PeerKey) -> bool {
        self.0.get(peer).is_none_or(|count| *count < POSTED_MAX)
    }

    /// Counts one more.
    pub fn add(&mut self, peer: PeerKey) {
        *self.0.entry(peer).or_default() += 1;
    }

    /// Counts one less.
    pub fn remove(&mut self, peer: &PeerKey) {
        if let Some(count) = self.0.get_mut(peer) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(peer);
            }
        }
    }

    /// Counts none any more.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}
