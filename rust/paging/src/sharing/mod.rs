//! The protocol by which the pagers of one range share their pages. It does no I/O and reads no clock.
//!
//! Every pager is a *member*. The oldest live member is also the *manager*, which knows the holders of each page and runs one
//! transaction for a page at a time:
//!
//! ```text
//!  member ──Ask──► manager ──Recall──► holders
//!  member ◄─Answer─ manager ◄─Released─ holders (all of them)
//! ```
//!
//! Every member starts with an implicit copy of every untouched page, so the first claim of a page is recalled from all. That
//! makes claims atomic, and lets any survivor tell a lost page from an untouched one.
//!
//! An event loop feeds a [`Node`] with faults and [`Packet`]s, and the node acts on memory through [`Host`]. It keeps these
//! invariants, which `tests/sharing_simulation` checks:
//! * In [`Mode::Coherent`], a page has one writer and no other copy, or identical read-only copies.
//! * In [`Mode::FirstTouch`], a first touch gets what a writer of the page has, and zeros only if there is none.
//! * A page is lost only if a member has died. Every fault ends by its deadline.
//!
//! The awkward questions:
//! * What if a member is unresponsive? Whatever needs it waits. It is never dropped, because its copies stay readable.
//! * What if a connection breaks? Frames are numbered, and sent again on the next one.
//! * What if the manager dies? The members discard its frames, report their copies to the next one, and ask again.
//! * How does `FirstTouch` notice a write to a page that was read first, without write protection? A reader of zeros becomes a
//!   holder of a *blank* page, and a recall looks at its content.

mod encoding;
mod frames;
mod heat;
mod manager;
mod member;
mod node;
mod page_encoding;
mod page_table;
mod roster;
mod session;

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

pub use encoding::{LENGTH_BYTES, Malformed};
pub use frames::{Action, Answer, Body, Content, Found, Packet, Recall, Report, ToManager, ToMember, Want};
pub use heat::{HOT_PAGES_MAX, HotPage};
pub use node::{Link, Node, Status};
pub use roster::{MEMBERS_MAX, Peer, Roster, Serial};

/// The content of one page.
pub type Bytes = Arc<[u8]>;

/// What the members of a range see of each other's writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// The first writer owns a page. Another member's first touch gets a private copy, and nothing is invalidated.
    FirstTouch,
    /// Every read sees the last write.
    Coherent,
}

impl Mode {
    /// The mode with this name; `None` for `off`.
    ///
    /// # Errors
    /// There is no such mode.
    pub fn parse(name: &str) -> Result<Option<Self>, String> {
        match name {
            "first-touch" => Ok(Some(Self::FirstTouch)),
            "coherent" => Ok(Some(Self::Coherent)),
            "off" => Ok(None),
            other => Err(format!("sharing (WEFT_PAGER_SHARING) must be first-touch, coherent or off, not {other:?}")),
        }
    }
}

/// What all members of a range must agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// How pages are shared.
    pub mode: Mode,
    /// The size of a page: 4 KiB, or that of a huge page.
    pub page_bytes: u64,
    /// How many pages the range has.
    pub pages: u64,
}

/// The result of reading a page from the program's memory.
#[derive(Clone, Debug)]
pub enum Fetched {
    /// Its content.
    Bytes(Bytes),
    /// The program has discarded it, so it is zero.
    Zeros,
    /// The program has unmapped it.
    Unmapped,
}

/// Why a fault cannot be resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// No live member has the page. Its last owner may be known.
    NoHolder(Option<u32>),
    /// The manager has not answered by the deadline. The page is installed if it does later.
    TimedOut,
    /// This pager is no longer a member.
    NotMember,
}

/// What a fault has needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// No other member's written copy.
    Local,
    /// The same, for a write to a page that was lost with this node's previous process.
    Refilled,
    /// That such copies were discarded.
    Invalidated,
    /// The content from this node.
    Fetched(u32),
}

/// A question of the program about a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// Who owns it?
    Owner,
    /// The same, but take it if it has no owner.
    Claim,
}

/// The reply to a [`Question`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The claim has succeeded.
    Claimed,
    /// The node that owns the page, if there is one and it is known.
    Owner(Option<u32>),
    /// This pager is no longer a member.
    NotMember,
}

/// The process in which a member runs. No method may wait for the network.
pub trait Host {
    /// The current time.
    fn now(&mut self) -> Instant;

    /// Maps a missing page with this content, or zeros, and wakes its threads. In [`Mode::Coherent`], it is write-protected
    /// unless it is `for_writing`. Returns `false` if that failed, and the page raises SIGBUS instead.
    fn install(&mut self, page: u64, content: Option<&Bytes>, for_writing: bool) -> bool;
    /// Makes a mapped page writable, and wakes its threads.
    fn unprotect(&mut self, page: u64);
    /// Wakes the threads that wait for a page. They fault again if they still cannot access it.
    fn wake(&mut self, page: u64);
    /// Makes a missing page raise SIGBUS until it is installed.
    fn give_up(&mut self, page: u64, loss: Loss);

    /// Whether a page is mapped. The program may have discarded it.
    fn is_present(&mut self, page: u64) -> bool;
    /// Reads a page, which stays as it is.
    fn copy(&mut self, page: u64) -> Fetched;
    /// Unmaps a writable page without losing a write. Returns `None` while it is pinned.
    fn take(&mut self, page: u64) -> Option<Fetched>;
    /// Unmaps a write-protected page. Returns `false` if the program has locked it, and it stays.
    fn discard(&mut self, page: u64) -> bool;

    /// Accepts a written page of a member that stops. Returns `false` if there is no memory for it, and it is lost.
    fn inherit(&mut self, page: u64) -> bool;
    /// Counts a fault that is about to be resolved.
    fn count_fault(&mut self, waited: Duration, resolution: Resolution);
    /// Delivers the reply to [`Node::ask`].
    fn reply(&mut self, call: u64, page: u64, reply: Reply);
}
