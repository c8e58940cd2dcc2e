//! Reads a process's userfaultfd.

use std::io;
use std::ops::Range;

use rustix::io::Errno;
use weft_paging::PAGE_BYTES;
use weft_run_policy::{Block, Event, SpaceId};
use weft_run_protocol::Method;
use weft_sys::uffd::{Message, Uffd};

use super::Pager;
use crate::process::{Process, Step};
use crate::watched::Watched;

const MESSAGES_MAX: usize = 64;

impl Pager {
    pub(super) fn poll_kernel(&mut self, id: SpaceId) -> io::Result<()> {
        let Some(process) = self.processes.get_mut(&id).filter(|it| it.uffd.is_ready(&self.reactor)) else {
            return Ok(());
        };
        // An unread event holds its thread back, and makes the kernel refuse the move.
        if self.method == Method::Move && process.removal().is_some() {
            process.uffd.set_paused(true);
            return Ok(());
        }
        let mut messages = Vec::new();
        process.mailbox.iter().for_each(|mailbox| mailbox.begin_reading());
        match process.uffd.read::<MESSAGES_MAX>(|message| messages.push(message)) {
            // A raw `clone` waits until the pager has a descriptor for its child.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => process.uffd.set_paused(true),
            read => _ = read?,
        }
        messages.into_iter().try_for_each(|message| self.handle(id, message))?;
        self.processes[&id].publish_events();
        Ok(())
    }

    fn handle(&mut self, id: SpaceId, message: Message) -> io::Result<()> {
        let (process, pages) = (&self.processes[&id], |start, end| start / PAGE_BYTES..end / PAGE_BYTES);
        match message {
            Message::Fault { address, thread, write } => {
                // A raw `mprotect` has made it writable.
                if let Some(range) = self.job.space(id).read_only.get(&(address / PAGE_BYTES)).filter(|_| write) {
                    self.make_writable(id, range.clone());
                }
                self.faults.add(id, address / PAGE_BYTES, thread);
            }
            Message::Remove { start, .. } if start == process.control_area.doorbell() => self.take_request(id),
            Message::Remove { start, end } => self.note_event(id, Event::Remove(pages(start, end))),
            Message::Unmap { start, end } => self.note_event(id, Event::Unmap(pages(start, end))),
            Message::Remap { from, to, len } => {
                self.note_event(id, Event::Remap(pages(from, from + len), to / PAGE_BYTES))
            }
            Message::Fork { descriptor } => {
                let uffd = Watched::new(Uffd::of_child(descriptor, &process.uffd), &mut self.reactor)?;
                let child = Process::new(uffd, process.control_area, process.name.clone(), Some(id));
                let child_id = self.fork(id);
                self.processes.insert(child_id, child);
            }
        }
        Ok(())
    }

    pub(super) fn note_event(&mut self, id: SpaceId, event: Event) {
        self.check_length(id, &event);
        let events = match &mut self.process(id).step {
            Step::Removing(removal, ..) => removal.filter(event),
            Step::Preparing(victims, _) => {
                victims.iter_mut().for_each(|pages| pages.bits &= !event.affected(*pages));
                vec![event]
            }
            Step::Idle | Step::Locking => vec![event],
        };
        events.into_iter().for_each(|event| self.apply(id, event));
    }

    /// Refuses a raw move that also shrinks, if the kernel has reported its old length. It then reports the cut part next.
    fn check_length(&mut self, id: SpaceId, event: &Event) {
        let process = self.process(id);
        if let Event::Remap(from, _) = event {
            process.moved = Some(from.clone());
        } else if let Event::Unmap(pages) = event
            && process
                .moved
                .take_if(|from| from.contains(&pages.start))
                .is_some_and(|from| from.start < pages.start && from.end == pages.end)
        {
            process.kill("this kernel misreports its raw `mremap`, which moves and shrinks; use `weft run --swap`");
        }
    }

    /// Refuses a move of evicted pages whose order with a fork or another event is unknown. Only raw system calls cause that.
    fn check_order(&mut self, id: SpaceId, from: &Range<u64>, to: &Range<u64>) {
        let space = self.job.space(id);
        if from != to
            && [from, to].into_iter().any(|range| space.select(range.clone(), Block::evicted).next().is_some())
        {
            if space.registered.overlaps(to) && self.processes[&id].procfs.is_some() {
                self.process(id)
                    .kill("its threads move and unmap evicted memory with raw system calls; use `weft run --swap`");
            }
            self.unborn_of(id).for_each(|child| child.is_outdated = true);
        }
    }

    pub(super) fn apply(&mut self, id: SpaceId, event: Event) {
        self.note_peak();
        match &event {
            Event::Unmap(pages) => self.wake(id, pages.clone()),
            Event::Remap(from, to) => self.check_order(id, from, &(*to..to + from.end - from.start)),
            Event::Remove(_) => {}
        }
        self.job.apply(id, event);
    }
}
