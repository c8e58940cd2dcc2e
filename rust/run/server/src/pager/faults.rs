//! Resolves faults, oldest first.

use std::ops::Range;
use std::time::{Duration, Instant};

use weft_paging::PAGE_BYTES;
use weft_run_policy::{Pages, Plan, SpaceId};
use weft_sys::clock;
use weft_sys::memory::{PAGE_BYTES as PAGE, Span};
use weft_sys::uffd::{Halt, Why};

use super::Pager;
use super::installing::{Install, Origin};
use crate::procfs::Procfs;
use crate::storage::reads::Purpose;
use crate::supervisor::Counts;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Fault {
    space: SpaceId,
    page: u64,
    thread: u32,
    since: Instant,
    /// Whether it has had to wait for a lender.
    is_remote: bool,
}

/// The threads that wait for a page, and how long others have.
#[derive(Default)]
pub struct Faults {
    waiting: Vec<Fault>,
    stalled_since: Option<Instant>,
    stalled: Duration,
    pub counts: Counts,
}

impl Faults {
    /// A thread that a signal has interrupted no longer waits for its earlier fault.
    pub fn add(&mut self, space: SpaceId, page: u64, thread: u32) {
        self.waiting.retain(|fault| (fault.space, fault.thread) != (space, thread));
        self.waiting.push(Fault { space, page, thread, since: clock::now(), is_remote: false });
        self.counts.faults += 1;
        self.stalled_since.get_or_insert_with(clock::now);
    }

    pub fn forget(&mut self, space: SpaceId) {
        self.resolve(space, &(0..u64::MAX));
    }

    /// The threads that waited in this range were woken. Returns whether there were any.
    pub fn resolve(&mut self, space: SpaceId, pages: &Range<u64>) -> bool {
        let count = self.waiting.len();
        for fault in self.waiting.extract_if(.., |fault| fault.space == space && pages.contains(&fault.page)) {
            if fault.is_remote {
                self.counts.remote_faults += 1;
                self.counts.remote_fault_us += clock::since(fault.since).as_micros() as u64;
            }
        }
        self.stalled += self.stalled_since.take_if(|_| self.waiting.is_empty()).map_or(Duration::ZERO, clock::since);
        self.waiting.len() < count
    }

    /// Those of these pages for which a thread waits.
    pub fn awaited(&self, space: SpaceId, pages: Pages) -> Pages {
        let faults = self.waiting.iter().filter(|fault| fault.space == space && pages.has(fault.page));
        pages.with(faults.fold(0, |bits, fault| bits | Pages::one(fault.page).bits))
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// For how long at least one thread has waited.
    pub fn stalled(&self) -> Duration {
        self.stalled + self.current_stall()
    }

    /// The part of that which has not ended.
    pub fn current_stall(&self) -> Duration {
        self.stalled_since.map_or(Duration::ZERO, clock::since)
    }
}

impl Pager {
    pub(super) fn serve_faults(&mut self) {
        self.install_in_shards(Self::large_fills);
        let mut has_capacity = true;
        for fault in self.faults.waiting.clone() {
            let process = &self.processes[&fault.space];
            let may_overdraw =
                process.overdraft > 0 || process.evictor.as_ref().is_some_and(|it| it.thread == fault.thread);
            let is_requested = fault.is_remote && self.is_loading(fault.space, Pages::one(fault.page));
            let is_due =
                (has_capacity || may_overdraw) && !is_requested && process.accepts(Pages::one(fault.page).block);
            if fault.page * PAGE_BYTES == process.control_area.doorbell() {
                self.identify(fault.space, fault.page);
            } else if is_due && self.faults.waiting.contains(&fault) && !self.map_zero_pages(fault.space, fault.page) {
                match self.job.plan(fault.space, fault.page, may_overdraw) {
                    Some(plan) => self.serve(fault, plan),
                    None => has_capacity = false,
                }
            }
        }
    }

    /// The new memory for waiting scans, as far as older faults leave capacity.
    fn large_fills(&self) -> Vec<Install> {
        let (mut fills, mut capacity) = (Vec::<Install>::new(), self.job.capacity());
        for &Fault { space, page, .. } in &self.faults.waiting {
            let Some(plan) = self.job.plan(space, page, false).filter(|plan| plan.count() <= capacity) else { break };
            capacity -= plan.count();
            if let Plan::Zero(pages) = &plan
                && !plan.is_small()
                && !self.job.space(space).read_only.contains(&page)
                && self.processes[&space].accepts(Pages::one(page).block)
                && !fills.iter().any(|it| it.space == space && it.first < pages.end && pages.start < it.pages().end)
            {
                fills.push(self.zeros(space, pages));
            }
        }
        fills
    }

    fn zeros(&self, space: SpaceId, pages: &Range<u64>) -> Install {
        Install { space, first: pages.start, content: self.zeros.span(), origin: Origin::Zeros }.part(pages.clone())
    }

    fn serve(&mut self, fault: Fault, plan: Plan) {
        let (Fault { space: id, page, .. }, one) = (fault, Pages::one(fault.page));
        self.process(id).overdraft = self.processes[&id].overdraft.saturating_sub(1);
        self.waiting.served(fault.thread, &plan);
        self.job.served(id, page, &plan);
        if self.job.space(id).is_thrashing() {
            self.storage.policy.note_thrashing(fault.since);
        }
        let is_small = plan.is_small();
        match plan {
            Plan::Zero(pages) => self.fill(id, page, pages),
            Plan::Fetch(wanted) => {
                let slot = self.job.space(id).block(one.block).slot(one.bits.trailing_zeros() as usize);
                if let Some(slot) = slot.filter(|_| is_small) {
                    self.storage.note_fault(slot, &self.job.slots);
                }
                for pages in wanted {
                    let purpose = if pages.has(page) { Purpose::Demand } else { Purpose::Readahead };
                    if purpose == Purpose::Readahead && self.job.capacity() < pages.count()
                        || !self.load(id, pages, purpose)
                    {
                        break;
                    }
                }
                let is_remote = self.is_loading(id, one);
                if is_remote && is_small && !fault.is_remote {
                    self.gather(id, one.block);
                }
                match self.faults.waiting.iter_mut().find(|each| **each == fault) {
                    Some(fault) => fault.is_remote |= is_remote,
                    None => self.faults.counts.compressed_faults += 1,
                }
            }
        }
    }

    fn is_loading(&self, id: SpaceId, pages: Pages) -> bool {
        self.job.space(id).loading(pages.block) & pages.bits != 0
    }

    /// Tells a process which address space it has. Only the kernel knows which fork event was that of its fork.
    fn identify(&mut self, id: SpaceId, page: u64) {
        let mut content = [0; PAGE];
        content[..8].copy_from_slice(&id.0.to_ne_bytes());
        let _ = self.processes[&id].uffd.copy(page * PAGE_BYTES, Span::of_const(&content), false);
        self.wake(id, page..page + 1);
    }

    /// Installs zeros with one call, which the kernel refuses if it crosses into a mapping with other permissions.
    fn fill(&mut self, id: SpaceId, page: u64, mut pages: Range<u64>) {
        loop {
            match self.install(self.zeros(id, &pages)) {
                Ok(()) => return self.discover_mapping(id, page),
                Err(Halt { why: Why::Changing, .. }) => return,
                Err(Halt { why: Why::Unregistered, .. }) if pages.end - pages.start > 1 => {
                    pages = page - (page - pages.start) / 2..page + (pages.end - page).div_ceil(2);
                }
                Err(Halt { done, .. }) if pages.start + ((done / PAGE) as u64) < page => pages = page..page + 1,
                Err(_) => return self.wake(id, page..page + 1),
            }
        }
    }

    /// A stack grows without an event, and so does a mapping that a raw `mremap` extends.
    fn discover_mapping(&mut self, id: SpaceId, page: u64) {
        if !self.job.space(id).registered.contains(&page) {
            let mappings = self.processes[&id].procfs.as_ref().and_then(Procfs::anonymous_mappings);
            let mapping = mappings.into_iter().flatten().find(|mapping| mapping.contains(&page));
            self.job.space_mut(id).registered.insert(mapping.unwrap_or(page..page + 1));
        }
    }
}
