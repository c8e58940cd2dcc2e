//! Runs in a forked child: gives up inherited pages when the parent's pager says so. It decides nothing by itself.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;

use weft_sys::pagemap::Pagemap;
use weft_sys::uffd::Uffd;

use crate::children::orders::{Action, MeetingPages, Order};
use crate::eviction_method::EvictionMethod;
use crate::fork_gate::FORKS;
use crate::page_source::PAGE;
use crate::residency::pages_in_transit::Staging;
use crate::residency::removal::{Pages, Source};
use weft_paging::page_bits::runs_of;

/// The child's side of its eviction.
pub(super) struct ChildEvictor {
    staging: Staging,
    pagemap: Pagemap,
    pager: MeetingPages,
}

impl ChildEvictor {
    /// Opens what a child may no longer open once it has dropped its privileges.
    ///
    /// # Errors
    /// The kernel's.
    pub fn new(pager: MeetingPages) -> io::Result<Self> {
        Ok(Self { staging: Staging::new(pager.method)?, pagemap: Pagemap::open()?, pager })
    }

    /// Carries out an order, and answers it. `uffd` serves the pages.
    pub fn obey(
        &self,
        Order { action, address, pages }: Order,
        uffd: &Uffd,
        parent: &mut UnixStream,
    ) -> io::Result<()> {
        let present = match self.pager.method {
            _ if pages == 0 => 0,
            // The parent may not know of memory that was kept from this child (`MADV_DONTFORK`). Anything may be mapped there now.
            EvictionMethod::Move => self.pagemap.watched(address)?,
            EvictionMethod::Copy | EvictionMethod::Protect => self.pagemap.resident_bits(address)?,
        };
        let pages = Pages { base: address, bits: pages & present };
        match action {
            Action::Ping => parent.write_all(&0_u64.to_ne_bytes()),
            Action::FindExclusive => parent.write_all(&(self.pagemap.exclusive(address)? & pages.bits).to_ne_bytes()),
            Action::FindPresent => parent.write_all(&pages.bits.to_ne_bytes()),
            Action::Unshare => {
                // If it fails, the pages stay.
                pages.spans().for_each(|span| drop(span.unshare()));
                Ok(())
            }
            Action::Prepare => {
                self.staging.prepare(pages, &self.pagemap);
                Ok(())
            }
            Action::Evict => self.evict(pages, uffd, parent),
        }
    }

    fn evict(&self, pages: Pages, uffd: &Uffd, parent: &mut UnixStream) -> io::Result<()> {
        let place = self.staging.place()?;
        // A fork in progress waits for the parent, so this must not wait for the fork.
        let change = FORKS.try_enter();
        let pages = if change.is_none() && self.pager.needs_announcement() { pages.with(0) } else { pages };
        // Only the parent sees the messages. If it is gone, all pages stay.
        let was_asked = Cell::new(false);
        let repeated = &|pages: Pages| {
            was_asked.set(true);
            let (mut parent, mut answer) = (&*parent, [0; 8]);
            let asked = parent.write_all(&pages.bits.to_ne_bytes()).and_then(|()| read_answer(parent, &mut answer));
            asked.map_or(pages.bits, |()| u64::from_ne_bytes(answer))
        };
        // The library never moves or unmaps paged memory.
        let source = Source { uffd, pagemap: &self.pagemap, has_moved: &|| false, repeated };
        // If none can be taken, the parent reports the excess.
        let pages = self.staging.take(pages, place, source).unwrap_or_default().pages;
        if self.pager.method == EvictionMethod::Copy && !was_asked.get() {
            repeated(Pages::default());
        }
        drop(change);
        parent.write_all(&pages.to_ne_bytes())?;
        for (index, count) in runs_of(pages) {
            let content = self.staging.pages(place, index, count);
            self.staging.read(content, |bytes| parent.write_all(&bytes[..count as usize * PAGE]))?;
        }
        self.staging.free(1 << place)
    }
}

/// Waits as long as the parent exists, which may be stopped: a late answer would be taken for an order.
fn read_answer(mut parent: &UnixStream, answer: &mut [u8; 8]) -> io::Result<()> {
    loop {
        match parent.read_exact(answer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            read => return read,
        }
    }
}
