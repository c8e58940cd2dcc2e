//! Where the changed pages of a private window are that do not fit into local memory.
//!
//! A private window shows a sealed region, and what the program writes to it stays its own. Changed pages that must leave
//! local memory go to *places*: memory of other nodes that belongs to this window alone. A page gets a slot there when it
//! first leaves changed. Pages without a slot come from the region.
//!
//! The awkward questions:
//! * What if a page leaves while its old content is being fetched? Such content is never installed (see
//!   [`weft_paging::inflight`]). So that no other fetch brings old content, a request looks slots up when it is posted,
//!   and not before.
//! * What if the program drops a changed page (`MADV_DONTNEED`)? It loses its slot, and its next touch shows the region's
//!   content, as in a private mapping of a file.
//! * What if the places are full? The evictor asks for the next one while there is still room for several rounds, so it
//!   rarely waits. If there is none to be had, changed pages stay in local memory, which may exceed its budget.
//! * What if the process forks? A child has the pages of that moment, so the slots that are in use then are shared with
//!   it: none is written again while a child may read it. A page that leaves later gets another slot.

use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use weft_paging::PAGE_BYTES;
use weft_paging::residency::BLOCK_PAGES;
use weft_sys::clock;
use weft_sys::lock::MutexExt;

use crate::page_source::{PageChannel, PageSink, PageSource, RUN_PAGES_MAX};
use crate::private_pages::slots::{Part, Place, Slots};
use crate::residency::pages_in_transit::STAGED_BLOCKS;

/// Pages that may leave in one round of the evictor.
const ROUND_PAGES: u64 = STAGED_BLOCKS as u64 * BLOCK_PAGES;
/// The next place is asked for when fewer rounds than this fit into the others.
const ROUNDS_AHEAD: u64 = 8;
/// The size of the first place. Each further one is as large as all before it.
const FIRST_PLACE_PAGES: u64 = (64 << 20) / PAGE_BYTES;
/// How long the evictor waits for a place.
const PLACE_PATIENCE: Duration = Duration::from_secs(1);
/// How long after a refusal a place is asked for again.
const REFUSAL_PAUSE: Duration = Duration::from_secs(5);

/// The evictor's request for another place.
#[derive(Default)]
struct Request {
    is_open: bool,
    /// It was waited for in vain.
    is_late: bool,
    refused_at: Option<Instant>,
    /// The window is closed, and nothing will be asked for any more.
    is_closed: bool,
}

/// The pages of a private window: those of its region, and those that were changed and left.
pub struct PrivatePages {
    region: Arc<dyn PageSource>,
    pub(crate) slots: Mutex<Slots>,
    request: Mutex<Request>,
    answered: Condvar,
    asked: Condvar,
    /// The process that has the window.
    process: rustix::process::Pid,
}

impl PrivatePages {
    /// The pages of a window of `pages` over `region`, none of them changed.
    pub fn new(region: Arc<dyn PageSource>, pages: u64) -> Arc<Self> {
        let pages = usize::try_from(pages).expect("a window fits into the address space");
        Arc::new(Self {
            region,
            slots: Mutex::new(Slots::new(pages)),
            request: Mutex::default(),
            answered: Condvar::new(),
            asked: Condvar::new(),
            process: rustix::process::getpid(),
        })
    }

    /// Waits until the evictor wants another place; returns how many pages it should have. `None` once the window is
    /// closed.
    pub fn await_request(&self) -> Option<u64> {
        let mut request = self.request.lock_unpoisoned();
        while !request.is_open && !request.is_closed {
            request = self.asked.wait(request).unwrap_or_else(std::sync::PoisonError::into_inner);
        }
        let slots = self.slots.lock_unpoisoned();
        let missing = slots.window_pages() - slots.count();
        (!request.is_closed).then(|| slots.count().max(FIRST_PLACE_PAGES).min(missing))
    }

    /// Waits until the evictor's request is answered; for one that asks somebody else for a place.
    pub fn await_answer(&self) {
        let mut request = self.request.lock_unpoisoned();
        while request.is_open && !request.is_closed {
            request = self.answered.wait(request).unwrap_or_else(std::sync::PoisonError::into_inner);
        }
    }

    /// How many bytes are in places.
    pub fn stored_bytes(&self) -> u64 {
        self.slots.lock_unpoisoned().count_stored() * PAGE_BYTES
    }

    /// Adds a place of `pages`, which nothing else uses.
    pub fn add_place(&self, source: Arc<dyn PageSource>, sink: Box<dyn PageSink>, pages: u64) {
        let mut slots = self.slots.lock_unpoisoned();
        // Slots are counted in 32 bits, which is enough for a window of 16 TiB.
        let first = slots.count();
        let pages = pages.min(u64::from(u32::MAX) - first);
        slots.add_place(Place { first, pages, source, sink: Arc::new(Mutex::new(sink)) });
        drop(slots);
        self.answer(None);
    }

    /// Says that there is no place to be had now.
    pub fn refuse_place(&self) {
        self.answer(Some(clock::now()));
    }

    /// Ends all waiting, because the window is closed. Does nothing in a forked child, where the locks may be held.
    pub fn close(&self) {
        if rustix::process::getpid() != self.process {
            return;
        }
        self.request.lock_unpoisoned().is_closed = true;
        self.asked.notify_all();
        self.answered.notify_all();
    }

    fn answer(&self, refused_at: Option<Instant>) {
        let mut request = self.request.lock_unpoisoned();
        request.is_open = false;
        request.refused_at = refused_at;
        self.answered.notify_all();
    }

    /// Whether a round of pages can be stored. Asks for another place in time.
    pub(crate) fn has_room(&self) -> bool {
        let slots = self.slots.lock_unpoisoned();
        // With a slot for each page of the window, there is always one for a page that has none. (A window whose process
        // may fork is larger than all places together: its pages may need a second slot.)
        let is_complete = slots.count() >= slots.window_pages();
        let (count, free) = (slots.count(), slots.count_free());
        drop(slots);
        if count > 0 && !is_complete && free < ROUNDS_AHEAD * ROUND_PAGES {
            self.ask();
        }
        is_complete || free >= ROUND_PAGES
    }

    /// Asks for another place, unless one was refused just now. Returns whether an answer is to be expected.
    pub(crate) fn ask(&self) -> bool {
        let mut request = self.request.lock_unpoisoned();
        if request.is_closed || request.refused_at.is_some_and(|refused| clock::now() < refused + REFUSAL_PAUSE) {
            return false;
        }
        let is_new = !std::mem::replace(&mut request.is_open, true);
        if is_new {
            request.is_late = false;
            self.asked.notify_all();
        }
        !request.is_late
    }

    /// Waits until there is room, or until the place that was asked for is late. It may be made by a thread that waits for
    /// the one whose fault waits for room, so it is waited for only once.
    pub(crate) fn await_room(&self) -> bool {
        if self.has_room() || !self.ask() {
            return false;
        }
        let request = self.request.lock_unpoisoned();
        let waits = |request: &mut Request| request.is_open && !request.is_closed;
        let waited = self.answered.wait_timeout_while(request, PLACE_PATIENCE, waits);
        let (mut request, _) = waited.unwrap_or_else(std::sync::PoisonError::into_inner);
        request.is_late = request.is_open;
        drop(request);
        self.has_room()
    }

    /// Where `page` is, and how many of the `most` pages from it on one request can fetch from there.
    pub(crate) fn locate(&self, page: u64, most: u32) -> Part {
        let slots = self.slots.lock_unpoisoned();
        // The request may have been planned when its pages had places, which have other stretches than the region.
        let most = if slots.of(page).is_some() { most } else { self.region.run_at(page).min(most) };
        slots.locate(page, most, |page| slots.of(page))
    }

    /// Which of the `count` pages from `first` on have no slot and are known to be zero in the region, as bits.
    pub(crate) fn zeros(&self, first: u64, count: u32) -> u64 {
        let zeros = self.region.zeros(first, count);
        if zeros == 0 {
            return 0;
        }
        let slots = self.slots.lock_unpoisoned();
        zeros
            & (first..first + u64::from(count))
                .rev()
                .fold(0, |bits, page| bits << 1 | u64::from(slots.of(page).is_none()))
    }

    /// A new channel to a place, or to the region.
    pub(crate) fn channel_to(&self, place: Option<usize>) -> Box<dyn PageChannel> {
        place.map_or_else(|| self.region.channel(), |index| self.slots.lock_unpoisoned().place(index).source.channel())
    }

    /// The node that a page comes from.
    pub(crate) fn home(&self, page: u64) -> Arc<str> {
        let slots = self.slots.lock_unpoisoned();
        match slots.of(page) {
            None => self.region.home(page),
            Some(slot) => {
                let (place, number) = slots.find(slot);
                slots.place(place).source.home(number)
            }
        }
    }

    /// How many pages from `page` on may be requested together. Slots are given in the order in which pages leave, so those
    /// of neighbours may be far apart. They are fetched together all the same, in several parts.
    pub(crate) fn run_at(&self, page: u64) -> u32 {
        let slots = self.slots.lock_unpoisoned();
        let rest = (slots.window_pages() - page).min(u64::from(RUN_PAGES_MAX)) as u32;
        if slots.count_stored() == 0 { self.region.run_at(page).min(rest) } else { rest }
    }

    /// Frees the slots of pages `first..end`.
    pub(crate) fn forget(&self, first: u64, end: u64) {
        let mut slots = self.slots.lock_unpoisoned();
        if slots.count_stored() == 0 {
            return;
        }
        (first..end).for_each(|page| slots.release(page));
    }

    /// Stores changed pages through `write`. Each of the `members` is the pages of one slot, and `write` gets the place of
    /// each slot and its number there. If it fails, the pages have no valid content in any slot.
    ///
    /// # Errors
    /// Those of `write`.
    pub(crate) fn store<E>(
        &self,
        members: &[&[u64]],
        are_packed: bool,
        write: impl FnOnce(&[(usize, u64)]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut slots = self.slots.lock_unpoisoned();
        let taken: Vec<u64> = members.iter().map(|pages| slots.take(pages, are_packed)).collect();
        let stored: Vec<_> = taken.iter().map(|slot| slots.find(*slot)).collect();
        let are_new: Vec<bool> = members.iter().map(|pages| slots.of(pages[0]).is_none()).collect();
        drop(slots);
        let result = write(&stored);
        let mut slots = self.slots.lock_unpoisoned();
        for ((pages, slot), _) in members.iter().zip(taken).zip(are_new).filter(|(_, is_new)| *is_new) {
            if result.is_ok() { slots.assign(pages, slot) } else { slots.give_back(slot) }
        }
        result
    }

    /// The sink of a place.
    pub(crate) fn sink_to(&self, place: usize) -> Arc<Mutex<Box<dyn PageSink>>> {
        Arc::clone(&self.slots.lock_unpoisoned().place(place).sink)
    }
}
