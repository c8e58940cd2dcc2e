//! What a parent's pager tells the evicting thread of a forked child, and how the two find each other.
//!
//! Only a process itself can move pages out of its memory, so the child lends a thread. That thread reads the *greeting page*,
//! which is missing in every child. The fault reaches the parent's thread for exactly this child, which answers with the name
//! of a socket and a secret. The child sends the secret and whether it can evict, and receives its own userfaultfd with the
//! address and length of what it inherited.
//!
//! Where forks are [announced](super::newborn), the parent has fetched the greeting, and the child finds it in its copy of the
//! page. It receives `/dev/userfaultfd` instead, if the pager has that, and answers with the userfaultfd that it has opened.
//! If the fork fails, the parent sends the secret instead, with [`NO_CHILD`].
//!
//! A greeting of zeros means that nobody serves the child. The *release page* then tells whether that is in order: a pager fills
//! it once the child has all its pages, and the child's children inherit it.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::time::Duration;

use rustix::net::{SendFlags, send};
use weft_sys::memory::{Mapping, Span};
use weft_sys::uffd::Features;

use crate::eviction_method::EvictionMethod;
use crate::page_source::PAGE;

/// The content of a release page.
pub(super) static RELEASE: [u8; PAGE] = [1; PAGE];
/// Follows the secret in place of whether the child can evict.
pub(super) const NO_CHILD: u8 = 2;
/// How long a failed fork waits for the pager to take note.
const WITHDRAWAL_PATIENCE: Duration = Duration::from_secs(2);

/// The greeting page, the release page and the stress page, in this order, and what a child must know of the pager behind them.
#[derive(Clone, Copy, Debug)]
pub struct MeetingPages {
    span: Span,
    /// Those of the pager's userfaultfd.
    pub(super) features: Features,
    pub(super) method: EvictionMethod,
}

impl MeetingPages {
    /// Maps them for ever. In this process, the greeting page is missing only to announce a fork, and the others cannot be
    /// touched.
    pub(crate) fn map(features: Features, method: EvictionMethod) -> io::Result<Self> {
        let pages = Self { span: Mapping::missing(3 * PAGE, true)?.into_span(), features, method };
        pages.page(1).forbid()?;
        pages.page(2).forbid()?;
        pages.page(0).unshare()?;
        if !pages.needs_announcement() {
            pages.page(0).wipe_in_children()?;
        }
        Ok(pages)
    }

    /// Whether the pager learns of a fork only by [`announce_fork`](Self::announce_fork).
    pub fn needs_announcement(self) -> bool {
        !self.features.has(Features::EVENT_FORK)
    }

    /// Has the pager expect a child with the memory that this process has now. The [gate](crate::FORKS) must be closed until the
    /// fork has happened. If this fails, the child finds no pager.
    pub fn announce_fork(self) -> Option<Announcement> {
        self.forget_greeting().ok().and_then(|()| self.greeting()).map(Announcement)
    }

    /// For tests, in a child: returns when the pager has evicted every inherited page that can leave.
    pub fn evict_inherited(self) {
        if self.page(2).allow_reading().and_then(|()| self.page(2).unlock_and_discard()).is_ok() {
            self.page(2).copy_to(&mut [0]);
        }
    }

    pub(super) fn stress_address(self) -> u64 {
        self.page(2).base() as u64
    }

    pub(crate) fn span(self) -> Span {
        self.span
    }

    pub(crate) fn greeting_address(self) -> u64 {
        self.page(0).base() as u64
    }

    pub(super) fn release_address(self) -> u64 {
        self.page(1).base() as u64
    }

    /// Waits for the greeting; `None` if nobody serves this process.
    pub(super) fn greeting(self) -> Option<Greeting> {
        let mut bytes = [0; Greeting::BYTES];
        self.span.part(0, Greeting::BYTES).expect("a page").copy_to(&mut bytes);
        Some(Greeting::from_bytes(bytes)).filter(|greeting| *greeting != Greeting::default())
    }

    pub(super) fn forget_greeting(self) -> io::Result<()> {
        self.page(0).unlock_and_discard()
    }

    /// Whether a process that nobody serves has all its pages.
    pub(super) fn is_released(self) -> bool {
        let mut first = [0];
        if self.page(1).allow_reading().is_ok() {
            self.span.part(PAGE, 1).expect("three pages").copy_to(&mut first);
        }
        first[0] == RELEASE[0]
    }

    fn page(self, index: usize) -> Span {
        self.span.part(index * PAGE, PAGE).expect("three pages")
    }
}

/// A pager expects a child.
#[derive(Clone, Copy)]
pub struct Announcement(Greeting);

impl Announcement {
    /// Tells the pager that the fork has failed. It would otherwise keep a thread and a snapshot for a minute, and delay the exit.
    ///
    /// # Errors
    /// The pager is gone or stopped, or this process has too many files.
    pub fn withdraw(self) -> io::Result<()> {
        let mut pager = UnixStream::connect_addr(&self.0.address()?)?;
        send(&pager, &[&self.0.secret[..], &[NO_CHILD]].concat(), SendFlags::NOSIGNAL)?;
        // It closes the connection. Without this wait, a program that retries could outrun it.
        pager.set_read_timeout(Some(WITHDRAWAL_PATIENCE))?;
        pager.read(&mut [0]).map(drop)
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

    pub fn random() -> Self {
        // Its keys come from the kernel's random source.
        let random = RandomState::new();
        let words = [0, 1, 2].map(|word: u8| random.hash_one(word).to_ne_bytes());
        Self::from_bytes(words.as_flattened().try_into().expect("three words"))
    }

    /// The content of a page with it.
    pub fn to_page(self) -> Vec<u8> {
        [&self.name[..], &self.secret, &[0; PAGE - Self::BYTES]].concat()
    }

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
    /// Take them out of its memory, and tell which it could. Their content follows. A child that copies first tells for which pages
    /// it has caused a removal, and learns which of them were reported twice.
    Evict,
    /// Make them its own, so that they can be moved. This may fault, so there is no answer to wait for.
    Unshare,
    /// Get ready to evict them by copying. This may fault too.
    Prepare,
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
        let actions =
            [Action::Ping, Action::FindExclusive, Action::FindPresent, Action::Evict, Action::Unshare, Action::Prepare];
        let action = actions.into_iter().find(|each| *each as u64 == action).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self { action, address, pages })
    }
}
