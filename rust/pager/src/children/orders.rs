//! What a parent's pager tells the evicting thread of a forked child, and how the two find each other.
//!
//! Only a process itself can move pages out of its memory, so the child lends a thread. That thread reads the *greeting page*,
//! which is missing in every child. The fault reaches the parent's thread for exactly this child, which answers with the name
//! of a socket and a secret. The child sends the secret and whether it can evict, and receives its own userfaultfd with the
//! address and length of what it inherited.
//!
//! A greeting of zeros means that nobody serves the child. The *release page* then tells whether that is in order: a pager fills
//! it once the child has all its pages, and the child's children inherit it.

use std::io::{self, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;

use weft_sys::memory::{Mapping, Span};

use crate::page_source::PAGE;

/// The content of a release page.
pub(super) static RELEASE: [u8; PAGE] = [1; PAGE];

/// The greeting page, and the release page after it.
#[derive(Clone, Copy)]
pub(crate) struct MeetingPages(Span);

impl MeetingPages {
    /// Maps them for ever. In this process, the greeting page is never missing, and the release page cannot be touched.
    pub fn map() -> io::Result<Self> {
        let pages = Self(Mapping::missing(2 * PAGE, true)?.into_span());
        pages.page(1).forbid()?;
        pages.page(0).unshare()?;
        pages.page(0).wipe_in_children()?;
        Ok(pages)
    }

    pub fn of(span: Span) -> Self {
        Self(span)
    }

    pub fn span(self) -> Span {
        self.0
    }

    pub fn greeting_address(self) -> u64 {
        self.page(0).base() as u64
    }

    pub fn release_address(self) -> u64 {
        self.page(1).base() as u64
    }

    /// Waits for the greeting; `None` if nobody serves this process.
    pub(super) fn greeting(self) -> Option<Greeting> {
        let mut bytes = [0; Greeting::BYTES];
        self.0.part(0, Greeting::BYTES).expect("a page").copy_to(&mut bytes);
        Some(Greeting::from_bytes(bytes)).filter(|greeting| *greeting != Greeting::default())
    }

    pub fn forget_greeting(self) -> io::Result<()> {
        self.page(0).unlock_and_discard()
    }

    /// Whether a process that nobody serves has all its pages.
    pub fn is_released(self) -> bool {
        let mut first = [0];
        if self.page(1).allow_reading().is_ok() {
            self.0.part(PAGE, 1).expect("two pages").copy_to(&mut first);
        }
        first[0] == RELEASE[0]
    }

    fn page(self, index: usize) -> Span {
        self.0.part(index * PAGE, PAGE).expect("two pages")
    }
}

/// The content of the greeting page.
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
