//! A forked child's end of the connection to the pager that serves it; see [`super::orders`].
//!
//! The child gets a descriptor of its own userfaultfd through it. While it holds that, its missing pages never read as
//! zeros, whichever other processes are killed.

use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use weft_sys::clock;
use weft_sys::memory::Span;
use weft_sys::neighbour::Connection;
use weft_sys::readiness::{Interest, wait_for};
use weft_sys::uffd::{Features, Uffd};

use crate::children::evicting_thread::ChildEvictor;
use crate::children::inherited_memory::{OwnParts, StandIn, register};
use crate::children::lost_children::LostChild;
use crate::children::orders::{Action, Greeting, MeetingPages, Order};
use crate::eviction_method::EvictionMethod;
use crate::page_operations::span_at;

/// How often the thread checks whether it is to end.
const CHECKED: Duration = Duration::from_millis(100);
/// How long a pager that has greeted may take to accept.
const ACCEPT_PATIENCE: Duration = Duration::from_secs(30);

/// Why a child has no connection.
#[derive(Debug)]
pub enum Unlinked {
    /// It has all its pages.
    Released,
    /// It is served, but cannot connect: it is in another network namespace, or has too few files.
    Unreachable,
    /// The pager is gone, and the pages that are missing read as zeros.
    Lost,
    /// The same, because this child could not introduce itself after an announced fork.
    Failed(io::Error),
}

/// The connection.
pub struct ParentLink {
    parent: UnixStream,
    pages: MeetingPages,
    evictor: Option<ChildEvictor>,
    /// This process's userfaultfd, and what it inherited.
    uffd: Arc<Uffd>,
    inherited: Span,
    /// `None` where pages are moved.
    stand_in: Option<StandIn>,
}

impl ParentLink {
    /// Connects to the pager whose [meeting pages](crate::Pager::meeting_pages) these are. The calling thread must have its own
    /// table of open files. After an announced fork, no thread may touch a missing page until this returns.
    ///
    /// # Errors
    /// Why there is no connection.
    pub fn connect(pages: MeetingPages, own_parts: OwnParts) -> Result<Self, Unlinked> {
        let evictor = ChildEvictor::new(pages).ok();
        if let Some(greeting) = pages.greeting() {
            match Self::introduce(pages, greeting, evictor, own_parts) {
                Ok(link) => return Ok(link),
                Err(error) if pages.needs_announcement() && !is_end(&error) => return Err(Unlinked::Failed(error)),
                Err(_) if pages.needs_announcement() => return Err(Unlinked::Lost),
                // A pager that is still there greets again.
                Err(_) if pages.forget_greeting().is_err() || pages.greeting().is_some() => {
                    return Err(Unlinked::Unreachable);
                }
                Err(_) => {}
            }
        }
        Err(if pages.is_released() { Unlinked::Released } else { Unlinked::Lost })
    }

    /// Proves to the pager which child this is, and receives or sends the userfaultfd.
    fn introduce(
        pages: MeetingPages,
        greeting: Greeting,
        evictor: Option<ChildEvictor>,
        own_parts: OwnParts,
    ) -> io::Result<Self> {
        let mut parent = UnixStream::connect_addr(&greeting.address()?)?;
        parent.write_all(&[&greeting.secret[..], &[evictor.is_some().into()]].concat())?;
        let (connection, mut words) = (Connection::from(OwnedFd::from(parent.try_clone()?)), [[0; 8]; 2]);
        // An announced child would lose its memory, so it waits as long as the pager exists, which may be stopped.
        let began = clock::now();
        let waits = || pages.needs_announcement() || clock::since(began) < ACCEPT_PATIENCE;
        let (len, descriptor) = loop {
            wait_for(parent.as_fd(), Interest::READ, ACCEPT_PATIENCE)?;
            match connection.receive(words.as_flattened_mut()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && waits() => {}
                received => break received?,
            }
        };
        let [address, size_bytes] = words.map(u64::from_ne_bytes);
        let inherited = span_at(address, size_bytes);
        let uffd = Arc::new(match descriptor {
            device if len == 16 && pages.needs_announcement() => register(pages, &own_parts(inherited), device)?,
            Some(descriptor) if len == 16 => Uffd::held(descriptor),
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        });
        let start = || StandIn::start(&uffd, parent.try_clone()?.into(), own_parts);
        let stand_in = (pages.method == EvictionMethod::Copy).then(start).transpose()?;
        if pages.needs_announcement() {
            connection.send(&[0], Some(uffd.as_fd()))?;
        }
        parent.set_read_timeout(Some(CHECKED))?;
        Ok(Self { parent, pages, evictor, uffd, inherited, stand_in })
    }

    /// Has the kernel tell the pager when a placeholder is unmapped, which stands for memory that this child did not inherit.
    /// Otherwise the pager would install the parent's pages in whatever another userfaultfd registers there later.
    pub fn report_unmapping(&self, address: u64, len: u64) {
        let (first, inherited) = (self.inherited.base() as u64, self.inherited.len() as u64);
        let (from, to) = (address.max(first), (address + len).min(first + inherited));
        if from < to {
            let _ = self.uffd.register_at(from, to - from, false);
        }
    }

    /// Obeys the pager until the thread `is_to_end`. Returns whether the pager still serves this process.
    pub fn serve(mut self, is_to_end: impl Fn() -> bool) -> bool {
        while !is_to_end() {
            let obeyed = Order::read(&mut self.parent).and_then(|order| {
                let evictor = self.evictor.as_ref().ok_or(io::ErrorKind::Unsupported)?;
                let mut obey = || evictor.obey(order, &self.uffd, &mut self.parent);
                match self.stand_in.as_ref().filter(|_| order.action == Action::Evict) {
                    Some(stand_in) => stand_in.collector.during(obey).0,
                    None => obey(),
                }
            });
            match obeyed {
                Err(error) if is_end(&error) => {
                    self.mark_lost_pages();
                    return false;
                }
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => break,
                _ => {}
            }
        }
        true
    }

    /// The pager has gone. Unless it has released this child, the pages that are missing are lost.
    fn mark_lost_pages(&self) {
        let mut child = LostChild::new(&self.uffd, self.inherited.base() as u64, self.inherited.len() as u64);
        match &self.stand_in {
            _ if child.has_page(self.pages.release_address()) => {}
            Some(stand_in) if !self.pages.features.has(Features::POISON) => {
                stand_in.mark(&self.uffd, self.inherited, self.pages)
            }
            _ => _ = child.end(),
        }
    }
}

/// Whether an error means that the pager's process is gone, or has closed the connection.
fn is_end(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | BrokenPipe | ConnectionReset | ConnectionRefused)
}
