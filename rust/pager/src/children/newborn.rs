//! The two ways in which a pager gets the userfaultfd of a forked child.
//!
//! * *Reported*: the kernel sends one with the fork's event. That needs `CAP_SYS_PTRACE`.
//! * *Announced*: before it forks, the thread touches the greeting page. The pager takes its snapshot then, and answers with a
//!   greeting, which the child inherits. The child registers a userfaultfd of its own, and sends it to the pager.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixListener;
use std::sync::Arc;

use weft_paging::mapped_addresses::Window;
use weft_sys::memory::Span;
use weft_sys::pagemap::Pagemap;
use weft_sys::uffd::Uffd;

use crate::children::child_link::{ChildLink, Contact, listen};
use crate::children::orders::Greeting;
use crate::page_source::{ForkedPages, PAGE};

/// What a child has at the moment of its fork.
pub(crate) struct Inheritance {
    /// Where it has the window's pages.
    pub window: Window,
    /// The part of its memory that is watched.
    pub span: Span,
    pub memory: Box<dyn ForkedPages>,
    /// The pages that it began with, by block.
    pub shared: BTreeMap<u32, u64>,
    /// The page tables of its parent. `None` for a child of a child, which finds only the pages that it has alone.
    pub parents_pages: Option<Arc<Pagemap>>,
}

/// A child that was just made, or is about to be.
pub(crate) struct Newborn {
    pub(super) inheritance: Inheritance,
    pub(super) arrival: Arrival,
}

pub(super) enum Arrival {
    Reported(Uffd),
    Announced(UnixListener, Greeting),
}

impl Newborn {
    pub fn reported(inheritance: Inheritance, uffd: Uffd) -> Self {
        Self { inheritance, arrival: Arrival::Reported(uffd) }
    }

    /// Answers a thread that waits at the greeting page to announce a fork. Returns the child to expect, unless the thread has to
    /// ask again, or none can be served. Such a child finds no pager, and gives its memory up.
    pub fn announced(inheritance: Option<Inheritance>, parent: &Uffd, greeting_address: u64) -> Option<Self> {
        let (greeting, listener) = listen();
        if parent.copy(greeting_address, Span::of_const(&greeting.to_page()), false).is_err() {
            let _ = parent.wake(greeting_address, PAGE);
            return None;
        }
        Some(Self { inheritance: inheritance?, arrival: Arrival::Announced(listener.ok()?, greeting) })
    }
}

impl Arrival {
    /// Waits for an announced child until it `is_overdue`. Returns `None` if none came: the fork has failed, or the child was
    /// killed. `span` is where its pages may be missing.
    pub fn contact(self, span: Span, is_overdue: impl Fn() -> bool) -> io::Result<Option<Contact>> {
        match self {
            Self::Reported(uffd) => Ok(Some(Contact { uffd: Arc::new(uffd), link: ChildLink::None, process: None })),
            Self::Announced(listener, greeting) => ChildLink::await_announced(&listener, greeting, span, is_overdue),
        }
    }
}
