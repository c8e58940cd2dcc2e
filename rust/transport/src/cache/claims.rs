//! The missing blocks of one cache that clients are fetching from their source.

use std::collections::HashMap;
use std::time::Instant;

/// Beyond this many, every client fetches for itself.
const CLAIMS_MAX: usize = 1 << 16;

/// When the claim of each key expires.
#[derive(Default)]
pub(super) struct Claims(HashMap<Box<[u8]>, Instant>);

impl Claims {
    pub fn is_taken(&self, key: &[u8], now: Instant) -> bool {
        self.0.get(key).is_some_and(|until| now < *until)
    }

    pub fn grant(&mut self, key: &[u8], until: Instant) {
        if self.0.len() < CLAIMS_MAX || self.0.contains_key(key) {
            self.0.insert(key.into(), until);
        }
    }

    pub fn end(&mut self, key: &[u8]) {
        if !self.0.is_empty() {
            self.0.remove(key);
        }
    }

    pub fn remove_expired(&mut self, now: Instant) {
        self.0.retain(|_, until| now < *until);
    }
}
