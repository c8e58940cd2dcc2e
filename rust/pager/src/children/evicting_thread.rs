//! Runs in a forked child: gives up inherited pages when the parent's pager says so. It decides nothing by itself.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use weft_paging::PAGE_BYTES;
use weft_sys::memory::Span;
use weft_sys::pagemap::Pagemap;

use crate::children::orders::{Action, Greeting, Order};
use crate::page_bits::runs_of;
use crate::page_operations::span_at;
use crate::page_source::PAGE;
use crate::residency::pages_in_transit::Staging;

/// How often the thread checks whether it is to end.
const CHECKED: Duration = Duration::from_millis(100);

/// The child's side of its eviction.
pub struct ChildEvictor {
    staging: Staging,
    pagemap: Pagemap,
}

impl ChildEvictor {
    /// Opens what a child may no longer open once it has dropped its privileges.
    ///
    /// # Errors
    /// The kernel's.
    pub fn new() -> io::Result<Self> {
        Ok(Self { staging: Staging::new()?, pagemap: Pagemap::open()? })
    }

    /// Obeys the pager whose [greeting page](crate::Pager::greeting_page) this is, until the thread `is_to_end`.
    ///
    /// # Errors
    /// That pager does not serve this process any more.
    pub fn serve(&self, greeting_page: Span, is_to_end: impl Fn() -> bool) -> io::Result<()> {
        let mut bytes = [0; Greeting::BYTES];
        greeting_page.part(0, Greeting::BYTES).expect("a page").copy_to(&mut bytes);
        let greeting = Greeting::from_bytes(bytes);
        if greeting == Greeting::default() {
            return Err(io::ErrorKind::NotFound.into());
        }
        let mut parent = UnixStream::connect_addr(&greeting.address()?)?;
        parent.write_all(&greeting.secret)?;
        parent.set_read_timeout(Some(CHECKED))?;
        while !is_to_end() {
            match Order::read(&mut parent) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                order => self.obey(order?, &mut parent)?,
            }
        }
        Ok(())
    }

    fn obey(&self, Order { action, address, pages }: Order, parent: &mut UnixStream) -> io::Result<()> {
        let address_of = |index: u32| address.wrapping_add(u64::from(index) * PAGE_BYTES);
        // The parent does not know of memory that was kept from this child (`MADV_DONTFORK`). Anything may be mapped there now.
        let pages = if pages == 0 { 0 } else { pages & self.pagemap.watched(address)? };
        match action {
            Action::Ping => parent.write_all(&0_u64.to_ne_bytes()),
            Action::FindExclusive => parent.write_all(&(self.pagemap.exclusive(address)? & pages).to_ne_bytes()),
            Action::FindPresent => parent.write_all(&pages.to_ne_bytes()),
            Action::Unshare => {
                // If it fails, the pages stay.
                runs_of(pages).for_each(|(index, count)| {
                    drop(span_at(address_of(index), u64::from(count) * PAGE_BYTES).unshare());
                });
                Ok(())
            }
            Action::Evict => {
                let place = self.staging.place()?;
                runs_of(pages).for_each(|(index, count)| self.staging.take(address_of(index), place, index, count));
                // Without this record their content would be lost, and the child would read stale data.
                let moved = self.staging.here(&self.pagemap, place).unwrap_or_else(|_| std::process::abort());
                parent.write_all(&moved.to_ne_bytes())?;
                for (index, count) in runs_of(moved) {
                    let content = self.staging.pages(place, index, count);
                    self.staging.read(content, |bytes| parent.write_all(&bytes[..count as usize * PAGE]))?;
                }
                self.staging.free(1 << place)
            }
        }
    }
}
