//! Directs the eviction threads. In a *round*, one locks its process's mappings, and removes a few *batches* of blocks.

use weft_paging::page_bits::bridged;
use weft_run_policy::{Event, Pages, Removal, SpaceId, batch_of};
use weft_run_protocol::{Method, Order, Outcome, ROUND_BLOCKS, Report};
use weft_sys::clock;

use super::Pager;
use crate::process::{OVERDRAFT, Step, Task};

/// Beyond one for each thread, a batch has a block for so many resident pages. So all mailboxes take about 1/32 of the limit.
const RESIDENT_PER_BLOCK: u64 = 2048;
/// How many blocks a thread moves in a batch.
const MOVED_BLOCKS: usize = 4;
/// Each copied block needs a pipe, and the kernel limits the size of all pipes of a user. So all processes of a job together get at
/// most so many for each shard and one for each CPU, beyond the one that each of their threads has.
pub const COPIED_BLOCKS: usize = 2;

impl Pager {
    pub(super) fn start_evictions(&mut self) {
        if !self.job.is_short() {
            return;
        }
        self.storage.grow(&mut self.supervisor);
        let responsive = || self.processes.iter().filter(|(id, _)| !self.job.space(**id).is_unresponsive);
        if self.storage.is_congested() || responsive().filter(|(_, it)| !it.is_idle()).count() >= self.evictors_max {
            return;
        }
        // While there is capacity, a process with newer pages does not stand in for one that is evicting already.
        let is_urgent = self.job.capacity() == 0;
        let candidates = self.processes.iter().filter(|(id, it)| {
            it.can_evict() && it.task.is_none() && (it.is_idle() || !is_urgent && !self.job.space(**id).is_unresponsive)
        });
        if let Some(id) = self.job.choose_space(candidates.map(|(id, _)| *id)) {
            self.start_round(id);
        }
    }

    /// How many threads evict from a process, and how many blocks are in a batch.
    fn batch_shape(&self, id: SpaceId) -> (usize, usize) {
        let resident = self.job.space(id).counts().resident;
        // The processes divide the shards among them by size.
        let total = self.job.resident().max(resident).max(1);
        let share = (self.settings.shards as u64 * resident).div_ceil(total).max(1) as usize;
        let shape =
            |blocks: usize| (share, blocks.min((resident / RESIDENT_PER_BLOCK) as usize).clamp(share, ROUND_BLOCKS));
        match self.method {
            // Before Linux 5.15, the end of one thread's event hides that the program has another pending.
            Method::Copy { protects: false } => (1, 1),
            Method::Copy { protects: true } => {
                shape(((self.copied_blocks as u64 * resident + total / 2) / total) as usize)
            }
            Method::Move => shape(share * MOVED_BLOCKS),
        }
    }

    /// Whether a process has shrunk since its last round. Another one then frees part of its mailbox and its pipes.
    pub(super) fn has_oversized_batch(&self, id: SpaceId) -> bool {
        self.processes[&id].mailbox.as_ref().is_some_and(|mailbox| mailbox.blocks > self.batch_shape(id).1)
    }

    /// Does nothing unless the eviction thread is idle.
    pub(super) fn start_round(&mut self, id: SpaceId) {
        let ((evictors, blocks), process) = (self.batch_shape(id), self.process(id));
        if process.is_idle() && process.can_evict() && process.order(Order::Lock { evictors, blocks }) {
            // Starting a thread takes a lock of the loader, whose holder may wait for a page.
            if evictors > process.evictors {
                (process.evictors, process.overdraft) = (evictors, OVERDRAFT);
            }
            process.mailbox.iter_mut().for_each(|mailbox| mailbox.resize(blocks));
            process.step = Step::Locking;
            process.silent_since.get_or_insert_with(clock::now);
        }
    }

    pub(super) fn poll_evictor(&mut self, id: SpaceId) {
        let process = &self.processes[&id];
        if process.evictor.as_ref().is_some_and(|evictor| evictor.lifeline.is_ready(&self.reactor)) {
            // An eviction thread exits only while it is idle, so in any other step its process is dying. That step stays, and
            // so nothing is installed in place of the pages that it has removed.
            let process = self.process(id);
            (process.evictor, process.silent_since) = (None, Some(clock::now()));
            return self.monitor.hurry();
        }
        let mut has_more = process.connection().is_some_and(|connection| connection.is_ready(&self.reactor));
        while std::mem::take(&mut has_more) {
            match self.processes[&id].connection().map(|connection| connection.receive()) {
                Some(Ok((report, _))) => {
                    has_more = matches!(report, Report::Removed(_));
                    self.advance_round(id, report);
                }
                Some(Err(error)) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                _ => self.process(id).disconnect(),
            }
        }
    }

    fn advance_round(&mut self, id: SpaceId, report: Report) {
        if report != Report::Busy {
            self.job.space_mut(id).is_unresponsive = false;
            self.process(id).silent_since = Some(clock::now());
        }
        let process = self.process(id);
        match (std::mem::replace(&mut process.step, Step::Idle), report) {
            (Step::Locking, Report::Locked) => self.prepare_next(id, 0, &[]),
            (Step::Locking, Report::Left) => self.remove(id),
            (Step::Locking, Report::Busy) => {
                (process.overdraft, process.silent_since) = (OVERDRAFT, None);
                if let Some(Task::EvictAll(left)) = &mut process.task {
                    left.clear();
                }
            }
            (Step::Preparing(victims, count), Report::Prepared) => self.order_removal(id, victims, count),
            (Step::Removing(removal, victims, count), Report::Removed(outcomes)) if outcomes.len() == victims.len() => {
                process.uffd.set_paused(false);
                self.finish_removal(id, removal, &victims, &outcomes, count + victims.len());
            }
            (step, _) => {
                process.step = step;
                process.kill("its eviction thread is damaged: does the program write out of bounds?");
            }
        }
    }

    fn order_removal(&mut self, id: SpaceId, victims: Vec<Pages>, count: usize) {
        let joined = |pages: &Pages| bridged(pages.bits, self.job.space(id).block(pages.block).evicted());
        let order = Order::Remove(victims.iter().map(|pages| (pages.bits, joined(pages) & !pages.bits)).collect());
        let removal = Removal::new(victims.iter().map(|pages| pages.with(joined(pages))));
        let process = self.process(id);
        process.step = Step::Removing(removal, victims, count);
        process.publish_events();
        process.order(order);
    }

    fn finish_removal(&mut self, id: SpaceId, removal: Removal, victims: &[Pages], outcomes: &[Outcome], count: usize) {
        let (has_moved, mut events) = (removal.has_moved(), Vec::new());
        for (victim, Outcome { removed, absent, .. }) in victims.iter().zip(outcomes) {
            let absent = victim.and(absent & !removed).indices().map(|index| victim.page(index));
            events.extend(absent.map(|page| Event::Remove(page..page + 1)));
        }
        events.extend(removal.finish(|position| outcomes[position].caused));
        // The eviction thread prepares the next batch while this one is stored, unless that depends on the events.
        if events.is_empty() && !self.storage.is_full() {
            self.prepare_next(id, count, victims);
            return self.store(id, victims, outcomes, false);
        }
        self.store(id, victims, outcomes, events.is_empty());
        events.into_iter().for_each(|event| self.apply(id, event));
        // The eviction thread then reports pages as removed that may have stayed.
        if has_moved && let Some(procfs) = &self.processes[&id].procfs {
            for victim in victims {
                let present = procfs.pagemap.exclusive(victim.base()).unwrap_or(0);
                self.job.adopt(id, victim.and(present & self.job.space(id).block(victim.block).evicted()), 0);
            }
        }
        self.prepare_next(id, count, &[]);
    }

    /// Continues a round that has removed `count` blocks, of which some may be `unrecorded`.
    fn prepare_next(&mut self, id: SpaceId, count: usize, unrecorded: &[Pages]) {
        let process = self.processes.get_mut(&id).expect("it has not exited");
        let blocks = process.mailbox.as_ref().map_or(0, |mailbox| mailbox.blocks).min(ROUND_BLOCKS - count);
        let next = || match &mut process.task {
            _ if self.storage.is_congested() => None,
            Some(Task::EvictAll(left)) => left.pop().map(|it| it.and(self.job.space(id).block(it.block).resident)),
            Some(_) => None,
            None => self.job.next_victim(id),
        };
        let gone = |pages: Pages| unrecorded.iter().find(|it| it.block == pages.block).map_or(0, |it| it.bits);
        let victims = batch_of(std::iter::from_fn(next).take(blocks).map(|pages| pages.and(!gone(pages))));
        if victims.is_empty() {
            process.order(Order::Unlock);
            process.silent_since = None;
        } else {
            process.order(Order::Prepare(victims.iter().map(|pages| (pages.base(), pages.bits)).collect()));
            process.step = Step::Preparing(victims, count);
        }
    }
}
