//! Refuses programs whose attachment was replaced: the gate in front of a region's extents.
//!
//! A [`Gate`] knows the lowest admitted generation and how many requests are inside. Raising the generation therefore
//! returns only when no older request touches the memory any more.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_wire::{Code, Refusal};

use crate::lender::revocation::Bypasses;

/// How long bytes that passed the gate may take to land: one non-blocking system call, and a thread that was
/// descheduled.
pub(crate) const DRAIN_MAX: Duration = Duration::from_millis(100);

/// Controls access to a region's extents.
#[derive(Debug)]
pub struct Gate {
    region_id: Arc<str>,
    generation: AtomicU64,
    /// The highest generation for which every older request is known to have left.
    alone_from: AtomicU64,
    inside: AtomicUsize,
    pub(crate) bypasses: Arc<Bypasses>,
}

/// A request inside the gate; leaves when dropped.
pub struct Pass<'a>(&'a Gate);

/// The same for work that goes on between two system calls, such as a copy by a GPU.
pub struct Stay(Arc<Gate>);

impl Drop for Stay {
    fn drop(&mut self) {
        drop(Pass(&self.0));
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        self.0.inside.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Gate {
    pub(crate) fn new(region_id: Arc<str>, generation: u64, bypasses: Arc<Bypasses>) -> Self {
        let (generation, alone_from) = (AtomicU64::new(generation), AtomicU64::new(generation));
        Self { region_id, generation, alone_from, inside: AtomicUsize::new(0), bypasses }
    }

    /// The lowest admitted generation.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    /// Whether every request of a generation below the lowest admitted one has left.
    pub(crate) fn is_raised(&self) -> bool {
        self.alone_from.load(Ordering::SeqCst) >= self.generation()
    }

    /// Raises the lowest admitted generation, without waiting for older requests.
    pub(crate) fn admit_from(&self, generation: u64) {
        self.generation.fetch_max(generation, Ordering::SeqCst);
    }

    /// Admits a request of `generation` for the time of one system call, unless a newer attachment exists.
    pub fn enter(&self, generation: u64) -> Result<Pass<'_>, Refusal> {
        // Count the request before reading the generation: then either this thread sees a raised generation, or the
        // thread that raises it sees this request inside.
        self.inside.fetch_add(1, Ordering::SeqCst);
        let pass = Pass(self);
        let lowest = self.generation();
        if lowest == u64::MAX {
            // The extent is being released; the answer is the same as it will be a moment later.
            return Err(Refusal::new(Code::ExtentLost, format!("{} was revoked by its owner", self.region_id)));
        }
        if generation < lowest {
            return Err(Refusal::new(
                Code::StaleGeneration,
                format!("this attachment has generation {generation}, the region is at {lowest}; attach again"),
            ));
        }
        Ok(pass)
    }

    /// As [`Gate::enter`], for longer than one system call. The caller must leave soon, because a withdrawal waits.
    pub fn stay(self: &Arc<Self>, generation: u64) -> Result<Stay, Refusal> {
        std::mem::forget(self.enter(generation)?);
        Ok(Stay(Arc::clone(self)))
    }

    /// Admits only `generation` and newer from now on. Returns whether every older request left by the deadline.
    pub(crate) fn raise(&self, generation: u64, deadline: Instant) -> bool {
        self.admit_from(generation);
        // Raise the generation first: a bypass that hands out keys then either sees the new generation or is told to
        // revoke them.
        let closed = self.bypasses.all(|bypass| bypass.raise(&self.region_id, generation));
        let is_alone = self.drained(deadline) && closed;
        if is_alone {
            self.alone_from.fetch_max(generation, Ordering::SeqCst);
        }
        is_alone
    }

    /// Returns once the requests inside now have left. Each lasts one non-blocking system call, so this takes
    /// microseconds unless a thread was descheduled.
    pub(crate) fn drained(&self, deadline: Instant) -> bool {
        while self.inside.load(Ordering::SeqCst) > 0 {
            if clock::now() >= deadline {
                return false;
            }
            std::thread::yield_now();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raising_the_gate_waits_and_refuses_older_requests() {
        let gate = Gate::new("r1".into(), 1, Arc::default());
        let pass = gate.enter(1).map_err(|refusal| refusal.code).unwrap();
        assert!(!gate.raise(2, clock::now()) && !gate.is_raised());
        drop(pass);
        assert!(gate.raise(2, clock::now() + Duration::from_secs(1)) && gate.is_raised());
        assert_eq!(gate.enter(1).map(|_| ()).unwrap_err().code, Code::StaleGeneration);
        assert!(gate.enter(2).is_ok());
        // The region was taken back, so there is nothing to attach to.
        assert!(gate.raise(u64::MAX, clock::now() + Duration::from_secs(5)));
        assert_eq!(gate.enter(3).map(|_| ()).unwrap_err().code, Code::ExtentLost);
    }
}
