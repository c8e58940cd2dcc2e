//! How a fault thread sleeps: until a fault arrives, its doorbell rings, or a time limit passes.
//!
//! Several fault threads wait on one userfaultfd. Each watches it exclusively through its own epoll, so that a fault
//! wakes one of them: the sleeping thread that began to watch first. A single faulting thread is therefore served by a
//! single fault thread, and the others are in reserve.
//!
//! A wake-up costs more than many waits last, so a thread may poll before it sleeps. Previous waits decide whether it
//! does: each that ended within the limit, polled or slept, counts in favour, the others against.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::event::{EventfdFlags, Timespec, epoll, eventfd};
use weft_sys::{clock, cpu};

const FAULTS: u64 = 0;
const DOORBELL: u64 = 1;

/// Wakes one fault thread.
#[derive(Debug)]
pub struct Doorbell(OwnedFd);

impl Doorbell {
    /// Creates a doorbell that has not been rung.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn new() -> io::Result<Self> {
        Ok(Self(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?))
    }

    /// Wakes the thread, now or when it next waits.
    pub fn ring(&self) {
        // Fails only after 2^64 rings without a wait.
        let _ = rustix::io::write(&self.0, &1u64.to_ne_bytes());
    }

    fn reset(&self) {
        let _ = rustix::io::read(&self.0, &mut [0u8; 8]);
    }
}

/// Why a wait ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Woken {
    /// There may be a fault to read.
    pub fault: bool,
    /// The doorbell was rung.
    pub rung: bool,
}

/// What one fault thread waits on.
#[derive(Debug)]
pub struct Waiter {
    epoll: OwnedFd,
}

impl Waiter {
    /// Watches `faults`, shared with other threads, and this thread's own `doorbell`.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn new(faults: impl AsFd, doorbell: &Doorbell) -> io::Result<Self> {
        let waiter = Self { epoll: epoll::create(epoll::CreateFlags::CLOEXEC)? };
        waiter.watch_faults(faults)?;
        epoll::add(&waiter.epoll, &doorbell.0, epoll::EventData::new_u64(DOORBELL), epoll::EventFlags::IN)?;
        Ok(waiter)
    }

    /// Lets faults end this thread's waits.
    ///
    /// # Errors
    /// Out of memory.
    pub fn watch_faults(&self, faults: impl AsFd) -> io::Result<()> {
        let exclusive = epoll::EventFlags::IN | epoll::EventFlags::EXCLUSIVE;
        Ok(epoll::add(&self.epoll, faults, epoll::EventData::new_u64(FAULTS), exclusive)?)
    }

    /// Leaves faults to other threads, until `watch_faults`.
    pub fn ignore_faults(&self, faults: impl AsFd) {
        // Fails only if the program has closed the file, which the next wait reports.
        let _ = epoll::delete(&self.epoll, faults);
    }

    /// Sleeps until a fault or a ring, for `limit` at most.
    ///
    /// # Errors
    /// The program has closed this file.
    pub fn wait(&self, doorbell: &Doorbell, limit: Option<Duration>) -> io::Result<Woken> {
        let timeout =
            limit.map(|limit| Timespec { tv_sec: limit.as_secs() as i64, tv_nsec: limit.subsec_nanos().into() });
        let mut events = [MaybeUninit::<epoll::Event>::uninit(); 2];
        let mut woken = Woken::default();
        let room = &mut events;
        let ready = match clock::asleep(limit, || epoll::wait(&self.epoll, room, timeout.as_ref())) {
            Ok((ready, _)) => ready,
            // An interrupted wait returns without a reason; the caller checks and waits again.
            Err(rustix::io::Errno::INTR) => return Ok(woken),
            Err(error) => return Err(error.into()),
        };
        for event in ready {
            let data = event.data;
            match data.u64() {
                FAULTS => woken.fault = true,
                _ => {
                    doorbell.reset();
                    woken.rung = true;
                }
            }
        }
        Ok(woken)
    }
}

/// Longest polling time. It equals the cost of a wake-up, so a wait takes at most twice as long as it must.
const SPIN_MAX: Duration = Duration::from_micros(50);
/// Short waits in a row after which the confidence is at its maximum.
const TRUST_MAX: u32 = 8;

/// Decides, for one thread, whether to poll during the next wait.
#[derive(Debug)]
pub struct Spin {
    limit: Duration,
    trust: u32,
}

impl Spin {
    /// Polls for at most `limit`, and never on one CPU, where the awaited thread could not run meanwhile.
    pub fn new(limit: Duration) -> Self {
        let limit = if cpu::allowed_count() > 1 { limit.min(SPIN_MAX) } else { Duration::ZERO };
        Self { limit, trust: 0 }
    }

    /// How long to poll this time.
    pub fn limit(&self) -> Duration {
        if self.trust > 0 { self.limit } else { Duration::ZERO }
    }

    /// Records that a wait which began at `start` has ended.
    pub fn waited_since(&mut self, start: Instant) {
        if self.limit.is_zero() {
            return;
        }
        if clock::since(start) <= self.limit {
            self.trust = (self.trust + 1).min(TRUST_MAX);
        } else {
            self.trust = self.trust.saturating_sub(2);
        }
    }
}
