//! From a fault to a read: restores the page, joins a read in flight, or starts one. Readahead comes after all faults.

use std::time::{Duration, Instant};

use super::buffers::Use;
use super::{Event, Fault, FaultTable, Fetch, Memory, Need, Planned, Queued, Read, Stage};
use crate::inflight::RUN_PAGES_MAX;
use crate::readahead::{Advice, Ahead, Run};

/// How long a fault waits for the capacity and the buffer of a whole batch, before it reads only its own page.
const BATCH_TIMEOUT: Duration = Duration::from_millis(20);
/// The part of its deadline that a fault waits for capacity. Then it exceeds the budget, because a lender that takes no
/// evicted pages must not make faults on the other lenders fail.
const CAPACITY_DEADLINE_PART: u32 = 4;
/// The least time that a read gets, however long its fault was queued: enough for a healthy lender.
pub(super) const READ_GRACE: Duration = Duration::from_millis(250);

/// What one call of [`FaultTable::request`] works with.
struct Pass<'a, M> {
    memory: &'a mut M,
    now: Instant,
    reads: &'a mut Vec<Read>,
    /// Whether a batch found no capacity or no buffer. Later batches stay behind it.
    is_blocked: bool,
}

impl<R> FaultTable<R> {
    /// Serves the queued faults as far as capacity and buffers allow, then reads ahead. Appends the reads to send.
    pub fn request<M: Memory<Reply = R>>(&mut self, memory: &mut M, now: Instant, reads: &mut Vec<Read>) {
        let mut pass = Pass { memory, now, reads, is_blocked: false };
        for _ in 0..self.queue.len() {
            let mut queued = self.queue.pop_front().expect("counted above");
            if !self.serve(&mut pass, &mut queued) {
                self.queue.push_back(queued);
            } else if let Some(since) = queued.blocked_since {
                pass.memory.note(Event::Queued(now.saturating_duration_since(since)));
            }
        }
        let mut planned = std::mem::take(&mut self.planned);
        planned.drain(..).for_each(|planned| self.read_ahead(&mut pass, planned));
        self.planned = planned;
        while !pass.is_blocked
            && self.buffers.has(RUN_PAGES_MAX, Use::Ahead)
            && let Some(run) = pass.memory.next_wanted()
        {
            self.read_ahead(&mut pass, Planned { run, round: None });
        }
    }

    /// Returns `false` if the fault stays queued.
    fn serve<M: Memory<Reply = R>>(&mut self, pass: &mut Pass<'_, M>, queued: &mut Queued) -> bool {
        let fault = queued.fault;
        let blocked = queued.blocked_since.map_or(Duration::ZERO, |since| pass.now.saturating_duration_since(since));
        if blocked >= BATCH_TIMEOUT {
            queued.count = 1;
        }
        if queued.not_before.is_some_and(|time| pass.now < time) || pass.is_blocked && queued.count > 1 {
            return false;
        }
        if pass.memory.resolve_at_once(&fault) {
            return true;
        }
        let is_restorable = pass.memory.is_restorable(fault.page);
        if !is_restorable && let Some(id) = self.find(pass.memory, fault.page, queued.is_retry) {
            self.join(pass.memory, id, fault);
            return true;
        }
        if queued.count == 0 {
            let mut advice = pass.memory.advise(&fault, false);
            if advice == Advice::ONE && !is_restorable && pass.memory.may_read_around() {
                advice = self.read_around.advise(fault.page, self.depth.round_trip());
                // The pages before it belong to no stream, so they are installed as soon as they arrive.
                let before = std::mem::replace(&mut advice.ahead, Ahead::NONE).runs();
                self.planned.extend(before.map(|run| Planned { run, round: None }));
            }
            queued.count = if is_restorable { 1 } else { advice.now };
            if is_restorable && advice.now > 1 {
                let run = Run { first: fault.page + 1, count: advice.now - 1 };
                self.planned.push(Planned { run, round: None });
            }
            self.plan(&fault, advice.ahead);
        }
        let is_forced = blocked >= self.limits.deadline / CAPACITY_DEADLINE_PART;
        let need = if is_forced { Need::Forced } else { Need::Fault(fault.thread) };
        let is_served = if is_restorable {
            pass.memory.take_capacity(1, need) && {
                pass.memory.restore(&fault);
                true
            }
        } else {
            !(pass.is_blocked && queued.count > 1) && self.read_touched(pass, queued, need)
        };
        if !is_served {
            queued.blocked_since.get_or_insert(pass.now);
            pass.is_blocked = true;
        }
        is_served
    }

    /// Starts the read of a touched page and of the pages advised with it. Returns `false` without capacity or a buffer.
    fn read_touched<M: Memory<Reply = R>>(&mut self, pass: &mut Pass<'_, M>, queued: &Queued, need: Need) -> bool {
        let fault = queued.fault;
        let count = if queued.count > 1 { queued.count.min(pass.memory.run_at(fault.page)).max(1) } else { 1 };
        let run = Run { first: fault.page, count };
        let Some(id) = self.start(pass, run, if count > 1 { Use::Batch } else { Use::Single }, need) else {
            return false;
        };
        if count == 1 {
            let deadline = self.limits.fault_max();
            let read = &mut self.fetch(id).read;
            (read.deadline, read.is_optional) =
                ((fault.since + deadline).max(pass.now + READ_GRACE.min(deadline)), false);
        } else {
            pass.memory.restore_ahead(Run { first: fault.page + 1, count: count - 1 });
        }
        self.waiting += 1;
        let fetch = self.fetch(id);
        fetch.touched = Some(fault);
        pass.reads.push(fetch.read);
        true
    }

    /// The fetch that will bring `page`. A retry joins only a read whose failure is final.
    fn find<M: Memory>(&self, memory: &mut M, page: u64, is_retry: bool) -> Option<u32> {
        let near = (page.saturating_sub(u64::from(RUN_PAGES_MAX) - 1), 0)..=(page, u32::MAX);
        self.by_page.range(near).rev().map(|&(_, id)| id).find(|&id| {
            let read = &self.fetches[id as usize].as_ref().expect("indexed fetches exist").read;
            read.run.has(page) && !(is_retry && read.is_optional) && !memory.is_stale(read, page)
        })
    }

    /// Makes a fault wait for a fetch. The first touch of readahead continues its stream.
    fn join<M: Memory>(&mut self, memory: &mut M, id: u32, fault: Fault) {
        self.waiting += 1;
        let fetch = self.fetch(id);
        if fetch.touched.is_some() {
            fetch.joined.push(fault);
            return memory.note(Event::Coalesced);
        }
        fetch.touched = Some(fault);
        let (round, is_single) = (fetch.untouched.take(), fetch.read.run.count == 1);
        if matches!(fetch.stage, Stage::Arrived(_)) {
            self.parked.retain(|&(parked, _)| parked != id);
            self.unawaited.retain(|&other| other != id);
            self.awaited.push_back(id);
        }
        if let Some(round) = round.filter(|_| is_single) {
            // A strided scan touches the single pages of one round together.
            self.unpark_round(round);
        }
        let ahead = memory.advise(&fault, true).ahead;
        self.plan(&fault, ahead);
    }

    fn unpark_round(&mut self, round: u64) {
        for fetch in self.fetches.iter_mut().flatten() {
            fetch.untouched.take_if(|own| *own == round);
        }
        let Self { parked, unawaited, fetches, .. } = self;
        parked.retain(|&(id, _)| {
            let stays = fetches[id as usize].as_ref().is_some_and(|fetch| fetch.untouched.is_some());
            unawaited.extend((!stays).then_some(id));
            stays
        });
    }

    fn plan(&mut self, fault: &Fault, ahead: Ahead) {
        self.rounds += 1;
        // A block around the touched page belongs to no stream, so no later fault is needed to continue one.
        let round = |run: Run| (!run.has(fault.page) && !self.limits.parked_max.is_zero()).then_some(self.rounds);
        self.planned.extend(ahead.runs().map(|run| Planned { run, round: round(run) }));
    }

    /// Starts a read before any touch. Without capacity or a buffer, its pages are left to their faults.
    fn read_ahead<M: Memory<Reply = R>>(&mut self, pass: &mut Pass<'_, M>, Planned { run, round }: Planned) {
        if pass.is_blocked {
            return;
        }
        let mut run = pass.memory.restore_ahead(run);
        if run.count > 0 {
            run.count = run.count.min(pass.memory.run_at(run.first));
        }
        while run.count > 0
            && let Some(id) = self.find(pass.memory, run.first, false)
        {
            if self.fetch(id).read.run.count > 1 {
                return;
            }
            // The fault that asked for this block may be on its first missing page.
            run = Run { first: run.first + 1, count: run.count - 1 };
        }
        if run.count == 0 {
            return;
        }
        if let Some(id) = self.start(pass, run, Use::Ahead, Need::Optional) {
            pass.memory.note(Event::ReadAhead(run.count));
            let fetch = self.fetch(id);
            fetch.untouched = round;
            pass.reads.push(fetch.read);
        }
    }

    /// Takes a buffer and capacity, and records an optional read. Parked readahead is installed to free a buffer.
    fn start<M: Memory<Reply = R>>(&mut self, pass: &mut Pass<'_, M>, run: Run, kind: Use, need: Need) -> Option<u32> {
        while !self.buffers.has(run.count, kind) {
            let (oldest, _) = self.parked.pop_front()?;
            self.install_one(pass.memory, oldest);
        }
        if !pass.memory.take_capacity(run.count, need) {
            return None;
        }
        let buffer = self.buffers.take(run.count, kind).expect("it was found above");
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.fetches.push(None);
            self.fetches.len() as u32 - 1
        });
        // Half of the deadline is left for the threads that then retry alone.
        let deadline = pass.now + self.limits.deadline / 2;
        let read = Read { id, run, slot: pass.memory.begin(run), buffer, deadline, is_optional: true };
        let sent = self.depth.sent(pass.now);
        self.fetches[id as usize] =
            Some(Fetch { read, stage: Stage::InFlight, untouched: None, touched: None, joined: Vec::new(), sent });
        self.by_page.insert((run.first, id));
        Some(id)
    }
}
