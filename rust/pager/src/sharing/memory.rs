//! A window as the protocol of a shared range sees it. Pages are numbered in the range's unit here, which may be a huge page.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use weft_page_io::FetchError;
use weft_page_io::page_source::PAGE;
use weft_page_removal::span_at;
use weft_paging::PAGE_BYTES;
use weft_paging::directory::PageDirectory;
use weft_paging::residency::BLOCK_PAGES;
use weft_paging::sharing::{Bytes, Fetched, Host, Loss, Mode, Reply, Resolution, Terms};
use weft_sys::clock;
use weft_sys::memory::{Mapping, OwnMemory, Span};
use weft_sys::memory_left_for_others;
use weft_sys::uffd::{Halt, Message, Why};

use crate::announcer::{NO_HOLDER, NO_HUGE_PAGE, NOT_MEMBER, UNANSWERED};
use crate::sharing::extraction::Extractor;
use crate::window::backend::{Backend, PageReader};
use crate::window::window_state::WindowState;

/// How much is inherited between two looks at the free memory, at most.
const INHERITED_BYTES_MAX: u64 = 32 << 20;

pub(super) struct RangeMemory {
    pub target: Arc<WindowState>,
    pub directory: Arc<PageDirectory>,
    pub terms: Terms,
    /// The threads that wait for a reply, by the number of their call.
    pub calls: BTreeMap<u64, SyncSender<Reply>>,
    /// The pages that have timed out. Their message names the nodes that were waited for, which the caller knows.
    pub overdue: Vec<u64>,
    zeros: Mapping,
    reader: PageReader,
    /// Reads the pages that are aside.
    own_memory: OwnMemory,
    /// `None` unless the range is coherent.
    extractor: Option<Extractor>,
    /// How much more may be inherited before the next look; `None` once a page was refused.
    inheritable_bytes: Option<u64>,
    has_refilled: bool,
}

impl RangeMemory {
    pub fn new(target: Arc<WindowState>, directory: Arc<PageDirectory>, terms: Terms) -> io::Result<Self> {
        Ok(Self {
            zeros: Mapping::missing(terms.page_bytes as usize, false)?,
            reader: target.backend().reader()?,
            own_memory: OwnMemory::open()?,
            extractor: (terms.mode == Mode::Coherent).then(|| Extractor::new(target.backend())).transpose()?,
            target,
            directory,
            terms,
            calls: BTreeMap::new(),
            overdue: Vec::new(),
            inheritable_bytes: Some(0),
            has_refilled: false,
        })
    }

    /// The window's pages of 4 KiB in a page of the range.
    pub fn small_pages(&self, page: u64) -> Range<u64> {
        let count = self.terms.page_bytes / PAGE_BYTES;
        page * count..(page + 1) * count
    }

    /// Maps a missing page from `source`, or as zeros. Returns `false` if it is marked as lost instead.
    pub fn install_page(&self, page: u64, source: Option<Span>, for_writing: bool) -> bool {
        let (target, pages, len) = (&self.target, self.small_pages(page), self.terms.page_bytes as usize);
        let is_protected = self.terms.mode == Mode::Coherent && !for_writing;
        // Before any thread resumes, because it may ask for the count.
        self.note_touched(page);
        let mut tries = 0;
        loop {
            let window = target.addresses();
            let Some((address, _)) = window.address_of(pages.start * PAGE_BYTES) else { return true };
            let was_lost = target.lost().first_in(pages.start, pages.end).is_some();
            if was_lost {
                target.uncover(&window, pages.start, pages.end);
            }
            // The shared page of zeros cannot be huge, write-protected or put in place of a mark.
            let shares_zeros = !(for_writing || is_protected || was_lost || len > PAGE);
            let placed = match source {
                None if shares_zeros || !is_protected && matches!(target.backend(), Backend::Signals(_)) => {
                    target.installer().zero(address, len)
                }
                _ => target.installer().copy(address, source.unwrap_or(self.zeros.span()), is_protected),
            };
            match placed {
                Ok(()) => {
                    target.lost().remove(pages.start, pages.end);
                    target.arrived(pages.start, pages.end - pages.start, None);
                    let counters = target.counters();
                    if source.is_some() { &counters.pages_installed } else { &counters.pages_zero }
                        .add(pages.end - pages.start);
                    return true;
                }
                Err(Halt { why: Why::Changing, .. }) => drop(window),
                Err(Halt { why: Why::Failed(error), .. }) => {
                    drop(window);
                    self.mark_lost(page, &FetchError::not_installed(&error));
                    return false;
                }
                // Some kernels report the lack of a free huge page like a page that is present.
                Err(Halt { why: Why::Present, .. }) if len > PAGE && !self.is_mapped(address) => {
                    drop(window);
                    let detail = "no huge page is free".to_owned();
                    self.mark_lost(
                        page,
                        &FetchError { node: "here".to_owned(), code: NO_HUGE_PAGE, detail, temporary: false },
                    );
                    return false;
                }
                Err(_) => {
                    let _ = target.installer().wake(address, len);
                    return true;
                }
            }
            target.await_change(&mut tries);
        }
    }

    pub fn mark_lost(&self, page: u64, error: &FetchError) {
        let (target, first) = (&self.target, self.small_pages(page).start);
        if self.terms.page_bytes == PAGE_BYTES {
            return target.give_up(page, error);
        }
        target.lost().insert(first, &Arc::new(error.clone()));
        target.lost().announcer().page_lost(first * PAGE_BYTES, &error.node, error.code, &error.detail);
        target.counters().pages_lost.add(1);
        let mut window = target.settled(|| target.addresses_mut());
        if let Some((address, _)) = window.address_of(first * PAGE_BYTES) {
            let span = span_at(address, self.terms.page_bytes);
            // If this fails, the threads fault again, and so it is tried again.
            let _ = target.mark_parts_lost(&mut window, span, &[span]);
            let _ = target.installer().wake(address, span.len());
        }
    }

    /// The address of a page's content.
    fn address_of(&self, page: u64) -> Option<u64> {
        let mapped = || self.target.addresses().address_of(page * self.terms.page_bytes).map(|(address, _)| address);
        self.aside(page).map(|(address, _)| address).or_else(mapped)
    }

    fn is_mapped(&self, address: u64) -> bool {
        let mut is_found = false;
        self.target.backend().resident(address, address + self.terms.page_bytes, |_, _| is_found = true).is_err()
            || is_found
    }

    fn aside(&self, page: u64) -> Option<(u64, Instant)> {
        self.extractor.as_ref()?.aside(page)
    }

    fn note_unmapped(&self, page: u64) {
        self.target.share().remove((page / BLOCK_PAGES) as u32, 1 << (page % BLOCK_PAGES));
    }

    fn note_touched(&self, page: u64) {
        for page in self.small_pages(page) {
            self.directory.touch(page);
        }
    }

    /// A thread wants a page that was set aside. It gets the page back once that is unpinned, and faults again until then.
    fn refault(&mut self, page: u64, since: Instant) {
        match self.take(page) {
            Some(Fetched::Bytes(bytes)) => drop(self.install(page, Some(&bytes), true)),
            Some(_) => drop(self.install(page, None, true)),
            None if clock::since(since) < self.target.fault_deadline() => self.wake(page),
            None => {
                let detail = "another node needs the page, and it is still pinned for I/O".to_owned();
                self.mark_lost(
                    page,
                    &FetchError { node: "here".to_owned(), code: UNANSWERED, detail, temporary: false },
                );
            }
        }
    }
}

impl Host for RangeMemory {
    fn now(&mut self) -> Instant {
        clock::now()
    }

    fn install(&mut self, page: u64, content: Option<&Bytes>, for_writing: bool) -> bool {
        self.install_page(page, content.map(|bytes| Span::of_const(bytes)), for_writing)
    }

    fn unprotect(&mut self, page: u64) {
        if let Some((_, since)) = self.aside(page) {
            return self.refault(page, since);
        }
        let mut tries = 0;
        while let Some(address) = self.address_of(page) {
            match self.target.installer().protect(address, PAGE, false) {
                Ok(()) if self.terms.mode == Mode::Coherent => return,
                Err(Halt { why: Why::Changing, .. }) => self.target.await_change(&mut tries),
                _ => return self.wake(page),
            }
        }
    }

    fn wake(&mut self, page: u64) {
        self.target.wake(self.small_pages(page).start);
    }

    fn give_up(&mut self, page: u64, loss: Loss) {
        let (node, code, detail) = match loss {
            Loss::TimedOut => return self.overdue.push(page),
            Loss::NoHolder(owner) => (owner, NO_HOLDER, "its owner has died, and no other node has a current copy"),
            Loss::NotMember => {
                (None, NOT_MEMBER, "this pager has left its range, or its node was removed or restarted")
            }
        };
        let node = node.map_or_else(|| "unknown".to_owned(), |node| node.to_string());
        self.mark_lost(page, &FetchError { node, code, detail: detail.to_owned(), temporary: false });
    }

    fn is_present(&mut self, page: u64) -> bool {
        self.aside(page).is_some() || self.address_of(page).is_some_and(|address| self.is_mapped(address))
    }

    fn copy(&mut self, page: u64) -> Fetched {
        let Some(address) = self.address_of(page) else { return Fetched::Unmapped };
        let mut bytes: Bytes = std::iter::repeat_n(0, self.terms.page_bytes as usize).collect();
        // This does not wait for a missing page.
        let into = Arc::get_mut(&mut bytes).expect("it is new");
        let read =
            if self.aside(page).is_some() { self.own_memory.read(address, into) } else { (self.reader)(address, into) };
        match read {
            Ok(()) => Fetched::Bytes(bytes),
            Err(_) if self.is_present(page) => Fetched::Unmapped,
            Err(_) => Fetched::Zeros,
        }
    }

    fn take(&mut self, page: u64) -> Option<Fetched> {
        let fetched = self.extractor.as_mut()?.take(&self.target, page)?;
        self.note_unmapped(page);
        Some(fetched)
    }

    fn discard(&mut self, page: u64) -> bool {
        let mut window = self.target.settled(|| self.target.addresses_mut());
        let Some((address, _)) = window.address_of(page * PAGE_BYTES) else { return true };
        if let Backend::Signals(pages) = self.target.backend() {
            let span = span_at(address, PAGE_BYTES);
            let discarded = pages.discard(span).or_else(|_| span.unlock().and_then(|()| pages.discard(span)));
            return discarded.map(|()| self.note_unmapped(page)).is_ok();
        }
        // Moving is faster, because it causes no event.
        if self.extractor.as_mut().is_some_and(|extractor| extractor.move_out(address).is_some()) {
            self.note_unmapped(page);
            return true;
        }
        let (discarded, mut messages) =
            self.target.collector().during(|| span_at(address, PAGE_BYTES).unlock_and_discard());
        // The kernel repeats the report if the program changes the mapping during the call. It must not count as a write.
        messages.retain(|message| *message != Message::Remove { start: address, end: address + PAGE_BYTES });
        self.target.handle_messages(&mut window, messages);
        discarded.map(|()| self.note_unmapped(page)).is_ok()
    }

    fn inherit(&mut self, page: u64) -> bool {
        let page_bytes = self.terms.page_bytes;
        let Some(mut allowed) = self.inheritable_bytes else { return false };
        if allowed < page_bytes {
            allowed = memory_left_for_others::memory(Path::new("/"))
                .map_or(u64::MAX, |memory| memory.spare())
                .min(INHERITED_BYTES_MAX);
        }
        self.inheritable_bytes = allowed.checked_sub(page_bytes);
        if self.inheritable_bytes.is_none() {
            let what = "this machine has no memory for the pages of a node that stops; touching them raises SIGBUS";
            self.target.lost().announcer().warn(what);
            return false;
        }
        self.small_pages(page).for_each(|page| self.directory.inherit(page));
        true
    }

    fn count_fault(&mut self, waited: Duration, resolution: Resolution) {
        let (statistics, waited_us) = (self.target.statistics(), waited.as_micros() as u64);
        if matches!(resolution, Resolution::Local | Resolution::Refilled) {
            statistics.record_local(waited_us)
        } else {
            statistics.record_remote(waited_us)
        }
        if resolution == Resolution::Refilled && !std::mem::replace(&mut self.has_refilled, true) {
            let what = "this node writes to pages that were lost with its previous process; they start as zeros";
            self.target.lost().announcer().warn(what);
        }
        if let Resolution::Fetched(node) = resolution {
            self.target.tally().count_fetched(&node.to_string(), self.terms.page_bytes);
        }
    }

    fn reply(&mut self, call: u64, page: u64, reply: Reply) {
        if reply == Reply::Claimed {
            self.note_touched(page);
        }
        // The caller may have stopped waiting.
        let _ = self.calls.remove(&call).map(|caller| caller.try_send(reply));
    }
}
