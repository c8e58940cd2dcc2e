//! The evictor: a thread that sends pages home before the budget of local memory is used up.
//!
//! The awkward questions:
//! * What if a thread writes to a page while it is being evicted? The page is removed from the window in one step (see
//!   [`crate::residency::removal`]). A write before that step is sent home with the page; a write after it
//!   faults.
//! * What if the page is touched again before its home node has it? The fault thread copies it back from staging.
//! * What if an answer with the old content is under way meanwhile? It is not installed (see
//!   [`weft_paging::inflight`]).
//! * How is a page known to be unchanged, so that it need not be sent? By its content. Most pages have a checksum since
//!   they arrived ([`crate::residency::lender_checksums`]). For the others, one is taken while the kernel counts them as
//!   unwritten. That alone does not prove it, because moving a page drops its mark, so a write between the check and
//!   the move would be missed.
//! * What if that page is due to be evicted again at once? Not before its write has ended: a page is in staging once.
//! * What if a flush sends the same page? Both send under one lock, so a page's writes reach its home in order.
//! * Where do changed pages of a private window go? See [`crate::private_pages`].
//! * What if a home node refuses its pages? They go back into the window, and the program may exceed its budget until
//!   some can be evicted, up to what the machine can spare ([`crate::eviction::overflow`]). With an
//!   [outage timeout](crate::Options::outage_timeout), it first waits for a home node that is only unreachable.
//! * What if the program drops a page that is being evicted? Its next touch fetches whatever its home node has.
//! * Which pages are compressed instead of sent? See [`crate::compressed`].

use std::cell::{Cell, RefCell};
use std::io;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use weft_page_io::spawn;
use weft_page_removal::span_at;
use weft_page_store::BlockCompressor;
use weft_paging::PAGE_BYTES;
use weft_paging::mapped_addresses::Window;
use weft_paging::page_bits::{bits_between, bridged, runs_of};
use weft_paging::residency::BLOCK_PAGES;
use weft_sys::lock::MutexExt;
use weft_sys::{clock, cpu};

use crate::error_messages::PagerError;
use crate::eviction::entering::{Compression, compress_in_window, enter_tier};
use crate::eviction::overflow::{Overflow, allowed_pages};
use crate::eviction::pace::{AIM, Pace};
use crate::eviction::workers::Workers;
use crate::eviction::write_job::Write;
use crate::options::RegionMode;
use crate::private_pages::sink::Sink;
use crate::refusals::Refusals;
use crate::residency::pages_in_transit::STAGED_BLOCKS;
use crate::window::local_memory::{Exempt, LocalMemory};
use crate::window::window_state::WindowState;
use crate::window::write_back::Outgoing;

/// The sink of a window, shared by flushes and the evictor; `None` if changed pages cannot be evicted.
pub(crate) type SharedSink = Arc<Mutex<Option<Sink>>>;

/// Names the next block to evict, with the pages that may be evicted.
pub(crate) type Victims<'a> = &'a mut dyn FnMut() -> Option<(u32, u64)>;

/// How long it waits before it tries again when no page could be evicted.
const RETRY: Duration = Duration::from_millis(50);
/// How long rounds may evict nothing before the budget is lifted. A round looks at few blocks, and the next ones may be
/// evictable.
const STUCK_AFTER: Duration = Duration::from_millis(20);
/// Most batches in a round, after which a flush gets its turn.
pub(super) const BATCHES_MAX: u64 = 8;
/// Most threads that compress beside the evictor. With more, taking pages out of the window is the limit.
const COMPRESSORS_MAX: usize = 3;

pub(crate) struct Evictor {
    pub(super) target: Arc<WindowState>,
    pub(super) sink: SharedSink,
    pub(super) refusals: Refusals,
    pub(super) pace: Cell<Pace>,
    /// Whether pages may enter the compressed tier.
    uses_tier: bool,
    pub(super) writer: Workers<Write>,
    pub(super) compressors: Workers<Compression>,
    /// Buffers that are used again, so that eviction causes no page faults.
    pub(super) spare_compressors: RefCell<Vec<BlockCompressor>>,
    pub(super) outgoing: RefCell<Outgoing>,
    /// When a home node last refused pages of the tier.
    pub(super) refused_at: Cell<Option<Instant>>,
}

impl Evictor {
    /// An evictor for a window with local memory. It sends pages home without compressing them.
    pub fn new(target: Arc<WindowState>, sink: SharedSink) -> Self {
        let pace = Pace::new(STAGED_BLOCKS as u64 * BLOCK_PAGES * PAGE_BYTES);
        Self {
            target,
            sink,
            refusals: Refusals::default(),
            pace: Cell::new(pace),
            uses_tier: false,
            writer: Workers::new(),
            compressors: Workers::new(),
            spare_compressors: RefCell::default(),
            outgoing: RefCell::default(),
            refused_at: Cell::new(None),
        }
    }

    /// Starts the threads that evict until the target is stopped.
    ///
    /// # Errors
    /// The kernel's.
    pub fn start(mut self, threads: &mut Vec<JoinHandle<()>>) -> Result<(), PagerError> {
        self.uses_tier = self.target.tier().is_some();
        // A window that fits at first evicts only when the machine runs short of memory, and one thread does for that.
        if self.target.limit().is_some() && self.target.mode() != RegionMode::Read {
            threads.push(self.writer.add_thread("weft-writer")?);
            for _ in (1..cpu::allowed_count()).take(COMPRESSORS_MAX).filter(|_| self.uses_tier) {
                threads.push(self.compressors.add_thread("weft-compress")?);
            }
        }
        threads.push(spawn("weft-evictor", move || self.serve()).map_err(PagerError::no_thread)?);
        Ok(())
    }

    fn serve(self) {
        let target = Arc::clone(&self.target);
        let local = target.local().expect("an evictor needs a budget");
        let _exempt = local.exempt(Exempt::Evictor);
        let mut next_look = clock::now();
        let (mut has_failed, mut overflow, mut fruitless_since) = (false, Overflow::default(), None);
        while !target.stopped() {
            let mut until_look = next_look.saturating_duration_since(clock::now());
            if until_look.is_zero() {
                until_look = local.follow_machine(target.share(), target.pages());
                next_look = clock::now() + until_look;
            }
            local.charge_tier();
            let excess = local.budget.excess();
            if excess == 0 {
                fruitless_since = None;
                local.budget.await_shortage(until_look, || target.stopped());
                continue;
            }
            let has_repacked = self.repack(local);
            let sendable = local.staging.as_ref().map_or(u64::MAX, |_| self.pace.get().bytes() / PAGE_BYTES);
            let (began, mut has_released) = (clock::now(), false);
            for _ in (0..BATCHES_MAX).take_while(|_| clock::since(began) < AIM && self.shrink_tier(local, sendable) > 0)
            {
                has_released = true;
            }
            let wanted = local.budget.excess();
            let (tried, had_capacity) = (self.pages_tried(local), self.has_capacity());
            let evicted = self.evict(&mut || Some((local.policy.lock_unpoisoned().next()?, u64::MAX)), wanted);
            if let (Err(error), false) = (&evicted, has_failed) {
                has_failed = true;
                target
                    .lost()
                    .announcer()
                    .warn(&format!("pages cannot be evicted ({error}); more will stay in local memory"));
            }
            let evicted_pages = evicted.unwrap_or(0);
            let has_progressed = wanted == 0 || has_released || has_repacked || self.pages_tried(local) > tried;
            if has_progressed
                || evicted_pages == 0 && local.tier().is_some_and(|mut tier| tier.forget_use())
                || evicted_pages < wanted && (self.await_capacity() || !had_capacity && self.has_capacity())
                || evicted_pages > 0
            {
                local.budget.enforce();
                fruitless_since = None;
                continue;
            }
            let fruitless = clock::since(*fruitless_since.get_or_insert(began));
            if fruitless <= STUCK_AFTER {
                std::thread::yield_now();
                continue;
            }
            if !target.waits_out_outage() {
                let refusal = || self.sink.lock_unpoisoned().as_ref().and_then(|sink| sink.refusal());
                // Better than faults that fail.
                let unreported = overflow.report(&target, local, refusal);
                local.budget.exceed(allowed_pages().min(unreported));
            }
            local.budget.pause(RETRY, || target.stopped());
        }
    }

    /// Whether the lenders have capacity for modified pages.
    fn has_capacity(&self) -> bool {
        let local = self.target.local().expect("only windows with local memory evict");
        local.before_flush(|| self.sink.lock_unpoisoned()).as_ref().is_some_and(|sink| sink.takes_pages())
    }

    /// Evicts about `pages_wanted` pages of the blocks that `next` names, each with the pages that may be evicted. Returns how
    /// many were evicted.
    ///
    /// # Errors
    /// The kernel's; nothing can be evicted any more.
    pub fn evict(&self, next: Victims<'_>, pages_wanted: u64) -> io::Result<u64> {
        let local = self.target.local().expect("only windows with local memory evict");
        match &local.staging {
            Some(staging) => self.send_some(local, staging, next, pages_wanted),
            None => Ok(self.drop_some(local, next, pages_wanted)),
        }
    }

    /// A number that grows when pages enter the tier, or turn out not to compress. The next round gets further then.
    fn pages_tried(&self, local: &LocalMemory) -> u64 {
        self.target.counters().pages_compressed.get() + local.tier().map_or(0, |mut tier| tier.incompressible().count())
    }

    /// Whether more pages can enter the tier after the `pending` ones.
    pub(super) fn tier_has_capacity(&self, local: &LocalMemory, pending: u64) -> bool {
        self.uses_tier && local.tier().is_some_and(|tier| tier.has_capacity(pending, local.budget.limit()))
    }

    /// Whether compressing `pages` of a block costs less than leaving them to their lenders.
    pub(super) fn tier_admits(&self, local: &LocalMemory, block: u32, pages: u64, changed: u64) -> bool {
        let packs = self.target.mode() == RegionMode::Private && changed != 0;
        local.tier().is_some_and(|mut tier| tier.admits(block, pages, changed, packs, local.budget.limit()))
    }

    /// Tells the tier of pages that had to make room, and may have passed it by. Faults on them show that it is too large.
    pub(super) fn note_passed(&self, local: &LocalMemory, block: u32, pages: u64) {
        if let Some(mut tier) = local.tier().filter(|_| pages != 0 && self.uses_tier) {
            tier.note_passed(block, pages);
        }
    }

    /// If changed pages had to stay for want of capacity, waits for it a moment. Returns whether they may be evicted now.
    pub fn await_capacity(&self) -> bool {
        self.sink.lock_unpoisoned().as_ref().is_some_and(|sink| sink.await_capacity())
    }

    /// Drops pages of a read-only window; returns how many. Their home nodes have the same content for ever.
    fn drop_some(&self, local: &LocalMemory, next: Victims<'_>, pages_wanted: u64) -> u64 {
        let mut dropped = 0;
        let mut later = Vec::new();
        while dropped < pages_wanted {
            let Some((block, allowed)) = next() else { break };
            let first = u64::from(block) * BLOCK_PAGES;
            let (here, in_use) = (self.target.share().bits(block) & allowed, self.in_use(local, block));
            if here & in_use != 0 {
                later.push(block);
            }
            let pages = here & !in_use;
            if pages == 0 {
                continue;
            }
            let events = self.target.counters().events.get();
            let enters = self.tier_has_capacity(local, 0) && self.tier_admits(local, block, pages, 0);
            let compressed = enters.then(|| {
                let mut compressor = self.spare_compressors.borrow_mut().pop().unwrap_or_default();
                let took = compress_in_window(&self.target, local, (block, pages), &mut compressor);
                (compressor, took)
            });
            let window = self.target.settled(|| self.target.addresses());
            // Each system call interrupts all CPUs that run the program, so one call also covers the missing pages in between.
            // It would remove the marks of lost pages.
            let missing = if self.target.lost().is_empty() { allowed & !self.target.share().bits(block) } else { 0 };
            for (index, count) in runs_of(bridged(pages, missing)) {
                for (address, page, count) in mapped(&window, first + u64::from(index), count) {
                    // Recorded first: a page that arrives in between counts as here although it is gone, until its block
                    // is evicted again. The other way round, a page would stay for ever.
                    let bits = pages & bits_between(page - first, page - first + u64::from(count));
                    let gone = self.target.share().remove(block, bits);
                    if self.target.backend().discard(span_at(address, u64::from(count) * PAGE_BYTES)).is_err() {
                        // The program has locked them.
                        self.target.share().add(block, bits);
                        later.push(block);
                        continue;
                    }
                    dropped += gone;
                    local.budget.give_back(gone);
                }
            }
            // If the program has moved the window meanwhile, other memory may have been read.
            if let Some((compressor, took)) =
                compressed.as_ref().filter(|_| self.target.counters().events.get() == events)
            {
                enter_tier(&self.target, (block, pages), compressor, 0, *took);
                local.charge_tier();
            }
            self.spare_compressors.borrow_mut().extend(compressed.map(|(compressor, _)| compressor));
            self.note_passed(local, block, pages);
        }
        later.into_iter().for_each(|block| local.policy.lock_unpoisoned().stayed(block));
        self.target.counters().pages_evicted.add(dropped);
        dropped
    }

    /// The pages of a block that stay because they are in use. A caller that names its pages gets all of them.
    pub(super) fn in_use(&self, local: &LocalMemory, block: u32) -> u64 {
        let tier = local.tier().filter(|_| self.uses_tier);
        tier.map_or(0, |mut tier| tier.in_use(block, local.budget.limit()))
    }
}

/// Where `count` pages from `page` on are mapped: address, first page and number of pages of each contiguous part.
pub(super) fn mapped(window: &Window, page: u64, count: u32) -> impl Iterator<Item = (u64, u64, u32)> + '_ {
    let mut next = page;
    let end = page + u64::from(count);
    std::iter::from_fn(move || {
        while next < end {
            let page = next;
            let Some((address, contiguous)) = window.address_of(page * PAGE_BYTES) else {
                next += 1;
                continue;
            };
            let count = (contiguous / PAGE_BYTES).min(end - page);
            next += count;
            return Some((address, page, count as u32));
        }
        None
    })
}
