//! Takes single pages out of a coherent range, even while threads keep using them, and without losing a write through a pin.
//!
//! `UFFDIO_MOVE` does that in one call, unless the page is pinned. Copying cannot, because it leaves a page that was written
//! meanwhile, and write protection would detach its pins on Linux 5.9 to 5.18. So in those cases `mremap` first sets the page
//! *aside*, where no thread can write to it or pin it again, and it waits there until its pins are released.
//! Without userfaultfd, every page takes that way.

use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use weft_page_io::page_source::PAGE;
use weft_page_removal::{Copier, EvictionMethod, Mover, Pages, Remover, Source, span_at};
use weft_paging::PAGE_BYTES;
use weft_paging::mapped_addresses::Window;
use weft_paging::residency::BLOCK_PAGES;
use weft_paging::sharing::{Bytes, Fetched};
use weft_sys::memory::{Mapping, Span};
use weft_sys::pagemap::Pagemap;
use weft_sys::uffd::{Features, Message, Uffd};
use weft_sys::{clock, pinning_files, reclaim};

use crate::window::backend::Backend;
use crate::window::window_state::WindowState;

enum Method {
    /// The first `used` pages of the staging memory are occupied. They are freed together, which flushes the TLBs once.
    Move { mover: Mover, used: usize },
    /// `uffd` has the pages that are aside, and no thread serves it.
    Copy { copier: Copier, uffd: Option<Uffd> },
}

pub(super) struct Extractor {
    method: Method,
    staging: Mapping,
    pagemap: Pagemap,
    /// Whether a write to a page that is aside would detach its pins, because it had lost its permissions.
    detaches_pins: bool,
    /// By page, each with the time when it was set aside.
    aside: BTreeMap<u64, (Mapping, Instant)>,
}

impl Extractor {
    pub fn new(backend: &Backend) -> io::Result<Self> {
        let staging = Mapping::missing(BLOCK_PAGES as usize * PAGE, true)?;
        staging.keep_from_children()?;
        staging.span().keep_small()?;
        let uses_signals = matches!(backend, Backend::Signals(_));
        let method = if uses_signals {
            Method::Copy { copier: Copier::new()?, uffd: None }
        } else if EvictionMethod::of_this_machine() == EvictionMethod::Move {
            Method::Move { mover: Mover::new(staging.span())?, used: 0 }
        } else {
            Method::Copy {
                copier: Copier::new()?,
                uffd: Some(Uffd::open(Features::WRITE_PROTECT.with(Features::SIGBUS))?),
            }
        };
        let detaches_pins = uses_signals && !reclaim::hiding_keeps_pins();
        Ok(Self { method, staging, pagemap: Pagemap::open()?, detaches_pins, aside: BTreeMap::new() })
    }

    /// Where a page is and since when, if it is aside.
    pub fn aside(&self, page: u64) -> Option<(u64, Instant)> {
        self.aside.get(&page).map(|(mapping, since)| (mapping.base() as u64, *since))
    }

    /// Unmaps a page and returns its content, if that takes only one call. The window must be locked.
    pub fn move_out(&mut self, address: u64) -> Option<Bytes> {
        let Method::Move { mover, used } = &mut self.method else { return None };
        if *used == BLOCK_PAGES as usize {
            self.staging.span().unlock_and_discard().ok()?;
            *used = 0;
        }
        let slot = self.staging.span().part(*used * PAGE, PAGE).expect("it has a free page");
        mover.take_one(address, slot, &self.pagemap).then(|| {
            *used += 1;
            content_of(slot)
        })
    }

    /// Unmaps a writable page, and returns its content; `None` while it is pinned.
    pub fn take(&mut self, target: &WindowState, page: u64) -> Option<Fetched> {
        if !self.aside.contains_key(&page) {
            let mut window = target.settled(|| target.addresses_mut());
            let Some((from, _)) = window.address_of(page * PAGE_BYTES) else { return Some(Fetched::Unmapped) };
            if let Some(bytes) = self.move_out(from) {
                return Some(Fetched::Bytes(bytes));
            }
            self.keep_aside(page, set_aside(target, &mut window, from).ok()?);
        }
        let address = self.aside[&page].0.base() as u64;
        let fetched = if self.pagemap.resident_bits(address).is_ok_and(|bits| bits & 1 == 0) {
            Fetched::Zeros
        } else if self.detaches_pins && pinning_files::possible_writer().is_some() {
            return None;
        } else {
            Fetched::Bytes(self.move_out(address).or_else(|| self.copy_out(address))?)
        };
        self.aside.remove(&page);
        Some(fetched)
    }

    fn keep_aside(&mut self, page: u64, moved: Mapping) {
        // The program may have protected or locked it. If a step fails, the page counts as pinned.
        let _ = (moved.span().allow_writing(), moved.span().unlock());
        if let Method::Copy { uffd: Some(uffd), .. } = &self.method {
            let _ = uffd.register(moved.span(), true);
        }
        self.aside.insert(page, (moved, clock::now()));
    }

    fn copy_out(&self, address: u64) -> Option<Bytes> {
        let Method::Copy { copier, uffd } = &self.method else { return None };
        let (pages, slot) = (Pages { base: address, bits: 1 }, self.staging.span());
        let pagemap = &self.pagemap;
        let source = Source { uffd: uffd.as_ref(), pagemap, has_moved: &|| false, repeated: &|_| 0, gaps: 0 };
        let take = || {
            copier.prepare(pages, pagemap);
            copier.take(pages, slot, source).is_ok_and(|taken| taken.pages == 1)
        };
        let again = || {
            reclaim::collect_new_pages();
            take()
        };
        (take() || again()).then(|| content_of(slot))
    }
}

/// Moves the page at `from` to a new mapping, and leaves it missing.
fn set_aside(target: &WindowState, window: &mut Window, from: u64) -> io::Result<Mapping> {
    if let Backend::Signals(pages) = target.backend() {
        return pages.set_aside(span_at(from, PAGE_BYTES));
    }
    let (moved, mut messages) = target.collector().during(|| Mapping::set_aside(span_at(from, PAGE_BYTES)));
    let to = moved.as_ref().map_or(0, |moved| moved.base() as u64);
    messages.retain(|message| *message != Message::Remap { from, to, len: PAGE_BYTES });
    // Otherwise every further step would be an event.
    let _ = target.uffd().unregister(to, PAGE);
    target.handle_messages(window, messages);
    moved
}

/// The first page of the staging memory at `slot`.
fn content_of(slot: Span) -> Bytes {
    let mut content = [0; PAGE];
    slot.part(0, PAGE).expect("at least a page").copy_to(&mut content);
    content.into()
}
