//! Ends the paging of the processes that outlive the job's program, so that they can outlive the pager too.

use weft_run_protocol::Order;
use weft_sys::clock;

use super::Pager;
use crate::process::Step;
use crate::supervisor::Said;

/// More than any machine has, so nothing is evicted and no fault waits for capacity.
const UNLIMITED_PAGES: u64 = 1 << 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Serving,
    /// New processes still join, and leave at once. A fork begins with the same request as they do.
    Leaving,
    /// They are refused.
    Left,
}

impl Pager {
    pub(super) fn begin_leaving(&mut self) {
        (self.stage, self.job.budget.limit) = (Stage::Leaving, UNLIMITED_PAGES);
    }

    /// A process that is stopped, or has no eviction thread, is served on.
    pub(super) fn advance_leaving(&mut self) {
        if self.stage != Stage::Leaving {
            return;
        }
        for process in self.processes.values_mut().filter(|it| it.is_idle() && it.task.is_none()) {
            if process.order(Order::Leave) {
                process.step = Step::Locking;
                process.silent_since.get_or_insert_with(clock::now);
            }
        }
        if self.processes.is_empty() && !self.newcomers.iter().any(|newcomer| newcomer.is_welcomed()) {
            self.stage = Stage::Left;
            self.supervisor.say(&Said::Left {});
        }
    }
}
