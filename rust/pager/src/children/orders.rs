//! What a parent's pager tells the evicting thread of a forked child, and how the two find each other.
//!
//! Only a process itself can move pages out of its memory, so the child lends a thread. That thread reads the *greeting page*,
//! which is missing in every child. The fault reaches the parent's thread for exactly this child, which answers with the name
//! of a socket and a secret.

use std::io::{self, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;

/// The content of the greeting page. It is all zeros if no parent serves the child.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Greeting {
    pub name: [u8; 8],
    /// Every user can list the name, so the child proves itself with this.
    pub secret: [u8; 16],
}

impl Greeting {
    pub const BYTES: usize = 24;

    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        let (name, secret) = bytes.split_first_chunk().expect("it is longer");
        Self { name: *name, secret: secret.try_into().expect("the rest") }
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        SocketAddr::from_abstract_name(format!("weft-child-{:016x}", u64::from_ne_bytes(self.name)))
    }
}

/// What the child is to do with some pages. It answers with a word of bits, except where noted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Nothing. The answer shows that it runs.
    Ping,
    /// Tell which of them no other process maps.
    FindExclusive,
    /// Tell which of them are present.
    FindPresent,
    /// Move them out of its memory, and tell which it could. Their content follows.
    Evict,
    /// Make them its own, so that they can be moved. This may fault, so there is no answer to wait for.
    Unshare,
}

/// An action for up to 64 pages.
#[derive(Clone, Copy, Debug)]
pub(super) struct Order {
    pub action: Action,
    /// The address of the page that bit 0 stands for.
    pub address: u64,
    pub pages: u64,
}

impl Order {
    pub fn write(self, to: &mut impl Write) -> io::Result<()> {
        to.write_all([self.action as u64, self.address, self.pages].map(u64::to_ne_bytes).as_flattened())
    }

    /// An order is written whole, so a timeout consumes nothing of it.
    pub fn read(from: &mut impl Read) -> io::Result<Self> {
        let mut words = [[0; 8]; 3];
        from.read_exact(words.as_flattened_mut())?;
        let [action, address, pages] = words.map(u64::from_ne_bytes);
        let actions = [Action::Ping, Action::FindExclusive, Action::FindPresent, Action::Evict, Action::Unshare];
        let action = actions.into_iter().find(|each| *each as u64 == action).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self { action, address, pages })
    }
}
