//! Bounds the memory that all peers of a server can hold with messages that they do not finish, and answers that they do not read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Eight of the largest messages.
pub const BUFFERED_BYTES_MAX: usize = 64 << 20;
/// Smaller buffers are limited by the number of connections alone, so pings and grants never wait.
const SMALL_BYTES_MAX: usize = 32 << 10;

/// The large buffers of a server's connections.
#[derive(Default)]
pub struct BufferBudget {
    used_bytes: AtomicUsize,
    shortages: AtomicU64,
}

/// A part of the budget, until it is dropped.
#[derive(Default)]
pub struct Reservation {
    taken: Option<(Arc<BufferBudget>, usize)>,
}

impl BufferBudget {
    /// Reserves a buffer, or returns `None` if the caller must wait.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        if bytes <= SMALL_BYTES_MAX {
            return Some(Reservation::default());
        }
        let add = |used: usize| Some(used + bytes).filter(|used| *used <= BUFFERED_BYTES_MAX);
        if self.used_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
            self.shortages.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        Some(Reservation { taken: Some((Arc::clone(self), bytes)) })
    }

    /// Counts a buffer that exists already, also beyond the limit.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Reservation {
        self.reserve(bytes).unwrap_or_else(|| {
            self.used_bytes.fetch_add(bytes, Ordering::Relaxed);
            Reservation { taken: Some((Arc::clone(self), bytes)) }
        })
    }

    /// Whether answers have taken more than there is.
    pub fn is_exceeded(&self) -> bool {
        self.used_bytes.load(Ordering::Relaxed) > BUFFERED_BYTES_MAX
    }

    /// How often there was no space so far.
    pub fn shortages(&self) -> u64 {
        self.shortages.load(Ordering::Relaxed)
    }
}

impl Reservation {
    /// Whether it counts against the limit.
    pub fn is_large(&self) -> bool {
        self.taken.is_some()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some((budget, bytes)) = &self.taken {
            budget.used_bytes.fetch_sub(*bytes, Ordering::Relaxed);
        }
    }
}
