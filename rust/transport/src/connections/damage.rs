//! Recognises connections that ended because bytes were damaged in transit, and has the server count them.
//!
//! A server counts damaged requests itself. Only the client sees a damaged reply, so it reports that in its next handshake
//! with the same peer. The node's metrics then cover both directions, also for programs that have no metrics.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::{fmt, io};

use weft_sys::lock::MutexExt;

use crate::TlsFault;

/// Damaged connections that were not reported yet, by the peer's name.
static UNREPORTED: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

/// A record does not match its checksum.
#[derive(Debug)]
pub(crate) struct ChecksumMismatch;

impl fmt::Display for ChecksumMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("checksum mismatch: data was corrupted in transit; check the NICs and switches")
    }
}

impl std::error::Error for ChecksumMismatch {}

impl From<ChecksumMismatch> for io::Error {
    fn from(mismatch: ChecksumMismatch) -> Self {
        Self::new(io::ErrorKind::InvalidData, mismatch)
    }
}

/// Whether a checksum or TLS has found damage.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<ChecksumMismatch>())
        || matches!(TlsFault::of_io(error), Some(TlsFault::Damaged(_)))
}

/// Notes that a reply of `peer` has failed with this error.
pub(crate) fn note(peer: &str, error: &io::Error) {
    // After an alert, the peer has found the damage and counted it.
    if is_damage(error) && !TlsFault::of_io(error).is_some_and(TlsFault::is_alert) {
        *UNREPORTED.lock_unpoisoned().entry(peer.to_owned()).or_default() += 1;
    }
}

/// Takes the count to report to `peer`. It does not wait: a forked child may have inherited the lock.
pub(crate) fn take_unreported(peer: &str) -> u64 {
    UNREPORTED.try_lock().ok().and_then(|mut unreported| unreported.remove(peer)).unwrap_or(0)
}
