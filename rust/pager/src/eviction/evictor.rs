//! The evictor: a thread that sends pages home before the budget of local memory is used up.
//!
//! The awkward questions:
//! * What if a thread writes to a page while it leaves? The page leaves the window in one step (see
//!   [`crate::residency::pages_in_transit`]). A write before that step is sent home with the page; a write after it
//!   faults.
//! * What if the page is touched again before its home node has it? The fault thread copies it back from staging.
//! * What if an answer with the old content is under way meanwhile? It is not installed (see
//!   [`weft_paging::inflight`]).
//! * How is a page known to be unchanged, so that it need not be sent? By its content. Most pages have a checksum since
//!   they arrived ([`crate::residency::lender_checksums`]). For the others, one is taken while the kernel counts them as
//!   unwritten. That alone does not prove it, because moving a page drops its mark, so a write between the check and
//!   the move would be missed.
//! * What if that page is due to leave again at once? Not in the same round: a page is in staging once.
//! * What if a flush sends the same page? Both send under one lock, so a page's writes reach its home in order.
//! * Where do changed pages of a private window go? See [`crate::private_pages::space_on_lenders`].
//! * What if a home node refuses its pages? They go back into the window, and the program may exceed its budget until
//!   some can leave, up to what the machine can spare ([`crate::eviction::overflow`]).
//! * What if the program drops a page that is leaving? Its next touch fetches whatever its home node has.
//! * Which pages are compressed instead of sent? See [`crate::compressed`].
//! * What if a forked child shares the page? It leaves in a later round, once this process has a copy of its own.

use std::cell::{Cell, LazyCell, RefCell};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_paging::PAGE_BYTES;
use weft_paging::mapped_addresses::Window;
use weft_paging::residency::{BLOCK_PAGES, blocks_of};
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_sys::pins;
use weft_sys::uffd::{Halt, Why};

use crate::FetchError;
use crate::eviction::entering::{Entering, Staged};
use crate::eviction::overflow::Overflow;
use crate::eviction::pace::Pace;
use crate::lost_pages::warn;
use crate::options::RegionMode;
use crate::page_bits::{bits_between, bits_of, bridged, runs_of};
use crate::page_operations::span_at;
use crate::page_source::PAGE;
use crate::page_source::PageSink;
use crate::refusing_lenders::Refusals;
use crate::residency::pages_in_transit::{STAGED_BLOCKS, Staging};
use crate::window::local_memory::{Exempt, LocalMemory};
use crate::window::window_state::{WindowState, pages_of};

/// The sink of a window, shared by flushes and the evictor; `None` if changed pages cannot leave.
pub(crate) type SharedSink = Arc<Mutex<Option<Box<dyn PageSink>>>>;

/// Names the next block to evict, with the pages that may leave.
pub(crate) type Victims<'a> = &'a mut dyn FnMut() -> Option<(u32, u64)>;

/// How long it waits before it tries again when no page could leave.
const RETRY: Duration = Duration::from_millis(50);
/// Blocks looked at in one round, so that blocks that cannot leave do not keep the sink from a flush.
const BLOCKS_MAX: usize = 4 * STAGED_BLOCKS;

/// Pages of a block that may leave.
struct Victim {
    block: u32,
    pages: u64,
    /// Those whose checksum was known when they arrived.
    known: u64,
    /// Others that may be unchanged, with their checksums.
    unwritten: u64,
    sums: [u64; BLOCK_PAGES as usize],
}

/// The blocks that leave together.
#[derive(Default)]
struct Round {
    /// Whether home nodes take changed pages now.
    sends: bool,
    /// Whether changed pages may enter the compressed tier.
    compresses_changes: bool,
    /// Whether home nodes may take them later, so that blocks with pages that stayed are tried again.
    retries: bool,
    leaving: Vec<Staged>,
    /// Blocks with pages that stayed, to be tried again.
    later: Vec<u32>,
    /// How many pages left the window.
    pages: u64,
    /// Those of them whose room was given back already.
    freed: u64,
}

pub(crate) struct Evictor {
    pub(super) target: Arc<WindowState>,
    pub(super) sink: SharedSink,
    refusals: Refusals,
    pace: Cell<Pace>,
    /// `None` if pages pass the compressed tier by.
    entering: Option<RefCell<Entering>>,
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
            entering: None,
            refused_at: Cell::new(None),
        }
    }

    /// Evicts until the target is stopped.
    pub fn serve(mut self) {
        let target = Arc::clone(&self.target);
        self.entering = target.tier().map(|_| RefCell::default());
        let local = target.local().expect("an evictor needs a budget");
        let _exempt = local.exempt(Exempt::Evictor);
        let mut next_look = clock::now();
        let (mut has_failed, mut overflow) = (false, Overflow::default());
        while !target.stopped() {
            let mut until_look = next_look.saturating_duration_since(clock::now());
            if until_look.is_zero() {
                until_look = local.follow_machine(target.share(), target.pages());
                next_look = clock::now() + until_look;
            }
            local.charge_tier();
            let excess = local.budget.excess();
            if excess == 0 {
                overflow.end();
                local.budget.await_shortage(until_look, || target.stopped());
                continue;
            }
            let sendable = local.staging.as_ref().map_or(u64::MAX, |_| self.pace.get().bytes() / PAGE_BYTES);
            let released = self.shrink_tier(local, sendable);
            let wanted = local.budget.excess().min(sendable);
            let tried = self.pages_tried(local);
            let evicted = self.evict(&mut || Some((local.policy.lock_unpoisoned().next()?, u64::MAX)), wanted);
            if let (Err(error), false) = (&evicted, has_failed) {
                has_failed = true;
                warn(target.lost().region(), &format!("pages cannot leave ({error}); more will stay in local memory"));
            }
            match evicted {
                _ if wanted == 0 || released > 0 || self.pages_tried(local) > tried => local.budget.enforce(),
                Ok(0) if local.tier().is_some_and(|mut tier| tier.forget_use()) => {}
                Ok(left) if left < wanted && self.await_room() => {}
                Ok(0) | Err(_) => {
                    // Better than faults that fail.
                    local.budget.exceed(overflow.allowed_pages(&target));
                    local.budget.pause(RETRY, || target.stopped());
                }
                Ok(_) => local.budget.enforce(),
            }
        }
    }

    /// Evicts about `pages_wanted` pages of the blocks that `next` names, each with the pages that may leave. Returns how
    /// many left.
    ///
    /// # Errors
    /// The kernel's; nothing can leave any more.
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

    /// What compresses the pages of the next block, if the tier takes them. If home nodes do too, it takes them only where that
    /// pays. Those of a private window always get them compressed, and so hold more.
    fn entering(&self, local: &LocalMemory, homes_take_them: bool) -> Option<&RefCell<Entering>> {
        let (limit, may_pass) = (local.budget.limit(), homes_take_them && self.target.mode() != RegionMode::Private);
        self.entering.as_ref().filter(|_| {
            local.tier().is_some_and(|mut tier| tier.has_room(limit) && (!may_pass || tier.admits_next(limit)))
        })
    }

    /// Tells the tier of pages that had to make room, and may have passed it by. Faults on them show that it is too large.
    fn note_passed(&self, local: &LocalMemory, block: u32, pages: u64) {
        if let Some(mut tier) = local.tier().filter(|_| pages != 0 && self.entering.is_some()) {
            tier.note_passed(block, pages);
        }
    }

    /// If changed pages had to stay for want of room, waits for it a moment. Returns whether they may leave now.
    pub fn await_room(&self) -> bool {
        self.sink.lock_unpoisoned().as_ref().is_some_and(|sink| sink.await_room())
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
            let mut entering = self.entering(local, true).map(RefCell::borrow_mut);
            if let Some(entering) = &mut entering {
                entering.read_from_window(&self.target, local, block, pages);
            }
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
                    if span_at(address, u64::from(count) * PAGE_BYTES).discard().is_err() {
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
            if let Some(entering) = entering.filter(|_| self.target.counters().events.get() == events) {
                entering.insert(&self.target, local, block, pages, 0);
                local.charge_tier();
            }
            self.note_passed(local, block, pages);
        }
        later.into_iter().for_each(|block| local.policy.lock_unpoisoned().stayed(block));
        self.target.counters().pages_evicted.add(dropped);
        dropped
    }

    /// Sends pages of a writable window home, and returns how many left.
    fn send_some(
        &self,
        local: &LocalMemory,
        staging: &Staging,
        next: Victims<'_>,
        pages_wanted: u64,
    ) -> io::Result<u64> {
        let shared = Arc::clone(&self.sink);
        let mut sink = local.before_flush(|| shared.lock_unpoisoned());
        let mut round = Round {
            sends: sink.as_ref().is_some_and(|sink| sink.takes_pages()),
            compresses_changes: sink.is_some() && local.tier().is_some_and(|tier| tier.takes_changes()),
            retries: sink.is_some(),
            ..Round::default()
        };
        if let Some(mut tier) = local.tier() {
            tier.incompressible().expire(round.sends, clock::now());
        }
        let has_changes = local.tier().is_some_and(|mut tier| tier.changed_pages() + tier.incompressible().count() > 0);
        if let Some(sink) = sink.as_ref().filter(|_| !round.sends && has_changes) {
            sink.ask_for_room();
        }
        // What left the window before an error still has to arrive.
        let result = self.take_some(local, staging, next, pages_wanted, &mut round);
        let Round { leaving, mut later, pages, freed, sends, .. } = round;
        let refused = self.send(local, staging, &leaving, sink.as_mut().filter(|_| sends));
        for (index, pages) in &refused {
            self.put_back(staging, &leaving[*index], *pages);
            later.push(leaving[*index].block);
        }
        // No thread copies from staging once the pages count as arrived.
        self.target.in_flight().all_left();
        let receives = self.target.reuses_pages();
        for (index, each) in leaving.iter().enumerate() {
            let all_left = refused.iter().all(|(refused, _)| *refused != index);
            staging.left(each.place, receives && each.pages == u64::MAX && all_left)?;
        }
        later.into_iter().for_each(|block| local.policy.lock_unpoisoned().stayed(block));
        local.budget.give_back(pages - freed);
        let left = pages - refused.iter().map(|(_, pages)| u64::from(pages.count_ones())).sum::<u64>();
        self.target.counters().pages_evicted.add(left);
        result.map(|()| left)
    }

    /// Takes blocks out of the window until about `pages_wanted` pages have left it.
    fn take_some(
        &self,
        local: &LocalMemory,
        staging: &Staging,
        next: Victims<'_>,
        pages_wanted: u64,
        round: &mut Round,
    ) -> io::Result<()> {
        // Whether writes are tracked. Those through a pin are not. A page that is pinned later counts as written.
        let tracked = LazyCell::new(|| !pins::any());
        let mut blocks = 0;
        while blocks < BLOCKS_MAX && round.leaving.len() < STAGED_BLOCKS && round.pages < pages_wanted {
            let Some((block, allowed)) = next() else { break };
            if round.leaving.iter().any(|each| each.block == block) {
                // A page that was touched again would leave with newer content than it left with before.
                round.later.push(block);
                continue;
            }
            let incompressible = local.tier().map_or(0, |mut tier| tier.incompressible().bits(block));
            let staying = incompressible | if round.retries { self.in_use(local, block) } else { 0 };
            let here = self.target.share().bits(block) & allowed & !staying;
            if here == 0 && self.target.share().bits(block) & staying != 0 {
                round.later.push(block);
                continue;
            }
            blocks += 1;
            if here != 0 {
                let mut victim = Victim { block, pages: here, known: 0, unwritten: 0, sums: [0; BLOCK_PAGES as usize] };
                self.compare(local, &mut victim, &tracked)?;
                let entering = self.entering(local, round.sends);
                let takes_changes = round.sends || round.compresses_changes && entering.is_some();
                let mut left = self.take_out(local, staging, victim, takes_changes)?;
                let stayed = self.target.share().bits(block) & here;
                if stayed != 0 && self.target.children().began() {
                    self.unshare(block, stayed);
                }
                if round.retries && self.target.share().bits(block) != 0 {
                    // Some pages are pinned for now, have just arrived, or wait for room.
                    round.later.push(block);
                }
                round.pages += u64::from(left.pages.count_ones());
                let kept = entering
                    .map_or(0, |entering| self.compress(local, staging, &mut entering.borrow_mut(), &mut left, round));
                self.note_passed(local, block, left.pages & !kept);
                if kept == left.pages {
                    // Nothing is left to send, so faults need not wait for the end of the round.
                    staging.left(left.place, false)?;
                    round.freed += u64::from(kept.count_ones());
                    local.budget.give_back(kept.count_ones().into());
                } else {
                    round.leaving.push(left);
                }
            }
        }
        Ok(())
    }

    /// The pages of a block that stay because they are in use. A caller that names its pages gets all of them.
    fn in_use(&self, local: &LocalMemory, block: u32) -> u64 {
        let tier = local.tier().filter(|_| self.entering.is_some());
        tier.map_or(0, |mut tier| tier.in_use(block, local.budget.limit()))
    }

    /// Puts pages that have left the window into the tier. Returns those that need not be sent any more.
    fn compress(
        &self,
        local: &LocalMemory,
        staging: &Staging,
        entering: &mut Entering,
        left: &mut Staged,
        round: &Round,
    ) -> u64 {
        let pages = if round.compresses_changes { left.pages } else { left.pages & !left.changed };
        let kept = entering.take_staged(&self.target, staging, Staged { pages, ..*left }, !round.sends);
        left.changed &= !kept;
        if let Some(mut tier) = local.tier().filter(|_| !round.sends) {
            tier.incompressible().add(left.block, left.changed, clock::now());
        }
        local.charge_tier();
        kept
    }

    /// Gives this process its own copies of pages, so that they can leave next time: the kernel does not move those that it
    /// shares, or has shared, with a child. No lock is held, because a page that was dropped just now faults.
    fn unshare(&self, block: u32, pages: u64) {
        let first = u64::from(block) * BLOCK_PAGES;
        let window = self.target.addresses();
        let runs = runs_of(pages).flat_map(|(index, count)| mapped(&window, first + u64::from(index), count));
        let spans: Vec<_> = runs.map(|(address, _, count)| span_at(address, u64::from(count) * PAGE_BYTES)).collect();
        drop(window);
        // If it fails, the pages stay.
        spans.into_iter().for_each(|span| drop(span.unshare()));
    }

    /// Moves the pages of a block out of the window. Unless it `sends` changed pages, only unchanged ones leave.
    fn take_out(&self, local: &LocalMemory, staging: &Staging, mut victim: Victim, sends: bool) -> io::Result<Staged> {
        let (block, place) = (victim.block, staging.place()?);
        let first = u64::from(block) * BLOCK_PAGES;
        let (moved, unwritten) = {
            // No page may be installed between these steps, so the window is locked against it.
            let window = self.target.settled(|| self.target.addresses_mut());
            let mut in_flight = self.target.in_flight();
            let unwritten = victim.unwritten & !self.written(&window, first, victim.unwritten)?;
            let is_read_only = self.target.is_read_only();
            let may_leave = if sends { victim.pages } else { victim.known | unwritten };
            // The program may have dropped some since they were chosen. The kernel is about to remove these.
            for (index, count) in runs_of(may_leave & self.target.share().bits(block)) {
                for (address, page, count) in mapped(&window, first + u64::from(index), count) {
                    // The kernel moves pages only out of writable memory.
                    let span = span_at(address, u64::from(count) * PAGE_BYTES);
                    if is_read_only && span.allow_writing().is_err() {
                        continue;
                    }
                    staging.take(address, place, (page - first) as u32, count);
                    if is_read_only {
                        // If this fails, a write here is not refused any more. The pages that were taken must go on.
                        let _ = span.make_read_only();
                    }
                }
            }
            let moved = staging.here(self.target.pagemap(), place)?;
            in_flight.leave(first, moved, place);
            self.target.share().remove(block, moved);
            (moved, unwritten)
        };
        let mut known = 0;
        local.home_checksums.take(first, moved, |index, sum| {
            victim.sums[index as usize] = sum;
            known |= 1 << index;
        });
        let is_unchanged = |index: &u32| staging.checksum(staging.page(place, *index)) == victim.sums[*index as usize];
        let unchanged =
            bits_of(moved & (known | unwritten)).filter(is_unchanged).fold(0, |bits, index| bits | 1 << index);
        let changed = moved & !unchanged;
        // A flush that has taken them need not send them.
        let mut unsent = self.target.unsent();
        if !unsent.is_empty() {
            for (index, count) in runs_of(unchanged) {
                let start = first + u64::from(index);
                unsent.remove(start * PAGE_BYTES, (start + u64::from(count)) * PAGE_BYTES);
            }
        }
        drop(unsent);
        local.forecast.left(block, moved.count_ones(), changed.count_ones());
        Ok(Staged { block, place, pages: moved, changed })
    }

    /// Finds the pages that were not written since their home nodes had them, and takes their checksums if they are not
    /// known.
    fn compare(
        &self,
        local: &LocalMemory,
        victim: &mut Victim,
        tracked: &LazyCell<bool, impl FnOnce() -> bool>,
    ) -> io::Result<()> {
        let first = u64::from(victim.block) * BLOCK_PAGES;
        victim.known = victim.pages & local.home_checksums.bits(first);
        let unknown = victim.pages & !victim.known;
        if unknown == 0 {
            return Ok(());
        }
        let window = self.target.settled(|| self.target.addresses());
        let written = self.written(&window, first, unknown)?;
        drop(window);
        let pinned = self.target.pinned_writes().bits(first);
        let unsent = {
            let unsent = self.target.unsent();
            let parts = unsent.within(first * PAGE_BYTES, (first + BLOCK_PAGES) * PAGE_BYTES);
            parts
                .fold(0, |bits, (start, end)| bits | bits_between(start / PAGE_BYTES - first, end / PAGE_BYTES - first))
        };
        let unwritten = unknown & !written & !pinned & !unsent;
        if unwritten == 0 || !**tracked {
            return Ok(());
        }
        for index in bits_of(unwritten) {
            // If the program unmaps the page just now, it cannot be compared, and counts as changed.
            if let Some(sum) = self.target.read_checksum(local, first + u64::from(index)) {
                victim.sums[index as usize] = sum;
                victim.unwritten |= 1 << index;
            }
        }
        Ok(())
    }

    /// Which of these pages of a block were written since they were last protected.
    fn written(&self, window: &Window, first: u64, pages: u64) -> io::Result<u64> {
        let mut bits = 0;
        for (index, count) in runs_of(pages) {
            for (address, page, count) in mapped(window, first + u64::from(index), count) {
                self.target.pagemap().written(address, address + u64::from(count) * PAGE_BYTES, |from, to| {
                    let base = page - first;
                    bits |= bits_between(base + (from - address) / PAGE_BYTES, base + (to - address) / PAGE_BYTES);
                })?;
            }
        }
        Ok(bits)
    }

    /// Sends the changed pages home. Returns the pages that were refused, each with the index of its block in `leaving`.
    fn send(
        &self,
        local: &LocalMemory,
        staging: &Staging,
        leaving: &[Staged],
        sink: Option<&mut Box<dyn PageSink>>,
    ) -> Vec<(usize, u64)> {
        let mut writes = Vec::new();
        for each in leaving {
            for (index, count) in runs_of(each.changed) {
                let page = u64::from(each.block) * BLOCK_PAGES + u64::from(index);
                writes.push((page * PAGE_BYTES, staging.pages(each.place, index, count)));
            }
        }
        if writes.is_empty() {
            return Vec::new();
        }
        let Some(sink) = sink else {
            // Written between the check and the move, in a window whose writes stay in it.
            return leaving.iter().map(|each| each.changed).enumerate().filter(|(_, pages)| *pages != 0).collect();
        };
        let (arrived, _) = self.write(sink.as_mut(), writes.clone());
        self.target.forget_homes(pages_of(&writes));
        let mut refused: Vec<u64> = leaving.iter().map(|each| each.changed).collect();
        let mut unsent = self.target.unsent();
        let mut pinned_writes = self.target.pinned_writes();
        for (offset, span) in &arrived {
            let (first, end) = (offset / PAGE_BYTES, (offset + span.len() as u64) / PAGE_BYTES);
            unsent.remove(*offset, offset + span.len() as u64);
            pinned_writes.forget(first, end);
            for (block, bits) in blocks_of(first, end) {
                local.unflushed.add(block, bits);
                let index = leaving.iter().position(|each| each.block == block).expect("it was sent");
                refused[index] &= !bits;
            }
        }
        drop((unsent, pinned_writes));
        self.forget_dropped(&arrived);
        refused.into_iter().enumerate().filter(|(_, pages)| *pages != 0).collect()
    }

    /// Writes pages to their home nodes. Returns those that arrived, and the errors of the others.
    pub(super) fn write(
        &self,
        sink: &mut dyn PageSink,
        writes: Vec<(u64, Span)>,
    ) -> (Vec<(u64, Span)>, Vec<FetchError>) {
        let began = clock::now();
        let errors = sink.write_unflushed(&writes, began + self.target.fault_deadline()).err().unwrap_or_default();
        let arrived = if errors.is_empty() { writes } else { self.target.without(&writes, &errors) };
        self.note_write(began, arrived.iter().map(|(_, span)| span.len() as u64).sum(), &errors);
        (arrived, errors)
    }

    pub(super) fn note_write(&self, began: Instant, arrived_bytes: u64, errors: &[FetchError]) {
        self.pace.set(self.pace.get().after(clock::since(began)));
        self.target.counters().bytes_evicted.add(arrived_bytes);
        self.note_refusal(errors);
    }

    /// In a private window, a page that the program dropped shows the region's content again, also if it was dropped
    /// while it left.
    fn forget_dropped(&self, arrived: &[(u64, Span)]) {
        let Some(source) = self.target.origin().source().filter(|_| self.target.mode() == RegionMode::Private) else {
            return;
        };
        let mut in_flight = self.target.in_flight();
        for (offset, span) in arrived {
            let first = offset / PAGE_BYTES;
            for page in first..first + (span.len() / PAGE) as u64 {
                if in_flight.leaving(page).is_none() {
                    source.dropped(page, page + 1);
                    // It may have been requested from its new place since.
                    in_flight.drop_range(page, page + 1);
                }
            }
        }
    }

    fn note_refusal(&self, errors: &[FetchError]) {
        if self.target.mode() == RegionMode::Exclusive {
            // A home node without the memory has given it up, and the next layout says so. It takes its other pages.
            let refusing: Vec<FetchError> =
                errors.iter().filter(|error| error.code != "extent_lost").cloned().collect();
            self.target.refusing().note(&refusing);
        }
        if !errors.is_empty() {
            self.target.counters().evictions_refused.add(1);
        }
        self.refusals.note(self.target.lost().region(), errors.first());
    }

    /// Moves pages of a block out of the window and back, where they count as written. Returns those that moved, as bits: a
    /// pinned page does not. The sink must be locked.
    ///
    /// # Errors
    /// The kernel's.
    pub fn move_out_and_back(&self, staging: &Staging, block: u32, pages: u64) -> io::Result<u64> {
        let (place, first) = (staging.place()?, u64::from(block) * BLOCK_PAGES);
        let moved = {
            let window = self.target.settled(|| self.target.addresses_mut());
            let mut in_flight = self.target.in_flight();
            for (index, count) in runs_of(pages & self.target.share().bits(block)) {
                for (address, page, count) in mapped(&window, first + u64::from(index), count) {
                    staging.take(address, place, (page - first) as u32, count);
                }
            }
            let moved = staging.here(self.target.pagemap(), place)?;
            in_flight.leave(first, moved, place);
            self.target.share().remove(block, moved);
            moved
        };
        self.put_back(staging, &Staged { block, place, pages: moved, changed: 0 }, moved);
        self.target.in_flight().all_left();
        if let Some(local) = self.target.local() {
            local.budget.give_back(u64::from(moved.count_ones()));
        }
        staging.left(place, false)?;
        Ok(moved)
    }

    /// Moves pages from staging back into the window, where they count as written.
    fn put_back(&self, staging: &Staging, from: &Staged, pages: u64) {
        let first = u64::from(from.block) * BLOCK_PAGES;
        for index in bits_of(pages) {
            let page = first + u64::from(index);
            let mut tries = 0;
            loop {
                let window = self.target.addresses();
                let mut in_flight = self.target.in_flight();
                // Dropped or unmapped by the program, or copied back by a fault since.
                let (Some(_), Some((address, _))) = (in_flight.leaving(page), window.address_of(page * PAGE_BYTES))
                else {
                    break;
                };
                let content = staging.page(from.place, index);
                // Memory that the program has locked or protected meanwhile takes no moved pages, but copies.
                let result = self.target.installer().move_in(address, content).or_else(|halt| match halt.why {
                    Why::Changing => Err(halt),
                    _ => self.target.installer().copy(address, content, false),
                });
                match result {
                    Err(Halt { why: Why::Changing, .. }) => {}
                    moved => {
                        in_flight.stay(page);
                        if moved.is_ok() {
                            self.target.arrived(page, 1, None);
                        }
                        break;
                    }
                }
                drop(in_flight);
                drop(window);
                self.target.await_change(&mut tries);
            }
        }
    }
}

/// Where `count` pages from `page` on are mapped: address, first page and number of pages of each contiguous part.
fn mapped(window: &Window, page: u64, count: u32) -> impl Iterator<Item = (u64, u64, u32)> + '_ {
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
