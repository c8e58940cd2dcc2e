//! The parent's end of the connection to a child's evicting thread; see [`super::orders`].

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use crate::children::orders::{Action, Greeting, Order};
use crate::page_bits::runs_of;
use crate::page_source::PAGE;

/// How long a child may take to show that it runs. Its faults wait meanwhile.
const PING_PATIENCE: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) enum ChildLink {
    /// The child has no such thread, or not yet, or not any more.
    #[default]
    None,
    Greeted(UnixListener, Greeting),
    Connected {
        child: UnixStream,
        /// Whether a ping is unanswered.
        is_pinged: bool,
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
        *self = Self::Greeted(listener, greeting);
        words.concat()
    }

    /// Whether the child has a thread that takes orders, or is about to.
    pub fn exists(&self) -> bool {
        !matches!(self, Self::None)
    }

    /// Whether that thread runs now. Later orders wait for their answers as long as the child lives: one that was abandoned
    /// could still take pages away. So none is given to a child that is stopped.
    pub fn is_ready(&mut self) -> bool {
        self.accept();
        let Self::Connected { child, is_pinged } = self else { return false };
        let mut ping = || {
            if !std::mem::replace(is_pinged, true) {
                Order { action: Action::Ping, address: 0, pages: 0 }.write(child)?;
            }
            child.set_read_timeout(Some(PING_PATIENCE))?;
            child.read_exact(&mut [0; 8])?;
            *is_pinged = false;
            child.set_read_timeout(None)
        };
        match ping() {
            Ok(()) => true,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => false,
            Err(_) => {
                *self = Self::None;
                false
            }
        }
    }

    /// Gives an order, and returns the pages of its answer; none if the thread has ended. The content of evicted pages is
    /// written to their places in `content`.
    pub fn order(&mut self, order: Order, content: &mut [u8]) -> u64 {
        let Self::Connected { child, .. } = self else { return 0 };
        let mut exchange = || -> io::Result<u64> {
            order.write(child)?;
            let mut answer = [0; 8];
            if order.action != Action::Unshare {
                child.read_exact(&mut answer)?;
            }
            let pages = u64::from_ne_bytes(answer) & order.pages;
            for (index, count) in runs_of(pages).filter(|_| order.action == Action::Evict) {
                child.read_exact(&mut content[index as usize * PAGE..][..count as usize * PAGE])?;
            }
            Ok(pages)
        };
        // The thread ends only between two orders, unless the whole child does.
        exchange().unwrap_or_else(|_| {
            *self = Self::None;
            0
        })
    }

    fn accept(&mut self) {
        let Self::Greeted(listener, greeting) = self else { return };
        let Ok((mut child, _)) = listener.accept() else { return };
        let mut secret = [0; 16];
        let heard = child.set_read_timeout(Some(20 * PING_PATIENCE)).and_then(|()| child.read_exact(&mut secret));
        if heard.is_ok() && secret == greeting.secret {
            *self = Self::Connected { child, is_pinged: false };
        }
    }
}
