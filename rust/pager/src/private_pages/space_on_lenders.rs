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
//!   content, as in a private mapping of a file. One that is dropped while it is being written gets no slot.
//! * What if the places are full? The evictor asks for the next one long before, and the program waits if it is late. If
//!   there is none to be had, pages are compressed from then on, also those that are stored already ([`super::repacking`]).
//!   After that, changed pages stay in local memory, which may exceed its budget.

use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use weft_page_io::FetchError;
use weft_page_io::page_source::{PageChannel, PageSink, PageSource, RUN_PAGES_MAX};
use weft_paging::residency::BLOCK_PAGES;
use weft_paging::temporary_regions::next_region_pages;
use weft_sys::clock;
use weft_sys::lock::MutexExt;

use crate::private_pages::packed_slots::Packed;
use crate::private_pages::slots::{Part, Place, Slots};
use crate::residency::pages_in_transit::STAGED_BLOCKS;

/// Pages that may leave in one batch of the evictor.
const BATCH_PAGES: u64 = STAGED_BLOCKS as u64 * BLOCK_PAGES;
/// Slots that only repacking uses, so that it can always begin.
const RESERVED_PAGES: u64 = BLOCK_PAGES;
/// The places are nearly full with fewer free slots than this.
const NEARLY_FULL_PAGES: u64 = 4 * BATCH_PAGES;
/// A place is half as large as all before it.
const PLACE_PART: u64 = 2;
/// How long the evictor waits for a place that a thread of this process makes. That thread may need a lock, such as Python's,
/// of a thread whose fault waits for capacity.
const PLACE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long after a refusal a place is asked for again.
const REFUSAL_PAUSE: Duration = Duration::from_secs(5);

/// The evictor's request for another place.
#[derive(Default)]
struct Request {
    is_open: bool,
    /// It was waited for in vain.
    is_late: bool,
    /// When the last request was refused, and why.
    refusal: Option<(Instant, String)>,
    /// The window is closed, and nothing will be asked for any more.
    is_closed: bool,
}

/// The pages of a private window: those of its region, and those that were changed and left.
pub struct PrivatePages {
    region: Arc<dyn PageSource>,
    pub(crate) slots: Mutex<Slots>,
    /// The buffer for packed slots. It is kept, so that writing them causes no page faults.
    pub(super) packing: Mutex<Packed>,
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
            packing: Mutex::default(),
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
        (!request.is_closed).then(|| next_region_pages(slots.count(), PLACE_PART, BATCH_PAGES).min(missing))
    }

    /// Adds a place of `pages`, which nothing else uses.
    pub fn add_place(&self, source: Arc<dyn PageSource>, sink: Box<dyn PageSink>, pages: u64) {
        let mut slots = self.slots.lock_unpoisoned();
        // Slots are counted in 32 bits, which is enough for a window of 16 TiB.
        let first = slots.count();
        let pages = pages.min(u64::from(u32::MAX) - first);
        slots.add_place(Place { first, pages, source, sink: Arc::new(Mutex::new(sink)) });
        slots.repack_from(0);
        drop(slots);
        self.answer(None);
    }

    /// Says that there is no place to be had now. The `reason` should name a remedy.
    pub fn refuse_place(&self, reason: &str) {
        self.answer(Some((clock::now(), reason.to_owned())));
    }

    /// Why the last request for a place was refused, if it was.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.request.lock_unpoisoned().refusal.as_ref().map(|(_, reason)| reason.clone())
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

    fn answer(&self, refusal: Option<(Instant, String)>) {
        let mut request = self.request.lock_unpoisoned();
        request.is_open = false;
        request.refusal = refusal;
        self.answered.notify_all();
    }

    /// Whether a batch of pages can be stored. Asks for another place while half of one is still free.
    pub(crate) fn has_capacity(&self) -> bool {
        let (capacity, count) = (self.capacity_pages(), self.slots.lock_unpoisoned().count());
        if count > 0 && capacity < next_region_pages(count, PLACE_PART, BATCH_PAGES) / 2 {
            self.ask();
        }
        capacity >= BATCH_PAGES
    }

    /// How many more pages can be stored.
    pub(crate) fn capacity_pages(&self) -> u64 {
        let slots = self.slots.lock_unpoisoned();
        // With a slot for each page of the window, there is always one for a page that has none.
        let is_complete = slots.count() >= slots.window_pages();
        if is_complete { u64::MAX } else { slots.count_free().saturating_sub(RESERVED_PAGES) }
    }

    /// Whether the capacity lasts only for a few batches.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.capacity_pages() < NEARLY_FULL_PAGES
    }

    /// Asks for another place, unless one was refused just now. Returns whether an answer is to be expected.
    pub(crate) fn ask(&self) -> bool {
        let mut request = self.request.lock_unpoisoned();
        if request.is_closed || request.refusal.as_ref().is_some_and(|(at, _)| clock::since(*at) < REFUSAL_PAUSE) {
            return false;
        }
        let is_new = !std::mem::replace(&mut request.is_open, true);
        if is_new {
            request.is_late = false;
            self.asked.notify_all();
        }
        !request.is_late
    }

    /// Waits until there is capacity, or until the place that was asked for is late. Each is waited for only once.
    pub(crate) fn await_capacity(&self) -> bool {
        if self.has_capacity() || !self.ask() {
            return false;
        }
        let request = self.request.lock_unpoisoned();
        let waits = |request: &mut Request| request.is_open && !request.is_closed;
        let waited = self.answered.wait_timeout_while(request, PLACE_TIMEOUT, waits);
        let (mut request, _) = waited.unwrap_or_else(std::sync::PoisonError::into_inner);
        request.is_late = request.is_open;
        drop(request);
        self.has_capacity()
    }

    /// Where `page` is, and how many of the `most` pages from it on one request can fetch from there.
    pub(crate) fn locate(&self, page: u64, most: u32) -> Part {
        let slots = self.slots.lock_unpoisoned();
        // The request may have been planned when its pages had places, which have other stretches than the region.
        let most = if slots.of(page).is_some() { most } else { self.region.run_at(page).min(most) };
        slots.locate(page, most)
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
        self.slots.lock_unpoisoned().dropped(first, end);
    }

    /// Stores changed pages through `write`. Each of the `members` is the pages of one slot, and `write` gets the place of
    /// each slot and its number there. If it fails, the pages have no valid content in any slot.
    ///
    /// # Errors
    /// Those of `write`.
    pub(crate) fn store(
        &self,
        members: &[&[u64]],
        are_packed: bool,
        write: impl FnOnce(&[(usize, u64)]) -> Result<(), Vec<FetchError>>,
    ) -> Result<(), Vec<FetchError>> {
        let mut slots = self.slots.lock_unpoisoned();
        check_capacity(&slots, members.len()).inspect_err(|_| slots.end_write())?;
        let taken: Vec<u64> = members.iter().map(|pages| slots.take(pages, are_packed)).collect();
        slots.begin_write();
        let stored: Vec<_> = taken.iter().map(|slot| slots.find(*slot)).collect();
        let are_new: Vec<bool> = members.iter().map(|pages| slots.of(pages[0]).is_none()).collect();
        drop(slots);
        let result = write(&stored);
        let mut slots = self.slots.lock_unpoisoned();
        for ((pages, slot), _) in members.iter().zip(taken).zip(are_new).filter(|(_, is_new)| *is_new) {
            for &page in pages.iter().filter(|_| result.is_ok()) {
                if !slots.was_dropped(page) {
                    slots.assign(page, slot);
                }
            }
            slots.give_back(slot);
        }
        slots.end_write();
        result
    }

    /// As [`store`](Self::store), for the packed content of pages that keep their `old` slots until it is written. `old` is
    /// ascending by page. No old slot is used again before `invalidate` has marked the reads in flight as stale.
    ///
    /// # Errors
    /// Those of `write`. Nothing has changed then.
    pub(super) fn replace(
        &self,
        members: &[&[u64]],
        old: &[(u64, u64)],
        invalidate: impl FnOnce(),
        write: impl FnOnce(&[(usize, u64)]) -> Result<(), Vec<FetchError>>,
    ) -> Result<(), Vec<FetchError>> {
        let mut slots = self.slots.lock_unpoisoned();
        check_capacity(&slots, members.len())?;
        let taken: Vec<u64> = members.iter().map(|_| slots.take_free(true)).collect();
        let stored: Vec<_> = taken.iter().map(|slot| slots.find(*slot)).collect();
        drop(slots);
        let result = write(&stored);
        let mut slots = self.slots.lock_unpoisoned();
        slots.begin_write();
        for (pages, slot) in members.iter().zip(taken) {
            for &page in pages.iter().filter(|_| result.is_ok()) {
                if slots.of(page).is_some_and(|now| old.binary_search(&(page, now)).is_ok()) {
                    slots.release(page);
                    slots.assign(page, slot);
                }
            }
            slots.give_back(slot);
        }
        drop(slots);
        invalidate();
        self.slots.lock_unpoisoned().end_write();
        result
    }

    /// The sink of a place.
    pub(crate) fn sink_to(&self, place: usize) -> Arc<Mutex<Box<dyn PageSink>>> {
        Arc::clone(&self.slots.lock_unpoisoned().place(place).sink)
    }
}

/// Fails if `count` slots cannot be taken.
fn check_capacity(slots: &Slots, count: usize) -> Result<(), Vec<FetchError>> {
    if slots.count() >= slots.window_pages() || slots.count_free() >= count as u64 {
        return Ok(());
    }
    let detail = "the remote memory of this window is full".to_owned();
    Err(vec![FetchError { node: "here".to_owned(), code: "internal", detail, temporary: true }])
}
