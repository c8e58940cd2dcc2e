//! Reads a process's userfaultfd.

use std::io;

use weft_paging::PAGE_BYTES;
use weft_run_policy::{Event, SpaceId};
use weft_run_protocol::{Events, Method};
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
        process.mailbox.iter().for_each(|mailbox| mailbox.set_events(Events::Reading));
        process.uffd.read::<MESSAGES_MAX>(|message| messages.push(message))?;
        messages.into_iter().try_for_each(|message| self.handle(id, message))?;
        let process = &self.processes[&id];
        let events = if process.removal().is_some_and(|it| it.has_moved()) { Events::Moved } else { Events::Quiet };
        process.mailbox.iter().for_each(|mailbox| mailbox.set_events(events));
        Ok(())
    }

    fn handle(&mut self, id: SpaceId, message: Message) -> io::Result<()> {
        let (process, pages) = (&self.processes[&id], |start, end| start / PAGE_BYTES..end / PAGE_BYTES);
        match message {
            Message::Fault { address, thread, .. } => self.faults.add(id, address / PAGE_BYTES, thread),
            Message::Remove { start, .. } if start == process.control_area.doorbell() => self.take_request(id),
            Message::Remove { start, end } => self.note_event(id, Event::Remove(pages(start, end))),
            Message::Unmap { start, end } => self.note_event(id, Event::Unmap(pages(start, end))),
            Message::Remap { from, to, len } => {
                self.note_event(id, Event::Remap(pages(from, from + len), to / PAGE_BYTES))
            }
            Message::Fork { descriptor } => {
                let uffd = Watched::new(Uffd::of_child(descriptor, &process.uffd), &mut self.reactor)?;
                let child = Process::new(uffd, process.control_area, process.name.clone());
                let child_id = self.fork(id);
                self.processes.insert(child_id, child);
            }
        }
        Ok(())
    }

    fn note_event(&mut self, id: SpaceId, event: Event) {
        let events = match &mut self.process(id).step {
            Step::Removing(removal, _) => removal.filter(event),
            Step::Preparing(pages, _) => {
                pages.bits &= !event.affected(*pages);
                vec![event]
            }
            Step::Idle | Step::Locking => vec![event],
        };
        events.into_iter().for_each(|event| self.apply(id, event));
    }

    pub(super) fn apply(&mut self, id: SpaceId, event: Event) {
        self.note_peak();
        if let Event::Unmap(pages) = &event {
            self.wake(id, pages.clone());
        }
        self.job.apply(id, event);
    }
}
