//! Runs in a forked child: gives up inherited pages when the parent's pager says so. It decides nothing by itself.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;

use weft_paging::PAGE_BYTES;
use weft_sys::pagemap::Pagemap;

use crate::children::orders::{Action, Order};
use crate::page_bits::runs_of;
use crate::page_operations::span_at;
use crate::page_source::PAGE;
use crate::residency::pages_in_transit::Staging;

/// The child's side of its eviction.
pub(super) struct ChildEvictor {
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

    /// Carries out an order, and answers it.
    pub fn obey(&self, Order { action, address, pages }: Order, parent: &mut UnixStream) -> io::Result<()> {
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
