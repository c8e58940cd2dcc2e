//! Reads the kernel's messages: page faults, and events that report changes of the address space.
//!
//! Only these functions read the userfaultfd, and they hold the window lock exclusively while they do.

use std::io;
use std::sync::Arc;

use weft_paging::PAGE_BYTES;
use weft_paging::faults::Fault;
use weft_paging::mapped_addresses::Window;
use weft_paging::residency::blocks_of;
use weft_sys::clock;
use weft_sys::uffd::{Halt, Message, Uffd, Why};

use crate::children::child_faults::Child;
use crate::compressed::inherited::InheritedPages;
use crate::error_messages::outside_region;
use crate::page_operations::span_at;
use crate::page_source::PAGE;
use crate::window::window_state::WindowState;

/// Most messages that one system call reads.
const MESSAGES_MAX: usize = 64;

impl WindowState {
    /// Appends the pending faults, and handles the events among them. Returns whether there was an event.
    ///
    /// # Errors
    /// The userfaultfd can no longer be read.
    pub fn read_faults(&self, faults: &mut Vec<Fault>) -> io::Result<bool> {
        let mut window = self.addresses_mut();
        let (now, mut has_event) = (clock::now(), false);
        let mut each = |message| match message {
            Message::Fault { address, write, thread } => match window.offset_at(address) {
                Some(offset) => faults.push(Fault { page: offset / PAGE_BYTES, write, thread, since: now }),
                None => self.refuse(address),
            },
            event => {
                has_event = true;
                self.handle_event(&mut window, event);
            }
        };
        let _reading = self.children().begin_reading();
        while self.uffd().read::<MESSAGES_MAX>(&mut each)? == MESSAGES_MAX {}
        Ok(has_event)
    }

    /// Handles the pending events, and passes the faults before them to the first loop. Returns `false` if there was no
    /// event: another thread has read it.
    pub fn handle_events(&self) -> bool {
        let mut faults = Vec::new();
        let has_event = self.read_faults(&mut faults).unwrap_or(false);
        faults.into_iter().for_each(|fault| self.inboxes()[0].push(fault));
        has_event
    }

    /// Locks the window when it matches the address space, for a thread that is about to take or drop what is mapped there.
    /// Once the program has unmapped a part, other memory may be mapped in its place before the event is read.
    ///
    /// The kernel offers no way to exclude this entirely: a part that is unmapped after this check may be replaced before
    /// the caller's next system call.
    pub fn settled<W>(&self, lock: impl Fn() -> W) -> W {
        let mut tries = 0;
        loop {
            let window = lock();
            // Before it looks at the range, which is invalid, the kernel refuses any change while an event is unread.
            if !matches!(self.installer().protect(0, 0, false), Err(Halt { why: Why::Changing, .. })) {
                return window;
            }
            drop(window);
            self.await_change(&mut tries);
        }
    }

    fn handle_event(&self, window: &mut Window, event: Message) {
        match event {
            Message::Fault { .. } => unreachable!("a fault is no event"),
            Message::Remove { start, end } => self.content_dropped(window, start, end),
            Message::Fork { descriptor } => self.forked(window, descriptor),
            Message::Unmap { start, end } => {
                self.content_dropped(window, start, end);
                window.unmap(start, end);
                let _ = self.installer().wake(start, (end - start) as usize);
            }
            Message::Remap { from, to, len } => {
                self.content_dropped(window, to, to.saturating_add(len));
                window.remap(from, to, len);
                let _ = self.installer().wake(from, len as usize);
            }
        }
        self.counters().events.add(1);
    }

    /// The process has forked. While the window is locked, no page leaves or is dropped, so this is what the child has.
    fn forked(&self, window: &Window, descriptor: i32) {
        let uffd = Arc::new(Uffd::of_child(descriptor, self.uffd()));
        let stored = || self.origin().source().and_then(|source| source.snapshot());
        let tier = self.local().and_then(|local| local.compressed.as_ref());
        let Some(mut memory) = tier.map_or_else(stored, |tier| InheritedPages::now(tier, stored)) else { return };
        if let Some(staging) = self.local().and_then(|local| local.staging.as_ref()) {
            self.in_flight().each_leaving(|page, place, index| {
                let mut content = vec![0; PAGE];
                staging.page(place, index).copy_to(&mut content);
                memory.keep(page, content.into());
            });
        }
        let Some(first) = window.pieces().first() else { return };
        let span = span_at(first.address - first.offset, self.children().watched_bytes());
        let blocks = blocks_of(0, span.len() as u64 / PAGE_BYTES).map(|(block, _)| (block, self.share().bits(block)));
        let shared = blocks.filter(|(_, pages)| *pages != 0).collect();
        let parents_pages = Some(Arc::clone(self.pagemap()));
        self.children().serve(Child { window: window.clone(), span, uffd, memory, shared, parents_pages });
    }

    /// The program dropped the content of a range. Fetches under way for it are stale, unsent writes must not be sent,
    /// and poisoned pages become ordinary missing pages.
    fn content_dropped(&self, window: &Window, start: u64, end: u64) {
        for piece in window.shown_in(start, end) {
            let (first, last) = (piece.offset, piece.offset + piece.len);
            // First, so that every fetch of the dropped content has begun when fetches are marked as stale.
            if let Some(source) = self.origin().source() {
                source.dropped(first / PAGE_BYTES, last / PAGE_BYTES);
            }
            {
                let mut in_flight = self.in_flight();
                in_flight.drop_range(first / PAGE_BYTES, last / PAGE_BYTES);
                in_flight.stay_all(first / PAGE_BYTES, last / PAGE_BYTES);
            }
            let blocks = blocks_of(first / PAGE_BYTES, last / PAGE_BYTES);
            let gone = blocks.map(|(block, bits)| self.share().remove(block, bits)).sum();
            if let Some(local) = self.local() {
                local.dropped(first / PAGE_BYTES, last / PAGE_BYTES, gone);
            }
            self.lost().remove(first / PAGE_BYTES, last / PAGE_BYTES);
            self.unsent().remove(first, last);
            self.pinned_writes().forget(first / PAGE_BYTES, last / PAGE_BYTES);
        }
    }

    /// Gives up a touch of memory that is registered but not part of the window, because `mremap` extended a range or
    /// left the old one mapped. No byte of the region belongs there.
    fn refuse(&self, address: u64) {
        self.counters().faults_outside.add(1);
        let reason = outside_region(address);
        self.lost().announcer().page_lost(self.pages() * PAGE_BYTES, "none", "out_of_range", &reason);
        if self.installer().poison(address, PAGE).is_err() {
            let _ = self.installer().wake(address, PAGE);
        }
    }
}
