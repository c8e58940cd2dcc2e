//! Reads the kernel's messages: page faults, and events that report changes of the address space.
//!
//! Only these functions read the userfaultfd, and they hold the window lock exclusively while they do.

use std::io;
use std::time::Instant;

use weft_page_io::page_source::PAGE;
use weft_paging::PAGE_BYTES;
use weft_paging::faults::Fault;
use weft_paging::mapped_addresses::Window;
use weft_paging::residency::blocks_of;
use weft_sys::clock;
use weft_sys::memory::Span;
use weft_sys::uffd::{Halt, Message, Why};

use crate::error_messages::outside_region;
use crate::window::backend::Backend;
use crate::window::window_state::WindowState;

/// Most messages that one system call reads.
const MESSAGES_MAX: usize = 64;

/// What some messages have brought.
struct Handled<'a> {
    now: Instant,
    faults: &'a mut Vec<Fault>,
    /// The addresses of faults outside the window.
    outside: Vec<u64>,
    has_event: bool,
}

impl<'a> Handled<'a> {
    fn new(faults: &'a mut Vec<Fault>) -> Self {
        Self { now: clock::now(), faults, outside: Vec::new(), has_event: false }
    }
}

impl WindowState {
    /// Appends the pending faults, and handles the events among them. Returns whether there was an event.
    ///
    /// # Errors
    /// The userfaultfd can no longer be read.
    pub fn read_faults(&self, faults: &mut Vec<Fault>) -> io::Result<bool> {
        let mut window = self.addresses_mut();
        let mut handled = Handled::new(faults);
        let mut each = |message| self.handle(&mut window, message, &mut handled);
        match self.backend() {
            Backend::Userfaultfd { uffd, .. } => while uffd.read::<MESSAGES_MAX>(&mut each)? == MESSAGES_MAX {},
            Backend::Signals(pages) => pages.read_faults(each),
        }
        handled.outside.into_iter().for_each(|address| self.refuse(&mut window, address));
        Ok(handled.has_event)
    }

    /// Drops the content of whole pages, and handles the event that only a userfaultfd reports by itself.
    ///
    /// # Errors
    /// The program has locked them.
    pub fn discard(&self, span: Span) -> io::Result<()> {
        let Backend::Signals(pages) = self.backend() else { return span.discard() };
        let (mut window, start) = (self.addresses_mut(), span.base() as u64);
        pages.discard(span)?;
        self.handle_event(&mut window, Message::Remove { start, end: start + span.len() as u64 });
        Ok(())
    }

    /// Handles messages that were [collected](crate::own_events) while `window` was locked.
    pub fn handle_messages(&self, window: &mut Window, messages: Vec<Message>) {
        let mut faults = Vec::new();
        let mut handled = Handled::new(&mut faults);
        messages.into_iter().for_each(|message| self.handle(window, message, &mut handled));
        handled.outside.into_iter().for_each(|address| self.refuse(window, address));
        faults.into_iter().for_each(|fault| self.inboxes()[0].push(fault));
    }

    fn handle(&self, window: &mut Window, message: Message, handled: &mut Handled<'_>) {
        let Message::Fault { address, write, thread } = message else {
            handled.has_event = true;
            return self.handle_event(window, message);
        };
        match window.offset_at(address) {
            Some(offset) => handled.faults.push(Fault { page: offset / PAGE_BYTES, write, thread, since: handled.now }),
            None => handled.outside.push(address),
        }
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
            Message::Remove { start, end } => {
                self.content_dropped(window, start, end);
                for piece in window.shown_in(start, end) {
                    let pages = piece.offset / PAGE_BYTES..(piece.offset + piece.len) / PAGE_BYTES;
                    self.uncover(window, pages.start, pages.end);
                    self.note_discarded(pages);
                }
            }
            Message::Fork { .. } => unreachable!("a window does not request fork events"),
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
    fn refuse(&self, window: &mut Window, address: u64) {
        // The kernel reports faults before events, so the address may have got another meaning since.
        if window.offset_at(address).is_some() || self.uffd().check_registered(address).is_err() {
            return drop(self.installer().wake(address, PAGE));
        }
        self.counters().faults_outside.add(1);
        let reason = outside_region(address);
        self.lost().announcer().page_lost(self.pages() * PAGE_BYTES, "none", "out_of_range", &reason);
        self.mark_outside(window, address);
    }
}
