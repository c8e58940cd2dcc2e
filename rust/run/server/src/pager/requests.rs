//! Answers the requests of a program's threads.

use std::ops::Range;
use std::time::Duration;

use weft_paging::PAGE_BYTES;
use weft_run_policy::{Block, Event, Phase, SpaceId};
use weft_run_protocol::{Content, DECLINED, Method, Order, Request};
use weft_sys::clock;
use weft_sys::memory::PAGE_BYTES as PAGE;

use super::Pager;
use crate::process::{Process, Step, Task};
use crate::procfs::Procfs;
use crate::storage::reads::Purpose;

/// How long an event that should come is waited for, although the kernel shows none. Before Linux 5.15, it may not.
const EVENT_TIMEOUT: Duration = Duration::from_secs(1);

impl Pager {
    pub(super) fn take_request(&mut self, id: SpaceId) {
        let Some(request) = self.processes[&id].mailbox.as_ref().and_then(|mailbox| mailbox.take_request()) else {
            return;
        };
        let response = match request {
            Request::Reserve { bytes } => {
                self.job.reserve(id, bytes / PAGE_BYTES);
                self.start_paging_if_due(0);
                u64::from(self.job.phase() == Phase::Native)
            }
            Request::Register { start, end, is_empty: true } => {
                return self.process(id).task =
                    Some(Task::Register(start / PAGE_BYTES..end / PAGE_BYTES, clock::now()));
            }
            Request::Register { start, end, .. } => {
                self.process(id).moved = None;
                self.register(id, start / PAGE_BYTES..end / PAGE_BYTES).is_ok().into()
            }
            Request::MakeRoom { bytes, is_lasting } if self.make_room(id, bytes / PAGE_BYTES, is_lasting) => 0,
            Request::MakeRoom { .. } => DECLINED,
            Request::Forked => {
                self.unborn_of(id).for_each(|child| child.is_forked = true);
                0
            }
            Request::Adopt { start, end, content, is_last } => {
                self.adopt(id, start / PAGE_BYTES..end / PAGE_BYTES, content, is_last);
                0
            }
            Request::Describe { start, end, is_read_only, is_wiped } => {
                self.describe(id, start / PAGE_BYTES..end / PAGE_BYTES, is_read_only, is_wiped);
                0
            }
            Request::CountEvicted => self.job.space(id).counts().evicted * PAGE_BYTES,
            Request::Release => return self.process(id).task = Some(Task::Release(0)),
            Request::DismissEvictor => return self.process(id).task = Some(Task::DismissEvictor),
            Request::EvictAll => {
                let resident = self.job.space(id).select(0..u64::MAX, |block| block.resident).collect();
                return self.process(id).task = Some(Task::EvictAll(resident));
            }
        };
        self.process(id).respond(response);
    }

    fn describe(&mut self, id: SpaceId, pages: Range<u64>, is_read_only: bool, is_wiped: bool) {
        if pages.is_empty() {
            return;
        }
        let space = self.job.space_mut(id);
        if is_wiped {
            space.wiped.insert(pages.clone())
        } else {
            space.wiped.remove(pages.clone())
        }
        if is_read_only {
            space.read_only.insert(pages);
        } else if space.read_only.overlaps(&pages) {
            self.make_writable(id, pages);
        }
    }

    pub(super) fn start_paging_if_due(&mut self, measured_pages: u64) {
        if self.job.start_if_due(measured_pages) {
            self.processes.values().for_each(|process| _ = process.order(Order::StartPaging));
        }
    }

    /// Registers a range and records its resident pages. After a raw `munmap`, other kinds of memory may be mapped there.
    fn adopt(&mut self, id: SpaceId, range: Range<u64>, content: Content, is_last: bool) {
        let process = self.process(id);
        let all = || std::iter::once(0..u64::MAX).collect();
        let read = || process.procfs.as_ref().map(|procfs| procfs.anonymous_mappings().unwrap_or_else(all));
        let mappings = process.mappings.take().or_else(read).unwrap_or_default();
        let overlapping = &mappings[mappings.partition_point(|mapping| mapping.end <= range.start)..];
        let mut present = Vec::new();
        for mapping in overlapping.iter().take_while(|mapping| mapping.start < range.end) {
            let part = mapping.start.max(range.start)..mapping.end.min(range.end);
            if self.register(id, part.clone()).is_ok()
                && content != Content::Empty
                && let Some(procfs) = &self.processes[&id].procfs
            {
                let found = procfs.present(part).unwrap_or_default().into_iter();
                present.extend(found.map(|pages| (pages, procfs.pagemap.shared(pages.base()).unwrap_or(0))));
            }
        }
        if content == Content::OldestAbove {
            present.reverse();
        }
        present.into_iter().for_each(|(pages, shared)| self.job.adopt(id, pages, shared));
        self.process(id).mappings = (!is_last).then_some(mappings);
    }

    /// A request occupies the mailbox, which a silent eviction thread may need, or a thread that it waits for. So none outwaits
    /// it.
    fn decline_blocked_tasks(&mut self) {
        let needs_evictor = |it: &Process| {
            matches!((&it.task, &it.step), (Some(Task::EvictAll(_) | Task::DismissEvictor), Step::Locking))
        };
        for id in self.ids(needs_evictor) {
            if self.job.space(id).is_unresponsive {
                self.process(id).respond(DECLINED);
            }
        }
    }

    pub(super) fn advance_tasks(&mut self) {
        self.decline_blocked_tasks();
        // A thread that waits for a release may hold what the eviction thread waits for.
        let is_due = |it: &Process| {
            matches!(
                (&it.task, &it.step),
                (Some(_), Step::Idle) | (Some(Task::Register(..)), _) | (Some(Task::Release(_)), Step::Locking)
            )
        };
        for id in self.ids(is_due) {
            let process = self.processes.get_mut(&id).expect("it has not exited");
            match &process.task {
                Some(Task::EvictAll(left)) if !left.is_empty() && process.can_evict() => {
                    self.storage.grow(&mut self.supervisor);
                    // The kernel moves no page until the requesting thread has resumed, and reclaims none in another CPU's list.
                    if process.has_pending_event() {
                        process.must_retry = true;
                    } else if !self.storage.is_congested() {
                        if self.method != Method::Move {
                            weft_sys::reclaim::collect_new_pages();
                        }
                        self.start_round(id);
                    }
                }
                Some(Task::Register(pages, since)) => {
                    let (pages, is_late) = (pages.clone(), clock::since(*since) > EVENT_TIMEOUT);
                    self.register_new(id, pages, is_late);
                }
                &Some(Task::Release(from)) => self.release(id, from),
                Some(Task::DismissEvictor) => {
                    process.order(Order::Exit);
                    process.disconnect();
                    process.respond(0);
                }
                _ => process.respond(0),
            }
        }
    }

    /// If the range is still registered, the kernel has yet to report what became of the mapping that was there.
    fn register_new(&mut self, id: SpaceId, pages: Range<u64>, is_late: bool) {
        if !self.job.space(id).registered.overlaps(&pages) || is_late && !self.processes[&id].has_pending_event() {
            self.note_event(id, Event::Remove(pages.clone()));
            // A mapping that cannot be registered stays resident.
            let is_registered = self.register(id, pages).is_ok();
            self.process(id).respond(is_registered.into());
        }
    }

    /// Loads the next evicted pages of a process. Once there are none, the kernel takes its mappings back.
    fn release(&mut self, id: SpaceId, mut from: u64) {
        while let Some(pages) = { self.job.space(id).select(from..u64::MAX, Block::evicted).next() } {
            if !self.load(id, pages.and(!self.job.space(id).loading(pages.block)), Purpose::Demand) {
                return self.process(id).task = Some(Task::Release(from));
            }
            from = pages.page(64);
        }
        self.process(id).task = Some(Task::Release(0));
        if self.job.space(id).counts().evicted == 0 {
            let registered = self.job.space(id).registered.clone();
            let mappings = self.processes[&id].procfs.as_ref().and_then(Procfs::anonymous_mappings);
            let grown = mappings.into_iter().flatten().filter(|mapping| registered.overlaps(mapping));
            for pages in grown.chain(registered.iter().cloned()) {
                let _ = self.processes[&id]
                    .uffd
                    .unregister(pages.start * PAGE_BYTES, (pages.end - pages.start) as usize * PAGE);
                self.apply(id, Event::Unmap(pages));
            }
            self.process(id).respond(0);
        }
    }
}
