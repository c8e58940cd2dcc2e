//! The local memory of a window: its capacity, which pages are evicted first, and what is known of the resident ones.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use weft_page_removal::EvictionMethod;
use weft_paging::PAGE_BYTES;
use weft_paging::eviction::{EvictionPolicy, FarthestFirst};
use weft_paging::residency::{BLOCK_PAGES, Residency, blocks_of};
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory_left_for_others::{self};

use crate::compressed::tier::Tier;
use crate::error_messages::PagerError;
use crate::options::{LocalBudget, Options};
use crate::residency::budget::Budget;
use crate::residency::lender_checksums::HomeChecksums;
use crate::residency::pages_in_transit::Staging;
use crate::residency::share_of_free_memory::{Share, fitting_limit, limit_of};
use crate::residency::write_forecast::WriteForecast;
use crate::window::backend::{Backend, PageReader};

/// How often the free memory is looked at: at least once a second, and at most a hundred times.
const LOOK_MIN: Duration = Duration::from_millis(10);
const LOOK_MAX: Duration = Duration::from_secs(1);
/// How long a flush lets the evictor pass, and the time between two looks. Waking a thread takes much less.
const PASS_MAX: Duration = Duration::from_millis(20);
const PASS_PAUSE: Duration = Duration::from_micros(50);
/// How fast a program can fill memory: 4 GB/s.
const FILLED_BYTES_PER_NS: u64 = 4;

/// The capacity for pages in local memory, and which of them are evicted.
pub(crate) struct LocalMemory {
    pub budget: Budget,
    /// What the program asked for.
    wanted: Mutex<LocalBudget>,
    /// Whether pages ever had to be evicted. From then on, arriving pages get checksums, and lose them when they are sent.
    is_limited: AtomicBool,
    pub policy: Mutex<Box<dyn EvictionPolicy>>,
    /// Changed pages that were evicted since the last flush. Their home nodes take them back if the attachment ends without one.
    pub unflushed: Residency,
    /// What the home nodes have of pages that the kernel counts as written, but which the program may not have changed.
    pub home_checksums: HomeChecksums,
    /// Pages on their way home. `None` for a read-only window: its pages can be dropped at any time.
    pub staging: Option<Arc<Staging>>,
    /// The compressed pages; `None` if pages are not compressed.
    pub compressed: Option<Mutex<Tier>>,
    /// Whether pages need to be watched for writes.
    pub forecast: WriteForecast,
    reader: PageReader,
    /// Threads whose faults must not wait for capacity, because the evictor waits for them: itself, and the one that
    /// flushes.
    exempt: [AtomicU32; 2],
    /// Whether the evictor waits for a flush to let it send.
    evictor_waits: AtomicBool,
}

/// Which thread is exempt from waiting for capacity.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Exempt {
    Evictor,
    Flusher,
}

impl LocalMemory {
    /// Capacity for `limit` pages of a window of `pages`, or for all of them; the budget of the `options` decides later changes.
    /// A writable window has a `method`.
    ///
    /// # Errors
    /// The kernel's.
    pub fn new(
        pages: u64,
        limit: Option<u64>,
        options: &Options,
        method: Option<EvictionMethod>,
        backend: &Backend,
    ) -> io::Result<Self> {
        Ok(Self {
            budget: Budget::new(limit.unwrap_or(u64::MAX)),
            wanted: Mutex::new(options.local),
            compressed: options.compresses.then(|| Mutex::new(Tier::new(options.always_compresses))),
            is_limited: AtomicBool::new(limit.is_some()),
            unflushed: Residency::new(pages),
            policy: Mutex::new(Box::new(FarthestFirst::new(pages.div_ceil(BLOCK_PAGES)))),
            home_checksums: HomeChecksums::new(if method.is_some() { pages } else { 0 }),
            staging: method.map(Staging::new).transpose()?.map(Arc::new),
            forecast: WriteForecast::default(),
            reader: backend.reader()?,
            exempt: [AtomicU32::new(0), AtomicU32::new(0)],
            evictor_waits: AtomicBool::new(false),
        })
    }

    /// Reads pages of the window, which could raise a signal if they were touched.
    pub fn read(&self, address: u64, into: &mut [u8]) -> io::Result<()> {
        (self.reader)(address, into)
    }

    /// Locks the compressed tier, if there is one. No other lock may be taken while it is held.
    pub fn tier(&self) -> Option<MutexGuard<'_, Tier>> {
        self.compressed.as_ref().map(|tier| tier.lock_unpoisoned())
    }

    /// Has the budget count the memory that the tier takes now.
    pub fn charge_tier(&self) {
        if let Some(mut tier) = self.tier() {
            tier.charge(&self.budget);
        }
    }

    /// How many pages there may be; `None` if it was never limited.
    pub fn limit(&self) -> Option<u64> {
        self.is_limited.load(Ordering::Acquire).then(|| self.budget.limit())
    }

    /// Changes what the program wants.
    ///
    /// # Errors
    /// The budget is too small.
    pub fn set_wanted(&self, share: &Share, pages: u64, wanted: LocalBudget) -> Result<(), PagerError> {
        let limit = limit_of(pages * PAGE_BYTES, wanted)?;
        *self.wanted.lock_unpoisoned() = wanted;
        self.set_limit(share, pages, limit);
        Ok(())
    }

    /// Follows this machine's memory, and that of the process's cgroup: when the program or another one needs it, pages
    /// are evicted, and refault later. Returns how long the next look may wait: less than what is free now can be used up in.
    pub fn follow_machine(&self, share: &Share, pages: u64) -> Duration {
        let Some(memory) = memory_left_for_others::memory(Path::new("/")) else { return LOOK_MAX };
        let limit = fitting_limit(
            *self.wanted.lock_unpoisoned(),
            pages * PAGE_BYTES,
            self.budget.used().min(pages) * PAGE_BYTES,
            share.promised_to_others(),
            memory,
        );
        self.set_limit(share, pages, limit.map(|bytes| bytes / PAGE_BYTES));
        Duration::from_nanos(memory.spare() / 2 / FILLED_BYTES_PER_NS).clamp(LOOK_MIN, LOOK_MAX)
    }

    fn set_limit(&self, share: &Share, pages: u64, limit: Option<u64>) {
        self.is_limited.fetch_or(limit.is_some(), Ordering::AcqRel);
        self.budget.set_limit(limit.unwrap_or(u64::MAX));
        share.promise(limit.unwrap_or(pages) * PAGE_BYTES);
    }

    /// Records that pages `first..end` were installed, of which `new` were not here before.
    pub fn arrived(&self, first: u64, end: u64, new: u64) {
        let mut policy = self.policy.lock_unpoisoned();
        blocks_of(first, end).for_each(|(block, _)| policy.arrived(block));
        drop(policy);
        if let Some(mut tier) = self.tier() {
            tier.arrived(first, end, self.budget.limit());
        }
        self.budget.take_always(new);
    }

    /// Records that the program dropped pages `first..end`, of which `gone` were here.
    pub fn dropped(&self, first: u64, end: u64, gone: u64) {
        self.budget.give_back(gone);
        self.home_checksums.forget(first, end);
        if let Some(mut tier) = self.tier() {
            tier.dropped(first, end);
        }
    }

    /// Runs `lock` for the evictor, which a flush lets pass between two of its parts.
    pub fn before_flush<T>(&self, lock: impl FnOnce() -> T) -> T {
        self.evictor_waits.store(true, Ordering::Release);
        let locked = lock();
        self.evictor_waits.store(false, Ordering::Release);
        locked
    }

    /// Returns once the evictor has what a flush is about to lock, if it waits for that. A thread that unlocks something and
    /// locks it again is usually faster than one that was asleep.
    pub fn let_evictor_pass(&self) {
        let start = clock::now();
        while self.evictor_waits.load(Ordering::Acquire) && clock::since(start) < PASS_MAX {
            std::thread::sleep(PASS_PAUSE);
        }
    }

    /// Exempts this thread from waiting for capacity, until the guard is dropped.
    pub fn exempt(&self, who: Exempt) -> Exemption<'_> {
        let slot = &self.exempt[who as usize];
        slot.store(rustix::thread::gettid().as_raw_pid().cast_unsigned(), Ordering::Release);
        Exemption(slot)
    }

    /// Whether faults of this thread must not wait for capacity.
    pub fn is_exempt(&self, thread: u32) -> bool {
        thread != 0 && self.exempt.iter().any(|exempt| exempt.load(Ordering::Acquire) == thread)
    }
}

/// Ends a thread's exemption when dropped.
pub(crate) struct Exemption<'a>(&'a AtomicU32);

impl Drop for Exemption<'_> {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use weft_paging::directory::PageDirectory;
    use weft_sys::memory::Mapping;

    use super::*;
    use crate::calls::pager::Pager;
    use weft_page_io::page_source::PAGE;

    #[test]
    fn held_bytes_follow_every_change() {
        const PAGES: u64 = 100;
        let memory = Mapping::anonymous(PAGES as usize * PAGE, true).expect("mapping");
        let directory = Arc::new(PageDirectory::new(PAGES));
        let Some(pager) = weft_sys::skipped_tests::or_skip(Pager::claim(
            "guest",
            memory.span(),
            directory,
            None,
            &Options::default(),
        )) else {
            return;
        };
        let pages = |first: usize, count: usize| memory.span().part(first * PAGE, count * PAGE).expect("inside");
        let await_held = |pages: u64| {
            let start = Instant::now();
            while pager.target.share().held.load(Ordering::Relaxed) != pages * PAGE_BYTES {
                assert!(start.elapsed() < Duration::from_secs(20), "{:?}, not {pages} pages", pager.target.share());
                std::thread::yield_now();
            }
        };
        for _ in 0..2 {
            (0..80).for_each(|page| pages(page, 1).copy_from(&[1]));
            await_held(80);
            pager.write(70 * PAGE_BYTES, &[2; 20 * PAGE], Instant::now() + Duration::from_secs(20)).expect("write");
            await_held(90);
            pager.discard(10 * PAGE_BYTES, 90 * PAGE_BYTES).expect("discard");
            await_held(10);
        }
    }
}
