//! The parent's end of the connection to a child's evicting thread; see [`super::orders`].

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::memory::Span;
use weft_sys::neighbour::Connection;
use weft_sys::readiness::{Interest, wait_for};
use weft_sys::uffd::Uffd;

use crate::children::orders::{Action, Greeting, Order};
use crate::page_bits::runs_of;
use crate::page_source::PAGE;

/// How long a child may take to show that it runs. Its faults wait meanwhile.
const PING_PATIENCE: Duration = Duration::from_millis(50);
/// How long it may take to connect. From another network namespace it never does.
const CONNECT_PATIENCE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) enum ChildLink {
    /// The child has no such thread, or not yet, or not any more.
    #[default]
    None,
    Greeted(UnixListener, Greeting, Instant),
    /// The thread cannot evict. It learns from the end of the connection that this process is gone.
    Watching {
        _child: UnixStream,
    },
    Connected {
        child: UnixStream,
        /// Whether an answer is outstanding.
        is_late: bool,
    },
}

impl ChildLink {
    /// Listens for the child, and returns the beginning of its greeting page.
    pub fn greet(&mut self) -> Vec<u8> {
        // Its keys come from the kernel's random source.
        let random = RandomState::new();
        let words = [0, 1, 2].map(|word: u8| random.hash_one(word).to_ne_bytes());
        let greeting = Greeting::from_bytes(words.as_flattened().try_into().expect("three words"));
        let listener = greeting.address().and_then(|address| UnixListener::bind_addr(&address));
        let Ok(listener) = listener.and_then(|listener| listener.set_nonblocking(true).map(|()| listener)) else {
            return Vec::new();
        };
        *self = Self::Greeted(listener, greeting, clock::now());
        words.concat()
    }

    /// Whether the child has a thread that takes orders, or is about to.
    pub fn exists(&self) -> bool {
        !matches!(self, Self::None | Self::Watching { .. })
    }

    /// Whether that thread runs now. An order to evict waits for its answer as long as the child lives, because it takes pages
    /// away even if it is abandoned. So none is given to a child that is stopped.
    pub fn is_ready(&mut self) -> bool {
        self.exchange(Order { action: Action::Ping, address: 0, pages: 0 }, &mut []).is_some()
    }

    /// Gives an order, and returns the pages of its answer; none if the thread has ended or is late. The content of evicted
    /// pages is written to their places in `content`.
    pub fn order(&mut self, order: Order, content: &mut [u8]) -> u64 {
        self.exchange(order, content).unwrap_or(0)
    }

    fn exchange(&mut self, order: Order, content: &mut [u8]) -> Option<u64> {
        let Self::Connected { child, is_late } = self else { return None };
        if *is_late && order.action != Action::Ping {
            return None;
        }
        let mut exchange = || -> io::Result<u64> {
            // A ping takes the answer that is late for its own.
            if !*is_late {
                order.write(child)?;
            }
            let mut answer = [0; 8];
            if order.action != Action::Unshare {
                *is_late = true;
                child.set_read_timeout((order.action != Action::Evict).then_some(PING_PATIENCE))?;
                child.read_exact(&mut answer)?;
                *is_late = false;
            }
            let pages = u64::from_ne_bytes(answer) & order.pages;
            for (index, count) in runs_of(pages).filter(|_| order.action == Action::Evict) {
                child.read_exact(&mut content[index as usize * PAGE..][..count as usize * PAGE])?;
            }
            Ok(pages)
        };
        let answer = exchange();
        // The thread ends only between two orders, unless the whole child does.
        if answer.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
            *self = Self::None;
        }
        answer.ok()
    }

    /// Accepts a child that was greeted, and gives it its userfaultfd, in whose `span` its pages may be missing. Its `fork`
    /// waits for that, so right after the greeting this waits a moment for it.
    pub fn accept(&mut self, uffd: &Uffd, span: Span) {
        let Self::Greeted(listener, greeting, at) = self else { return };
        let _ = wait_for(listener.as_fd(), Interest::READ, PING_PATIENCE.saturating_sub(clock::since(*at)));
        let Ok((mut child, _)) = listener.accept() else {
            if clock::since(*at) > CONNECT_PATIENCE {
                *self = Self::None;
            }
            return;
        };
        let mut introduce = || -> io::Result<bool> {
            let mut heard = [0; 17];
            child.set_read_timeout(Some(CONNECT_PATIENCE))?;
            child.set_write_timeout(Some(PING_PATIENCE))?;
            child.read_exact(&mut heard)?;
            let [secret @ .., can_evict] = heard;
            if secret != greeting.secret {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            let words = [span.base() as u64, span.len() as u64].map(u64::to_ne_bytes);
            Connection::from(OwnedFd::from(child.try_clone()?)).send(words.as_flattened(), Some(uffd.as_fd()))?;
            Ok(can_evict != 0)
        };
        match introduce() {
            Ok(true) => *self = Self::Connected { child, is_late: false },
            Ok(false) => *self = Self::Watching { _child: child },
            Err(_) => {}
        }
    }
}
