//! Directs the agents, and stores the pages that they remove.

use weft_paging::PAGE_BYTES;
use weft_run_policy::{Event, Pages, Removal, SpaceId};
use weft_run_protocol::{BATCH_BLOCKS, Events, Order, Report};
use weft_sys::clock;
use weft_sys::memory::{PAGE_BYTES as PAGE, Span};

use super::Pager;
use crate::process::{OVERDRAFT, Step, Task};

impl Pager {
    pub(super) fn start_evictions(&mut self) {
        if !self.job.is_short() {
            return;
        }
        self.storage.regions.grow(&mut self.supervisor);
        let responsive = || self.processes.iter().filter(|(id, _)| !self.job.space(**id).is_unresponsive);
        if self.storage.is_congested() || responsive().filter(|(_, it)| !it.is_idle()).count() >= self.evictors_max {
            return;
        }
        // While there is room, a process with newer pages does not stand in for one that is evicting already.
        let is_urgent = self.job.room() == 0;
        let candidates = self.processes.iter().filter(|(id, it)| {
            it.can_evict() && it.task.is_none() && (it.is_idle() || !is_urgent && !self.job.space(**id).is_unresponsive)
        });
        if let Some(id) = self.job.choose_space(candidates.map(|(id, _)| *id)) {
            self.start_batch(id);
        }
    }

    /// Does nothing unless the agent is idle.
    pub(super) fn start_batch(&mut self, id: SpaceId) {
        let process = self.process(id);
        if process.is_idle() && process.can_evict() && process.order(Order::Lock) {
            process.step = Step::Locking;
            process.silent_since.get_or_insert_with(clock::now);
        }
    }

    pub(super) fn poll_agent(&mut self, id: SpaceId) {
        let process = &self.processes[&id];
        if process.agent.as_ref().is_some_and(|agent| agent.lifeline.is_ready(&self.reactor)) {
            // An agent exits only while it is idle, so in any other step its process is dying. That step stays, and so
            // nothing is installed in place of the pages that it has removed.
            let process = self.process(id);
            (process.agent, process.silent_since) = (None, Some(clock::now()));
            return self.monitor.hurry();
        }
        let mut has_more = process.connection().is_some_and(|connection| connection.is_ready(&self.reactor));
        while std::mem::take(&mut has_more) {
            match self.processes[&id].connection().map(|connection| connection.receive()) {
                Some(Ok((report, _))) => {
                    has_more = matches!(report, Report::Removed { .. });
                    self.advance_batch(id, report);
                }
                Some(Err(error)) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                _ => self.process(id).disconnect(),
            }
        }
    }

    fn advance_batch(&mut self, id: SpaceId, report: Report) {
        if report != Report::Busy {
            self.job.space_mut(id).is_unresponsive = false;
            self.process(id).silent_since = Some(clock::now());
        }
        let process = self.process(id);
        match (std::mem::replace(&mut process.step, Step::Idle), report) {
            (Step::Locking, Report::Locked) => self.prepare_next(id, 0, None),
            (Step::Locking, Report::Busy) => {
                (process.overdraft, process.silent_since) = (OVERDRAFT, None);
                if let Some(Task::EvictAll(left)) = &mut process.task {
                    left.clear();
                }
            }
            (Step::Preparing(pages, count), Report::Prepared) => {
                process.mailbox.iter().for_each(|mailbox| mailbox.set_events(Events::Quiet));
                process.order(Order::Remove { pages: pages.bits });
                process.step = Step::Removing(Removal::new(pages), count);
            }
            (Step::Removing(removal, count), Report::Marked) => {
                process.order(Order::Spare { pages: removal.repeated() });
                process.step = Step::Removing(removal, count);
            }
            (Step::Removing(removal, count), Report::Removed { removed, caused, absent }) => {
                process.uffd.set_paused(false);
                let (victim, has_moved) = (removal.pages(), removal.has_moved());
                let absent = victim.and(absent & !removed).indices().map(|index| victim.page(index));
                let events: Vec<_> =
                    absent.map(|page| Event::Remove(page..page + 1)).chain(removal.finish(caused)).collect();
                // The agent prepares the next block while this one is stored, unless that depends on the events.
                let is_quiet = events.is_empty();
                if is_quiet && !self.storage.is_full() {
                    self.prepare_next(id, count + 1, Some(victim));
                    return self.store(id, victim, victim.and(removed), false);
                }
                self.store(id, victim, victim.and(removed), is_quiet);
                events.into_iter().for_each(|event| self.apply(id, event));
                // The agent then reports pages as removed that may have stayed.
                if has_moved && let Some(procfs) = &self.processes[&id].procfs {
                    let present = procfs.pagemap.exclusive(victim.base()).unwrap_or(0);
                    self.job.adopt(id, victim.and(present & self.job.space(id).block(victim.block).evicted()), 0);
                }
                self.prepare_next(id, count + 1, None);
            }
            (step, _) => {
                process.step = step;
                process.kill("its agent is damaged: does the program write out of bounds?");
            }
        }
    }

    /// Continues a batch that has removed `count` blocks, of which one may be `unrecorded`.
    fn prepare_next(&mut self, id: SpaceId, count: usize, unrecorded: Option<Pages>) {
        let process = self.processes.get_mut(&id).expect("it has not exited");
        let victim = match &mut process.task {
            _ if count == BATCH_BLOCKS || self.storage.is_congested() => None,
            Some(Task::EvictAll(left)) => left.pop().map(|it| it.and(self.job.space(id).block(it.block).resident)),
            Some(_) => None,
            None => self.job.next_victim(id),
        };
        let gone = |pages: Pages| unrecorded.filter(|it| it.block == pages.block).map_or(0, |it| it.bits);
        if let Some(pages) = victim.map(|pages| pages.and(!gone(pages))) {
            process.order(Order::Prepare { base: pages.base(), pages: pages.bits });
            process.step = Step::Preparing(pages, count);
        } else {
            process.order(Order::Unlock);
            process.silent_since = None;
        }
    }

    /// Stores the `removed` pages of a victim. If it `may_put_back`, those for which there is no room return to the process.
    fn store(&mut self, id: SpaceId, victim: Pages, mut removed: Pages, may_put_back: bool) {
        let process = self.processes.get_mut(&id).expect("it has not exited");
        // SAFETY: the agent writes there only after the next order to remove pages.
        let block = unsafe { process.mailbox.as_ref().expect("it has an agent").block().bytes() };
        let page = |index: usize| &block[index * PAGE..][..PAGE];
        let filled =
            removed.with(removed.indices().filter(|index| page(*index) != [0; PAGE]).map(|index| 1 << index).sum());
        let mut checksums = [0; 64];
        filled.indices().for_each(|index| checksums[index] = self.storage.checksum(page(index)));
        let (mut content, mut is_dirty) = (self.job.find_copies(id, filled, &checksums), false);
        for index in filled.indices() {
            let (slot, slots) = (&mut content[index], &mut self.job.slots);
            if let Some(copy) = *slot {
                if self.storage.wants_clean_pages() {
                    self.storage.repack(copy, page(index), slots);
                }
                continue;
            }
            let put_back =
                || process.uffd.copy(victim.page(index) * PAGE_BYTES, Span::of_const(page(index)), false).is_ok();
            (*slot, is_dirty) = (self.storage.compress(page(index), checksums[index], slots), true);
            if slot.is_none() && may_put_back && put_back() {
                removed.bits &= !(1 << index);
            } else {
                slot.get_or_insert_with(|| self.storage.write(page(index), checksums[index], slots));
            }
        }
        process.evicted_pages += removed.count();
        self.job.evicted_from(id, victim, removed.bits, &content, is_dirty);
    }
}
