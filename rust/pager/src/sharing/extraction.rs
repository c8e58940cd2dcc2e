//! Takes single pages out of a coherent range, even while threads keep writing to them, and without losing a write through a pin.
//!
//! `UFFDIO_MOVE` does that in one call. Copying cannot, because it leaves a page that was written meanwhile, and write protection
//! would detach its pins on Linux 5.9 to 5.18. So on older kernels `mremap` first sets the page *aside*, where no thread
//! reaches it, and it waits there until its pins are released.

use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use weft_page_io::page_source::PAGE;
use weft_page_removal::{Copier, EvictionMethod, Mover, Pages, Remover, Source, span_at};
use weft_paging::PAGE_BYTES;
use weft_paging::residency::BLOCK_PAGES;
use weft_paging::sharing::Fetched;
use weft_sys::clock;
use weft_sys::memory::Mapping;
use weft_sys::uffd::{Features, Message, Uffd};

use crate::window::window_state::WindowState;

enum Method {
    /// The first `used` pages of the staging memory are occupied. They are freed together, which flushes the TLBs once.
    Move { mover: Mover, used: usize },
    /// `uffd` has the pages that are aside, and no thread serves it.
    Copy { copier: Copier, uffd: Uffd, aside: BTreeMap<u64, (Mapping, Instant)> },
}

pub(super) struct Extractor {
    method: Method,
    staging: Mapping,
}

impl Extractor {
    pub fn new() -> io::Result<Self> {
        let staging = Mapping::missing(BLOCK_PAGES as usize * PAGE, true)?;
        staging.keep_from_children()?;
        staging.span().keep_small()?;
        let method = if EvictionMethod::of_this_machine() == EvictionMethod::Move {
            Method::Move { mover: Mover::new(staging.span())?, used: 0 }
        } else {
            let uffd = Uffd::open(Features::WRITE_PROTECT.with(Features::SIGBUS))?;
            Method::Copy { copier: Copier::new()?, uffd, aside: BTreeMap::new() }
        };
        Ok(Self { method, staging })
    }

    /// Whether it is faster than `madvise` for a page whose content is not needed.
    pub fn moves(&self) -> bool {
        matches!(self.method, Method::Move { .. })
    }

    /// Where a page is and since when, if it is aside.
    pub fn aside(&self, page: u64) -> Option<(u64, Instant)> {
        let Method::Copy { aside, .. } = &self.method else { return None };
        aside.get(&page).map(|(mapping, since)| (mapping.base() as u64, *since))
    }

    /// Unmaps a page, and returns its content; `None` while it is pinned, locked or not writable.
    pub fn take(&mut self, target: &WindowState, page: u64) -> Option<Fetched> {
        let mut window = target.settled(|| target.addresses_mut());
        let Some((address, _)) = window.address_of(page * PAGE_BYTES) else { return Some(Fetched::Unmapped) };
        let (pagemap, staging) = (&**target.pagemap(), self.staging.span());
        let is_present = |address| pagemap.resident_bits(address).map_or(true, |bits| bits & 1 == 1);
        let place = match &mut self.method {
            Method::Move { mover, used } => {
                if *used == BLOCK_PAGES as usize {
                    staging.unlock_and_discard().ok()?;
                    *used = 0;
                }
                let place = staging.part(*used * PAGE, PAGE).expect("it has a free page");
                if !mover.take_one(address, place, pagemap) {
                    return (!is_present(address)).then_some(Fetched::Zeros);
                }
                *used += 1;
                place
            }
            Method::Copy { copier, uffd, aside } => {
                if !aside.contains_key(&page) {
                    let (moved, mut messages) =
                        target.collector().during(|| Mapping::set_aside(span_at(address, PAGE_BYTES)));
                    let to = moved.as_ref().map_or(0, |moved| moved.base() as u64);
                    messages.retain(|message| *message != Message::Remap { from: address, to, len: PAGE_BYTES });
                    // Otherwise every further step would be an event.
                    let _ = target.uffd().unregister(to, PAGE);
                    target.handle_messages(&mut window, messages);
                    let moved = moved.ok()?;
                    let _ = uffd.register(moved.span(), true);
                    aside.insert(page, (moved, clock::now()));
                }
                let pages = Pages { base: aside[&page].0.base() as u64, bits: 1 };
                if !is_present(pages.base) {
                    aside.remove(&page);
                    return Some(Fetched::Zeros);
                }
                let source = Source { uffd, pagemap, has_moved: &|| false, repeated: &|_| 0, gaps: 0 };
                let take = || {
                    copier.prepare(pages, pagemap);
                    copier.take(pages, staging, source).is_ok_and(|taken| taken.pages == 1)
                };
                if !take() {
                    weft_sys::reclaim::collect_new_pages();
                    take().then_some(())?;
                }
                aside.remove(&page);
                staging
            }
        };
        let mut content = [0; PAGE];
        place.part(0, PAGE).expect("at least a page").copy_to(&mut content);
        Some(Fetched::Bytes(content.into()))
    }
}
