//! Readiness of descriptors: epoll, and an eventfd that wakes a waiting thread.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, epoll, eventfd, poll};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime};

use crate::clock;

/// The events for which a descriptor is watched. They are level-triggered: what is not consumed is reported again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interest {
    /// Bytes to read, or the peer closed.
    pub readable: bool,
    /// Space to write.
    pub writable: bool,
}

impl Interest {
    /// Only the end of the connection.
    pub const NONE: Self = Self { readable: false, writable: false };
    /// Reading only.
    pub const READ: Self = Self { readable: true, writable: false };
    /// Only writing. Used for back-pressure: nothing is read while an answer waits to be sent.
    pub const WRITE: Self = Self { readable: false, writable: true };

    fn flags(self) -> epoll::EventFlags {
        // The end of the connection is always reported; a half-close by the peer only on request.
        let mut flags = epoll::EventFlags::empty();
        flags.set(epoll::EventFlags::RDHUP, !self.readable && !self.writable);
        flags.set(epoll::EventFlags::IN, self.readable);
        flags.set(epoll::EventFlags::OUT, self.writable);
        flags
    }
}

/// Waits on many descriptors at once.
#[derive(Debug)]
pub struct Poller {
    epoll: OwnedFd,
}

/// The tokens that became ready; reused between waits.
pub struct Ready {
    events: Vec<epoll::Event>,
}

// SAFETY: the events hold only the numbers that descriptors were added with, never a pointer.
unsafe impl Send for Ready {}

impl Ready {
    /// Space for `count` tokens in one wait.
    pub fn with_capacity(count: usize) -> Self {
        Self { events: Vec::with_capacity(count) }
    }

    /// Clears the tokens of the last wait, so that none is processed twice.
    pub fn clear(&mut self) {
        self.events.clear();
    }

    /// The tokens of the last wait, each with whether its connection has ended, completely or on the peer's side.
    pub fn endings(&self) -> impl Iterator<Item = (u64, bool)> + '_ {
        let ended = epoll::EventFlags::RDHUP | epoll::EventFlags::HUP | epoll::EventFlags::ERR;
        self.events.iter().map(move |event| {
            let (data, flags) = (event.data, event.flags);
            (data.u64(), flags.intersects(ended))
        })
    }

    /// The tokens of the last wait.
    pub fn tokens(&self) -> impl Iterator<Item = u64> + '_ {
        self.events.iter().map(|event| {
            let data = event.data;
            data.u64()
        })
    }
}

impl Poller {
    /// A poller that watches nothing yet.
    pub fn new() -> io::Result<Self> {
        Ok(Self { epoll: epoll::create(epoll::CreateFlags::CLOEXEC)? })
    }

    /// Watches `descriptor` under `token`.
    pub fn add<Fd: AsFd>(&self, descriptor: Fd, token: u64, interest: Interest) -> io::Result<()> {
        Ok(epoll::add(&self.epoll, descriptor, epoll::EventData::new_u64(token), interest.flags())?)
    }

    /// Changes the events for which `descriptor` is watched.
    pub fn change<Fd: AsFd>(&self, descriptor: Fd, token: u64, interest: Interest) -> io::Result<()> {
        Ok(epoll::modify(&self.epoll, descriptor, epoll::EventData::new_u64(token), interest.flags())?)
    }

    /// Stops watching `descriptor`.
    pub fn remove<Fd: AsFd>(&self, descriptor: Fd) -> io::Result<()> {
        Ok(epoll::delete(&self.epoll, descriptor)?)
    }

    /// Waits until something is ready or `timeout` has passed (`None` waits for ever). An interruption counts as
    /// nothing ready, and so does a wait of 24 days.
    pub fn wait(&self, ready: &mut Ready, timeout: Option<Duration>) -> io::Result<()> {
        ready.events.clear();
        // A longer wait would need `epoll_pwait2`, which Linux before 5.11 lacks.
        let timeout = timeout.map(|timeout| timeout.min(Duration::from_millis(i32::MAX as u64)));
        let until = timeout.map(|timeout| Timespec {
            tv_sec: i64::try_from(timeout.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: timeout.subsec_nanos().into(),
        });
        let space = rustix::buffer::spare_capacity(&mut ready.events);
        match clock::asleep(timeout, || epoll::wait(&self.epoll, space, until.as_ref())) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

impl AsFd for Poller {
    /// Readable when a watched descriptor is ready, so a poller can itself be watched.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }
}

/// Waits until one descriptor is ready or `timeout` has passed. An interruption counts as ready.
pub fn wait_for(descriptor: BorrowedFd<'_>, interest: Interest, timeout: Duration) -> io::Result<()> {
    let mut flags = PollFlags::empty();
    flags.set(PollFlags::IN, interest.readable);
    flags.set(PollFlags::OUT, interest.writable);
    let until = Timespec {
        tv_sec: i64::try_from(timeout.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: timeout.subsec_nanos().into(),
    };
    let mut watched = [PollFd::from_borrowed_fd(descriptor, flags)];
    match clock::asleep(timeout, || poll(&mut watched, Some(&until))) {
        Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Lets another thread end a wait.
#[derive(Debug)]
pub struct Waker {
    eventfd: OwnedFd,
}

impl Waker {
    /// A waker that has not been woken.
    pub fn new() -> io::Result<Self> {
        Ok(Self { eventfd: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)? })
    }

    /// Wakes the waiting thread. Succeeds even if the counter is at its limit.
    pub fn wake(&self) {
        let _ = rustix::io::write(&self.eventfd, &1u64.to_ne_bytes());
    }

    /// Resets it.
    pub fn clear(&self) {
        let mut count = [0u8; 8];
        let _ = rustix::io::read(&self.eventfd, &mut count);
    }
}

/// Ends a wait after less than a millisecond, which epoll's own timeout cannot before Linux 5.11.
#[derive(Debug)]
pub struct Timer(OwnedFd);

impl Timer {
    /// A timer that is not set.
    pub fn new() -> io::Result<Self> {
        Ok(Self(timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?))
    }

    /// Makes it readable after `time`, and not before. With `None`, it never becomes readable.
    pub fn set(&self, time: Option<Duration>) {
        let nanoseconds = time.map_or(0, |time| time.as_nanos().clamp(1, 999_999_999));
        let (it_interval, it_value) = (Timespec::default(), Timespec { tv_sec: 0, tv_nsec: nanoseconds as _ });
        // Fails only if the program has closed the descriptor.
        let _ = timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &Itimerspec { it_interval, it_value });
    }
}

impl AsFd for Timer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsFd for Waker {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.eventfd.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It can fail only on a kernel without `epoll_pwait2`, as in `make test-kernels`.
    #[test]
    fn very_long_timeout_is_accepted() {
        let (poller, waker, mut ready) = (Poller::new().unwrap(), Waker::new().unwrap(), Ready::with_capacity(1));
        poller.add(&waker, 7, Interest::READ).unwrap();
        waker.wake();
        poller.wait(&mut ready, Some(Duration::MAX)).unwrap();
        assert_eq!(ready.tokens().collect::<Vec<_>>(), [7]);
    }
}
