//! Reads the kernel's messages: page faults, and events that report changes of the address space.
//!
//! Only these functions read the userfaultfd, and they hold the window lock exclusively while they do.

use std::io;
use std::sync::RwLockWriteGuard;

use weft_paging::PAGE_BYTES;
use weft_paging::mapped_addresses::Window;
use weft_paging::residency::blocks_of;
use weft_sys::clock;
use weft_sys::uffd::{Halt, Message, Uffd, Why};

use crate::children::forked_child::Child;
use crate::compressed::inherited::InheritedPages;
use crate::error_messages::outside_region;
use crate::faults::dispatch::Fault;
use crate::lost_pages::announce;
use crate::page_operations::span_at;
use crate::page_source::PAGE;
use crate::window::window_state::{Role, WindowState};

/// What a look for a fault found.
pub(crate) enum Look {
    Found(Fault),
    Nothing,
    /// Another thread uses the window, so a fault may be waiting.
    Busy,
}

impl WindowState {
    /// Returns the next fault to resolve, after handling the events before it. `None` if there is none.
    ///
    /// # Errors
    /// The userfaultfd can no longer be read.
    pub fn next_fault(&self) -> io::Result<Option<Fault>> {
        match self.dispatch().kept() {
            Some(fault) => Ok(Some(fault)),
            None => self.read_fault(self.addresses_mut()),
        }
    }

    /// Like [`next_fault`](Self::next_fault), but does not wait for another thread that uses the window: a thread that
    /// sleeps for the lock costs its holder, who is about to wake the program, a system call.
    ///
    /// # Errors
    /// The userfaultfd can no longer be read.
    pub fn look_for_fault(&self) -> io::Result<Look> {
        if let Some(fault) = self.dispatch().kept() {
            return Ok(Look::Found(fault));
        }
        let Some(window) = self.try_addresses_mut() else { return Ok(Look::Busy) };
        Ok(self.read_fault(window)?.map_or(Look::Nothing, Look::Found))
    }

    fn read_fault(&self, mut window: RwLockWriteGuard<'_, Window>) -> io::Result<Option<Fault>> {
        loop {
            let installed = self.installed();
            match self.uffd().next()? {
                None => return Ok(None),
                Some(message) => {
                    if let Some(fault) = self.handle_message(&mut window, message, installed) {
                        return Ok(Some(fault));
                    }
                }
            }
        }
    }

    /// Reads all faults that wait to be read, and keeps them for later. Those read afterwards began after this call.
    pub fn keep_waiting_faults(&self) {
        self.read_messages(false);
        self.dispatch().note_quiet(clock::now());
    }

    /// Reads messages until it has handled an event; faults read on the way are kept for later. Returns `false` if
    /// there was no event: another thread has read it.
    pub fn handle_event(&self) -> bool {
        self.read_messages(true)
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
            self.await_change(Role::FaultThread, &mut tries);
        }
    }

    /// Handles events, and keeps faults for later. Ends after the first event, if wanted, and returns whether there was
    /// one then.
    fn read_messages(&self, ends_at_event: bool) -> bool {
        let mut window = self.addresses_mut();
        let mut kept = false;
        let heeded = loop {
            let installed = self.installed();
            let Ok(Some(message)) = self.uffd().next() else { break false };
            match self.handle_message(&mut window, message, installed) {
                None if ends_at_event => break true,
                None => {}
                Some(fault) => {
                    self.dispatch().keep(fault);
                    kept = true;
                }
            }
        };
        drop(window);
        if kept {
            // The other fault threads cannot see these faults on the userfaultfd any more, so ring them.
            self.dispatch().ring_all();
        }
        heeded
    }

    /// Handles one message: applies an event, or returns a fault together with the number of pages `installed` before
    /// it was read.
    fn handle_message(&self, window: &mut Window, message: Message, installed: u64) -> Option<Fault> {
        match message {
            Message::Fault { address, write, thread } => {
                let Some(offset) = window.offset_at(address) else {
                    self.refuse(address);
                    return None;
                };
                let now = clock::now();
                let (deadline, overdue) = self.dispatch().deadline_at(now);
                let page = offset / PAGE_BYTES;
                return Some(Fault { page, write, thread, since: now, deadline, installed, overdue });
            }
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
        None
    }

    /// The process has forked. While the window is locked, no page leaves or is dropped, so this is what the child has.
    fn forked(&self, window: &Window, descriptor: i32) {
        let uffd = Uffd::of_child(descriptor, self.uffd());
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
        self.children().serve(Child { window: window.clone(), span, uffd, memory, patience: self.fault_deadline() });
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
        announce(self.lost().region(), self.pages() * PAGE_BYTES, "none", "out_of_range", &reason);
        if self.installer().poison(address, PAGE).is_err() {
            let _ = self.installer().wake(address, PAGE);
        }
    }
}
