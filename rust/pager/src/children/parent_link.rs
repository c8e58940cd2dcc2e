//! A forked child's end of the connection to the pager that serves it; see [`super::orders`].
//!
//! The child gets a descriptor of its own userfaultfd through it. While it holds that, its missing pages never read as
//! zeros, whichever other processes are killed.

use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use weft_sys::memory::Span;
use weft_sys::neighbour::Connection;
use weft_sys::readiness::{Interest, wait_for};
use weft_sys::uffd::Uffd;

use crate::children::evicting_thread::ChildEvictor;
use crate::children::lost_children::LostChild;
use crate::children::orders::{Greeting, MeetingPages, Order};

/// How often the thread checks whether it is to end.
const CHECKED: Duration = Duration::from_millis(100);
/// How long a pager that has greeted may take to accept.
const ACCEPT_PATIENCE: Duration = Duration::from_secs(30);

/// Why a child has no connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unlinked {
    /// It has all its pages.
    Released,
    /// It is served, but cannot connect: it is in another network namespace, or has too few files.
    Unreachable,
    /// The pager is gone, and the pages that are missing read as zeros.
    Lost,
}

/// The connection.
pub struct ParentLink {
    parent: UnixStream,
    pages: MeetingPages,
    evictor: Option<ChildEvictor>,
    /// This process's userfaultfd, and the address and length of what it inherited.
    held: (Uffd, u64, u64),
}

impl ParentLink {
    /// Connects to the pager whose [meeting pages](crate::Pager::meeting_pages) these are. The calling thread must have its own
    /// table of open files.
    ///
    /// # Errors
    /// Why there is no connection.
    pub fn connect(meeting_pages: Span) -> Result<Self, Unlinked> {
        let (pages, evictor) = (MeetingPages::of(meeting_pages), ChildEvictor::new().ok());
        if let Some(greeting) = pages.greeting() {
            if let Ok((parent, held)) = introduce(greeting, evictor.is_some()) {
                return Ok(Self { parent, pages, evictor, held });
            }
            // A pager that is still there greets again.
            if pages.forget_greeting().is_err() || pages.greeting().is_some() {
                return Err(Unlinked::Unreachable);
            }
        }
        Err(if pages.is_released() { Unlinked::Released } else { Unlinked::Lost })
    }

    /// Has the kernel tell the pager when a placeholder is unmapped, which stands for memory that this child did not inherit.
    /// Otherwise the pager would install the parent's pages in whatever another userfaultfd registers there later.
    pub fn report_unmapping(&self, address: u64, len: u64) {
        let (uffd, first, inherited) = &self.held;
        let (from, to) = (address.max(*first), (address + len).min(first + inherited));
        if from < to {
            let _ = uffd.register_at(from, to - from, false);
        }
    }

    /// Obeys the pager until the thread `is_to_end`. Returns whether the pager still serves this process.
    pub fn serve(mut self, is_to_end: impl Fn() -> bool) -> bool {
        while !is_to_end() {
            let obeyed = Order::read(&mut self.parent).and_then(|order| match &self.evictor {
                Some(evictor) => evictor.obey(order, &mut self.parent),
                None => Err(io::ErrorKind::Unsupported.into()),
            });
            match obeyed.map_err(|error| error.kind()) {
                Ok(()) | Err(io::ErrorKind::WouldBlock) => {}
                Err(io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {
                    let (uffd, address, len) = &self.held;
                    let mut child = LostChild::new(uffd, *address, *len);
                    if !child.has_page(self.pages.release_address()) {
                        child.end();
                    }
                    return false;
                }
                Err(_) => break,
            }
        }
        true
    }
}

/// Proves to the pager which child this is, and receives the userfaultfd.
fn introduce(greeting: Greeting, can_evict: bool) -> io::Result<(UnixStream, (Uffd, u64, u64))> {
    let mut parent = UnixStream::connect_addr(&greeting.address()?)?;
    parent.write_all(&[&greeting.secret[..], &[can_evict.into()]].concat())?;
    wait_for(parent.as_fd(), Interest::READ, ACCEPT_PATIENCE)?;
    let mut words = [[0; 8]; 2];
    let (16, Some(descriptor)) =
        Connection::from(OwnedFd::from(parent.try_clone()?)).receive(words.as_flattened_mut())?
    else {
        return Err(io::ErrorKind::UnexpectedEof.into());
    };
    parent.set_read_timeout(Some(CHECKED))?;
    let [address, len] = words.map(u64::from_ne_bytes);
    Ok((parent, (Uffd::held(descriptor), address, len)))
}
