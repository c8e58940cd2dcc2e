//! From a reply to a running thread: parks or installs the pages, and handles failures and missed deadlines.

use std::time::{Duration, Instant};

use super::requests::READ_GRACE;
use super::{Event, Fault, FaultTable, Fetch, Memory, Queued, Read, Stage, TICK};

/// How long past its deadline a read may still end with the transport's error, which says more than a timeout.
const SLACK: Duration = Duration::from_millis(100);
/// Pages that one call installs after those of waiting threads, so that new faults wait a fraction of a millisecond.
const UNAWAITED_PAGES_MAX: u32 = 128;

impl<R> FaultTable<R> {
    /// Accepts the end of a read: its reply with the number of pages that had a payload, or its error.
    pub fn complete<M: Memory<Reply = R>>(
        &mut self,
        memory: &mut M,
        id: u32,
        result: Result<(R, u32), M::Error>,
        now: Instant,
    ) {
        let fetch = self.fetch(id);
        match result {
            _ if matches!(fetch.stage, Stage::Abandoned) => drop(self.end(memory, id)),
            Ok((reply, pages)) => {
                fetch.stage = Stage::Arrived(reply);
                let sent = fetch.sent;
                match (fetch.touched, fetch.untouched) {
                    (Some(_), _) => self.awaited.push_back(id),
                    (None, None) => self.unawaited.push_back(id),
                    (None, Some(_)) => self.parked.push_back((id, now)),
                }
                memory.note(Event::Arrived(pages, now.saturating_duration_since(sent.at)));
                self.read_around.arrived(pages, now.saturating_duration_since(sent.at), self.depth.round_trip());
                if let Some(batches) = self.depth.arrived(sent, pages, now) {
                    memory.note(Event::Depth(batches));
                }
            }
            Err(error) => {
                self.fail(memory, id, Some(&error), now);
                self.end(memory, id);
            }
        }
    }

    /// Installs what has arrived, the pages of waiting threads first, and checks deadlines. Returns whether the event loop
    /// must run again before it sleeps.
    pub fn install<M: Memory<Reply = R>>(&mut self, memory: &mut M, now: Instant) -> bool {
        if self.next_tick.is_none_or(|tick| now >= tick) {
            self.next_tick = Some(now + TICK);
            self.tick(memory, now);
        }
        let frees_buffers = !self.awaited.is_empty() || !self.unawaited.is_empty();
        while let Some(id) = self.awaited.pop_front() {
            self.install_one(memory, id);
        }
        let mut pages = 0;
        while pages < UNAWAITED_PAGES_MAX
            && let Some(id) = self.unawaited.pop_front()
        {
            pages += self.install_one(memory, id);
        }
        let can_proceed =
            |queued: &Queued| queued.not_before.is_none() && (frees_buffers || queued.blocked_since.is_none());
        !self.unawaited.is_empty() || self.queue.iter().any(can_proceed)
    }

    /// Installs an arrived fetch that is in no list any more, and returns its number of pages.
    pub(super) fn install_one<M: Memory<Reply = R>>(&mut self, memory: &mut M, id: u32) -> u32 {
        let fetch = self.fetch(id);
        let Stage::Arrived(reply) = std::mem::replace(&mut fetch.stage, Stage::Abandoned) else {
            unreachable!("only arrived fetches are listed for installation")
        };
        let read = fetch.read;
        let installed = memory.install(&read, reply, fetch.touched.as_ref());
        for fault in self.take_waiters(id) {
            if let Err(error) = &installed {
                give_up(memory, &read, &fault, Some(error));
            }
        }
        self.end(memory, id);
        read.run.count
    }

    /// Hands the faults of a failed read back to the queue, or gives their page up.
    fn fail<M: Memory>(&mut self, memory: &mut M, id: u32, error: Option<&M::Error>, now: Instant) {
        let read = self.fetch(id).read;
        for fault in self.take_waiters(id) {
            let retry_at = self.limits.retry_pause.map(|pause| now + pause);
            let not_before = retry_at.filter(|time| !read.is_optional && *time < fault.since + self.limits.fault_max());
            if read.is_optional || not_before.is_some() {
                self.queue.push_back(Queued { fault, count: 1, is_retry: true, blocked_since: None, not_before });
            } else {
                give_up(memory, &read, &fault, error);
            }
        }
    }

    fn take_waiters(&mut self, id: u32) -> impl Iterator<Item = Fault> + use<R> {
        let fetch = self.fetch(id);
        let (touched, joined) = (fetch.touched.take(), std::mem::take(&mut fetch.joined));
        self.waiting -= usize::from(touched.is_some()) + joined.len();
        touched.into_iter().chain(joined)
    }

    /// Frees the buffer, the capacity and the id of a fetch for which no thread waits.
    fn end<M: Memory>(&mut self, memory: &mut M, id: u32) -> Fetch<R> {
        let fetch = self.fetches[id as usize].take().expect("a fetch ends once");
        self.by_page.remove(&(fetch.read.run.first, id));
        self.buffers.give_back(fetch.read.buffer, fetch.read.run.count);
        self.free_ids.push(id);
        memory.end(&fetch.read);
        fetch
    }

    /// Releases readahead that was parked for too long, and ends what has missed its deadline.
    fn tick<M: Memory>(&mut self, memory: &mut M, now: Instant) {
        while let Some(&(id, arrived)) = self.parked.front()
            && now.saturating_duration_since(arrived) >= self.limits.parked_max
        {
            self.parked.pop_front();
            self.fetch(id).untouched = None;
            self.unawaited.push_back(id);
        }
        let fault_max = self.limits.fault_max() + READ_GRACE + SLACK;
        let is_overdue = |fault: &Fault| now.saturating_duration_since(fault.since) > fault_max;
        for id in 0..self.fetches.len() as u32 {
            let Some(fetch) = &mut self.fetches[id as usize] else { continue };
            let is_late =
                now > fetch.read.deadline + SLACK || fetch.touched.iter().chain(&fetch.joined).any(is_overdue);
            if is_late && matches!(fetch.stage, Stage::InFlight) {
                fetch.stage = Stage::Abandoned;
                self.by_page.remove(&(fetch.read.run.first, id));
                self.fail(memory, id, None, now);
            }
        }
        self.queue.retain(|queued| {
            let stays = !is_overdue(&queued.fault);
            if !stays {
                memory.give_up(queued.fault.page, None);
            }
            stays
        });
    }
}

/// Gives up the page of a fault, unless it has changed since the read began: then the next fault finds its new state.
fn give_up<M: Memory>(memory: &mut M, read: &Read, fault: &Fault, error: Option<&M::Error>) {
    if memory.is_stale(read, fault.page) { memory.wake(fault.page) } else { memory.give_up(fault.page, error) }
}
