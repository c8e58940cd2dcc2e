//! The capacity of a private window's temporary regions. The evictor asks for more, and another thread of the program answers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use weft_page_io::page_source::{PageSink, PageSource};
use weft_page_store::{Region, SectorBuffer};
use weft_paging::PAGE_BYTES;
use weft_paging::residency::BLOCK_PAGES;
use weft_sys::lock::MutexExt;

use crate::private_pages::page_table::PageTable;
use crate::residency::pages_in_transit::STAGED_BLOCKS;

/// Pages in one batch of the evictor.
const BATCH_PAGES: u64 = STAGED_BLOCKS as u64 * BLOCK_PAGES;
/// Sectors that only repacking uses, so that it can always begin.
const RESERVED_PAGES: u64 = BLOCK_PAGES;
/// The regions are nearly full with fewer free sectors than this.
const NEARLY_FULL_PAGES: u64 = 4 * BATCH_PAGES;
/// How long the evictor waits for a region. The thread that makes it may need a lock, such as Python's, of a thread whose fault
/// waits for capacity.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The pages of a private window: those of its region, and those that were changed and evicted.
pub struct PrivatePages {
    pub(super) region: Arc<dyn PageSource>,
    table: Mutex<PageTable>,
    /// It is kept, so that writing compressed pages causes no page faults.
    pub(super) buffer: Mutex<SectorBuffer>,
    /// Announces a request, its answer, and the closing of the window. The flags change under the table's lock.
    changed: Condvar,
    /// The open request was waited for in vain.
    is_late: AtomicBool,
    is_closed: AtomicBool,
    /// The process that has the window.
    process: rustix::process::Pid,
}

impl PrivatePages {
    /// The pages of a window of `pages` over `region`, none of them changed.
    pub fn new(region: Arc<dyn PageSource>, pages: u64) -> Arc<Self> {
        Arc::new(Self {
            region,
            table: Mutex::new(PageTable::new(pages)),
            buffer: Mutex::default(),
            changed: Condvar::new(),
            is_late: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            process: rustix::process::getpid(),
        })
    }

    pub(super) fn table(&self) -> MutexGuard<'_, PageTable> {
        self.table.lock_unpoisoned()
    }

    /// Waits until the evictor wants another temporary region, and returns its size in pages. `None` once the window is closed.
    pub fn await_request(&self) -> Option<u64> {
        let is_idle = |table: &mut PageTable| table.regions.requested_bytes().is_none() && !self.is_closed();
        let table = self.changed.wait_while(self.table(), is_idle).unwrap_or_else(PoisonError::into_inner);
        table.regions.requested_bytes().filter(|_| !self.is_closed()).map(|bytes| bytes / PAGE_BYTES)
    }

    /// Adds a temporary region of `pages`, which nothing else uses.
    pub fn add_region(&self, source: Arc<dyn PageSource>, sink: Box<dyn PageSink>, pages: u64) {
        let mut table = self.table();
        table.regions.add(pages * PAGE_BYTES, Region { source, writers: vec![Arc::new(Mutex::new(sink))] });
        table.repacked_until = 0;
        self.changed.notify_all();
    }

    /// Says that no region is to be had now. The `reason` should name a remedy.
    pub fn refuse_region(&self, reason: &str) {
        self.table().regions.refuse(reason.to_owned());
        self.changed.notify_all();
    }

    /// Ends all waiting, because the window is closed. Does nothing in a forked child, where the lock may be held.
    pub fn close(&self) {
        if rustix::process::getpid() == self.process {
            let _table = self.table();
            self.is_closed.store(true, Ordering::Relaxed);
            self.changed.notify_all();
        }
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Why the last request was refused, if it was.
    pub(super) fn refusal(&self) -> Option<String> {
        self.table().regions.refusal().map(str::to_owned)
    }

    /// Whether a batch of pages can be stored. Once there is a region, it asks for the next in time.
    pub(super) fn has_capacity(&self) -> bool {
        if self.table().regions.sectors.capacity() > 0 {
            self.ask();
        }
        self.capacity_pages() >= BATCH_PAGES
    }

    /// How many more pages can be stored.
    pub(super) fn capacity_pages(&self) -> u64 {
        let sectors = &self.table().regions.sectors;
        if sectors.is_complete() { u64::MAX } else { sectors.free_count().saturating_sub(RESERVED_PAGES) }
    }

    /// Whether the capacity lasts only for a few batches.
    pub(super) fn is_nearly_full(&self) -> bool {
        self.capacity_pages() < NEARLY_FULL_PAGES
    }

    /// Asks for another region, if one is needed and none was refused just now.
    pub(super) fn ask(&self) {
        let mut table = self.table();
        if table.regions.request().is_some() {
            self.is_late.store(false, Ordering::Relaxed);
            self.changed.notify_all();
        }
    }

    /// If there is no capacity, waits until there is, or until the request is late. Each is waited for only once.
    pub(super) fn await_capacity(&self) -> bool {
        if self.has_capacity() {
            return false;
        }
        self.ask();
        let is_awaited = |table: &mut PageTable| {
            table.regions.requested_bytes().is_some() && !self.is_closed() && !self.is_late.load(Ordering::Relaxed)
        };
        let waited = self.changed.wait_timeout_while(self.table(), REQUEST_TIMEOUT, is_awaited);
        let (table, _) = waited.unwrap_or_else(PoisonError::into_inner);
        self.is_late.store(table.regions.requested_bytes().is_some(), Ordering::Relaxed);
        drop(table);
        self.has_capacity()
    }
}
