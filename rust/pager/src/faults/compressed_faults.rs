//! Resolves faults from the compressed tier, and reads ahead there.

use std::sync::Arc;

use weft_paging::readahead::Run;

use crate::faults::dispatch::Fault;
use crate::faults::fault_thread::{FaultThread, elapsed_us};
use crate::window::window_state::Role;

impl FaultThread {
    /// Resolves a fault from the tier, and brings the pages that are likely to be touched next. Returns `false` if the page
    /// is not there.
    pub fn restore_touched(&mut self, fault: &Fault) -> bool {
        let target = Arc::clone(&self.target);
        match target.local().zip(target.tier()) {
            Some((local, mut tier)) if tier.has(fault.page) => tier.note_near_fault(fault.page, local.budget.limit()),
            _ => return false,
        }
        let advice = target.prefetcher().advise(fault.page, false, &|page| target.run_here_or_at(page));
        let is_alone = advice.now == 1 && advice.ahead.runs().next().is_none();
        let room = target.take_room(1, fault.deadline, false, self.must_not_wait).unwrap_or(0);
        self.cpu_follower.served(fault.thread);
        if is_alone {
            self.end_serving();
        }
        let counting = target.tally().begin_fault();
        let restored = self.restorer.restore(&target, fault.page, fault.page + 1, fault.write, Role::FaultThread);
        if matches!(restored, Ok(1)) {
            let waited_us = elapsed_us(fault);
            target.statistics().record_local(waited_us);
            target.counters().faults_compressed.add(1);
            target.counters().compressed_wait_us.add(waited_us);
        }
        drop(counting);
        target.give_room_back(room);
        match restored {
            // It has left the tier since, and the next fault finds out where it is.
            Ok(0) => target.wake_bits(fault.page, 1),
            Ok(_) if is_alone => {}
            Ok(_) => {
                self.restore_ahead(Run { first: fault.page + 1, count: advice.now - 1 });
                self.post_ahead(advice.ahead);
            }
            Err(error) => target.give_up(fault.page, &error.into(), Role::FaultThread),
        }
        // This thread may never be idle, and get no other fault that would complete what it has requested ahead.
        if self.batches.front().is_some_and(|batch| batch.deadline < fault.since + target.fault_deadline() / 8 * 7) {
            self.settle();
        }
        true
    }

    /// Brings back the pages of a run before they are touched, if there is room. If not, they are left to their faults.
    /// Returns those that were in the tier, as bits.
    pub fn restore_ahead(&mut self, run: Run) -> u64 {
        let pages = self.target.tier().map_or(0, |tier| tier.bits(run.first, run.count));
        if pages != 0 && self.target.local().is_some_and(|local| local.budget.try_take(pages.count_ones().into())) {
            let end = run.first + u64::from(run.count);
            let _ = self.restorer.restore(&self.target, run.first, end, false, Role::FaultThread);
            self.target.give_room_back(pages.count_ones());
        }
        pages
    }
}
