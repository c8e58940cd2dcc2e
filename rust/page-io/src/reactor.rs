//! What an event loop and its channels wait for: descriptors, a timer, and a waker for other threads.

use std::io;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::readiness::{Interest, Poller, Ready, Waker};
use weft_sys::spin::Spin;

use crate::dialers::Dialers;

const WAKER: u64 = 0;
/// Most descriptors that one wait reports. The others are reported by the next.
const READY_MAX: usize = 64;
/// Direct receives between two calls of epoll, which finds all other events.
const RECEIVES_PER_POLL: u32 = 8;

/// Where the blocking handshakes of new connections run.
#[derive(Clone)]
pub enum Dialing {
    /// In the threads of a pager.
    Dialers(Arc<Dialers>),
    /// Each in a new thread.
    Threads,
    /// In the waiting thread, which may not start another; see [`Dialers`].
    Inline,
}

/// The events of one thread.
pub struct Reactor {
    poller: Arc<Poller>,
    waker: Arc<Waker>,
    dialing: Dialing,
    ready: Ready,
    next_token: u64,
    /// When the last wait ended, and when the next one must.
    now: Instant,
    timer: Option<Instant>,
    is_polling: bool,
}

/// A descriptor that a reactor watches.
pub struct Watch {
    poller: Arc<Poller>,
    token: u64,
    interest: Interest,
}

impl Watch {
    /// Changes the events for which the descriptor is watched.
    ///
    /// # Errors
    /// The kernel's.
    pub fn set(&mut self, descriptor: BorrowedFd<'_>, interest: Interest) -> io::Result<()> {
        if std::mem::replace(&mut self.interest, interest) == interest {
            return Ok(());
        }
        self.poller.change(descriptor, self.token, interest)
    }

    /// Stops watching. Closing the descriptor is not enough, because a forked child may have a copy of it.
    pub fn end(self, descriptor: BorrowedFd<'_>) {
        // Fails only if the program has closed the descriptor or the poller.
        let _ = self.poller.remove(descriptor);
    }
}

impl Reactor {
    /// A reactor whose waits `waker` ends.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn new(waker: Arc<Waker>, dialing: Dialing) -> io::Result<Self> {
        let poller = Arc::new(Poller::new()?);
        poller.add(&*waker, WAKER, Interest::READ)?;
        let ready = Ready::with_capacity(READY_MAX);
        Ok(Self {
            poller,
            waker,
            dialing,
            ready,
            next_token: WAKER + 1,
            now: clock::now(),
            timer: None,
            is_polling: false,
        })
    }

    /// Watches a descriptor until [`Watch::end`].
    ///
    /// # Errors
    /// The kernel's.
    pub fn watch(&mut self, descriptor: BorrowedFd<'_>, interest: Interest) -> io::Result<Watch> {
        let token = self.next_token;
        self.next_token += 1;
        self.poller.add(descriptor, token, interest)?;
        Ok(Watch { poller: Arc::clone(&self.poller), token, interest })
    }

    /// Whether the last wait found the descriptor ready.
    pub fn is_ready(&self, watch: &Watch) -> bool {
        self.ready.tokens().any(|token| token == watch.token)
    }

    /// Whether a channel should try to receive the replies that it expects, although no descriptor was reported as ready.
    pub fn is_polling(&self) -> bool {
        self.is_polling
    }

    /// When the last wait ended. Deadlines are compared with this, so that a stop of the process is noticed first.
    pub fn now(&self) -> Instant {
        self.now
    }

    /// Ends the next wait at `time` at the latest.
    pub fn wake_at(&mut self, time: Instant) {
        self.timer = Some(self.timer.map_or(time, |timer| timer.min(time)));
    }

    /// Ends the current or the next wait from another thread.
    pub fn waker(&self) -> &Arc<Waker> {
        &self.waker
    }

    /// Runs a blocking handshake, and ends the wait afterwards. If no thread can be started, this one runs it.
    pub fn dial(&self, job: impl FnOnce() + Send + 'static) {
        let waker = Arc::clone(&self.waker);
        let job = move || {
            job();
            waker.wake();
        };
        match &self.dialing {
            Dialing::Dialers(dialers) => dialers.run(Box::new(job)),
            Dialing::Inline => job(),
            Dialing::Threads => {
                let job = Arc::new(Mutex::new(Some(job)));
                let run = move || job.lock_unpoisoned().take().map_or((), |job| job());
                if crate::spawn("weft-dial", run.clone()).is_err() {
                    run();
                }
            }
        }
    }

    /// Starts a step without waiting: nothing counts as ready.
    pub fn skip_wait(&mut self) {
        self.ready.clear();
        self.now = clock::now();
    }

    /// Waits for an event or the timer, and polls first for as long as `spin` allows. Returns how long it waited.
    pub fn wait(&mut self, spin: Option<&mut Spin>) -> io::Result<Duration> {
        self.wait_or_receive(spin, None)
    }

    /// As `wait`, but it polls mostly by calling `receive`, and ends when that returns `true`. A reply is in
    /// hand about 5 µs sooner than if epoll has to report it first.
    ///
    /// # Errors
    /// The program has closed the poller.
    pub fn wait_or_receive(
        &mut self,
        mut spin: Option<&mut Spin>,
        mut receive: Option<&mut dyn FnMut(&mut Self) -> bool>,
    ) -> io::Result<Duration> {
        let (began, timer) = (clock::now(), self.timer.take());
        spin.take_if(|_| timer.is_some_and(|timer| timer <= began));
        let allowance = spin.as_mut().map_or(Duration::ZERO, |spin| spin.allowance(began));
        self.now = began;
        loop {
            let spins = self.now.saturating_duration_since(began) < allowance;
            if spins && receive.as_mut().is_some_and(|receive| self.poll_directly(receive)) {
                break;
            }
            let limit =
                if spins { Some(Duration::ZERO) } else { timer.map(|timer| timer.saturating_duration_since(self.now)) };
            self.poller.wait(&mut self.ready, limit)?;
            self.now = clock::now();
            if !spins || self.ready.tokens().next().is_some() {
                break;
            }
        }
        if self.ready.tokens().any(|token| token == WAKER) {
            self.waker.clear();
        }
        let waited = self.now.saturating_duration_since(began);
        if let Some(spin) = spin {
            spin.waited(waited);
        }
        Ok(waited)
    }

    /// Calls `receive` a few times. Returns whether it got something, or has more to do at once.
    fn poll_directly(&mut self, receive: &mut dyn FnMut(&mut Self) -> bool) -> bool {
        self.ready.clear();
        self.is_polling = true;
        let is_over =
            (0..RECEIVES_PER_POLL).any(|_| receive(self) || self.timer.is_some_and(|timer| timer <= self.now));
        self.is_polling = false;
        self.now = clock::now();
        is_over
    }
}
