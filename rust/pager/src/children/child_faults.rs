//! A forked child as the fault engine sees it: its pages come from what the parent held when it forked.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use weft_paging::PAGE_BYTES;
use weft_paging::faults::{Event, Fault, Memory, Need, Read};
use weft_paging::inflight::{InFlight, Slot};
use weft_paging::readahead::{Advice, DenseReadahead, Prefetcher, Run, Touch};
use weft_paging::residency::blocks_of;
use weft_sys::clock;
use weft_sys::memory::{Mapping, Span};
use weft_sys::readiness::Waker;
use weft_sys::uffd::{Features, Halt, Message, Uffd, Why};

use crate::FetchError;
use crate::announcer::Announcer;
use crate::children::child_budget::ChildBudget;
use crate::children::child_link::{ChildLink, Contact};
use crate::children::child_pages::ChildPages;
use crate::children::newborn::{Inheritance, Newborn};
use crate::children::orders::{MeetingPages, RELEASE};
use crate::engine::fault_loop::Served;
use crate::page_hash::checksum_of;
use crate::page_source::{PAGE, PageReply, RUN_PAGES_MAX};
use weft_paging::page_bits::first_of;

/// Fewest pages that one fault brings while the child fits: one that saves a snapshot or collects garbage reads most of them.
/// Once it evicts, they would only displace each other.
const NEIGHBOURS: u32 = 16;
static ZEROS: [u8; PAGE] = [0; PAGE];

/// The memory of one child.
pub(super) struct ChildFaults {
    pub child: Inheritance,
    pub uffd: Arc<Uffd>,
    /// Serves a child of the child.
    serve: Box<dyn Fn(Newborn) + Send>,
    waker: Arc<Waker>,
    pub in_flight: InFlight,
    pub pages: ChildPages,
    pub link: ChildLink,
    pub meeting_pages: MeetingPages,
    announcer: Arc<Announcer>,
    /// Messages that were read during an eviction. They come before those of the kernel.
    pub deferred: Vec<Message>,
    /// Whether a page is lost that cannot be poisoned. Only the child can mark it, which it does when its service ends.
    pub has_unmarked_loss: bool,
    /// Whether it has ever had more pages than it may.
    pub is_full: bool,
    /// Whether a thread waits for [`MeetingPages::evict_inherited`].
    pub is_stressed: bool,
    /// How many events of the kernel were read.
    events: u64,
    prefetcher: DenseReadahead,
    /// Faults that were read and not handed to the loop yet.
    faults: Vec<Fault>,
    holds_faults: bool,
    /// Where restored pages are assembled.
    scratch: Mapping,
}

impl ChildFaults {
    pub fn new(
        mut child: Inheritance,
        Contact { uffd, link, .. }: Contact,
        budget: Arc<ChildBudget>,
        meeting_pages: MeetingPages,
        announcer: Arc<Announcer>,
        waker: Arc<Waker>,
        serve: Box<dyn Fn(Newborn) + Send>,
    ) -> io::Result<Self> {
        let pages = ChildPages::new(budget, std::mem::take(&mut child.shared));
        let scratch = Mapping::anonymous(RUN_PAGES_MAX as usize * PAGE, true)?;
        let (in_flight, prefetcher) = (InFlight::default(), DenseReadahead::new(0));
        Ok(Self {
            child,
            uffd,
            serve,
            waker,
            in_flight,
            pages,
            link,
            meeting_pages,
            announcer,
            deferred: Vec::new(),
            has_unmarked_loss: false,
            is_full: false,
            is_stressed: false,
            events: 0,
            prefetcher,
            faults: Vec::new(),
            holds_faults: false,
            scratch,
        })
    }

    /// Whether the child has exited or runs another program. The kernel tells only by refusing to change its memory.
    pub fn is_gone(&self) -> bool {
        matches!(self.uffd.protect(self.child.span.base() as u64, PAGE, false), Err(Halt { why: Why::Exited, .. }))
    }

    /// Tells a child that has all its pages so. What is still missing was never written, or was dropped: zeros are right from
    /// now on.
    pub fn release(&mut self) {
        let pages = self.meeting_pages;
        let copy = |uffd: &Uffd| uffd.copy(pages.release_address(), Span::of_const(&RELEASE), false);
        while matches!(copy(&self.uffd), Err(Halt { why: Why::Changing, .. })) {
            self.follow_change();
        }
        let _ = [pages.greeting_address(), pages.stress_address()].map(|page| self.uffd.unregister(page, PAGE));
        // If this fails, the registration ends when the last descriptor is closed.
        let _ = self.uffd.unregister(self.child.span.base() as u64, self.child.span.len());
    }

    /// Keeps new faults from the loop, or hands them to it again. Their deadlines begin then.
    pub fn hold_faults(&mut self, holds: bool) {
        self.holds_faults = holds;
        if !holds && !self.faults.is_empty() {
            self.waker.wake();
        }
    }

    fn read_messages(&mut self) {
        let mut deferred = std::mem::take(&mut self.deferred).into_iter();
        while let Some(message) = deferred.next().or_else(|| self.uffd.next().ok().flatten()) {
            self.events += u64::from(!matches!(message, Message::Fault { .. }));
            let child = &mut self.child;
            match message {
                Message::Fault { address, .. } if address == self.meeting_pages.greeting_address() => {
                    self.greet(address)
                }
                Message::Fault { address, .. } if address == self.meeting_pages.stress_address() => {
                    self.is_stressed = true
                }
                Message::Fault { address, write, thread } => match child.window.offset_at(address) {
                    Some(offset) => {
                        self.faults.push(Fault { page: offset / PAGE_BYTES, write, thread, since: clock::now() })
                    }
                    None if self.can_poison() => {
                        drop(self.uffd.poison(address, PAGE).map_err(|_| self.uffd.wake(address, PAGE)))
                    }
                    // It was unmapped since. If it is registered all the same, only the child can mark it.
                    None => {
                        self.has_unmarked_loss |= self.uffd.check_registered(address).is_ok();
                        let _ = self.uffd.wake(address, PAGE);
                    }
                },
                Message::Remove { start, end } => {
                    for piece in child.window.shown_in(start, end) {
                        let (first, end) = (piece.offset / PAGE_BYTES, (piece.offset + piece.len) / PAGE_BYTES);
                        child.memory.dropped(first, end);
                        self.in_flight.drop_range(first, end);
                        self.pages.dropped(first, end);
                    }
                }
                Message::Unmap { start, end } => {
                    child.window.unmap(start, end);
                    let _ = self.uffd.wake(start, (end - start) as usize);
                }
                Message::Remap { from, to, len } => {
                    child.window.remap(from, to, len);
                    let _ = self.uffd.wake(from, len as usize);
                }
                Message::Fork { descriptor } => {
                    (self.serve)(Newborn::reported(self.inheritance(), Uffd::of_child(descriptor, &self.uffd)));
                }
            }
        }
    }

    /// Answers a thread at the greeting page: it is about to fork, or it is the child's own.
    fn greet(&mut self, address: u64) {
        if self.meeting_pages.needs_announcement() {
            return Newborn::announced(Some(self.inheritance()), &self.uffd, address).into_iter().for_each(&self.serve);
        }
        // If the copy fails, the thread faults again, and is greeted anew.
        if self.uffd.copy(address, Span::of_const(&self.link.greet()), false).is_err() {
            let _ = self.uffd.wake(address, PAGE);
        }
    }

    /// What a child of the child has that is forked now.
    fn inheritance(&self) -> Inheritance {
        let Inheritance { window, span, memory, .. } = &self.child;
        Inheritance {
            window: window.clone(),
            span: *span,
            memory: memory.again(),
            shared: self.pages.all(),
            parents_pages: None,
        }
    }

    /// Whether lost pages can be marked from here.
    fn can_poison(&self) -> bool {
        self.meeting_pages.features.has(Features::POISON)
    }

    /// The kernel changes nothing until the child's event is read, and its thread has resumed.
    pub fn follow_change(&mut self) {
        self.read_messages();
        self.waker.wake();
        std::thread::yield_now();
    }

    /// Installs the pages of a run that are not stale and that the child lacks, and wakes all threads that wait for any.
    ///
    /// # Errors
    /// The kernel's.
    fn place(&mut self, slot: Slot, run: Run, content: Span) -> io::Result<()> {
        let (mut index, mut step) = (0, run.count);
        while index < run.count {
            let Some((address, contiguous)) = self.child.window.address_of((run.first + u64::from(index)) * PAGE_BYTES)
            else {
                index += 1;
                continue;
            };
            let kept = self.in_flight.keep(slot, index, run.count - index).trailing_ones().min(step);
            let count = u64::from(kept).min(contiguous / PAGE_BYTES) as usize;
            let pages = content.part(index as usize * PAGE, count * PAGE).expect("as long as the run");
            let stale = Halt { done: 0, why: Why::Present };
            let Err(halt) = (if count == 0 { Err(stale) } else { self.uffd.copy(address, pages, false) }) else {
                self.charge(run.first + u64::from(index), pages);
                index += count as u32;
                continue;
            };
            self.charge(run.first + u64::from(index), pages.part(0, halt.done).expect("no more than was copied"));
            index += (halt.done / PAGE) as u32;
            match halt.why {
                Why::Changing => self.follow_change(),
                // The kernel refuses a run that leaves its mapping, as one does at the end of what is watched.
                Why::Unregistered if count > 1 => step = 1,
                Why::Failed(error) => return Err(error),
                _ => {
                    let _ = self.uffd.wake(address + halt.done as u64, PAGE);
                    index += 1;
                }
            }
        }
        Ok(())
    }

    /// Records that pages from `first` on were installed with this content, which the child can fetch again.
    fn charge(&mut self, first: u64, content: Span) {
        for (block, pages) in blocks_of(first, first + (content.len() / PAGE) as u64) {
            let offset_of = |index: u32| (first_of(block) + u64::from(index) - first) as usize * PAGE;
            self.pages
                .charge(block, pages, |index| checksum_of(content.part(offset_of(index), PAGE).expect("a page of it")));
        }
    }

    /// Returns evicted pages to the child, because they could not be stored.
    pub fn put_back(&mut self, runs: &[(Run, Span)]) {
        // Until a page is back, it must be found by a fault, and by a child that is forked meanwhile.
        for (run, content) in runs {
            self.child.memory.dropped(run.first, run.pages().end);
            for (index, page) in run.pages().enumerate() {
                let mut bytes = vec![0; PAGE];
                content.part(index * PAGE, PAGE).expect("a page of the run").copy_to(&mut bytes);
                self.child.memory.keep(page, bytes.into());
            }
        }
        if !self.deferred.is_empty() {
            self.follow_change();
        }
        for (run, _) in runs {
            let events = self.events;
            // The copies are not needed any more, unless an event has changed which pages the child has.
            if self.restore_run(*run).is_ok() && self.events == events {
                self.child.memory.dropped(run.first, run.pages().end);
                blocks_of(run.first, run.pages().end).for_each(|(block, pages)| self.pages.charge(block, pages, |_| 0));
            }
        }
    }

    /// Installs the pages at the beginning of a run that need no read. Returns how many there were.
    pub fn restore_run(&mut self, run: Run) -> io::Result<u32> {
        let count = run.pages().take_while(|page| !self.child.memory.is_remote(*page)).count() as u32;
        if count == 0 {
            return Ok(0);
        }
        let (run, content) = (Run { count, ..run }, self.scratch.span());
        for (index, page) in run.pages().enumerate() {
            let into = content.part(index * PAGE, PAGE).expect("a run fits");
            if !self.child.memory.restore(page, into) {
                into.copy_from(&ZEROS);
            }
        }
        self.install_run(run, content).map(|()| count)
    }

    /// Installs content that was read since the last message of the kernel.
    pub fn install_run(&mut self, run: Run, content: Span) -> io::Result<()> {
        let slot = self.begin(run);
        let placed = self.place(slot, run, content);
        self.in_flight.end(slot);
        placed
    }

    /// Memory for a run.
    pub fn scratch(&self, run: Run) -> Span {
        self.scratch.span().part(0, run.count as usize * PAGE).expect("a run fits")
    }
}

impl Served for ChildFaults {
    fn faults(&self) -> Option<BorrowedFd<'_>> {
        Some(self.uffd.as_fd())
    }

    fn collect(&mut self, is_readable: bool, _idle: Duration, faults: &mut Vec<Fault>) -> io::Result<()> {
        if is_readable || !self.deferred.is_empty() {
            self.read_messages();
        }
        self.link.accept(&self.uffd, self.child.span);
        if !self.holds_faults {
            let since = clock::now();
            faults.extend(self.faults.drain(..).map(|fault| Fault { since, ..fault }));
        }
        Ok(())
    }
}

impl Memory for ChildFaults {
    type Reply = PageReply;
    type Error = FetchError;

    fn resolve_at_once(&mut self, _fault: &Fault) -> bool {
        false
    }

    fn is_restorable(&mut self, page: u64) -> bool {
        !self.child.memory.is_remote(page)
    }

    fn restore(&mut self, fault: &Fault) {
        if let Err(error) = self.restore_run(Run { first: fault.page, count: 1 }) {
            self.give_up(fault.page, Some(&FetchError::not_installed(&error)));
        }
    }

    fn restore_ahead(&mut self, run: Run, _write: bool) -> Run {
        let count = self.restore_run(run).unwrap_or(run.count);
        Run { first: run.first + u64::from(count), count: run.count - count }
    }

    fn advise(&mut self, fault: &Fault, under_way: bool) -> Advice {
        let pages = self.child.span.len() as u64 / PAGE_BYTES;
        let limit = &|page: u64| pages.saturating_sub(page).min(RUN_PAGES_MAX.into()) as u32;
        let neighbours = if self.is_full { 1 } else { NEIGHBOURS };
        // A scan crosses the neighbours that its last fault brought.
        let is_resident = &|pages: std::ops::Range<u64>| pages.end - pages.start < neighbours.into();
        let touch =
            Touch { page: fault.page, thread: fault.thread, under_way, limit, is_resident, is_thrashing: &|| false };
        let advice = self.prefetcher.advise_touch(&touch);
        Advice { now: advice.now.max(neighbours.min(limit(fault.page))), ..advice }
    }

    fn run_at(&mut self, page: u64) -> u32 {
        (page..page + u64::from(RUN_PAGES_MAX)).take_while(|page| self.child.memory.is_remote(*page)).count() as u32
    }

    fn take_room(&mut self, _pages: u32, _need: Need) -> bool {
        true
    }

    fn begin(&mut self, run: Run) -> Slot {
        self.in_flight.begin(run.first, run.count)
    }

    fn is_stale(&mut self, read: &Read, page: u64) -> bool {
        self.in_flight.is_stale(read.slot, page)
    }

    fn install(&mut self, read: &Read, reply: PageReply, _touched: Option<&Fault>) -> Result<(), FetchError> {
        reply.fill_zeros();
        self.place(read.slot, read.run, reply.pages).map_err(|error| FetchError::not_installed(&error))
    }

    fn end(&mut self, read: &Read) {
        self.in_flight.end(read.slot);
    }

    fn wake(&mut self, page: u64) {
        if let Some((address, _)) = self.child.window.address_of(page * PAGE_BYTES) {
            let _ = self.uffd.wake(address, PAGE);
        }
    }

    fn give_up(&mut self, page: u64, error: Option<&FetchError>) {
        let error = error.cloned().unwrap_or_else(|| FetchError::overdue("unknown"));
        self.announcer.page_lost(page * PAGE_BYTES, &error.node, error.code, &error.detail);
        self.has_unmarked_loss |= !self.can_poison();
        while let Some((address, _)) = self.child.window.address_of(page * PAGE_BYTES).filter(|_| self.can_poison()) {
            match self.uffd.poison(address, PAGE) {
                Err(Halt { why: Why::Changing, .. }) => self.follow_change(),
                Err(_) => return self.wake(page),
                Ok(()) => return,
            }
        }
    }

    fn note(&mut self, event: Event) {
        if let Event::Depth(batches) = event {
            self.prefetcher.set_batches_ahead(batches);
        }
    }
}
