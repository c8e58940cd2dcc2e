//! One round of eviction from a writable window: pages are taken out, and then compressed or written back.
//!
//! A round holds the sink's lock, and is a pipeline of batches. While one batch is on its way to the lenders, the next is
//! taken out, compared and compressed:
//!
//! ```text
//!  evictor   take out 1 │ take out 2 │ free 1 │ take out 3 │ free 2 │ …
//!  writer               │ write 1    │        │ write 2    │        │ write 3
//! ```

use std::cell::LazyCell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use weft_page_store::Admission;
use weft_paging::PAGE_BYTES;
use weft_paging::page_bits::first_of;
use weft_paging::residency::BLOCK_PAGES;
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::pins;

use crate::eviction::entering::{Compression, Staged};
use crate::eviction::evictor::{BATCHES_MAX, Evictor, Victims};
use crate::eviction::pace::AIM;
use crate::eviction::taking_out::Victim;
use crate::private_pages::sink::Sink;
use crate::residency::pages_in_transit::{STAGED_BLOCKS, Staging};
use crate::window::local_memory::LocalMemory;

/// Blocks looked at for one batch, so that blocks that cannot be evicted do not keep the sink from a flush.
const BLOCKS_MAX: usize = 4 * STAGED_BLOCKS;
const BATCH_PAGES: u64 = STAGED_BLOCKS as u64 * BLOCK_PAGES;

/// What all batches of a round share.
struct Round<'a> {
    local: &'a LocalMemory,
    staging: &'a Arc<Staging>,
    /// Whether lenders take modified pages now.
    sends: bool,
    /// Whether they are short of capacity, so that modified pages must be compressed, whatever that costs.
    is_short_of_capacity: bool,
    /// Whether modified pages may enter the compressed tier.
    compresses_changes: bool,
    /// Whether lenders may take them later, so that blocks with pages that stayed are tried again.
    retries: bool,
    /// Blocks with pages that stayed.
    later: Vec<u32>,
    /// How many pages were taken out of the window, and how many of them have not gone back.
    taken: u64,
    evicted: u64,
}

/// Blocks that are written back together.
#[derive(Default)]
struct Batch {
    evicting: Vec<Staged>,
    /// How many pages of the budget they take.
    pages: u64,
}

impl Evictor {
    /// Evicts about `pages_wanted` pages of a writable window, and returns how many were evicted.
    pub(super) fn send_some(
        &self,
        local: &LocalMemory,
        staging: &Arc<Staging>,
        next: Victims<'_>,
        pages_wanted: u64,
    ) -> io::Result<u64> {
        let mut sink = local.before_flush(|| self.sink.lock_unpoisoned());
        let mut round = Round::begin(local, staging, sink.as_ref());
        let capacity = sink.as_ref().filter(|_| round.sends).map_or(u64::MAX, |sink| sink.capacity_pages());
        let (began, mut result, mut written) = (clock::now(), Ok(()), Batch::default());
        for _ in 0..(capacity / BATCH_PAGES).clamp(1, BATCHES_MAX) {
            let (before, mut batch) = (round.taken, Batch::default());
            let wanted = (pages_wanted - before).min(self.pace.get().bytes() / PAGE_BYTES);
            // What was evicted before an error still has to arrive.
            result = self.take_batch(&mut round, next, wanted, &written, &mut batch);
            self.store_compressed(&mut round, &mut batch);
            let is_refused = self.end_batch(&mut round, &written, &mut sink);
            written = batch;
            if is_refused {
                // Another write could take another deadline.
                break;
            }
            let is_last = round.taken - before < wanted || round.taken >= pages_wanted || clock::since(began) > AIM;
            if round.sends {
                self.begin_write(staging, &written.evicting, &mut sink, !is_last);
            }
            if is_last || result.is_err() {
                break;
            }
        }
        self.end_batch(&mut round, &written, &mut sink);
        round.later.into_iter().for_each(|block| local.policy.lock_unpoisoned().stayed(block));
        self.target.counters().pages_evicted.add(round.evicted);
        result.map(|()| round.evicted)
    }

    /// Takes blocks out of the window until about `pages_wanted` pages have been evicted. Those that are to enter the
    /// tier are posted to the compressors, and the others join the `batch`.
    fn take_batch(
        &self,
        round: &mut Round<'_>,
        next: Victims<'_>,
        pages_wanted: u64,
        written: &Batch,
        batch: &mut Batch,
    ) -> io::Result<()> {
        let local = round.local;
        // Whether writes are tracked. Those through a pin are not. A page that is pinned later counts as written.
        let tracked = LazyCell::new(|| !pins::any());
        let mut staged: Vec<u32> = written.evicting.iter().map(|each| each.block).collect();
        let (staged_max, taken_max) = (staged.len() + STAGED_BLOCKS, round.taken + pages_wanted);
        let (mut blocks, mut compressing) = (0, 0);
        while blocks < BLOCKS_MAX && staged.len() < staged_max && round.taken < taken_max {
            let Some((block, allowed)) = next() else { break };
            if staged.contains(&block) {
                // A page that was touched again would be evicted with newer content than before.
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
            // A program that has freed gigabytes leaves thousands of empty blocks, which must not end the batch.
            if here == 0 {
                continue;
            }
            blocks += 1;
            let mut victim = Victim { block, pages: here, known: 0, unwritten: 0, sums: [0; BLOCK_PAGES as usize] };
            self.compare(local, &mut victim, &tracked)?;
            let fits = self.tier_has_capacity(local, compressing);
            let takes_changes = round.sends || round.compresses_changes && fits;
            // The policy has forgotten the block, and the cause of a failure may pass.
            let removed =
                self.take_out(local, round.staging, &victim, takes_changes).inspect_err(|_| round.later.push(block))?;
            if round.retries && self.target.share().bits(block) != 0 {
                // Some pages are pinned for now, have just arrived, or wait for capacity.
                round.later.push(block);
            }
            if takes_changes && removed.pages != 0 {
                local.policy.lock_unpoisoned().evicted(block, removed.changed != 0);
            }
            round.taken += u64::from(removed.pages.count_ones());
            staged.push(block);
            let pages = if round.compresses_changes { removed.pages } else { removed.pages & !removed.changed };
            let must = round.is_short_of_capacity && pages & removed.changed != 0;
            if fits && pages != 0 && (must || self.tier_admits(local, block, pages, removed.changed)) {
                let admission = if round.sends { Admission::COMPRESSIBLE } else { Admission::All };
                let compressor = self.spare_compressors.borrow_mut().pop().unwrap_or_default();
                let (staging, took) = (Arc::clone(round.staging), Duration::ZERO);
                self.compressors.post(Compression { compressor, staging, from: removed, pages, admission, took });
                if compressing > 0 {
                    self.compressors.wake();
                }
                compressing += u64::from(pages.count_ones());
            } else {
                self.note_passed(local, block, removed.pages);
                batch.add(removed);
            }
        }
        Ok(())
    }

    /// Puts what the compressors return into the tier. Blocks with pages that did not enter join the `batch`.
    fn store_compressed(&self, round: &mut Round<'_>, batch: &mut Batch) {
        let local = round.local;
        while let Some(compression) = self.compressors.collect() {
            let kept = compression.store(&self.target, local);
            let mut removed = compression.from;
            self.spare_compressors.borrow_mut().push(compression.compressor);
            removed.changed &= !kept;
            if let Some(mut tier) = local.tier().filter(|_| !round.sends) {
                tier.incompressible().add(removed.block, removed.changed, clock::now());
            }
            local.charge_tier();
            self.note_passed(local, removed.block, removed.pages & !kept);
            if kept == removed.pages {
                // Nothing is left to send, so faults need not wait for the end of the batch.
                self.release_staged(round, &[(removed, 0)], kept.count_ones().into());
            } else {
                batch.add(removed);
            }
        }
    }

    /// Waits for the write of a batch, puts back the pages that did not arrive, and frees the others. Returns whether a
    /// lender refused any.
    fn end_batch(&self, round: &mut Round<'_>, batch: &Batch, sink: &mut Option<Sink>) -> bool {
        let (refused, has_failed) = self.end_write(round.local, &batch.evicting, sink);
        let blocks: Vec<_> = batch.evicting.iter().copied().zip(refused).collect();
        for (removed, pages) in blocks.iter().filter(|(_, pages)| *pages != 0) {
            self.put_back(round.staging, removed, *pages);
            round.later.push(removed.block);
        }
        self.release_staged(round, &blocks, batch.pages);
        has_failed
    }

    /// Frees the staging memory of blocks, each given with its pages that went back, and their `pages` of the budget.
    fn release_staged(&self, round: &mut Round<'_>, blocks: &[(Staged, u64)], pages: u64) {
        for (removed, _) in blocks {
            // No thread copies from staging once the pages count as arrived.
            self.target.in_flight().end_eviction(first_of(removed.block));
        }
        let slots = blocks.iter().fold(0, |slots, (removed, _)| slots | 1 << removed.slot);
        // A slot that cannot be emptied is not used again, and eviction fails once none is left.
        let _ = round.staging.recycle(slots, round.local.budget.limit());
        round.local.budget.give_back(pages);
        round.evicted += pages - blocks.iter().map(|(_, refused)| u64::from(refused.count_ones())).sum::<u64>();
    }
}

impl<'a> Round<'a> {
    fn begin(local: &'a LocalMemory, staging: &'a Arc<Staging>, sink: Option<&Sink>) -> Self {
        let sends = sink.is_some_and(Sink::takes_pages);
        let has_changes = local.tier().is_some_and(|mut tier| {
            tier.incompressible().expire(sends, clock::now());
            tier.changed_pages() + tier.incompressible().count() > 0
        });
        if let Some(sink) = sink.filter(|_| !sends && has_changes) {
            sink.ask_for_capacity();
        }
        Self {
            local,
            staging,
            sends,
            is_short_of_capacity: !sends || sink.and_then(Sink::refusal).is_some(),
            compresses_changes: sink.is_some() && local.tier().is_some_and(|tier| tier.takes_changes()),
            retries: sink.is_some(),
            later: Vec::new(),
            taken: 0,
            evicted: 0,
        }
    }
}

impl Batch {
    fn add(&mut self, removed: Staged) {
        self.pages += u64::from(removed.pages.count_ones());
        self.evicting.push(removed);
    }
}
