//! One round of eviction from a writable window: pages are taken out, and then compressed or written back.

use std::cell::LazyCell;
use std::io;
use std::sync::Arc;

use weft_paging::residency::BLOCK_PAGES;
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::pins;

use crate::eviction::entering::{Entering, Staged};
use crate::residency::pages_in_transit::{STAGED_BLOCKS, Staging};
use crate::window::local_memory::LocalMemory;

use crate::eviction::evictor::{Evictor, Victims};
use crate::eviction::taking_out::Victim;

/// Blocks looked at in one round, so that blocks that cannot leave do not keep the sink from a flush.
const BLOCKS_MAX: usize = 4 * STAGED_BLOCKS;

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

impl Evictor {
    /// Sends pages of a writable window home, and returns how many left.
    pub(super) fn send_some(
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
}
