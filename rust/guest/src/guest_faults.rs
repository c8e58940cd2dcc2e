//! A guest as the fault loop sees it: where a missing page is, and how it gets into the guest's memory.
//!
//! * What if the guest gives a page back while it arrives? It is not installed, and the next touch finds zeros.
//! * What if a page is recorded as here, and the guest misses it? The VMM has dropped it in a way that the kernel does
//!   not report. It reads as zeros then.
//! * What if the region does not return a page? The guest's processor waits for a minute. Then the page is marked as
//!   lost, which is a SIGBUS in the VMM, and never zeros.

use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use weft_page_io::FetchError;
use weft_page_io::page_source::{PageReply, RUN_PAGES_MAX};
use weft_pager::checksum;
use weft_paging::faults::{Event, Fault, Memory, Need, Read};
use weft_paging::inflight::Slot;
use weft_paging::readahead::{Advice, DenseReadahead, Prefetcher, Run, Touch};
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::PAGE_BYTES;

use crate::counts::add;
use crate::page_installation::Served;
use crate::page_states::{PageState, Table, runs};

/// Pages that are filled with zeros at a time. A guest's kernel mostly continues with the next page.
const ZEROS_AHEAD: u64 = 16;
/// Pages that are fetched together when nothing is known about the guest's access pattern: they cost little more than one.
const NEIGHBOURS: u32 = 8;
static ZEROS: [u8; ZEROS_AHEAD as usize * PAGE_BYTES] = [0; ZEROS_AHEAD as usize * PAGE_BYTES];

/// The fault loop's view of a guest.
pub(crate) struct GuestFaults {
    served: Arc<Served>,
    prefetcher: DenseReadahead,
    content: Vec<u8>,
}

impl GuestFaults {
    pub fn new(served: Arc<Served>) -> Self {
        let prefetcher = DenseReadahead::new(served.limit.load(Ordering::Relaxed));
        Self { served, prefetcher, content: vec![0; RUN_PAGES_MAX as usize * PAGE_BYTES] }
    }

    fn fill_with_zeros(&self, table: &mut Table, page: u64, count: u64) {
        table.set(page..page + count, PageState::Arriving);
        self.served.install(table, page, &ZEROS[..count as usize * PAGE_BYTES]);
        self.served.evict_if_short(table);
    }
}

impl weft_pager::Served for GuestFaults {
    fn faults(&self) -> Option<BorrowedFd<'_>> {
        Some(self.served.memory.as_fd())
    }

    fn collect(&mut self, is_readable: bool, _idle: Duration, faults: &mut Vec<Fault>) -> io::Result<()> {
        let mut table = self.served.table.lock_unpoisoned();
        if is_readable {
            self.served.read_messages(&mut table)?;
        }
        faults.append(&mut table.faults);
        Ok(())
    }
}

impl Memory for GuestFaults {
    type Reply = PageReply;
    type Error = FetchError;

    fn resolve_at_once(&mut self, fault: &Fault) -> bool {
        let (served, page) = (&self.served, fault.page);
        let mut table = served.table.lock_unpoisoned();
        match table.state(page) {
            // The evictor wakes the threads that wait for it.
            PageState::Evicting => {}
            PageState::Unwritten => {
                table.set(page..page + 1, PageState::Here);
                served.protect(&mut table, page..page + 1, false);
            }
            PageState::Here if !served.memory.is_common() => self.fill_with_zeros(&mut table, page, 1),
            // Another thread waited for the same page, or another copy has brought it.
            PageState::Here | PageState::Away
                if served.memory.is_common() && served.memory.lacks_common(page, 1) == 0 =>
            {
                served.wake(page..page + 1);
            }
            // The file that copies have in common has lost it.
            PageState::Here => {
                table.set(page..page + 1, PageState::Away);
                return false;
            }
            PageState::Zeros | PageState::Away | PageState::Arriving => return false,
        }
        true
    }

    fn is_restorable(&mut self, page: u64) -> bool {
        self.served.table.lock_unpoisoned().state(page) == PageState::Zeros
    }

    fn restore(&mut self, fault: &Fault) {
        let mut table = self.served.table.lock_unpoisoned();
        if table.state(fault.page) != PageState::Zeros {
            return self.served.wake(fault.page..fault.page + 1);
        }
        // What a copy has given back is surrounded by memory that is served otherwise.
        let most =
            if self.served.memory.is_common() { 1 } else { ZEROS_AHEAD.min(self.served.capacity(&table).max(1)) };
        let count = table.alike(fault.page, most);
        self.fill_with_zeros(&mut table, fault.page, count);
        self.served.counters.faults.record_local(elapsed_us(fault));
    }

    fn restore_ahead(&mut self, run: Run) -> Run {
        let table = self.served.table.lock_unpoisoned();
        let first = run.pages().find(|page| table.state(*page) == PageState::Away).unwrap_or(run.pages().end);
        Run { first, count: (run.pages().end - first) as u32 }
    }

    fn advise(&mut self, fault: &Fault, under_way: bool) -> Advice {
        let table = self.served.table.lock_unpoisoned();
        let limit = &|page: u64| table.pages().saturating_sub(page).min(RUN_PAGES_MAX.into()) as u32;
        let is_resident = &|mut pages: Range<u64>| pages.all(|page| table.state(page) != PageState::Away);
        let is_thrashing = &|| table.is_thrashing();
        let touch = Touch { page: fault.page, thread: fault.thread, under_way, limit, is_resident, is_thrashing };
        let advice = self.prefetcher.advise_touch(&touch);
        Advice { now: advice.now.max(NEIGHBOURS.min(limit(fault.page))), ..advice }
    }

    fn run_at(&mut self, page: u64) -> u32 {
        let (table, memory) = (self.served.table.lock_unpoisoned(), &self.served.memory);
        let count = if table.state(page) == PageState::Away { table.alike(page, RUN_PAGES_MAX.into()) } else { 0 };
        (if memory.is_common() { memory.lacks_common(page, count) } else { count }) as u32
    }

    fn take_capacity(&mut self, pages: u32, need: Need) -> bool {
        self.served.has_capacity(pages.into(), need)
    }

    fn begin(&mut self, run: Run) -> Slot {
        let mut table = self.served.table.lock_unpoisoned();
        let slot = table.begin(run);
        self.served.evict_if_short(&table);
        slot
    }

    fn is_stale(&mut self, read: &Read, page: u64) -> bool {
        self.served.table.lock_unpoisoned().in_flight.is_stale(read.slot, page)
    }

    fn install(&mut self, read: &Read, reply: PageReply, touched: Option<&Fault>) -> Result<(), FetchError> {
        let served = &self.served;
        reply.fill_zeros();
        reply.pages.copy_to(&mut self.content[..reply.pages.len()]);
        let mut table = served.table.lock_unpoisoned();
        let fresh: Vec<u64> = read.run.pages().filter(|page| !table.in_flight.is_stale(read.slot, *page)).collect();
        for pages in runs(&fresh) {
            let bytes = |page: u64| (page - read.run.first) as usize * PAGE_BYTES;
            let content = &self.content[bytes(pages.start)..bytes(pages.end)];
            for (page, content) in pages.clone().zip(content.chunks(PAGE_BYTES)) {
                table.set_sum(page, checksum(content));
            }
            if served.memory.is_common() {
                served.install_in_common(&mut table, pages.start, content);
            } else {
                served.install(&mut table, pages.start, content);
            }
        }
        // Threads may wait for pages that were given back meanwhile.
        served.wake(read.run.pages());
        add(&served.counters.pages_brought, fresh.len() as u64);
        touched.into_iter().for_each(|fault| served.counters.faults.record_remote(elapsed_us(fault)));
        Ok(())
    }

    fn end(&mut self, read: &Read) {
        self.served.table.lock_unpoisoned().end(read.slot, read.run);
    }

    fn wake(&mut self, page: u64) {
        self.served.wake(page..page + 1);
    }

    /// A guest must not continue with other content in the page's place.
    fn give_up(&mut self, page: u64, error: Option<&FetchError>) {
        let reason = error.map_or_else(|| "the request timed out".to_owned(), FetchError::to_string);
        self.served.fail(format!("a part of its memory is lost: {reason}"));
        if let Some((address, _)) = self.served.memory.address_of(page, 1) {
            // Fails if the VMM has exited.
            let _ = self.served.memory.uffd.poison(address, PAGE_BYTES);
        }
    }

    fn note(&mut self, event: Event) {
        if let Event::Depth(batches) = event {
            self.prefetcher.set_batches_ahead(batches);
        }
    }
}

fn elapsed_us(fault: &Fault) -> u64 {
    clock::since(fault.since).as_micros() as u64
}
